//! A model that is kept current by events: [`Watcher`].

use crate::error::{Error, ErrorKind, Result};
use crate::events::{Filter, Item, RawEvent, RawEvents};
use crate::family::Family;
use crate::initial_state::InitialState;
use crate::model::{
    Action, Change, Connection, Event, EventKind, HelperEvent, Resource, ResourceName, SplitBrain,
    State, difference, merge,
};
use crate::socket::{Connector, Deadline, Kernel, Transport};
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// The result of [`Watcher::next_update`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Update {
    /// One complete change, already applied to the model. Empty when it
    /// repeated what the model had.
    Changed(Vec<Change>),
    /// Events were lost or late, so the state was read again. The model is
    /// correct, and these are the differences from before.
    Resynced(Vec<Change>),
    /// A helper program was called or ended.
    Helper(HelperEvent),
    /// DRBD found a split brain (it also calls a helper, so this follows an
    /// [`Update::Helper`]).
    SplitBrain(SplitBrain),
    /// The module was unloaded and the model is empty. The watcher continues
    /// when the module is loaded again.
    ModuleUnloaded(Vec<Change>),
    /// The module was loaded again, and the state was read.
    ModuleLoaded(Vec<Change>),
}

/// A model of everything DRBD has, kept current by its events.
///
/// Opening joins the event group, then asks for the state, then applies what
/// was announced meanwhile, so no change is missed. Events are applied in the
/// order of their sequence numbers: one that comes early waits up to
/// [`Watcher::PATIENCE`] for the missing ones. If they do not come, or the
/// socket overflowed, the state is read again and the differences come as
/// [`Update::Resynced`]. A change that consists of several events is applied
/// when it is complete.
///
/// Events carry no settings, so `options` is `None` here. Counters are those of
/// the last event of their object ([`Watcher::refresh`] reads them again).
/// Reading the state may wait while the kernel carries out another DRBD
/// request.
#[derive(Debug)]
#[must_use = "dropping this ends the watching"]
pub struct Watcher<T: Transport = <Kernel as Connector>::Transport> {
    events: RawEvents<T>,
    state: State,
    /// The model before the last refresh, whose memory the next one reuses.
    obsolete: Vec<Resource>,
    /// The next sequence number; `None` before the first live event.
    expected: Option<u32>,
    /// Live events that came early or during a dump.
    early: Vec<Event>,
    /// When to stop waiting for the events before the early ones.
    give_up: Option<Deadline>,
    /// Events of a change that is not complete.
    group: Vec<Event>,
    ready: VecDeque<Update>,
    patience: Duration,
    /// The model may be outdated: events were lost and the state was not read
    /// again yet.
    stale: bool,
    /// The module is not loaded.
    unloaded: bool,
    filter: Filter,
}

const OP: &str = "watch";

impl<T: Transport> Watcher<T> {
    /// How long an event that came early waits for the missing ones.
    pub const PATIENCE: Duration = Duration::from_millis(500);
    /// How long the state may take to come.
    const DUMP_LIMIT: Duration = Duration::from_secs(60);

    pub(crate) fn open<C: Connector<Transport = T>>(
        connector: &C,
        family: &Family,
        filter: Filter,
    ) -> Result<Self> {
        let mut watcher = Self {
            events: RawEvents::join(connector, family)?,
            state: State::empty(),
            obsolete: Vec::new(),
            expected: None,
            early: Vec::new(),
            give_up: None,
            group: Vec::new(),
            ready: VecDeque::new(),
            patience: Self::PATIENCE,
            stale: false,
            unloaded: false,
            filter,
        };
        watcher.state = watcher.read_state(false, Self::DUMP_LIMIT)?;
        watcher.apply_early();
        watcher.ready.clear();
        Ok(watcher)
    }

    /// Sets how long an event that came early waits for the missing ones,
    /// instead of [`Watcher::PATIENCE`].
    pub fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// As [`RawEvents::set_receive_buffer`].
    pub fn set_receive_buffer(&mut self, bytes: usize) {
        self.events.set_receive_buffer(bytes);
    }

    /// The family it watches.
    #[must_use]
    pub fn family(&self) -> &Family {
        self.events.family()
    }

