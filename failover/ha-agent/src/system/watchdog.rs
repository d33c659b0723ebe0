//! The watchdog device, on a thread of its own.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ha_core::files::read_json;
use ha_core::stored;
use ha_failover::placement::Watchdog as Mode;
use ha_failover::runtime::resolve;
use ha_failover::{Cluster, Resource};
use node_ops::{files, watchdog};
use tracing::warn;

use crate::error::Result;
use crate::feeder::{Armed, Device, Feeder, SHORTEST};
use crate::host::{Deadlines, Name};
use crate::runtime::{locked, now, spawn};

const INTERVAL: Duration = Duration::from_millis(250);

/// Exists while the device is armed.
const ARMED: &str = stored::WATCHDOG.name;

pub(crate) struct Watchdog {
    shared: Arc<Mutex<Shared>>,
    thread: JoinHandle<()>,
}

/// Is never locked during a call of the driver, which can be slow.
#[derive(Default)]
struct Shared {
    changes: Vec<(Name, Deadlines)>,
    status: Option<Result<String, String>>,
    required: bool,
    closing: bool,
}

impl Watchdog {
    /// Reopens the device at once if an earlier process has left it armed.
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        let placement = cluster.placement();
        let mode = |resource: &Resource| {
            resource
                .automatic
                .as_ref()
                .map_or(Mode::Off, |a| a.watchdog)
        };
        let mut feeder = Feeder::default();
        let mut required = false;
        if let Some(armed) = read_json(&resolve(ARMED)).unwrap_or(Some(Armed::UNKNOWN)) {
            required = true;
            feeder.inherit(now(), armed, |name| {
                placement.resource(name).is_ok_and(|r| mode(r) != Mode::Off)
            });
        }
        let mut driver = Driver {
            path: placement.local.watchdog_device.clone(),
            required,
            ..Driver::default()
        };
        let shared = Arc::<Mutex<Shared>>::default();
        let own = Arc::clone(&shared);
        let thread = spawn("ha-watchdog", move || {
            while !locked(&own).closing {
                let mut shared = locked(&own);
                driver.required |= shared.required;
                for (store, deadlines) in shared.changes.drain(..) {
                    feeder.set(&store, deadlines);
                }
                drop(shared);
                feeder.poll(now(), &mut driver);
                locked(&own).status = driver
                    .feed_error
                    .clone()
                    .map(Err)
                    .or_else(|| feeder.status().cloned());
                thread::park_timeout(INTERVAL);
            }
            feeder.release_all();
            feeder.poll(now(), &mut driver);
            driver.close();
        })?;
        Ok(Watchdog { shared, thread })
    }

    /// Accepts a device that cannot be stopped again.
    pub(super) fn require(&self) {
        locked(&self.shared).required = true;
    }

    pub(super) fn set(&self, store: &Name, deadlines: Deadlines) {
        let mut shared = locked(&self.shared);
        shared.changes.push((store.clone(), deadlines));
        if shared.status.is_none() && deadlines.watchdog_timeout.is_some() {
            self.thread.thread().unpark();
        }
    }

    pub(super) fn status(&self) -> Option<Result<String, String>> {
        locked(&self.shared).status.clone()
    }

    /// Stops the device, because the agent exits in order.
    pub(super) fn close(self) {
        locked(&self.shared).closing = true;
        self.thread.thread().unpark();
        let _ = self.thread.join();
    }
}

#[derive(Default)]
struct Driver {
    path: PathBuf,
    required: bool,
    device: Option<watchdog::Watchdog>,
    timeout: Duration,
    /// The driver takes shorter timeouts without rounding them up.
    exact: bool,
    /// The last other timeout that was requested, and whether the driver has taken it.
    other_timeout: Option<(Duration, bool)>,
    /// The device has stopped working since it was opened.
    feed_error: Option<String>,
}

