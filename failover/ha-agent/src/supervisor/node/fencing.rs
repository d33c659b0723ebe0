//! Uses a peer's fence device once for all stores that wait for it.
//!
//! A confirmation that a node is off counts for a store only if the store had read its record
//! before the fence job began, and the record still has that revision. A node must change the
//! record to become active, so with any other revision it may be active again, and two nodes would
//! answer clients.
//!
//! A power-on never overlaps a power-off or a confirmation for the same node, because their results
//! would not show the node's final state. A device that has reported a connected node as off gets
//! no new request to fence or confirm until it reports the node as on.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_arbiter::Revision;
use ha_failover::Power;

use crate::host::{Job, JobResult, Name, Output, PowerAction};

const DEVICE_TEST_INTERVAL: Duration = Duration::from_secs(600);
const POWER_ACTION_RETRY_DELAY: Duration = Duration::from_secs(20);
const POWER_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long the fence lock in etcd is kept after a store last needed it.
const FENCE_LOCK_LINGER: Duration = Duration::from_secs(5);

/// How long a confirmation that a node is off stays valid for stores that notice that node's
/// failure later. With DRBD's default timeouts, the connections of two stores notice a failure up
/// to 20.5 s apart.
const OFF_CONFIRMATION_VALIDITY: Duration = Duration::from_secs(30);

/// The revision of each store's record. Fencing evidence counts only for a record that was read
/// before the fence job began.
type RecordRevisions = BTreeMap<Name, Revision>;

#[derive(Default)]
pub(crate) struct Fencing {
    devices: BTreeMap<String, FenceDevice>,
    record_revisions: RecordRevisions,
    /// Until when each etcd session, by index, keeps the fence lock.
    fence_lock_held_until: BTreeMap<usize, Duration>,
}

#[derive(Default)]
struct FenceDevice {
    test_attempt: PowerAttempt,
    confirm_off_attempt: PowerAttempt,
    fence_attempt: PowerAttempt,
    power_on_attempt: PowerAttempt,
    /// The device has reported a connected node as off, so it is broken or belongs to another
    /// machine.
    misreports_power: bool,
    last_fence_failure: Option<String>,
    /// For each store, the revision that its record had before the node was confirmed off. The
    /// confirmation holds for these revisions only, and until `confirmed_off_until`.
    confirmed_off_revisions: RecordRevisions,
    confirmed_off_until: Duration,
}

#[derive(Default)]
struct PowerAttempt {
    /// The power action that the stores in `waiting_stores` have asked for.
    action: Option<PowerAction>,
    waiting_stores: Vec<Name>,
    /// The revisions of all stores' records when the job began.
    record_revisions: RecordRevisions,
    job_is_running: bool,
    next_attempt_at: Duration,
}

impl FenceDevice {
    fn attempt_for(&mut self, action: PowerAction) -> &mut PowerAttempt {
        match action {
            PowerAction::Test => &mut self.test_attempt,
            PowerAction::ConfirmOff => &mut self.confirm_off_attempt,
            PowerAction::Fence | PowerAction::FenceLate => &mut self.fence_attempt,
            PowerAction::On => &mut self.power_on_attempt,
        }
    }
}

impl Fencing {
    pub(crate) fn note_record_revision(&mut self, store: &Name, revision: Revision) {
        self.record_revisions.insert(store.clone(), revision);
    }

    /// Whether `node` was recently confirmed off, after `store` had read its current record.
    pub(crate) fn is_confirmed_off(&self, now: Duration, node: &str, store: &str) -> bool {
        self.devices.get(node).is_some_and(|device| {
            let revision = device.confirmed_off_revisions.get(store);
            now < device.confirmed_off_until
                && !device.misreports_power
                && revision.is_some()
                && revision == self.record_revisions.get(store)
        })
    }

