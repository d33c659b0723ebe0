//! A model that is kept current by events: [`Watcher`].

use crate::error::{ALL_RESOURCES, Error, ErrorKind, Result};
use crate::events::{Filter, GRACE, Item, RawEvent, RawEvents};
use crate::family::{self, Family};
use crate::initial_state::InitialState;
use crate::model::{
    Action, Change, Event, EventKind, HelperEvent, Resource, SplitBrain, State, difference, merge,
};
use crate::socket::{Connector, Deadline, Kernel, Transport};
use crate::trace;
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// The result of [`Watcher::next_update`].
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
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
/// Calls without a timeout may block while they read the state, if the kernel
/// is carrying out another DRBD request.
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
    /// The module was loaded again, and the state was not read yet.
    reloaded: bool,
    filter: Filter,
}

/// How the state is read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// On the caller's thread, which is fastest and may block.
    InPlace,
    /// On another thread, which the caller waits for up to its deadline.
    Bounded,
    /// On another thread; the caller returns after [`Watcher::wakeup`].
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "for streams"))]
    Polled,
}

const OP: &str = "watch";

/// How often a poll loop checks whether the other thread has read the state.
const FETCH_POLL: Duration = Duration::from_millis(20);

impl Watcher {
    /// Like [`Drbd::watch`](crate::Drbd::watch), but the module need not be loaded. Until it is, the model is empty, and
    /// the waits fail with [`ErrorKind::ModuleNotLoaded`]. The first update is then [`Update::ModuleLoaded`].
    ///
    /// # Errors
    /// As [`Drbd::watch`](crate::Drbd::watch); [`ErrorKind::Unsupported`] for an unsupported module.
    pub fn start() -> Result<Self> {
        Self::start_on(&Kernel)
    }
}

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
        let mut watcher = Self::join(connector, family, filter)?;
        watcher.state = watcher.read_state(false, Self::DUMP_LIMIT, Reading::InPlace)?;
        watcher.apply_early();
        watcher.ready.clear();
        Ok(watcher)
    }

    pub(crate) fn start_on(connector: &impl Connector<Transport = T>) -> Result<Self> {
        // It listens before the lookup, so that it cannot miss the module.
        let mut waiting = Self::join(connector, &Family::absent(), Filter::default())?;
        (waiting.unloaded, waiting.stale) = (true, true);
        let opened = family::find(connector)
            .and_then(|family| Self::open(connector, &family, Filter::default()));
        match opened {
            Err(error) if error.kind() == ErrorKind::ModuleNotLoaded => Ok(waiting),
            opened => opened,
        }
    }

    fn join(
        connector: &impl Connector<Transport = T>,
        family: &Family,
        filter: Filter,
    ) -> Result<Self> {
        let events = RawEvents::join(connector, family);
        Ok(Self {
            events: events.map_err(|error| error.named(OP, filter.target()))?,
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
            reloaded: false,
            filter,
        })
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

    /// The family it watches. Its id is 0 if the module has not been loaded yet.
    #[must_use]
    pub fn family(&self) -> &Family {
        self.events.family()
    }

    /// The model as of the last update.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.stale
    }

    pub(crate) fn is_unloaded(&self) -> bool {
        self.unloaded
    }

    /// Names this watcher and its resources in an error.
    pub(crate) fn name(&self, error: Error) -> Error {
        error.named(OP, self.filter.target())
    }

    /// The next update; `None` when there was none before the timeout.
    ///
    /// May take a second longer when the state must be read again.
    ///
    /// # Errors
    /// [`ErrorKind::Os`], [`ErrorKind::Malformed`], [`ErrorKind::Timeout`] when
    /// the state could not be read; the next call continues to read it.
    pub fn next_update(&mut self, timeout: Duration) -> Result<Option<Update>> {
        self.advance(Deadline::after(timeout), Reading::Bounded)
    }

    /// The next update, for all callers.
    pub(crate) fn advance(&mut self, deadline: Deadline, how: Reading) -> Result<Option<Update>> {
        match self.read_update(deadline, how) {
            Err(_) if how == Reading::Polled && self.events.is_fetching() => Ok(None),
            read => read.map_err(|error| self.name(error)),
        }
    }

    fn read_update(&mut self, deadline: Deadline, how: Reading) -> Result<Option<Update>> {
        loop {
            if let Some(update) = self.ready.pop_front() {
                return Ok(Some(update));
            }
            if self.stale && !self.unloaded {
                // If the module was unloaded meanwhile, that is the update.
                match self.resync(deadline, how) {
                    Err(error) if !self.unloaded => return Err(error),
                    _ => continue,
                }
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
                    (self.unloaded, self.reloaded, self.stale) = (false, true, true);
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
        self.advance(Deadline::PASSED, Reading::InPlace)
    }

    /// The time after which [`Watcher::try_update`] must be called even if no
    /// event arrives: an event that came early does not wait for ever.
    #[must_use]
    pub fn wakeup(&self) -> Option<Duration> {
        if self.events.is_fetching() {
            return Some(FETCH_POLL);
        }
        self.give_up.map(|give_up| give_up.left())
    }

    /// Reads the state again, with current counters, and returns the
    /// differences.
    ///
    /// # Errors
    /// As [`Watcher::next_update`].
    pub fn refresh(&mut self) -> Result<Vec<Change>> {
        if self.unloaded {
            return Err(self.name(module_not_loaded()));
        }
        let before = self.reread(Self::DUMP_LIMIT, Reading::InPlace)?;
        self.reloaded = false;
        let changes = difference(&before, &self.state);
        self.obsolete = before.resources;
        Ok(changes)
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
    fn resync(&mut self, deadline: Deadline, how: Reading) -> Result<()> {
        let before = self.reread(deadline.left().clamp(GRACE, Self::DUMP_LIMIT), how)?;
        let changes = difference(&before, &self.state);
        self.ready.push_back(if std::mem::take(&mut self.reloaded) {
            Update::ModuleLoaded(changes)
        } else {
            Update::Resynced(changes)
        });
        Ok(())
    }

    /// Reads the state again, which includes the waiting events. Returns the
    /// state from before.
    fn reread(&mut self, limit: Duration, how: Reading) -> Result<State> {
        let lost = std::mem::replace(&mut self.stale, true);
        self.group.clear();
        self.forget_early();
        self.expected = None;
        let state = self.read_state(lost, limit, how)?;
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
                return Err(restless());
            }
        }
        Ok(())
    }

    fn read_state(&mut self, lost: bool, limit: Duration, how: Reading) -> Result<State> {
        let state = self.collect_state(lost, limit, how);
        let state = state.map_err(|error| self.name(error));
        // While another thread is reading, the query has not ended.
        if !self.events.is_fetching() {
            trace::query(OP, || self.filter.target(), &state);
        }
        state
    }

    /// Requests the state and collects it; live events are kept for later. When
    /// announcements were lost, the rest of them is read first.
    fn collect_state(&mut self, mut lost: bool, limit: Duration, how: Reading) -> Result<State> {
        // The clock starts at the first wait or repetition. Usually there is none,
        // and without a vDSO reading it is a system call.
        let started = OnceCell::new();
        let deadline = || *started.get_or_init(|| Deadline::after(limit));
        let mut first = true;
        loop {
            if !std::mem::take(&mut first) && deadline().passed() {
                return Err(restless());
            }
            // A thread that an earlier call left behind delivers its dump now.
            let resumed = self.events.is_fetching();
            if !resumed {
                if lost {
                    self.drain(deadline())?;
                }
                self.events.ask_for_state(how != Reading::InPlace)?;
            }
            if self.events.is_fetching() {
                let until = match how {
                    Reading::Polled if resumed => Deadline::PASSED,
                    Reading::Polled => Deadline::after(FETCH_POLL),
                    _ => deadline(),
                };
                if !self.events.finish_fetch(until)? {
                    return Err(no_state());
                }
            }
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
                    None => return Err(no_state()),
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

pub(crate) fn error(kind: ErrorKind, text: impl Into<String>) -> Error {
    Error::local(OP, ALL_RESOURCES, kind, text)
}

pub(crate) fn module_not_loaded() -> Error {
    error(
        ErrorKind::ModuleNotLoaded,
        "the DRBD kernel module is not loaded",
    )
}

fn no_state() -> Error {
    error(ErrorKind::Timeout, "the state did not come")
}

fn restless() -> Error {
    error(ErrorKind::Timeout, "the state did not come to rest")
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
    fn sequence_numbers_compare_correctly_across_wraparound() {
        assert!(before(1, 2) && !before(2, 1) && !before(2, 2));
        assert!(before(u32::MAX, 0) && !before(0, u32::MAX));
        assert!(before(0, (1 << 31) - 1) && !before(0, 1 << 31));
    }
}
