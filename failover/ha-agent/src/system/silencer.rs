//! Takes a store's containers off the network at its deadlines, even if the supervisor has stalled.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::Duration;

use ha_failover::Resource;
use ha_node::node::silence::{isolate, reconnect, silence};
use tracing::{info, warn};

use crate::error::Result;
use crate::host::{Deadlines, Input, Name};
use crate::runtime::{Notify, locked, now, spawn};
use crate::workers::Workers;

/// How often an overdue store is searched for containers that have started since.
const REPEAT: Duration = Duration::from_millis(500);

/// A sleep does not count the time for which the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Has one step running at a time.
#[derive(Default)]
struct Lane {
    deadline: Option<Duration>,
    not_before: Duration,
}

impl Lane {
    /// Its deadline, if that has passed.
    fn overdue(&self, now: Duration) -> Option<Duration> {
        self.deadline.filter(|at| now >= *at)
    }

    fn begin(&mut self, now: Duration) -> bool {
        let is_free = now >= self.not_before;
        if is_free {
            self.not_before = Duration::MAX;
        }
        is_free
    }
}

struct Timer {
    resource: Arc<Resource>,
    /// It does not wait for `isolation`, which a lock in the kernel can block.
    kill: Lane,
    isolation: Lane,
    /// The containers may be off the network, also by the work of an earlier process.
    is_isolated: bool,
    logged: String,
}

#[derive(Clone, Copy)]
enum Step {
    Kill(Duration),
    Isolate(Duration),
    Reconnect,
}

impl Timer {
    fn due_steps(&mut self, now: Duration) -> impl Iterator<Item = Step> + use<> {
        let kill = self.kill.overdue(now).filter(|_| self.kill.begin(now));
        let other = match self.isolation.overdue(now) {
            Some(at) => Some(Step::Isolate(at)),
            None if self.is_isolated => Some(Step::Reconnect),
            None => None,
        };
        let other = other.filter(|_| self.isolation.begin(now));
        kill.map(Step::Kill).into_iter().chain(other)
    }

    fn sleep(&self, now: Duration) -> Duration {
        let deadlines = [self.kill.deadline, self.isolation.deadline];
        let repeats = self.is_isolated.then_some(Duration::ZERO);
        let times = deadlines.into_iter().flatten().chain(repeats);
        let left = times.map(|at| at.checked_sub(now).unwrap_or(REPEAT / 2));
        left.fold(MAX_SLEEP, Duration::min)
    }
}

type Timers = Arc<Mutex<BTreeMap<Name, Timer>>>;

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
                            resource: Arc::clone(&timer.resource),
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

    pub(super) fn set(&self, name: &Name, resource: &Arc<Resource>, deadlines: Deadlines) {
        let mut timers = locked(&self.timers);
        let timer = timers.entry(name.clone()).or_insert_with(|| Timer {
            resource: Arc::clone(resource),
            kill: Lane::default(),
            isolation: Lane::default(),
            is_isolated: (resource.automatic.iter()).any(|it| !it.client_lease.is_zero()),
            logged: String::new(),
        });
        let before = timer.sleep(now());
        timer.resource = Arc::clone(resource);
        (timer.kill.deadline, timer.isolation.deadline) = (deadlines.silence, deadlines.isolate);
        if deadlines.isolate.or(deadlines.silence).is_none() {
            timer.logged.clear();
        }
        if timer.sleep(now()) < before {
            self.thread.unpark();
        }
    }
}

struct Run {
    name: Name,
    resource: Arc<Resource>,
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
            Step::Isolate(deadline) => {
                self.update(|timer| timer.is_isolated = true);
                match isolate(&self.resource) {
                    Ok(()) => (self.notify)(Input::OffNetwork(self.name.clone(), deadline)),
                    Err(e) => self.kill(deadline, &format!("{e}, so it cannot be isolated")),
                }
                self.update(|timer| timer.isolation.not_before = now() + REPEAT);
            }
            Step::Reconnect => {
                let result = reconnect(&self.resource);
                match &result {
                    Ok(true) => {
                        info!(resource = %self.name, "the containers are on the network again")
                    }
                    Ok(false) => {}
                    Err(e) => self.warn_once(format!("a container stays off the network: {e}")),
                }
                self.update(|timer| {
                    timer.is_isolated = result.is_err();
                    timer.isolation.not_before = result.map_or(now() + REPEAT, |_| Duration::ZERO);
                });
            }
        }
    }

    fn kill(&self, deadline: Duration, why: &str) {
        let done = silence(&self.resource, Duration::ZERO);
        if !done.is_empty() {
            self.warn_once(format!("{why}; {done}"));
        }
        if !done.containers.is_empty() {
            (self.notify)(Input::Silenced(self.name.clone()));
        }
        if done.errors.is_empty() {
            (self.notify)(Input::OffNetwork(self.name.clone(), deadline));
        }
    }

    fn warn_once(&self, text: String) {
        let mut is_new = false;
        self.update(|timer| is_new = std::mem::replace(&mut timer.logged, text.clone()) != text);
        if is_new {
            warn!(resource = %self.name, "{text}");
        }
    }

    fn update(&self, change: impl FnOnce(&mut Timer)) {
        locked(&self.timers).get_mut(&self.name).map(change);
    }
}
