//! Merges what is known about containers into one order of events. Does no I/O.
//!
//! The monitors' messages decide. The table of sockets and the answers to state queries only fill
//! in what no message reports, and give way to any message that arrives meanwhile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::event::StateEvent;
use super::record::Record;
use crate::state::State;

/// After this time, a monitor that does not answer counts as running.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Model {
    containers: BTreeMap<String, Entry>,
    queries: u64,
}

struct Entry {
    state: State,
    accepts: Accepts,
    /// The number and start of the query whose answer is awaited.
    query: Option<(u64, Instant)>,
    /// The last scan found no monitor, although the container is not stopped.
    missing: bool,
}

/// Which messages belong to the container's current run. A start always begins a new one.
#[derive(Clone, Copy, PartialEq)]
enum Accepts {
    All,
    /// Those from the source that reported the start.
    From(usize),
    /// None: the end was already reported.
    Nothing,
}

impl Model {
    /// Adds a container as stopped, unless it is known.
    pub(super) fn define(&mut self, name: &str) {
        self.entry(name);
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.containers.keys().map(String::as_str)
    }

    pub(super) fn states(&self) -> BTreeMap<String, State> {
        let all = self.containers.iter();
        all.map(|(name, entry)| (name.clone(), entry.state))
            .collect()
    }

    /// Whether no answer and no second scan is awaited.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        let settled = |entry: &Entry| match entry.query {
            _ if entry.missing => false,
            Some(_) => entry.is_overdue(now) && entry.state != State::Stopped,
            None => true,
        };
        self.containers.values().all(settled)
    }

    /// Applies a message from the source with the number `source`.
    pub(super) fn record(&mut self, source: usize, record: Record) -> Vec<StateEvent> {
        let name = record.container().to_owned();
        let entry = self.entry(&name);
        let mut events = Vec::new();
        if record.is_start() {
            if entry.state != State::Starting {
                // The previous monitor may have been killed since the last scan.
                events.extend(entry.set(&name, State::Stopped));
            }
            entry.accepts = Accepts::From(source);
        } else if ![Accepts::All, Accepts::From(source)].contains(&entry.accepts) {
            return events;
        }
        (entry.query, entry.missing) = (None, false);
        match record {
            Record::State { state, .. } => events.extend(entry.set(&name, state)),
            Record::Exited { container, status } => {
                events.push(StateEvent::Exited { container, status });
            }
        }
        events
    }

    /// Applies a scan of the sockets.
    ///
    /// A monitor closes its socket before it sends its last message, so only the second scan
    /// without it shows that it was killed.
    pub(super) fn scan(
        &mut self,
        has_monitor: impl Fn(&str) -> bool,
        now: Instant,
    ) -> Vec<StateEvent> {
        let mut events = Vec::new();
        for (name, entry) in &mut self.containers {
            let stopped = entry.state == State::Stopped;
            let was_missing = std::mem::take(&mut entry.missing);
            if has_monitor(name) {
                if stopped && entry.is_overdue(now) {
                    entry.accepts = Accepts::All;
                    events.extend(entry.set(name, State::Running));
                }
                continue;
            }
            entry.query = None;
            if was_missing {
                entry.accepts = Accepts::Nothing;
                events.extend(entry.set(name, State::Stopped));
            } else {
                entry.missing = !stopped;
            }
        }
        events
    }

    /// The number of a new query to the monitor of `name`, if one is needed. Without `always`, it
    /// is only needed if no message has reported the start.
    pub(super) fn query(&mut self, name: &str, always: bool, now: Instant) -> Option<u64> {
        self.queries += 1;
        let number = self.queries;
        let entry = self.entry(name);
        let needed = entry.query.is_none() && (always || entry.state == State::Stopped);
        needed.then(|| entry.query.insert((number, now)).0)
    }

    /// Applies the answer to a query, unless a message has overtaken it.
    pub(super) fn answer(
        &mut self,
        name: &str,
        number: u64,
        state: Option<State>,
    ) -> Option<StateEvent> {
        let entry = self.entry(name);
        entry.query.take_if(|(awaited, _)| *awaited == number)?;
        // The end is reported by the monitor's last messages, or by the scans.
        let state = state.filter(|state| *state != State::Stopped)?;
        entry.accepts = Accepts::All;
        entry.set(name, state)
    }

    fn entry(&mut self, name: &str) -> &mut Entry {
        self.containers.entry(name.to_owned()).or_insert(Entry {
            state: State::Stopped,
            accepts: Accepts::All,
            query: None,
            missing: false,
        })
    }
}

