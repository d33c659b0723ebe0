//! Uses a peer's fence device once for all stores that wait for it.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_arbiter::Revision;
use ha_failover::Power;

use crate::host::{Job, JobResult, Name, Output, PowerAction};

const RETEST: Duration = Duration::from_secs(600);
const RETRY_AFTER_FAILURE: Duration = Duration::from_secs(20);
const POWER_POLL: Duration = Duration::from_secs(2);

/// How long the lock in etcd is kept after a store last needed it.
const LOCK_LINGER: Duration = Duration::from_secs(5);

/// Stores with the revisions of their records. Evidence counts only for a record read before it.
type Waiting = Vec<(Name, Revision)>;

#[derive(Default)]
pub(crate) struct Fencing {
    devices: BTreeMap<String, Device>,
    /// By session.
    lock_until: BTreeMap<usize, Duration>,
}

#[derive(Default)]
struct Device {
    test: Attempt,
    confirm: Attempt,
    fence: Attempt,
    /// It reported a connected node as off, so it is broken or belongs to another machine.
    misreports: bool,
    failure: Option<String>,
}

#[derive(Default)]
struct Attempt {
    waiting: Waiting,
    running: bool,
    not_before: Duration,
}

impl Device {
    fn attempt(&mut self, action: PowerAction) -> &mut Attempt {
        match action {
            PowerAction::Test => &mut self.test,
            PowerAction::ConfirmOff => &mut self.confirm,
            PowerAction::Fence => &mut self.fence,
        }
    }
}

impl Fencing {
    /// Asks for an action in this step. A store repeats that for as long as it needs the result.
    pub(crate) fn request(
        &mut self,
        now: Duration,
        node: &str,
        action: PowerAction,
        store: (Name, Revision),
    ) {
        let device = self.devices.entry(node.to_owned()).or_default();
        let trusted = !device.misreports || action == PowerAction::Test;
        let attempt = device.attempt(action);
        if trusted && !attempt.running && now >= attempt.not_before {
            attempt.waiting.push(store);
        }
    }

    pub(crate) fn due_jobs(&mut self, now: Duration) -> Vec<Job> {
        let mut jobs = Vec::new();
        for (node, device) in &mut self.devices {
            for action in [
                PowerAction::Test,
                PowerAction::ConfirmOff,
                PowerAction::Fence,
            ] {
                let attempt = device.attempt(action);
                if let Some((store, _)) = attempt.waiting.first().filter(|_| !attempt.running) {
                    attempt.running = true;
                    if action == PowerAction::Fence {
                        tracing::warn!("fencing {node}");
                    }
                    jobs.push(Job::Power {
                        store: store.clone(),
                        node: node.clone(),
                        action,
                    });
                }
            }
        }
        if !self.devices.values().any(|device| device.fence.running) {
            self.lock_until.retain(|_, until| now < *until);
        }
        jobs
    }

    /// Returns the stores that were waiting for this result.
    pub(crate) fn finish(
        &mut self,
        now: Duration,
        node: &str,
        action: PowerAction,
        connected: bool,
        result: &JobResult,
    ) -> Waiting {
        let device = self.devices.entry(node.to_owned()).or_default();
        match result {
            Ok(Output::Power(Power::On)) => device.misreports = false,
            Ok(Output::Power(Power::Off)) if connected && !device.misreports => {
                device.misreports = true;
                tracing::error!(
                    "the fence device reports {node} as off although it is connected, so a \
                     failover waits for the lease; check [resource.fence]"
                );
            }
            Ok(Output::Fenced(evidence)) => {
                tracing::info!("{evidence}");
                device.failure = None;
            }
            Err(failure) if action == PowerAction::Fence => {
                let text = format!("fencing of {node} failed: {}", failure.why);
                tracing::error!("{text}");
                device.failure = Some(text);
            }
            _ => {}
        }
        let pause = match action {
            PowerAction::Test if device.misreports => RETRY_AFTER_FAILURE,
            PowerAction::Test => RETEST,
            // Stores that noticed the failure later need their own evidence.
            _ if result.is_ok() => Duration::ZERO,
            PowerAction::ConfirmOff => POWER_POLL,
            PowerAction::Fence => RETRY_AFTER_FAILURE,
        };
        let next = Attempt {
            not_before: now + pause,
            ..Attempt::default()
        };
        std::mem::replace(device.attempt(action), next).waiting
    }

    /// Why `node` could not be fenced since it was last connected.
    pub(crate) fn failure(&self, node: &str) -> Option<&String> {
        self.devices.get(node)?.failure.as_ref()
    }

    pub(crate) fn clear_failure(&mut self, node: &str) {
        if let Some(device) = self.devices.get_mut(node) {
            device.failure = None;
        }
    }

    pub(crate) fn request_lock(&mut self, now: Duration, session: usize) {
        self.lock_until.insert(session, now + LOCK_LINGER);
    }

    pub(crate) fn needs_lock(&self, session: usize) -> bool {
        self.lock_until.contains_key(&session)
    }
}
