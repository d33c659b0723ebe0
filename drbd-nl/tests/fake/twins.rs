//! One suite for each blocking function and its async twin.

use super::*;
use drbd_nl::{
    Action, EventKind, EventStream, ObjectState, RawEvent, RawEvents, Result, Transport, Updates,
};
use futures_core::Stream;
use std::future::poll_fn;
use std::pin::Pin;
use tokio::runtime::{Builder, Runtime};

const SHORT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) enum Style {
    Blocking,
    Async,
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// The next item of a stream; `None` after the timeout.
fn next<I>(
    runtime: &Runtime,
    stream: &mut (impl Stream<Item = Result<I>> + Unpin),
    timeout: Duration,
) -> Result<Option<I>> {
    let next = poll_fn(|cx| Pin::new(&mut *stream).poll_next(cx));
    let next = runtime.block_on(async { tokio::time::timeout(timeout, next).await });
    next.ok().map(Option::unwrap).transpose()
}

pub(super) enum AnyWatcher<T: Transport + AsFd> {
    Blocking(Watcher<T>),
    Async(Updates<T>, Runtime),
}

impl<T: Transport + AsFd + Unpin> AnyWatcher<T> {
    pub(super) fn new(style: Style, watcher: Watcher<T>) -> Self {
        match style {
            Style::Blocking => Self::Blocking(watcher),
            Style::Async => {
                let runtime = runtime();
                let updates = runtime.block_on(async { watcher.into_stream() });
                Self::Async(updates.unwrap(), runtime)
            }
        }
    }

    pub(super) fn wait_for(
        &mut self,
        timeout: Duration,
        wanted: impl FnMut(&State) -> bool,
    ) -> Result<()> {
        match self {
            Self::Blocking(watcher) => watcher.wait_for(timeout, wanted),
            Self::Async(updates, runtime) => runtime.block_on(updates.wait_for(timeout, wanted)),
        }
    }

    pub(super) fn next(&mut self, timeout: Duration) -> Result<Option<Update>> {
        match self {
            Self::Blocking(watcher) => watcher.next_update(timeout),
            Self::Async(updates, runtime) => next(runtime, updates, timeout),
        }
    }

    fn state(&self) -> &State {
        match self {
            Self::Blocking(watcher) => watcher.state(),
            Self::Async(updates, _) => updates.state(),
        }
    }
}

enum AnyEvents {
    Blocking(RawEvents<FakeSocket>),
    Async(EventStream<FakeSocket>, Runtime),
}

impl AnyEvents {
    fn new(style: Style, events: RawEvents<FakeSocket>) -> Self {
        match style {
            Style::Blocking => Self::Blocking(events),
            Style::Async => {
                let runtime = runtime();
                let stream = runtime.block_on(async { events.into_stream() });
                Self::Async(stream.unwrap(), runtime)
            }
        }
    }

    fn next(&mut self, timeout: Duration) -> Option<RawEvent> {
        match self {
            Self::Blocking(events) => events.next_event(timeout),
            Self::Async(stream, runtime) => next(runtime, stream, timeout),
        }
        .unwrap()
    }

    /// Reads the initial state, and returns its number of objects.
    fn initial_state(&mut self) -> usize {
        let mut objects = 0;
        while let Some(RawEvent::Event(event)) = self.next(TIMEOUT) {
            if event.kind == EventKind::InitialStateDone {
                return objects;
            }
            assert_eq!(event.action, Action::Exists);
            objects += 1;
        }
        panic!("the initial state did not end");
    }
}

/// Makes the tests `blocking::NAME` and `asynchronous::NAME` of each function.
macro_rules! suite {
    ($($name:ident,)*) => {
        suite!(blocking, Blocking: $($name)*);
        suite!(asynchronous, Async: $($name)*);
    };
    ($module:ident, $style:ident: $($name:ident)*) => {
        mod $module {$(
            #[test]
            fn $name() {
                for dialect in super::BOTH {
                    super::$name(super::Style::$style, &super::Pair::in_sync(dialect));
                }
            }
        )*}
    };
}

suite! {
    a_wait_does_not_succeed_on_an_earlier_state,
    a_wait_does_not_succeed_after_an_overrun,
    a_wait_does_not_succeed_across_a_gap,
    a_wait_with_zero_timeout_sees_the_current_state,
    a_wait_sees_a_later_change,
    a_wait_times_out_although_updates_keep_arriving,
    a_wait_fails_until_the_module_is_loaded_again,
    overruns_and_module_reloads_are_reported_as_updates,
    reordered_updates_come_once_and_in_order,
    each_changes_old_state_equals_the_previous_changes_new_state,
    events_follow_the_initial_state_once_and_in_order,
    events_report_overruns_and_reloads,
    a_filtered_stream_omits_events_of_other_resources,
}

/// Watches the Primary.
fn watch(style: Style, pair: &Pair) -> AnyWatcher<FakeSocket> {
    let mut watcher = pair.nodes[0].watch().unwrap();
    watcher.set_patience(SHORT);
    AnyWatcher::new(style, watcher)
}

fn in_sync(state: &State) -> bool {
    state.resource("r0").is_some_and(Resource::is_in_sync)
}

fn assert_not_in_sync(watcher: &mut AnyWatcher<FakeSocket>, timeout: Duration) {
    let error = watcher.wait_for(timeout, in_sync).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert_eq!(
        (error.operation(), error.target()),
        ("watch", "all resources")
    );
}

fn a_wait_does_not_succeed_on_an_earlier_state(style: Style, pair: &Pair) {
    let mut watchers = [SHORT, Duration::ZERO].map(|timeout| (watch(style, pair), timeout));
    // The first update leaves the condition true.
    pair.done(0, Operation::Secondary { resource: r0() });
    pair.done(0, Operation::Down { resource: r0() });
    for (watcher, timeout) in &mut watchers {
        assert_not_in_sync(watcher, *timeout);
    }
}

fn a_wait_does_not_succeed_after_an_overrun(style: Style, pair: &Pair) {
    let mut watcher = watch(style, pair);
    pair.cluster.overrun("node1", 1000);
    pair.cluster.cut("node1", "node2");
    assert_not_in_sync(&mut watcher, SHORT);
}

fn a_wait_does_not_succeed_across_a_gap(style: Style, pair: &Pair) {
    let mut watcher = watch(style, pair);
    pair.done(0, Operation::Secondary { resource: r0() });
    watcher.wait_for(TIMEOUT, in_sync).unwrap();
    pair.cluster.lose("node1", 2);
    pair.cluster.cut("node1", "node2");
    assert_not_in_sync(&mut watcher, SHORT);
    // No further event is needed to end the gap.
    watcher.wait_for(TIMEOUT, |s| !in_sync(s)).unwrap();
}

fn a_wait_with_zero_timeout_sees_the_current_state(style: Style, pair: &Pair) {
    let mut watcher = watch(style, pair);
    pair.done(0, Operation::Down { resource: r0() });
    let gone = |state: &State| state.resources.is_empty();
    watcher.wait_for(Duration::ZERO, gone).unwrap();
}

fn a_wait_sees_a_later_change(style: Style, pair: &Pair) {
    let mut watcher = watch(style, pair);
    let (mut cutter, cluster) = (None, &pair.cluster);
    let disconnected = |state: &State| {
        cutter.get_or_insert_with(|| {
            let cluster = cluster.clone();
            std::thread::spawn(move || cluster.cut("node1", "node2"))
        });
        !in_sync(state)
    };
    watcher.wait_for(Duration::MAX, disconnected).unwrap();
    cutter.unwrap().join().unwrap();
    assert!(!in_sync(watcher.state()));
}

fn a_wait_times_out_although_updates_keep_arriving(style: Style, pair: &Pair) {
    let mut disks = [DiskState::Outdated, DiskState::UpToDate]
        .into_iter()
        .cycle();
    let never = |_: &State| {
        let disk = disks.next().unwrap();
        pair.cluster.decree("node1", &r0(), VolumeNumber(0), disk);
        false
    };
    let error = watch(style, pair).wait_for(SHORT, never).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
}

fn a_wait_fails_until_the_module_is_loaded_again(style: Style, pair: &Pair) {
    let mut watcher = watch(style, pair);
    pair.cluster.unload_module("node1");
    for _ in 0..2 {
        let error = watcher.wait_for(TIMEOUT, |_| true).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ModuleNotLoaded);
    }
    pair.cluster.load_module("node1");
    watcher
        .wait_for(TIMEOUT, |s| s.resources.is_empty())
        .unwrap();
}

