//! What the feature `tracing` logs.

use super::*;
use drbd_nl::Secret;
use std::cell::RefCell;
use std::fmt::Debug;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

thread_local! {
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records the events of each thread. It is global, because the other tests
/// would race with a scoped subscriber for the cached interest of a call site.
struct Recorder;

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "drbd_nl"
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() != "message" {
                line += &format!(" {field}={value:?}").replace('"', "");
            }
        });
        LINES.with_borrow_mut(|lines| lines.push(line));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn each_request_logs_one_event_without_secrets() {
    tracing::subscriber::set_global_default(Recorder).unwrap();
    let pair = Pair::in_sync(Dialect::V9);
    LINES.take();
    tracing::callsite::rebuild_interest_cache();
    let drbd = Drbd::with_connector(pair.cluster.node("node1")).unwrap();
    drbd.snapshot(TIMEOUT).unwrap();
    drop(drbd.watch_only([r0()]).unwrap());
    drop(drbd.events().unwrap());
    drbd.timeout_type(&PeerDeviceRef::only(r0(), VolumeNumber(0)), TIMEOUT)
        .unwrap();
    let secret = Operation::ChangeNetOptions {
        connection: ConnectionRef::only(r0()),
        base: Base::Current,
        options: NetOptions::new()
            .shared_secret(Secret::new("hunter2"))
            .into(),
    };
    pair.done(0, secret);
    pair.cluster.refuse_next("node1", -12, []);
    let refused = drbd.secondary(&r0(), TIMEOUT).unwrap_err();
    pair.cluster.ignore_next("node1");
    let unanswered = drbd
        .ensure(
            &Operation::Down { resource: r0() },
            Duration::from_millis(100),
        )
        .unwrap_err();
    assert_eq!(
        LINES.take(),
        [
            "TRACE operation=open object=DRBD",
            "TRACE operation=snapshot object=all resources",
            "TRACE operation=watch object=r0",
            "TRACE operation=events object=all resources",
            "TRACE operation=get-timeout-type object=r0/0",
            "DEBUG operation=net-options object=r0",
            &format!("DEBUG operation=secondary object=r0 error={refused}"),
            &format!("DEBUG operation=down object=r0 error={unanswered}"),
        ]
    );
}