impl Entry {
    fn set(&mut self, name: &str, state: State) -> Option<StateEvent> {
        let container = name.to_owned();
        let changed = std::mem::replace(&mut self.state, state) != state;
        changed.then_some(StateEvent::Changed { container, state })
    }

    fn is_overdue(&self, now: Instant) -> bool {
        self.query
            .is_some_and(|(_, since)| now.duration_since(since) >= PATIENCE)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;
    use State::{Frozen, Running, Starting, Stopped, Stopping};

    #[derive(Debug)]
    enum Input {
        Message(usize, State),
        Scan(bool),
        Query,
        Answer(State),
        Wait,
    }
    use Input::*;

    /// The states that are reported for a container that runs at first.
    fn reported(inputs: &[Input]) -> Vec<State> {
        let (mut model, mut now, mut number) = (Model::default(), Instant::now(), 0);
        let message = |state| Record::State {
            container: "m1".to_owned(),
            state,
        };
        model.record(0, message(Starting));
        model.record(0, message(Running));
        let mut events = Vec::new();
        for input in inputs {
            match *input {
                Message(source, state) => events.extend(model.record(source, message(state))),
                Scan(found) => events.extend(model.scan(|_| found, now)),
                Query => number = model.query("m1", true, now).unwrap(),
                Answer(state) => events.extend(model.answer("m1", number, Some(state))),
                Wait => now += PATIENCE,
            }
        }
        assert!(model.is_settled(now), "{inputs:?}");
        let state = |event| match event {
            StateEvent::Changed { state, .. } => state,
            other => panic!("{other:?}"),
        };
        events.into_iter().map(state).collect()
    }

    #[test]
    fn events_come_once_and_in_order_however_the_inputs_interleave() {
        let (stopping, stopped) = (|| Message(0, Stopping), || Message(0, Stopped));
        let cases: [(&[Input], &[State]); 9] = [
            // A normal end, with the socket closed before the messages arrive.
            (&[Scan(false), stopping(), stopped()], &[Stopping, Stopped]),
            (
                &[Query, Answer(Stopped), stopping(), stopped()],
                &[Stopping, Stopped],
            ),
            (
                &[Query, stopping(), stopped(), Answer(Running)],
                &[Stopping, Stopped],
            ),
            // A killed monitor, or a daemon that delivers very late.
            (
                &[Scan(false), Scan(false), stopping(), stopped()],
                &[Stopped],
            ),
            (&[Message(0, Starting)], &[Stopped, Starting]),
            // A scan can miss a socket.
            (&[Scan(false), Scan(true), Scan(false), Scan(true)], &[]),
            // A restart under another spelling overtakes the end of the previous run.
            (
                &[Message(1, Starting), stopping(), stopped()],
                &[Stopped, Starting],
            ),
            // A start without messages, and a monitor that answers late.
            (
                &[stopped(), Query, Scan(true), Answer(Frozen)],
                &[Stopped, Frozen],
            ),
            (
                &[stopped(), Query, Wait, Scan(true), Answer(Frozen)],
                &[Stopped, Running, Frozen],
            ),
        ];
        for (inputs, expected) in cases {
            assert_eq!(reported(inputs), expected, "{inputs:?}");
        }
    }
}