fn overruns_and_module_reloads_are_reported_as_updates(style: Style, pair: &Pair) {
    let mut watcher = watch(style, pair);
    pair.cluster.overrun("node1", 1000);
    pair.cluster.cut("node1", "node2");
    let update = watcher.next(TIMEOUT).unwrap();
    assert!(
        matches!(&update, Some(Update::Resynced(c)) if !c.is_empty()),
        "{update:?}"
    );
    assert!(!in_sync(watcher.state()));
    pair.cluster.unload_module("node1");
    let update = watcher.next(TIMEOUT).unwrap();
    assert!(
        matches!(update, Some(Update::ModuleUnloaded(_))),
        "{update:?}"
    );
    pair.cluster.load_module("node1");
    let update = watcher.next(TIMEOUT).unwrap();
    assert_eq!(update, Some(Update::ModuleLoaded(Vec::new())));
    assert_eq!(watcher.next(SHORT).unwrap(), None);
}

fn reordered_updates_come_once_and_in_order(style: Style, pair: &Pair) {
    let mut watcher = AnyWatcher::new(style, pair.nodes[0].watch().unwrap());
    let disks = [
        DiskState::Outdated,
        DiskState::Inconsistent,
        DiskState::Consistent,
        DiskState::UpToDate,
    ];
    for (nr, disk) in disks.into_iter().enumerate() {
        if nr == 1 {
            pair.cluster.reorder("node1", 2);
        }
        pair.cluster.decree("node1", &r0(), VolumeNumber(0), disk);
    }
    let disk_state = |side: &Option<ObjectState>| match side {
        Some(ObjectState::Device(device)) => Some(device.disk_state),
        _ => None,
    };
    let mut old = DiskState::UpToDate;
    for new in disks {
        let Some(Update::Changed(changes)) = watcher.next(TIMEOUT).unwrap() else {
            panic!("no change to {new}");
        };
        let states = changes
            .iter()
            .filter_map(|c| disk_state(&c.old).zip(disk_state(&c.new)));
        assert_eq!(states.collect::<Vec<_>>(), [(old, new)]);
        old = new;
    }
    assert_eq!(watcher.next(SHORT).unwrap(), None);
}