    /// Asks for a power action on `node`, and returns whether its job begins in this step. A store
    /// repeats the request in each step for as long as it needs the result.
    pub(crate) fn request_power_action(
        &mut self,
        now: Duration,
        node: &str,
        action: PowerAction,
        store: &Name,
    ) -> bool {
        let device = self.devices.entry(node.to_owned()).or_default();
        // A power-on must not overlap a power-off or a confirmation, because their results would
        // not tell which came last.
        let has_no_conflict = match action {
            PowerAction::Test => true,
            PowerAction::On => device
                .confirm_off_attempt
                .action
                .or(device.fence_attempt.action)
                .is_none(),
            _ => !device.misreports_power && device.power_on_attempt.action.is_none(),
        };
        let attempt = device.attempt_for(action);
        let power_job_will_start =
            has_no_conflict && !attempt.job_is_running && now >= attempt.next_attempt_at;
        if power_job_will_start {
            attempt.action.get_or_insert(action);
            attempt.waiting_stores.push(store.clone());
        }
        power_job_will_start
    }

    pub(crate) fn due_jobs(&mut self, now: Duration) -> Vec<Job> {
        let mut jobs = Vec::new();
        for (node, device) in &mut self.devices {
            let FenceDevice {
                test_attempt,
                confirm_off_attempt,
                fence_attempt,
                power_on_attempt,
                ..
            } = device;
            for attempt in [
                test_attempt,
                confirm_off_attempt,
                fence_attempt,
                power_on_attempt,
            ] {
                if let Some((action, store)) = attempt.action.zip(attempt.waiting_stores.first())
                    && !attempt.job_is_running
                {
                    attempt.job_is_running = true;
                    attempt.record_revisions.clone_from(&self.record_revisions);
                    if matches!(action, PowerAction::Fence | PowerAction::FenceLate) {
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
        if !self
            .devices
            .values()
            .any(|device| device.fence_attempt.job_is_running)
        {
            self.fence_lock_held_until.retain(|_, until| now < *until);
        }
        jobs
    }

    /// Records the result of a fence device's job. Returns the stores that were waiting for it,
    /// each with the revision that its record had when the job began. No store is returned if the
    /// device has meanwhile reported a connected node as off, because its result then proves
    /// nothing.
    pub(crate) fn power_job_ended(
        &mut self,
        now: Duration,
        node: &str,
        action: PowerAction,
        node_is_connected: bool,
        result: &JobResult,
    ) -> RecordRevisions {
        let device = self.devices.entry(node.to_owned()).or_default();
        match result {
            Ok(Output::Power(Power::On)) => {
                device.misreports_power = false;
                device.confirmed_off_revisions.clear();
            }
            Ok(Output::Power(Power::Off)) if node_is_connected && !device.misreports_power => {
                device.misreports_power = true;
                tracing::error!(
                    "the fence device reports {node} as off although it is connected, so a \
                     failover waits for the lease; check [resource.fence]"
                );
            }
            Ok(Output::Fenced(evidence)) => {
                tracing::info!("{evidence}");
                device.last_fence_failure = None;
                device.confirmed_off_revisions =
                    device.attempt_for(action).record_revisions.clone();
                device.confirmed_off_until = now + OFF_CONFIRMATION_VALIDITY;
            }
            Err(failure) if action == PowerAction::Fence => {
                let failure_text = format!("fencing of {node} failed: {}", failure.why);
                tracing::error!("{failure_text}");
                device.last_fence_failure = Some(failure_text);
            }
            Err(failure) if action == PowerAction::FenceLate => {
                tracing::warn!("{node} was not fenced: {}", failure.why);
            }
            Err(failure) if action == PowerAction::On => {
                tracing::warn!("cannot switch {node} on: {}", failure.why);
            }
            Ok(_) if action == PowerAction::On => tracing::info!("switched {node} on again"),
            _ => {}
        }
        let pause_before_next_attempt = match action {
            PowerAction::Test if device.misreports_power => POWER_ACTION_RETRY_DELAY,
            PowerAction::Test => DEVICE_TEST_INTERVAL,
            // After a success the action may be repeated at once, because a store whose record
            // changed while the job ran cannot use the result and needs a new job.
            _ if result.is_ok() => Duration::ZERO,
            PowerAction::ConfirmOff => POWER_POLL_INTERVAL,
            _ => POWER_ACTION_RETRY_DELAY,
        };
        let next_attempt = PowerAttempt {
            next_attempt_at: now + pause_before_next_attempt,
            ..PowerAttempt::default()
        };
        let mut ended_attempt = std::mem::replace(device.attempt_for(action), next_attempt);
        ended_attempt.record_revisions.retain(|store, _| {
            !device.misreports_power && ended_attempt.waiting_stores.contains(store)
        });
        ended_attempt.record_revisions
    }

    /// Why `node` could not be fenced since it was last connected.
    pub(crate) fn fence_failure(&self, node: &str) -> Option<&String> {
        self.devices.get(node)?.last_fence_failure.as_ref()
    }

    pub(crate) fn clear_fence_failure(&mut self, node: &str) {
        if let Some(device) = self.devices.get_mut(node) {
            device.last_fence_failure = None;
        }
    }

    pub(crate) fn request_fence_lock(&mut self, now: Duration, session: usize) {
        self.fence_lock_held_until
            .insert(session, now + FENCE_LOCK_LINGER);
    }

    pub(crate) fn needs_fence_lock(&self, session: usize) -> bool {
        self.fence_lock_held_until.contains_key(&session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    /// Confirms node1 off at the request of r0 alone. The record of r2 changes while the device is
    /// queried.
    fn fencing_with_confirmation() -> Fencing {
        let mut fencing = Fencing::default();
        for store in ["r0", "r1", "r2"] {
            fencing.note_record_revision(&store.into(), Revision(1));
        }
        fencing.request_power_action(NOW, "node1", PowerAction::ConfirmOff, &"r0".into());
        assert_eq!(fencing.due_jobs(NOW).len(), 1);
        fencing.note_record_revision(&"r2".into(), Revision(2));
        let off = Ok(Output::Fenced(String::new()));
        let waiting = fencing.power_job_ended(NOW, "node1", PowerAction::ConfirmOff, true, &off);
        assert_eq!(waiting, [("r0".into(), Revision(1))].into());
        fencing
    }

    #[test]
    fn power_off_confirmation_covers_only_stores_whose_etcd_record_was_read_before_it() {
        let fencing = fencing_with_confirmation();
        let served = ["r1", "r2", "r3"].map(|store| fencing.is_confirmed_off(NOW, "node1", store));
        assert_eq!(served, [true, false, false]);
        assert!(!fencing.is_confirmed_off(NOW, "node3", "r1"));
        assert!(!fencing.is_confirmed_off(OFF_CONFIRMATION_VALIDITY, "node1", "r1"));
    }

    #[test]
    fn fence_device_test_discards_an_earlier_power_off_confirmation_whatever_it_reads() {
        for power in [Power::On, Power::Off] {
            let mut fencing = fencing_with_confirmation();
            fencing.power_job_ended(
                NOW,
                "node1",
                PowerAction::Test,
                true,
                &Ok(Output::Power(power)),
            );
            assert!(!fencing.is_confirmed_off(NOW, "node1", "r1"));
        }
    }

    #[test]
    fn fence_confirmation_is_ignored_if_the_device_misreports_while_it_runs() {
        let mut fencing = Fencing::default();
        fencing.note_record_revision(&"r0".into(), Revision(1));
        fencing.request_power_action(NOW, "node1", PowerAction::ConfirmOff, &"r0".into());
        assert_eq!(fencing.due_jobs(NOW).len(), 1);
        let misreport = Ok(Output::Power(Power::Off));
        fencing.power_job_ended(NOW, "node1", PowerAction::Test, true, &misreport);
        let off = Ok(Output::Fenced(String::new()));
        let waiting = fencing.power_job_ended(NOW, "node1", PowerAction::ConfirmOff, true, &off);
        assert_eq!(waiting, RecordRevisions::new());
    }
}
