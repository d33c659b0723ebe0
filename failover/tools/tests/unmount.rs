//! An unmount that a process prevents is retried, and the process is named.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{Cluster, PLACEMENT};

#[test]
fn slow_unmount_is_retried_on_a_node_and_then_fails_with_the_holder() {
    let Some(cluster) = Cluster::boot("failover-busy") else {
        return;
    };
    let node = cluster.node("node1");
    node.run_test("inner_slow_unmount_is_tried_three_times_and_then_names_the_holder")
        .unwrap();
}

/// The first try takes as long as on a node that moves 100 stores. The second one searches for holders. One that goes
/// meanwhile does no harm; one that outlasts the third is named.
#[test]
#[ignore = "runs inside a node"]
fn inner_slow_unmount_is_tried_three_times_and_then_names_the_holder() {
    use ha_core::exec::world::World;
    use ha_failover::{Node, Placement};
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    let mut placement = Placement::parse(PLACEMENT, "test").unwrap();
    let (state, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    placement.local.state_dir = state.path().into();
    let action = serde_json::json!({"do": "unmount", "target": store.path()});
    let action = serde_json::from_value(action).unwrap();
    let unmount = |goes_after: u32| {
        let mut mount = std::process::Command::new("/bin/busybox");
        mount
            .args(["mount", "-t", "tmpfs", "none"])
            .arg(store.path());
        assert!(mount.status().unwrap().success());
        let holder = Arc::new(Mutex::new((0, std::fs::File::open(&store).ok())));
        let seen = Arc::clone(&holder);
        let mut node = Node::new(&placement, "r0", "node1", "/helper".as_ref()).unwrap();
        node.set_caller(ha_node::node::Caller {
            at_point: Some(Arc::new(move |_, _| {
                let (tries, open) = &mut *seen.lock().unwrap();
                *tries += 1;
                if *tries == 1 {
                    std::thread::sleep(Duration::from_secs(3));
                }
                open.take_if(|_| *tries == goes_after);
            })),
            ..Default::default()
        });
        let _lock = node.records().lock("test").unwrap();
        let done = node
            .operation()
            .perform(&action, &[], Duration::from_secs(60));
        (done, holder.lock().unwrap().0)
    };
    let (done, tries) = unmount(2);
    assert!(done.is_ok() && tries == 3, "{tries}: {done:?}");
    let (done, tries) = unmount(3);
    let named = format!("process {} ", std::process::id());
    assert!(done.unwrap_err().to_string().contains(&named));
    assert_eq!(tries, 3);
    let _ = node_ops::mounts::unmount(store.path()).unwrap();
}