impl Driver {
    fn keep_alive(&mut self) {
        let Some(device) = &mut self.device else {
            return;
        };
        let error = device.feed().err().map(|e| e.to_string());
        if let Some(e) = error.as_ref().filter(|_| self.feed_error != error) {
            warn!("watchdog: {e}");
        }
        self.feed_error = error;
    }

    fn close(&mut self) {
        let Some(device) = self.device.take() else {
            return;
        };
        if device.can_be_disarmed() == Some(false) {
            warn!(
                "watchdog: the device cannot be stopped, and resets this node unless failover-agent restarts soon"
            );
        } else {
            // If the file stays, the next process only opens the device early.
            let _ = std::fs::remove_file(resolve(ARMED));
        }
        if let Err(e) = device.disarm() {
            warn!("watchdog: {e}");
        }
    }
}

impl Device for Driver {
    fn open(&mut self, timeout: Duration) -> Result<String, String> {
        let (path, seconds) = (self.path.display(), timeout.as_secs());
        let device = match &mut self.device {
            Some(device) => device,
            None if !self.required && watchdog::has_way_out(&self.path) == Some(false) => {
                return Err(format!(
                    "{path}: not used, because it cannot be stopped again (nowayout), and would \
                     reset this node some time after failover-agent exits: load its driver with \
                     nowayout=0, or set watchdog = \"required\""
                ));
            }
            none => none.insert(watchdog::Watchdog::open(&self.path).map_err(|e| e.to_string())?),
        };
        // Tested now, because setting a timeout also feeds the device.
        self.exact = timeout > SHORTEST
            && [SHORTEST, timeout - Duration::from_secs(1)]
                .into_iter()
                .all(|wanted| {
                    device
                        .set_timeout(wanted)
                        .is_ok_and(|actual| actual == wanted)
                });
        (self.timeout, self.other_timeout) = (timeout, None);
        let why = match device.set_timeout(timeout) {
            Err(e) => e.to_string(),
            Ok(actual) if actual.is_zero() || actual > timeout => format!(
                "{path}: its timeout is {} s, but at most {seconds} s is allowed: use another \
                 device, or a longer lease",
                actual.as_secs()
            ),
            Ok(_) if !device.pretimeout().is_zero() => {
                format!("{path}: its pretimeout would fire too early: disable it in the driver")
            }
            Ok(_) => {
                if device.stops_on_close() {
                    warn!(
                        "watchdog: {path} stops when it is closed, so it does not cover a killed agent"
                    );
                }
                return Ok(format!("{path} ({}), {seconds} s", device.identity()));
            }
        };
        if device.can_be_disarmed() == Some(true) {
            self.close();
        }
        Err(why)
    }

    fn feed(&mut self) {
        if let Some(device) = &mut self.device
            && self.other_timeout.is_some()
            && (device.set_timeout(self.timeout)).is_ok_and(|actual| actual == self.timeout)
        {
            self.other_timeout = None;
        }
        self.keep_alive();
    }

    fn feed_for(&mut self, timeout: Duration) -> bool {
        let Some(device) = self.device.as_mut().filter(|_| self.exact) else {
            return false;
        };
        // After a failure the device fires early, which is safe.
        let is_set = self.other_timeout == Some((timeout, true))
            || (device.set_timeout(timeout)).is_ok_and(|actual| actual == timeout);
        self.other_timeout = Some((timeout, is_set));
        if is_set {
            self.keep_alive();
        }
        is_set
    }

    fn note(&mut self, armed: &Armed) {
        if self.device.is_some()
            && let Ok(text) = serde_json::to_vec(armed)
        {
            // Without the file, the next process opens the device when it needs one.
            let _ = files::replace(&resolve(ARMED), &text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_a_missing_watchdog_device_fails_with_its_path() {
        let mut driver = Driver {
            path: "/nonexistent/watchdog".into(),
            required: false,
            ..Driver::default()
        };
        assert!(
            driver
                .open(Duration::from_secs(7))
                .is_err_and(|why| why.contains("/nonexistent/watchdog"))
        );
    }
}
