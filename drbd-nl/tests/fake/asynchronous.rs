//! The async handle, and the calls that can be repeated.

use super::*;
use drbd_nl::AsyncDrbd;

#[tokio::test]
async fn change_waits_for_a_dropped_one_of_its_resource() {
    for dialect in BOTH {
        let pair = Pair::in_sync(dialect);
        let drbd = AsyncDrbd::from(pair.cluster.drbd("node1").unwrap());
        pair.cluster.delay_next("node1", Duration::from_millis(300));
        let resource = r0();
        let dropped = tokio::time::timeout(
            Duration::from_millis(50),
            drbd.secondary(&resource, TIMEOUT),
        );
        drop(dropped.await);
        drbd.primary(&resource, TIMEOUT)
            .await
            .unwrap()
            .done()
            .unwrap();
        // A demotion that came late would show now.
        tokio::time::sleep(Duration::from_millis(400)).await;
        assert_eq!(
            drbd.snapshot(TIMEOUT).await.unwrap().resources[0].role,
            Role::Primary
        );
    }
}

#[tokio::test]
async fn change_of_a_minor_waits_for_dropped_steps() {
    let pair = Pair::in_sync(Dialect::V9);
    let (drbd, resource) = (AsyncDrbd::from(pair.cluster.drbd("node2").unwrap()), r0());
    let minor = pair.cluster.state("node2").resources[0].devices[0].minor;
    let (start, started) = tokio::sync::oneshot::channel();
    let steps = drbd.change(&resource, TIMEOUT, move |drbd, left| {
        start.send(()).unwrap();
        std::thread::sleep(Duration::from_millis(200));
        drbd.ensure(&Operation::Down { resource: r0() }, left)
    });
    tokio::select! {
        _ = steps => {}
        _ = started => {}
    }
    let detached = drbd.ensure(&Operation::Detach { minor }, TIMEOUT).await;
    assert!(!detached.unwrap());
}

#[tokio::test]
async fn ensure_can_be_repeated_and_names_an_unanswered_operation() {
    let pair = Pair::in_sync(Dialect::V9);
    let drbd = AsyncDrbd::from(pair.cluster.drbd("node1").unwrap());
    let down = Operation::Down { resource: r0() };
    assert!(drbd.ensure(&down, TIMEOUT).await.unwrap());
    assert!(!drbd.ensure(&down, TIMEOUT).await.unwrap());
    let error = drbd
        .ensure(&Operation::Primary { resource: r0() }, TIMEOUT)
        .await;
    assert_eq!(error.unwrap_err().kind(), ErrorKind::NotFound);

    pair.cluster.ignore_next("node2");
    let error = pair.nodes[1]
        .ensure(&down, Duration::from_millis(100))
        .unwrap_err();
    assert_eq!((error.operation(), error.target()), ("down", "r0"));
}

#[test]
fn watcher_starts_before_the_module_and_survives_its_reload() {
    let pair = Pair::new(Dialect::V84);
    pair.cluster.unload_module("node1");
    let mut watcher = pair.cluster.watcher("node1").unwrap();
    assert_eq!(watcher.try_update().unwrap(), None);
    for _ in 0..2 {
        pair.cluster.load_module("node1");
        let update = watcher.next_update(TIMEOUT).unwrap();
        assert!(
            matches!(update, Some(Update::ModuleLoaded(_))),
            "{update:?}"
        );
        let new = Operation::NewResource {
            resource: r0(),
            node_id: None,
            options: ResourceOptions::new(),
        };
        assert!(
            pair.cluster
                .drbd("node1")
                .unwrap()
                .ensure(&new, TIMEOUT)
                .unwrap()
        );
        watcher
            .wait_for(TIMEOUT, |state| state.resource("r0").is_some())
            .unwrap();
        pair.cluster.unload_module("node1");
        let update = std::iter::from_fn(|| watcher.next_update(TIMEOUT).unwrap())
            .find(|update| !matches!(update, Update::Changed(_)));
        assert!(
            matches!(update, Some(Update::ModuleUnloaded(_))),
            "{update:?}"
        );
    }
}
