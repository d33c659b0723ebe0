//! A watchdog device, driven by the shipped feeder.

use std::time::Duration;

use super::regression::Regression;
use crate::feeder::{Armed, Device, Feeder};

#[derive(Default)]
pub(super) struct Watchdog {
    /// Belongs to the running agent.
    pub(super) feeder: Feeder,
    timer: Timer,
}

#[derive(Default)]
struct Timer {
    exists: bool,
    now: Duration,
    timeout: Duration,
    fires_at: Option<Duration>,
    /// The file in /run.
    note: Option<Armed>,
}

impl Watchdog {
    pub(super) fn new(exists: bool) -> Self {
        Watchdog {
            feeder: Feeder::default(),
            timer: Timer {
                exists,
                ..Timer::default()
            },
        }
    }

    pub(super) fn agent_starts(&mut self, now: Duration) {
        self.feeder = Feeder::default();
        if let Some(armed) = self
            .timer
            .note
            .clone()
            .filter(|_| !Regression::WatchdogNotInherited.is_active())
        {
            self.feeder.inherit(now, armed, |_| true);
        }
    }

    pub(super) fn agent_exits(&mut self) {
        *self = Watchdog::new(self.timer.exists);
    }

    pub(super) fn poll(&mut self, now: Duration) {
        self.timer.now = now;
        self.feeder.poll(now, &mut self.timer);
    }

    pub(super) fn has_fired(&self, now: Duration) -> bool {
        self.timer.fires_at.is_some_and(|at| now >= at)
    }
}

impl Device for Timer {
    fn open(&mut self, timeout: Duration) -> Result<String, String> {
        self.timeout = timeout;
        self.feed();
        if self.exists {
            Ok(String::new())
        } else {
            Err(String::new())
        }
    }

    fn feed(&mut self) {
        self.feed_for(self.timeout);
    }

    fn feed_for(&mut self, timeout: Duration) -> bool {
        self.fires_at = self.exists.then(|| self.now + timeout);
        true
    }

    fn note(&mut self, armed: &Armed) {
        self.note = self.exists.then(|| armed.clone());
    }
}