    /// The model as of the last update.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The next update; `None` when there was none before the timeout.
    ///
    /// May take a second longer when the state must be read again.
    ///
    /// # Errors
    /// [`ErrorKind::Os`], [`ErrorKind::Malformed`], [`ErrorKind::Timeout`] when
    /// the state could not be read; the next call reads it again.
    pub fn next_update(&mut self, timeout: Duration) -> Result<Option<Update>> {
        let deadline = Deadline::after(timeout);
        loop {
            if let Some(update) = self.ready.pop_front() {
                return Ok(Some(update));
            }
            if self.stale && !self.unloaded {
                let read = self.resync(timeout);
                self.unless_unloaded(read)?;
                continue;
            }
            // With an early event waiting, only until its deadline.
            let until = self
                .give_up
                .map_or(deadline, |give_up| give_up.or_after(deadline.left()));
            match self.events.next_before(until) {
                Ok(Some(RawEvent::Event(event))) => self.live(event),
                Ok(Some(RawEvent::Overrun)) => self.stale = true,
                Ok(Some(RawEvent::ModuleUnloaded)) => self.module_unloaded(),
                Ok(Some(RawEvent::ModuleLoaded)) => {
                    self.unloaded = false;
                    let read = self.reread(Self::DUMP_LIMIT).map(|before| {
                        let changes = difference(&before, &self.state);
                        self.ready.push_back(Update::ModuleLoaded(changes));
                    });
                    self.unless_unloaded(read)?;
                }
                Ok(None) if self.give_up.is_some_and(|g| g.passed()) => self.stale = true,
                Ok(None) => return Ok(None),
                Err(error) => {
                    self.stale = true;
                    return Err(error);
                }
            }
        }
    }

    /// If the state could not be read because the module was unloaded, reports
    /// that as an update, as at any other time.
    fn unless_unloaded(&self, read: Result<()>) -> Result<()> {
        if self.unloaded { Ok(()) } else { read }
    }

    /// The next update if there is one now. For poll loops over `AsFd`: call
    /// it until it gives `None`, and again when the descriptor is readable or
    /// the time of [`Watcher::wakeup`] has passed.
    ///
    /// It does not wait for events. When some were lost it reads the state
    /// again, which takes as long as the dumps.
    ///
    /// # Errors
    /// As [`Watcher::next_update`].
    pub fn try_update(&mut self) -> Result<Option<Update>> {
        self.next_update(Duration::ZERO)
    }

    /// The time after which [`Watcher::try_update`] must be called even if no
    /// event arrives: an event that came early does not wait for ever.
    #[must_use]
    pub fn wakeup(&self) -> Option<Duration> {
        self.give_up.map(|give_up| give_up.left())
    }

    /// Reads the state again, with current counters, and returns the
    /// differences.
    ///
    /// # Errors
    /// As [`Watcher::next_update`].
    pub fn refresh(&mut self) -> Result<Vec<Change>> {
        if self.unloaded {
            return Err(module_not_loaded());
        }
        let before = self.reread(Self::DUMP_LIMIT)?;
        let changes = difference(&before, &self.state);
        self.obsolete = before.resources;
        Ok(changes)
    }

    /// Waits until the model satisfies a condition. Checks it once all events
    /// announced so far are applied, and then after every update.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`] when the condition was not met within `timeout`;
    /// [`ErrorKind::ModuleNotLoaded`] when the module is unloaded; otherwise as
    /// [`Watcher::next_update`].
    pub fn wait_for(
        &mut self,
        timeout: Duration,
        mut wanted: impl FnMut(&State) -> bool,
    ) -> Result<()> {
        let deadline = Deadline::after(timeout);
        // Applies what was announced so far: a caller that has just changed
        // something must not see the state from before.
        while self.try_update()?.is_some() && !deadline.passed() {}
        loop {
            if self.unloaded {
                return Err(module_not_loaded());
            }
            if !self.stale && wanted(&self.state) {
                return Ok(());
            }
            // Many irrelevant updates must not extend the wait beyond its
            // deadline.
            let late = deadline.passed();
            if self.next_update(deadline.left())?.is_none() && deadline.passed() || late {
                return Err(Error::local(
                    OP,
                    "",
                    ErrorKind::Timeout,
                    format!("the awaited state did not come within {timeout:?}"),
                ));
            }
        }
    }

    /// Waits until every connection of a resource is up: drbdadm's
    /// `wait-connect`.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] when the resource does not exist; otherwise as
    /// [`Watcher::wait_for`].
    pub fn wait_connect(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait_resource("wait-connect", resource, timeout, Resource::is_connected)
    }

    /// Waits until every volume of a resource is current here and at every peer
    /// that should have a copy: drbdadm's `wait-sync`.
    ///
    /// # Errors
    /// As [`Watcher::wait_connect`].
    pub fn wait_sync(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait_resource("wait-sync", resource, timeout, Resource::is_in_sync)
    }

    /// Waits until no connection of a resource is up.
    ///
    /// # Errors
    /// As [`Watcher::wait_connect`].
    pub fn wait_disconnect(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait_resource("wait-disconnect", resource, timeout, |resource| {
            !resource.connections.iter().any(Connection::is_connected)
        })
    }

