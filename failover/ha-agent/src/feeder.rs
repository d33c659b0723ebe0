//! Decides when the watchdog is opened and fed.
//!
//! It is fed only while it would still fire before every store's deadline. So a missed renewal, a
//! stalled supervisor and a stopped process all end in a reset. Once open it stays open, because
//! many drivers cannot be stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::host::{Deadlines, Name};

/// The delay before an unusable device is tried again.
const RETRY: Duration = Duration::from_secs(10);

/// Many drivers refuse a shorter timeout.
pub(crate) const SHORTEST: Duration = Duration::from_secs(3);

/// The timeout while every store that needs the watchdog fails closed. systemd replaces a hung agent after 30 s.
pub(crate) const PATIENT_TIMEOUT: Duration = Duration::from_secs(45);

pub(crate) trait Device {
    /// Opens the device if necessary, sets at most this timeout, and returns a description.
    fn open(&mut self, timeout: Duration) -> Result<String, String>;
    /// Does nothing unless the device is open.
    fn feed(&mut self);
    /// Feeds it with another timeout, once. Returns false, and may do nothing, unless the device sets that one exactly.
    fn feed_for(&mut self, timeout: Duration) -> bool;
    /// If the device is open, tells the next process of this boot to feed it.
    fn note(&mut self, armed: &Armed);
}

/// What a process leaves for the next one. Deadlines are in seconds, so that it changes less often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Armed {
    timeout: Duration,
    until: BTreeMap<String, u64>,
}

impl Armed {
    /// Stands for an unreadable record. The device is fed until a store needs a shorter timeout.
    pub(crate) const UNKNOWN: Self = Armed {
        timeout: Duration::from_secs(60),
        until: BTreeMap::new(),
    };
}

#[derive(Default)]
pub(crate) struct Feeder {
    resets: BTreeMap<Name, Duration>,
    /// The stores that need the watchdog now, and whether each fails closed.
    users: BTreeMap<Name, bool>,
    /// The shortest timeout that was ever needed.
    needed: Option<Duration>,
    /// The timeout of the last attempt to open the device, and its result.
    opened: Option<(Duration, Result<String, String>)>,
    retry_at: Duration,
    /// When the device fires unless it is fed again.
    fires_at: Duration,
    unnoted: bool,
}

impl Feeder {
    /// Continues after a process that has left the device armed. The deadlines of stores that are
    /// still `guarded` stay in force, so that a hung start of the agent does not extend them.
    pub(crate) fn inherit(&mut self, now: Duration, armed: Armed, guarded: impl Fn(&str) -> bool) {
        self.needed = Some(armed.timeout);
        for (store, until) in armed.until {
            // If a deadline has passed without a reset, somebody has stopped the device.
            if guarded(&store) && now.as_secs() < until {
                self.resets.insert(store.into(), Duration::from_secs(until));
            }
        }
    }

    pub(crate) fn set(&mut self, store: &Name, deadlines: Deadlines) {
        self.needed = self
            .needed
            .into_iter()
            .chain(deadlines.watchdog_timeout)
            .min();
        match deadlines.watchdog_timeout {
            Some(_) => self.users.insert(store.clone(), deadlines.fails_closed),
            None => self.users.remove(store),
        };
        let before = match deadlines.reset {
            Some(at) => self.resets.insert(store.clone(), at),
            None => self.resets.remove(store),
        };
        self.unnoted |= before != deadlines.reset;
    }

    /// Removes all deadlines, because the agent exits in order.
    pub(crate) fn release_all(&mut self) {
        self.resets.clear();
        self.unnoted = true;
    }

    pub(crate) fn status(&self) -> Option<&Result<String, String>> {
        self.opened.as_ref().map(|(_, result)| result)
    }

