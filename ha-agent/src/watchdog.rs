//! The node's watchdog: it resets the node when a resource is served here for longer than the
//! protocol allows.
//!
//! It is fed only while that cannot happen: a timeout from now on is still within the time that
//! every resource on this node has. So a renewal that etcd has not confirmed, a task that hangs,
//! and a process that is stopped all end in a reset, and none of them has to do anything for it.
//!
//! Once it is open it stays open until this process ends, also while nothing is served here: many
//! drivers cannot be stopped.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use ha_arbiter::Config;
use ha_failover::runtime::resolve;
use node_ops::files;
use node_ops::watchdog::{self, Watchdog as Device};
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::runtime::{log, now, spawn};

/// Between two looks.
const TICK: Duration = Duration::from_millis(250);

/// Until a device that could not be used is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Exists while the device is armed, and tells the next process of this boot to feed it.
const ARMED: &str = "/run/ha-failover/watchdog.json";

/// The contents of [`ARMED`]. Deadlines are rounded down to seconds, so that the file changes less
/// often.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Armed {
    timeout: Duration,
    until: BTreeMap<String, u64>,
}

/// The time in which the device must fire: what is left of a lease when two renewals, or the
/// connection to the other nodes, have failed.
pub(super) fn timeout(setup: &Config) -> Duration {
    let renewals = 2 * (setup.renew + setup.patience);
    let connection = setup
        .notices_loss
        .map_or(Duration::ZERO, |loss| loss + 2 * TICK);
    let left = setup.lease.saturating_sub(setup.margin);
    Duration::from_secs(left.saturating_sub(renewals.max(connection)).as_secs())
}

#[derive(Debug)]
pub(super) struct Watchdog {
    path: PathBuf,
    /// One that cannot be stopped again is used, too.
    required: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// With the timeout that was asked for.
    device: Option<(Device, Duration)>,
    /// Until when each resource may be served here, and in which time the device must fire for it.
    served: BTreeMap<String, (Duration, Duration)>,
    /// Why there is no device, and when it is tried again. If there is one all the same, it can
    /// neither be used nor stopped, and is fed for as long as this process lives.
    none: Option<(String, Duration)>,
    /// The timeout of a device that an earlier process has left armed.
    inherited: Option<Duration>,
    /// What [`ARMED`] says.
    noted: Option<Armed>,
}

impl State {
    fn note(&mut self) {
        let Some((_, timeout)) = self.device else {
            return;
        };
        let until = self
            .served
            .iter()
            .map(|(name, (until, _))| (name.clone(), until.as_secs()));
        let armed = Armed {
            timeout,
            until: until.collect(),
        };
        if self.noted.as_ref() != Some(&armed)
            && let Ok(text) = serde_json::to_vec(&armed)
        {
            // Without the file, the next process opens the device when it needs one.
            let _ = files::replace(&resolve(ARMED), &text);
            self.noted = Some(armed);
        }
    }
}

impl Watchdog {
    /// `required`: some resource is not served without it.
    pub(super) fn new(path: PathBuf, required: bool) -> Arc<Self> {
        Arc::new(Watchdog {
            path,
            required,
            state: Mutex::default(),
        })
    }

    /// Reopens a device that an earlier process has left armed. The deadlines of the resources that
    /// are still `guarded` stay in force, so a start that hangs does not extend them.
    pub(super) fn inherit(&self, guarded: impl Fn(&str) -> bool) {
        let text = std::fs::read(resolve(ARMED)).unwrap_or_default();
        let Ok(Armed { timeout, until }) = serde_json::from_slice(&text) else {
            return;
        };
        let mut state = self.state();
        state.inherited = Some(timeout);
        for (resource, until) in until {
            let until = Duration::from_secs(until);
            // A deadline that has passed without a reset shows that somebody has stopped the
            // device.
            if guarded(&resource) && now() < until {
                state.served.insert(resource, (until, timeout));
            }
        }
        self.open(&mut state, now());
    }

