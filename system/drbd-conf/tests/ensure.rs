//! The calls that bring a resource up, adjust it and take it down, on simulated kernels.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use drbd_conf::{ErrorKind, MetaDisk, NodeView, ResourceFile, Section};
use drbd_nl::testing::FakeCluster;
use drbd_nl::{AsyncDrbd, Dialect, Minor};
use proptest::prelude::*;

const LONG: Duration = Duration::from_secs(60);
const BOTH: [Dialect; 2] = [Dialect::V84, Dialect::V9];

fn view(disk: &str, port: u16, ko_count: u8) -> NodeView {
    let resource = ResourceFile::new("r0")
        .set(Section::Net, "ko-count", ko_count.to_string())
        .volume(0, 0, disk, MetaDisk::Internal)
        .host("node1", format!("10.0.0.1:{port}"), Some(0))
        .host("node2", format!("10.0.0.2:{port}"), Some(1));
    resource.for_node("node1").unwrap()
}

fn cluster(dialect: Dialect, disk: &str) -> FakeCluster {
    let cluster = FakeCluster::new(dialect, ["node1", "node2"]);
    cluster.add_disk("node1", disk, 1 << 20);
    cluster
}

#[test]
fn up_refuses_to_take_a_connection_away_and_adjust_does_it() {
    for dialect in BOTH {
        let cluster = cluster(dialect, "/dev/sdb");
        let drbd = cluster.drbd("node1").unwrap();
        assert!(view("/dev/sdb", 7788, 1).ensure_up(&drbd, LONG).unwrap());
        let (moved, before) = (view("/dev/sdb", 7789, 2), cluster.state("node1"));
        let error = moved.ensure_up(&drbd, LONG).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Disruptive, "{error}");
        assert_eq!(cluster.state("node1"), before);
        assert!(moved.ensure_adjusted(&drbd, LONG).unwrap());
        assert!(!moved.ensure_up(&drbd, LONG).unwrap());
    }
}

#[test]
fn refused_step_is_reachable_as_the_error_of_drbd() {
    let (cluster, view) = (cluster(Dialect::V9, "/dev/sdb"), view("/dev/sdb", 7788, 1));
    let drbd = cluster.drbd("node1").unwrap();
    view.ensure_up(&drbd, LONG).unwrap();
    let resource = "r0".parse().unwrap();
    drbd.ensure(&drbd_nl::Operation::DeclareDataCurrent { resource }, LONG)
        .unwrap();
    cluster.set_open("node1", Minor(0), true);
    let error = view.ensure_down(&drbd, LONG).unwrap_err();
    let cause = error.step_error::<drbd_nl::Error>().unwrap();
    assert_eq!(cause.kind(), drbd_nl::ErrorKind::Busy, "{error}");
}

#[test]
fn simulated_node_leaves_a_disk_of_this_machine_alone() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(4 << 20).unwrap();
    let disk = file.path().to_str().unwrap();
    let (drbd, view) = (
        cluster(Dialect::V84, disk).drbd("node1").unwrap(),
        view(disk, 7788, 1),
    );
    assert!(!view.ensure_metadata(&drbd).unwrap());
    assert!(view.ensure_up(&drbd, LONG).unwrap());
    assert!(std::fs::read(disk).unwrap().iter().all(|byte| *byte == 0));
}

/// The wanted `ko-count`, or `None` for down.
async fn bring_about(drbd: &AsyncDrbd, wanted: Option<u8>) -> bool {
    let view = view("/dev/sdb", 7788, wanted.unwrap_or(0));
    match wanted {
        None => view.ensure_down_async(drbd, LONG).await,
        Some(1) => view.ensure_adjusted_async(drbd, LONG).await,
        Some(_) => view.ensure_up_async(drbd, LONG).await,
    }
    .unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn last_call_wins_over_dropped_ones_and_tells_whether_it_has_changed_anything(
        dialect in prop::sample::select(&BOTH[..]),
        calls in prop::collection::vec((prop::option::of(1..4_u8), any::<bool>()), 1..10),
    ) {
        let cluster = cluster(dialect, "/dev/sdb");
        let drbd = AsyncDrbd::from(cluster.drbd("node1").unwrap());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut known = Some(None);
        for (wanted, is_dropped) in calls {
            if is_dropped {
                cluster.delay_next("node1", Duration::from_millis(5));
                let _ = runtime.block_on(async { tokio::time::timeout(Duration::ZERO, bring_about(&drbd, wanted)).await });
                known = None;
                continue;
            }
            let has_changed = runtime.block_on(bring_about(&drbd, wanted));
            prop_assert!(known.is_none_or(|before| has_changed == (before != wanted)));
            known = Some(wanted);
            let state = cluster.state("node1");
            let ko_count = state.resource("r0").map(|it| it.connections[0].options.as_ref().unwrap().ko_count);
            prop_assert_eq!(ko_count, wanted.map(|count| Some(count.into())));
        }
    }
}