    fn wait_resource(
        &mut self,
        op: &'static str,
        name: &ResourceName,
        timeout: Duration,
        wanted: impl Fn(&Resource) -> bool,
    ) -> Result<()> {
        let error = |kind, text: String| Error::local(op, name.to_string(), kind, text);
        if self.state.by_name(name).is_none() {
            let text = "there is no such resource".to_owned();
            return Err(error(ErrorKind::NotFound, text));
        }
        let waited = self.wait_for(timeout, |state| state.by_name(name).is_some_and(&wanted));
        waited.map_err(|e| match e.kind() {
            ErrorKind::Timeout => error(
                ErrorKind::Timeout,
                format!("it did not come to that within {timeout:?}"),
            ),
            _ => e,
        })
    }

    /// Handles a live event that comes in order, early, or late.
    fn live(&mut self, event: Event) {
        // The rest of a dump that was given up, or 8.4's older events, which
        // have their own counter, no action, and no new information.
        if event.action == Action::Exists {
            return;
        }
        let expected = *self.expected.get_or_insert(event.seq);
        if event.seq == expected {
            self.expected = Some(event.seq.wrapping_add(1));
            self.apply(event);
            self.apply_early();
        } else if before(event.seq, expected) {
            // Later events were already applied, so the model may be wrong.
            self.stale = true;
        } else {
            self.early.push(event);
            self.give_up
                .get_or_insert_with(|| Deadline::after(self.patience));
        }
    }

    /// Applies early events once the missing ones have come.
    fn apply_early(&mut self) {
        while let Some(expected) = self.expected {
            self.early.retain(|event| !before(event.seq, expected));
            let Some(at) = self.early.iter().position(|event| event.seq == expected) else {
                break;
            };
            let event = self.early.swap_remove(at);
            self.expected = Some(expected.wrapping_add(1));
            self.apply(event);
        }
        self.give_up = (!self.early.is_empty()).then(|| {
            self.give_up
                .unwrap_or_else(|| Deadline::after(self.patience))
        });
    }

    fn apply(&mut self, event: Event) {
        let passes = self.filter.passes(&event);
        let continues = event.continues;
        if let EventKind::Helper(helper) = event.kind {
            if passes {
                let split_brain = helper.split_brain();
                self.ready.push_back(Update::Helper(helper));
                self.ready.extend(split_brain.map(Update::SplitBrain));
            }
            return;
        }
        if passes {
            self.group.push(event);
        }
        if !continues {
            let mut changes = Vec::new();
            for event in std::mem::take(&mut self.group) {
                // An event about an object whose owner is missing in the model.
                self.stale |= !merge(&mut self.state, event, &mut changes);
            }
            if !changes.is_empty() {
                self.ready.push_back(Update::Changed(changes));
            }
        }
    }

    /// Reads the state, in about the time that the caller allows.
    fn resync(&mut self, timeout: Duration) -> Result<()> {
        let before = self.reread(timeout.clamp(Duration::from_secs(1), Self::DUMP_LIMIT))?;
        self.ready
            .push_back(Update::Resynced(difference(&before, &self.state)));
        Ok(())
    }

    /// Reads the state again, which includes the waiting events. Returns the
    /// state from before.
    fn reread(&mut self, limit: Duration) -> Result<State> {
        let lost = std::mem::replace(&mut self.stale, true);
        self.group.clear();
        self.forget_early();
        self.expected = None;
        let state = self.read_state(lost, limit)?;
        let before = std::mem::replace(&mut self.state, state);
        let kept = self.ready.len();
        self.apply_early();
        // The changes made by events that came during the dump are part of the
        // differences that the caller reports. Only the other updates are kept.
        let later = self.ready.split_off(kept);
        self.ready.extend(
            later
                .into_iter()
                .filter(|update| matches!(update, Update::Helper(_) | Update::SplitBrain(_))),
        );
        self.stale = false;
        Ok(before)
    }

    /// Drops events whose changes the next dump will include. Calls of the
    /// helper are kept, as no dump has them.
    fn forget_early(&mut self) {
        let mut early = std::mem::take(&mut self.early);
        early.retain(|event| matches!(event.kind, EventKind::Helper(_)));
        if let Some(some) = early.first().map(|event| event.seq) {
            early.sort_by_key(|event| event.seq.wrapping_sub(some).cast_signed());
        }
        early.into_iter().for_each(|event| self.apply(event));
    }