    /// Call this at least every 500 ms.
    pub(crate) fn poll(&mut self, now: Duration, device: &mut dyn Device) {
        let Some(timeout) = self.needed else {
            return;
        };
        let must_open = match &self.opened {
            Some((set, Ok(_))) => *set > timeout,
            _ => now >= self.retry_at,
        };
        if must_open {
            let result = device.open(timeout);
            match &result {
                _ if self.status() == Some(&result) => {}
                Ok(device) => tracing::info!(
                    "watchdog: {device} is armed, and resets this node if it fails to step down in time"
                ),
                Err(why) => tracing::warn!("watchdog: {why}"),
            }
            (self.opened, self.retry_at, self.unnoted) =
                (Some((timeout, result)), now + RETRY, true);
        }
        // A device that can be neither used nor stopped is fed regardless.
        let unusable = matches!(self.status(), Some(Err(_)));
        let left = self
            .resets
            .values()
            .min()
            .map_or(Duration::MAX, |until| until.saturating_sub(now));
        let whole_seconds = Duration::from_secs(left.as_secs());
        let all_fail_closed = self.users.values().min() == Some(&true);
        let may_be_patient = all_fail_closed && !unusable && left >= PATIENT_TIMEOUT;
        if may_be_patient && device.feed_for(PATIENT_TIMEOUT) {
            self.fires_at = now + PATIENT_TIMEOUT;
        } else if unusable || left >= timeout {
            device.feed();
            self.fires_at = now + timeout;
        } else if self.fires_at > now + timeout {
            // A store no longer fails closed, and its deadline is near.
            let shortened = whole_seconds.max(SHORTEST);
            device.feed_for(shortened);
            self.fires_at = now + shortened;
        } else if whole_seconds >= SHORTEST && now + whole_seconds > self.fires_at {
            // The store with the first deadline has stopped in time, and the next has its own.
            device.feed_for(whole_seconds);
            self.fires_at = now + whole_seconds;
        }
        if std::mem::take(&mut self.unnoted) {
            let until = self
                .resets
                .iter()
                .map(|(store, at)| (store.to_string(), at.as_secs()));
            device.note(&Armed {
                timeout,
                until: until.collect(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[derive(Default)]
    struct Fake {
        fed: bool,
        fed_for: Option<Duration>,
        armed: Option<Armed>,
    }

    impl Device for Fake {
        fn open(&mut self, _: Duration) -> Result<String, String> {
            Ok("fake".into())
        }
        fn feed(&mut self) {
            self.fed = true;
        }
        fn feed_for(&mut self, timeout: Duration) -> bool {
            self.fed_for = Some(timeout);
            true
        }
        fn note(&mut self, armed: &Armed) {
            self.armed = Some(armed.clone());
        }
    }

    #[test]
    fn watchdog_is_fed_only_within_the_earliest_deadline_of_all_stores() {
        let seconds = Duration::from_secs;
        let (mut feeder, mut device) = (Feeder::default(), Fake::default());
        for (store, until) in [("r0", 100), ("r1", 103)] {
            let deadlines = Deadlines {
                reset: Some(seconds(until)),
                watchdog_timeout: Some(seconds(8)),
                ..Deadlines::default()
            };
            feeder.set(&store.into(), deadlines);
        }
        feeder.poll(seconds(92), &mut device);
        feeder.poll(seconds(96), &mut device);
        assert_eq!(device.fed_for, None);
        feeder.set(&"r0".into(), Deadlines::default());
        feeder.poll(Duration::from_millis(97_500), &mut device);
        assert_eq!(device.fed_for, Some(seconds(5)));
    }

    #[test]
    fn the_timeout_is_long_only_while_every_store_fails_closed() {
        let seconds = Duration::from_secs;
        let mut feeder = Feeder::default();
        let mut poll = |store: &str, fails_closed, reset| {
            let deadlines = Deadlines {
                reset: Some(seconds(reset)),
                watchdog_timeout: Some(seconds(8)),
                fails_closed,
                ..Deadlines::default()
            };
            feeder.set(&store.into(), deadlines);
            let mut device = Fake::default();
            feeder.poll(seconds(100), &mut device);
            (device.fed, device.fed_for)
        };
        assert_eq!(poll("r0", true, 150), (false, Some(PATIENT_TIMEOUT)));
        assert_eq!(poll("r1", false, 150), (true, None));
        assert_eq!(poll("r1", true, 150), (false, Some(PATIENT_TIMEOUT)));
        assert_eq!(poll("r1", false, 105), (false, Some(seconds(5))));
    }

    #[test]
    fn restarted_feeder_inherits_the_watchdog_deadline_of_the_crashed_agent() {
        let seconds = Duration::from_secs;
        let poll = |feeder: &mut Feeder, at| {
            let mut device = Fake::default();
            feeder.poll(seconds(at), &mut device);
            device
        };
        let (mut first, mut second) = (Feeder::default(), Feeder::default());
        assert!(!poll(&mut first, 1).fed && first.status().is_none());
        let deadlines = Deadlines {
            reset: Some(seconds(100)),
            watchdog_timeout: Some(seconds(7)),
            ..Deadlines::default()
        };
        first.set(&"r0".into(), deadlines);
        second.inherit(seconds(91), poll(&mut first, 90).armed.unwrap(), |_| true);
        for feeder in [&mut first, &mut second] {
            assert!(poll(feeder, 93).fed && !poll(feeder, 94).fed);
            feeder.set(&"r0".into(), Deadlines::default());
            assert!(poll(feeder, 95).fed);
        }
    }
}
