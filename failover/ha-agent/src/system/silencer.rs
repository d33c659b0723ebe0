//! Enforces a store's deadlines even if the supervisor has stalled: hands the isolation deadline to the kernel, and kills
//! the containers at the silence deadline.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::Duration;

use ha_node::node::silence::{
    PeerSockets, announce_containers, gate_containers, open_gate, set_gate, silence,
};
use tracing::{info, warn};

use super::catalog::Entry;
use crate::error::Result;
use crate::host::{Deadlines, Input, Name};
use crate::runtime::{Notify, locked, now, spawn};
use crate::workers::Workers;

/// The pause before a step is repeated. An overdue store is searched that often for containers that have started since.
const REPEAT: Duration = Duration::from_millis(500);

/// The pause after a search for DRBD's sockets has failed, as it always does with a transport other than TCP.
const SOCKET_RETRY: Duration = Duration::from_secs(10);

/// A sleep does not count the time for which the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Has one step running at a time.
#[derive(Default)]
struct Lane {
    not_before: Duration,
}

impl Lane {
    fn begin(&mut self, now: Duration) -> bool {
        let is_free = now >= self.not_before;
        if is_free {
            self.not_before = Duration::MAX;
        }
        is_free
    }
}

struct Timer {
    entry: Arc<Entry>,
    deadlines: Deadlines,
    /// The sockets of [`Deadlines::connection`], once they are found.
    sockets: Option<PeerSockets>,
    /// The kernel has the current deadline.
    is_gate_set: bool,
    /// A container may have started that is not behind the gate.
    has_new_containers: bool,
    /// The last search has put all containers behind the gate.
    are_all_gated: bool,
    has_socket_search_failed: bool,
    was_isolated: bool,
    /// Each lane can block in the kernel, and must not delay the others.
    kill: Lane,
    gating: Lane,
    socket_search: Lane,
    logged: String,
}

#[derive(Clone, Copy)]
enum Step {
    Kill(Duration),
    Gate,
    FindSockets(u64),
}

impl Timer {
    fn due_steps(&mut self, now: Duration) -> impl Iterator<Item = Step> + use<> {
        let kill = (self.deadlines.silence).filter(|at| now >= *at && self.kill.begin(now));
        // While the peer is connected, only the kernel knows whether the deadline applies.
        let is_left_to_kernel = self.are_all_gated && self.deadlines.connection.is_some();
        let needs_gating = self.deadlines.isolate.is_some_and(|at| {
            (self.has_new_containers || (now >= at && !is_left_to_kernel)) && self.gating.begin(now)
        });
        self.has_new_containers &= !needs_gating;
        let connection = (self.deadlines.connection)
            .filter(|_| self.sockets.is_none() && self.socket_search.begin(now));
        let steps = [
            kill.map(Step::Kill),
            needs_gating.then_some(Step::Gate),
            connection.map(Step::FindSockets),
        ];
        steps.into_iter().flatten()
    }

    fn sleep(&self, now: Duration) -> Duration {
        let times = [self.deadlines.silence, self.deadlines.isolate].into_iter();
        let left = times
            .flatten()
            .map(|at| at.checked_sub(now).unwrap_or(REPEAT / 2));
        left.fold(MAX_SLEEP, Duration::min)
    }

    fn update_gate(&mut self) {
        let resource = &self.entry.resource;
        let result = match self.deadlines.isolate {
            Some(at) => set_gate(resource, at, self.sockets),
            None => open_gate(resource),
        };
        self.is_gate_set = result.is_ok();
        if let Err(e) = result {
            self.warn_once(format!("cannot give the client lease to the kernel: {e}"));
        }
    }

    fn warn_once(&mut self, text: String) {
        if self.logged != text {
            warn!(resource = %self.entry.resource.name, "{text}");
            self.logged = text;
        }
    }
}

type Timers = Arc<Mutex<BTreeMap<Name, Timer>>>;

#[derive(Clone)]
pub(super) struct Silencer {
    timers: Timers,
    thread: Thread,
}

impl Silencer {
    pub(super) fn start(workers: Workers, notify: Notify) -> Result<Self> {
        let timers = Timers::default();
        let own = Arc::clone(&timers);
        let thread = spawn("ha-silence", move || {
            loop {
                let (now, mut sleep) = (now(), MAX_SLEEP);
                for (name, timer) in locked(&own).iter_mut() {
                    for step in timer.due_steps(now) {
                        let run = Run {
                            name: name.clone(),
                            entry: Arc::clone(&timer.entry),
                            timers: Arc::clone(&own),
                            notify: Arc::clone(&notify),
                        };
                        workers.run(move || run.take(step));
                    }
                    sleep = sleep.min(timer.sleep(now));
                }
                thread::park_timeout(sleep);
            }
        })?;
        Ok(Silencer {
            timers,
            thread: thread.thread().clone(),
        })
    }