    /// Feeds it from now on.
    pub(super) fn run(self: &Arc<Self>) -> Result<()> {
        let watchdog = Arc::clone(self);
        let work = move || {
            loop {
                watchdog.poll(now());
                watchdog.state().note();
                thread::sleep(TICK);
            }
        };
        spawn("ha-watchdog", work).map(drop)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `resource` may be served here until then, and the device must fire within `timeout`.
    ///
    /// # Errors
    ///
    /// Why no device sees to that.
    pub(super) fn arm(
        &self,
        resource: &str,
        until: Duration,
        timeout: Duration,
    ) -> Result<(), String> {
        let mut state = self.state();
        state.served.insert(resource.to_owned(), (until, timeout));
        self.open(&mut state, now());
        match &state.none {
            Some((why, _)) => Err(why.clone()),
            None => Ok(()),
        }
    }

    /// Nothing of `resource` is served here any more.
    pub(super) fn release(&self, resource: &str) {
        self.state().served.remove(resource);
    }

    /// The device and its timeout, or why there is none; nothing before it was needed.
    pub(super) fn status(&self) -> Option<Result<String, String>> {
        let state = self.state();
        match (&state.device, &state.none) {
            (_, Some((why, _))) => Some(Err(why.clone())),
            (Some((device, timeout)), None) => Some(Ok(format!(
                "{} ({}), {} s",
                self.path.display(),
                device.identity(),
                timeout.as_secs()
            ))),
            (None, None) => None,
        }
    }

    /// Has a device that fires in time for everything that is served.
    fn open(&self, state: &mut State, now: Duration) {
        let timeouts = state.served.values().map(|(_, timeout)| *timeout);
        let Some(timeout) = timeouts.min().or(state.inherited.take()) else {
            return;
        };
        let enough = |(_, set): &(Device, Duration)| *set <= timeout;
        let waits = state
            .none
            .as_ref()
            .is_some_and(|(_, retry_at)| now < *retry_at);
        if waits || (state.none.is_none() && state.device.as_ref().is_some_and(enough)) {
            return;
        }
        let device = state.device.take().map(|(device, _)| device);
        let opened = match device {
            Some(device) => Ok(device),
            None if !self.required && watchdog::has_way_out(&self.path) == Some(false) => {
                Err(format!(
                    "{}: not used, because it cannot be stopped again (nowayout), and would reset this node some time \
                     after failover-agent exits: load its driver with nowayout=0, or set watchdog = \"required\"",
                    self.path.display()
                ))
            }
            None => Device::open(&self.path).map_err(|e| e.to_string()),
        };
        let opened = opened.map_err(|why| (why, None));
        let why = match opened.and_then(|device| self.set(device, timeout)) {
            Ok(device) => {
                let name = device.identity();
                log(
                    "watchdog",
                    &format!(
                        "{name} is armed, and resets this node if it fails to step down in time"
                    ),
                );
                (state.device, state.none) = (Some((device, timeout)), None);
                return;
            }
            Err((why, device)) => {
                state.device = device.map(|device| (device, timeout));
                why
            }
        };
        if state.none.as_ref().is_none_or(|(before, _)| *before != why) {
            log("watchdog", &why);
        }
        state.none = Some((why, now + RETRY_INTERVAL));
    }

    /// Sets its timeout, and reads it back. With the error comes a device that cannot be stopped
    /// again.
    fn set(
        &self,
        mut device: Device,
        timeout: Duration,
    ) -> Result<Device, (String, Option<Device>)> {
        let why = match device.set_timeout(timeout) {
            Ok(actual) if !actual.is_zero() && actual <= timeout => return Ok(device),
            Ok(actual) => format!(
                "{}: its timeout is {} s, but at most {} s is allowed: use another device, or a \
                 longer lease",
                self.path.display(),
                actual.as_secs(),
                timeout.as_secs()
            ),
            Err(e) => e.to_string(),
        };
        if device.can_be_disarmed() == Some(true) {
            let _ = device.disarm();
            return Err((why, None));
        }
        // Fed for as long as this process lives.
        Err((why, Some(device)))
    }

    fn poll(&self, now: Duration) {
        let mut state = self.state();
        if state.none.is_some() && state.device.is_some() {
            if let Some((device, _)) = &state.device {
                let _ = device.feed();
            }
            return;
        }
        self.open(&mut state, now);
        let until = state.served.values().map(|(until, _)| *until).min();
        if let Some((device, timeout)) = &state.device
            && until.is_none_or(|until| may_feed(now, *timeout, until))
            && let Err(e) = device.feed()
        {
            log("watchdog", &e.to_string());
        }
    }

    /// Stops it, because this process ends in order.
    pub(super) fn close(&self) {
        let mut state = self.state();
        state.served.clear();
        state.note();
        let Some((device, _)) = state.device.take() else {
            return;
        };
        if device.can_be_disarmed() == Some(false) {
            let text = "the device cannot be stopped, and resets this node unless failover-agent restarts soon";
            log("watchdog", text);
        } else {
            // If it stays, the next process only opens the device early.
            let _ = std::fs::remove_file(resolve(ARMED));
        }
        if let Err(e) = device.disarm() {
            log("watchdog", &e.to_string());
        }
    }
}

/// A device that is fed now fires before `until`, if it is not fed again.
fn may_feed(now: Duration, timeout: Duration, until: Duration) -> bool {
    now + timeout <= until
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use ha_arbiter::Members;

    #[test]
    fn it_fires_in_time_and_not_before() {
        let seconds = Duration::from_secs;
        let mut setup = Config {
            nodes: Members::new(["node1", "node2"]).unwrap().all(),
            lease: seconds(20),
            margin: seconds(2),
            stop: seconds(3),
            renew: seconds(2),
            patience: seconds(3),
            grace: seconds(1),
            notices_loss: None,
        };
        assert_eq!(timeout(&setup), seconds(8));
        setup.notices_loss = Some(Duration::from_millis(10_500));
        assert_eq!(timeout(&setup), seconds(7));
        // The shortest lease that is accepted leaves time to stop in order.
        for loss in [None, Some(seconds(4)), Some(seconds(11))] {
            setup.notices_loss = loss;
            let accepted = |lease: &u64| {
                let lease = seconds(*lease);
                Config {
                    lease,
                    ..setup.clone()
                }
                .check()
                .is_ok()
            };
            setup.lease = seconds((1..60).find(accepted).unwrap());
            assert!(timeout(&setup) >= setup.stop, "{setup:?}");
        }
        let until = seconds(100);
        assert!(may_feed(seconds(93), seconds(7), until));
        assert!(!may_feed(seconds(93) + TICK, seconds(7), until));
    }

    #[test]
    fn without_a_device_it_says_why() {
        let watchdog = Watchdog::new("/nonexistent/watchdog".into(), false);
        assert_eq!(watchdog.status(), None);
        let why = watchdog
            .arm(
                "r0",
                now() + Duration::from_secs(60),
                Duration::from_secs(7),
            )
            .unwrap_err();
        assert!(why.contains("/nonexistent/watchdog"), "{why}");
        assert_eq!(watchdog.status(), Some(Err(why)));
    }
}
