//! Fencing of a failed owner, which saves the wait for its lease.
//!
//! Waiting for the lease is safe by itself, so a node is fenced only where that can do no harm.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ha_arbiter::{Agent, Drbd, Node, Revision, VersionedRecord};
use ha_failover::{FenceEvidence, Fencer, Power, agent, fence};

use super::{Message, PAUSE, Task, log, now};

/// Between two tests of the fence device against a connected owner.
const RETEST: Duration = Duration::from_secs(600);

impl Task {
    /// The record that a proof would count for, and what can give one.
    fn provable(&self) -> Option<(VersionedRecord, Box<dyn Fencer + Send + Sync>)> {
        let record = self.agent.as_ref().and_then(Agent::seen).copied();
        let armed = record.filter(|_| self.notes.disarmed.is_none());
        armed.zip(fence::for_resource(&self.resource))
    }

    /// Asks for the power state of the connected Primary, which is known to be running.
    pub(super) fn test_device(&mut self, drbd: &Drbd) {
        let Some(running) = drbd.primaries.iter().next() else {
            return;
        };
        if self
            .device_tested
            .is_some_and(|(node, retry_at)| node == running && now() < retry_at)
        {
            return;
        }
        let pause = if self.misreported.contains(running) {
            10 * PAUSE
        } else {
            RETEST
        };
        self.device_tested = Some((running, now() + pause));
        let Some(mut fencer) = fence::for_resource(&self.resource) else {
            return;
        };
        let handle = Arc::clone(&self.handle);
        let work = move || {
            let name = handle.config.members.name(running).unwrap_or_default();
            if let Ok(power) = fencer.status(name) {
                handle.send(Message::DeviceTested(running, power));
            }
        };
        // Without a thread the next test counts.
        let _ = thread::Builder::new().name("ha-power".into()).spawn(work);
    }

    /// A device that reports a running node as off is broken or belongs to another machine, and is
    /// not used for that node.
    pub(super) fn handle_device_test(&mut self, node: Node, power: &Power) {
        match power {
            Power::On => self.misreported = self.misreported.without(node),
            Power::Off if self.last.connected.but(self.misreported).contains(node) => {
                self.misreported = self.misreported.with(node);
                self.device_tested = Some((node, now() + 10 * PAUSE));
                let name = self.handle.config.members.name(node).unwrap_or_default();
                let text = format!(
                    "the fence device reports {name} as off although it is connected, so a \
                     failover waits for the lease; check [resource.fence]"
                );
                log(&self.resource.name, &text);
            }
            _ => {}
        }
    }

    /// Asks whether a lost owner is off already. It is not switched off: as long as it has its
    /// lease, it may have lost nothing but the link.
    pub(super) fn ask_power(&mut self, drbd: &Drbd) {
        let Some((seen, mut fencer)) = self.provable() else {
            return;
        };
        let owner = seen.record.owner;
        if drbd.connected.contains(owner) {
            // The nodes that are preferred come first.
            let turn = self
                .handle
                .config
                .setup
                .grace
                .saturating_sub(self.automatic().grace);
            self.power_retry_at = self.power_retry_at.max(now() + turn);
            return;
        }
        if now() < self.power_retry_at || self.misreported.contains(owner) {
            return;
        }
        let handle = Arc::clone(&self.handle);
        let work = move || {
            let name = handle.config.members.name(owner).unwrap_or_default();
            if FenceEvidence::seen(&mut *fencer, name).is_ok() {
                let proof = format!("{name} has failed, and its power is off");
                handle.send(Message::Off(owner, seen.revision, Ok(proof)));
            }
            handle.send(Message::PowerAsked);
        };
        // Without a thread it is asked again.
        if thread::Builder::new()
            .name("ha-power".into())
            .spawn(work)
            .is_ok()
        {
            self.power_retry_at = Duration::MAX;
        }
    }

    /// Fences the node from which this one has just taken the record, unless it shows any sign of
    /// life.
    pub(super) fn fence_previous_owner(&mut self, drbd: &Drbd) {
        let Some(((seen, mut fencer), (node, epoch))) = self.provable().zip(self.taken_from) else {
            return;
        };
        if seen.record.epoch != epoch || drbd.connected.and(self.misreported).contains(node) {
            return;
        }
        self.ask_notes();
        let name = self
            .handle
            .config
            .members
            .name(node)
            .unwrap_or_default()
            .to_owned();
        let tried = self.fenced.filter(|(of, _)| *of == seen.revision);
        if tried.is_some_and(|(_, at)| now() < at + 10 * PAUSE)
            || !self.heartbeats.has_stopped(now(), &name)
        {
            return;
        }
        self.fenced = Some((seen.revision, now()));
        let (cluster, handle) = (self.cluster.clone(), Arc::clone(&self.handle));
        let work = move || {
            if let Some(other) = agent::connected_for(&cluster, &name) {
                log(
                    &handle.name,
                    &format!("{name} is not fenced: it is connected for {other}"),
                );
                return;
            }
            log(&handle.name, &format!("fencing {name}"));
            let proof = FenceEvidence::obtain(&mut *fencer, &name);
            let result = proof.map(|p| p.to_string()).map_err(|e| e.chain());
            handle.send(Message::Off(node, seen.revision, result));
        };
        // Without a thread its lease is waited for.
        let _ = thread::Builder::new().name("ha-fence".into()).spawn(work);
    }

    /// Takes in the proof that a node is off, or why there is none.
    pub(super) fn handle_fence_result(
        &mut self,
        node: Node,
        revision: Revision,
        proof: Result<String, String>,
    ) {
        if let (Ok(_), Some(agent)) = (&proof, &mut self.agent) {
            agent.proved_off(node, revision);
        }
        let name = self.handle.config.members.name(node).unwrap_or_default();
        let proof = proof.map_err(|why| format!("fencing of {name} failed: {why}"));
        let (Ok(text) | Err(text)) = &proof;
        log(&self.resource.name, text);
        if proof.is_err() || self.fencing_failed_for == Some(node) {
            self.fencing_failed_for = Some(node);
            self.status.fencing_failed = proof.err();
        }
    }
}