    pub(super) fn set(&self, name: &Name, entry: &Arc<Entry>, deadlines: Deadlines) {
        let mut timers = locked(&self.timers);
        let timer = timers.entry(name.clone()).or_insert_with(|| Timer {
            entry: Arc::clone(entry),
            deadlines: Deadlines::default(),
            sockets: None,
            is_gate_set: false,
            has_new_containers: true,
            are_all_gated: false,
            has_socket_search_failed: false,
            was_isolated: false,
            kill: Lane::default(),
            gating: Lane::default(),
            socket_search: Lane::default(),
            logged: String::new(),
        });
        let sleep_before = timer.sleep(now());
        let before = std::mem::replace(&mut timer.deadlines, deadlines);
        timer.entry = Arc::clone(entry);
        timer.has_new_containers |= deadlines.isolate.is_none();
        timer
            .sockets
            .take_if(|_| before.connection != deadlines.connection);
        if deadlines.isolate.or(deadlines.silence).is_none() {
            timer.logged.clear();
        }
        let gate = |it: Deadlines| (it.isolate, it.connection);
        if !timer.is_gate_set || gate(before) != gate(deadlines) {
            timer.update_gate();
        }
        if timer.was_isolated && deadlines.isolate.is_none_or(|at| now() < at) {
            timer.was_isolated = false;
            info!(resource = %name, "the isolation has ended");
            announce_containers(&entry.resource);
        }
        let has_work = before.connection != deadlines.connection
            || (before.isolate.is_none() && deadlines.isolate.is_some());
        if has_work || timer.sleep(now()) < sleep_before {
            self.thread.unpark();
        }
    }

    /// Has the store's containers put behind its gate, within a second.
    pub(super) fn note_new_container(&self, store: &str) {
        if let Some(timer) = locked(&self.timers).get_mut(store) {
            timer.has_new_containers = true;
        }
    }

    /// Opens the gates for good, because the agent exits in order. Containers that are isolated stay so.
    pub(super) fn close(self) {
        for timer in locked(&self.timers).values_mut() {
            let is_connected = timer.deadlines.connection.is_some();
            if (timer
                .deadlines
                .isolate
                .take_if(|at| is_connected || now() < *at))
            .is_some()
            {
                timer.update_gate();
            }
        }
    }
}

struct Run {
    name: Name,
    entry: Arc<Entry>,
    timers: Timers,
    notify: Notify,
}

impl Run {
    fn take(&self, step: Step) {
        match step {
            Step::Kill(deadline) => {
                self.kill(deadline, "this node must step down");
                self.update(|timer| timer.kill.not_before = now() + REPEAT);
            }
            Step::Gate => {
                self.gate();
                self.update(|timer| timer.gating.not_before = now() + REPEAT);
            }
            Step::FindSockets(connection) => {
                let sockets = self
                    .entry
                    .with_node(|node| node.peer_sockets())
                    .ok()
                    .flatten();
                self.update(|timer| {
                    let is_current = timer.deadlines.connection == Some(connection);
                    let has_failed = is_current && sockets.is_none();
                    timer.socket_search.not_before = now()
                        + if has_failed {
                            SOCKET_RETRY
                        } else {
                            Duration::ZERO
                        };
                    if is_current {
                        timer.has_new_containers |= timer.has_socket_search_failed != has_failed;
                        (timer.sockets, timer.has_socket_search_failed) = (sockets, has_failed);
                        timer.update_gate();
                    }
                });
            }
        }
    }

    fn gate(&self) {
        let mut obstacle = gate_containers(&self.entry.resource)
            .err()
            .map(|e| e.to_string());
        let (mut overdue, mut is_connected, mut is_gated) = (None, false, false);
        self.update(|timer| {
            if !timer.is_gate_set {
                obstacle = Some("the kernel does not have the deadline".into());
            }
            overdue = timer.deadlines.isolate.filter(|at| now() >= *at);
            is_connected = timer.deadlines.connection.is_some();
            is_gated = obstacle.is_none() && !timer.has_socket_search_failed;
            timer.are_all_gated = is_gated;
            timer.was_isolated |= overdue.is_some() && !is_connected;
            if let Some(why) = obstacle.as_ref().filter(|_| overdue.is_none()) {
                timer.warn_once(format!("{why}, so an isolation would kill the containers"));
            }
        });
        (self.notify)(Input::Gated(self.name.clone(), is_gated));
        match (overdue, obstacle) {
            (Some(deadline), Some(why)) => {
                self.kill(deadline, &format!("{why}, so it cannot be isolated"));
            }
            (Some(deadline), None) if !is_connected => {
                (self.notify)(Input::OffNetwork(self.name.clone(), deadline));
            }
            _ => {}
        }
    }

    fn kill(&self, deadline: Duration, why: &str) {
        let done = silence(&self.entry.resource, Duration::ZERO);
        if !done.is_empty() {
            self.update(|timer| timer.warn_once(format!("{why}; {done}")));
        }
        if !done.containers.is_empty() {
            (self.notify)(Input::Silenced(self.name.clone()));
        }
        if done.errors.is_empty() {
            (self.notify)(Input::OffNetwork(self.name.clone(), deadline));
        }
    }

    fn update(&self, change: impl FnOnce(&mut Timer)) {
        locked(&self.timers).get_mut(&self.name).map(change);
    }
}