    /// Reads and drops everything that is waiting: it is older than the loss
    /// and of no use. Until the buffer is empty, the kernel drops announcements
    /// with a single notice, and a dump finds no room.
    fn drain(&mut self, deadline: Deadline) -> Result<()> {
        while let Some(item) = self.events.next_item(Deadline::PASSED)? {
            match item {
                Item::Event(RawEvent::Event(event)) => {
                    if matches!(event.kind, EventKind::Helper(_)) {
                        self.apply(event);
                    }
                }
                Item::Event(RawEvent::ModuleUnloaded) => {
                    self.module_unloaded();
                    return Err(module_not_loaded());
                }
                _ => {}
            }
            if deadline.passed() {
                break;
            }
        }
        Ok(())
    }

    /// Requests the state and collects it; live events are kept for later. When
    /// announcements were lost, the rest of them is read first.
    fn read_state(&mut self, mut lost: bool, limit: Duration) -> Result<State> {
        // The clock starts at the first wait or repetition. Usually there is none,
        // and without a vDSO reading it is a system call.
        let started = OnceCell::new();
        let deadline = || *started.get_or_init(|| Deadline::after(limit));
        let mut first = true;
        loop {
            if !std::mem::take(&mut first) && deadline().passed() {
                let text = "the state did not come to rest";
                return Err(Error::local(OP, "", ErrorKind::Timeout, text));
            }
            if lost {
                self.drain(deadline())?;
            }
            self.events.request_state()?;
            let request = self.events.request();
            let mut state = InitialState::new(request, std::mem::take(&mut self.obsolete));
            let (mut complete, mut again) = (false, false);
            loop {
                let until = started.get().copied().unwrap_or(Deadline::PASSED);
                let only = self.filter.names();
                let item = match self.events.next_unclaimed(until, |m| state.take(m, only)) {
                    // A dump that was given up is still running on this socket:
                    // read it to its end, then ask again.
                    Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                        again = true;
                        continue;
                    }
                    item => item?,
                };
                match item {
                    None if started.get().is_none() => {
                        deadline();
                    }
                    None => {
                        let text = "the state did not come";
                        return Err(Error::local(OP, "", ErrorKind::Timeout, text));
                    }
                    // An announcement was lost (the dump itself waits for
                    // room): read this dump to its end, then ask again.
                    Some(Item::Event(RawEvent::Overrun)) => again = true,
                    Some(Item::Event(RawEvent::ModuleUnloaded)) => {
                        self.module_unloaded();
                        return Err(module_not_loaded());
                    }
                    Some(Item::Event(RawEvent::ModuleLoaded)) => again = true,
                    Some(Item::DumpDone(seq)) if seq == request || again => break,
                    Some(Item::DumpDone(_)) => {}
                    Some(Item::Event(RawEvent::Event(event))) => {
                        match (&event.kind, event.action) {
                            (EventKind::InitialStateDone, _) => complete |= event.seq == request,
                            (_, Action::Exists) => {}
                            _ => self.early.push(event),
                        }
                    }
                }
            }
            if again || !complete {
                self.forget_early();
                lost = true;
                continue;
            }
            // Continue at the first event that came during the dump.
            self.expected = self
                .early
                .iter()
                .map(|event| event.seq)
                .reduce(|a, b| if before(b, a) { b } else { a });
            self.give_up = None;
            return Ok(state.finish());
        }
    }

    fn module_unloaded(&mut self) {
        let before = std::mem::replace(&mut self.state, State::empty());
        self.early.clear();
        self.group.clear();
        (self.give_up, self.expected) = (None, None);
        (self.unloaded, self.stale) = (true, true);
        self.ready
            .push_back(Update::ModuleUnloaded(difference(&before, &self.state)));
    }
}

fn module_not_loaded() -> Error {
    Error::local(
        OP,
        "",
        ErrorKind::ModuleNotLoaded,
        "the DRBD kernel module was unloaded",
    )
}

/// Waits for the next update without a limit. An error does not end the
/// iterator.
impl<T: Transport> Iterator for Watcher<T> {
    type Item = Result<Update>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_update(Duration::from_secs(3600)) {
                Ok(Some(update)) => return Some(Ok(update)),
                Ok(None) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

impl<T: Transport + AsFd> AsFd for Watcher<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.events.as_fd()
    }
}

/// Whether `a` comes before `b` on a counter that wraps around.
fn before(a: u32, b: u32) -> bool {
    a != b && b.wrapping_sub(a) < 1 << 31
}

#[cfg(test)]
mod tests {
    use super::before;

    #[test]
    fn counters_wrap() {
        assert!(before(1, 2) && !before(2, 1) && !before(2, 2));
        assert!(before(u32::MAX, 0) && !before(0, u32::MAX));
        assert!(before(0, (1 << 31) - 1) && !before(0, 1 << 31));
    }
}