fn each_changes_old_state_equals_the_previous_changes_new_state(style: Style, pair: &Pair) {
    pair.done(0, Operation::Down { resource: r0() });
    pair.done(1, Operation::Down { resource: r0() });
    let mut watcher = watch(style, pair);
    let mut objects = std::collections::BTreeMap::new();
    let mut follow = || {
        let mut count = 0;
        while let Some(update) = watcher
            .next(if count == 0 { TIMEOUT } else { SHORT })
            .unwrap()
        {
            let (Update::Changed(changes)
            | Update::Resynced(changes)
            | Update::ModuleUnloaded(changes)) = update
            else {
                continue;
            };
            for change in changes {
                assert_ne!(change.old, change.new);
                assert_eq!(change.old.is_none(), change.action == Action::Create);
                assert_eq!(change.new.is_none(), change.action == Action::Destroy);
                let last = objects.insert(change.object, change.new).flatten();
                // DRBD 8.4 has no events for paths.
                let path84 =
                    matches!(&change.old, Some(ObjectState::Path(p)) if p.established.is_none());
                assert!(last == change.old || path84, "{last:?} {:?}", change.old);
                count += 1;
            }
        }
        assert!(count > 0);
    };
    pair.configure();
    follow();
    pair.cluster.overrun("node1", 1000);
    pair.cluster.cut("node1", "node2");
    follow();
    pair.cluster.unload_module("node1");
    follow();
    assert!(objects.values().all(Option::is_none), "{objects:?}");
}

fn events_follow_the_initial_state_once_and_in_order(style: Style, pair: &Pair) {
    let mut events = AnyEvents::new(style, pair.nodes[0].events().unwrap());
    pair.done(0, Operation::Secondary { resource: r0() });
    assert!(events.initial_state() >= 4);
    pair.done(0, Operation::Primary { resource: r0() });
    let (mut roles, mut seqs) = (Vec::new(), Vec::new());
    while let Some(RawEvent::Event(event)) = events.next(SHORT) {
        match event.kind {
            EventKind::Legacy(_) => continue,
            EventKind::Resource { info, .. } => roles.push(info.unwrap().role),
            _ => {}
        }
        seqs.push(event.seq);
    }
    assert_eq!(roles, [Role::Secondary, Role::Primary]);
    assert!(seqs.is_sorted_by(|a, b| a + 1 == *b), "{seqs:?}");
}

fn events_report_overruns_and_reloads(style: Style, pair: &Pair) {
    let mut events = AnyEvents::new(style, pair.nodes[0].events().unwrap());
    events.initial_state();
    pair.cluster.overrun("node1", 1000);
    pair.cluster.cut("node1", "node2");
    pair.cluster.unload_module("node1");
    pair.cluster.load_module("node1");
    let mut seen: Vec<_> = std::iter::from_fn(|| events.next(SHORT)).collect();
    seen.dedup();
    assert_eq!(
        seen,
        [
            RawEvent::Overrun,
            RawEvent::ModuleUnloaded,
            RawEvent::ModuleLoaded
        ]
    );
}

fn a_filtered_stream_omits_events_of_other_resources(style: Style, pair: &Pair) {
    let only = pair.nodes[0]
        .events()
        .unwrap()
        .only(["other".parse().unwrap()]);
    let mut events = AnyEvents::new(style, only);
    assert_eq!(events.initial_state(), 0);
    pair.cluster.cut("node1", "node2");
    assert_eq!(events.next(SHORT), None);
}

/// The waits for one resource have no async twin.
#[test]
fn waiting_on_a_resource_created_after_the_watcher_finds_the_resource() {
    let waits = [
        Watcher::wait_connect,
        Watcher::wait_sync,
        Watcher::wait_disconnect,
    ];
    let expected = [Ok(()), Err(ErrorKind::Timeout), Err(ErrorKind::Timeout)];
    for (wait, expected) in waits.into_iter().zip(expected) {
        let pair = Pair::new(Dialect::V9);
        let mut watcher = pair.nodes[0].watch().unwrap();
        pair.configure();
        assert_eq!(
            wait(&mut watcher, &r0(), SHORT).map_err(|e| e.kind()),
            expected
        );
        pair.done(0, Operation::Down { resource: r0() });
        let error = wait(&mut watcher, &r0(), TIMEOUT).unwrap_err();
        assert_eq!((error.kind(), error.target()), (ErrorKind::NotFound, "r0"));
    }
}
