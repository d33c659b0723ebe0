//! Silences a store's containers at its deadline, even if the supervisor has stalled.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::Duration;

use ha_failover::Resource;
use ha_failover::silence::silence;

use crate::error::Result;
use crate::host::{Input, Name};
use crate::runtime::{Notify, locked, now, spawn};
use crate::workers::Workers;

/// How often an overdue store is searched for containers that have started since.
const REPEAT: Duration = Duration::from_millis(500);

/// A sleep does not count the time for which the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(1);

struct Timer {
    resource: Arc<Resource>,
    deadline: Duration,
    not_before: Duration,
    logged: String,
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
                    if now >= timer.deadline.max(timer.not_before) {
                        timer.not_before = Duration::MAX;
                        let (name, timers, notify) =
                            (name.clone(), Arc::clone(&own), Arc::clone(&notify));
                        workers.run(move || fire(name, &timers, &notify));
                    }
                    sleep = sleep.min(timer.deadline.checked_sub(now).unwrap_or(REPEAT / 2));
                }
                thread::park_timeout(sleep);
            }
        })?;
        Ok(Silencer {
            timers,
            thread: thread.thread().clone(),
        })
    }

    pub(super) fn set(&self, name: &Name, resource: &Arc<Resource>, deadline: Option<Duration>) {
        let mut timers = locked(&self.timers);
        let Some(deadline) = deadline else {
            timers.remove(name);
            return;
        };
        let timer = timers.entry(name.clone()).or_insert_with(|| Timer {
            resource: Arc::clone(resource),
            deadline: Duration::MAX,
            not_before: Duration::ZERO,
            logged: String::new(),
        });
        timer.resource = Arc::clone(resource);
        if deadline < std::mem::replace(&mut timer.deadline, deadline) {
            self.thread.unpark();
        }
    }
}

fn fire(name: Name, timers: &Timers, notify: &Notify) {
    let Some(resource) = locked(timers)
        .get(&name)
        .map(|timer| Arc::clone(&timer.resource))
    else {
        return;
    };
    let done = silence(&resource, Duration::ZERO);
    let is_new = locked(timers).get_mut(&name).is_none_or(|timer| {
        timer.not_before = now() + REPEAT;
        std::mem::replace(&mut timer.logged, done.to_string()) != timer.logged
    });
    if is_new && !done.is_empty() {
        tracing::warn!(resource = %name, "this node must step down; {done}");
    }
    if !done.containers.is_empty() {
        notify(Input::Silenced(name));
    }
}
