//! Proof by the placement's fence command that a lost node is off: nobody has to wait for its lease then.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ha_arbiter::{Agent, Drbd, Node, Revision, Seen};
use ha_failover::{CommandFencer, FenceEvidence, Fencer, Power};

use super::{News, PAUSE, Task, now, say};

impl Task {
    /// The record that a proof would count for, and what can give one.
    fn provable(&self) -> Option<(Seen, CommandFencer)> {
        let record = self.agent.as_ref().and_then(Agent::seen).copied();
        record.zip(CommandFencer::from_placement(&self.resource.fence))
    }

    /// Asks whether a lost owner is off already. It is not switched off: as long as it has its lease, it may have lost
    /// nothing but the link.
    pub(super) fn ask_power(&mut self, drbd: &Drbd) {
        let Some((seen, mut fencer)) = self.provable() else {
            return;
        };
        let owner = seen.record.owner;
        if drbd.connected.contains(owner) {
            // The nodes that are preferred come first.
            let turn = self
                .handle
                .deal
                .setup
                .grace
                .saturating_sub(self.automatic().grace);
            self.power_again = self.power_again.max(now() + turn);
            return;
        }
        if now() < self.power_again {
            return;
        }
        let handle = Arc::clone(&self.handle);
        let work = move || {
            let name = handle.deal.members.name(owner).unwrap_or_default();
            if fencer.status(name).is_ok_and(|power| power == Power::Off) {
                let proof = format!("{name} is lost, and its power is off");
                handle.tell(News::Off(owner, seen.revision, Ok(proof)));
            }
            handle.tell(News::PowerAsked);
        };
        // Without a thread it is asked again.
        if thread::Builder::new()
            .name("ha-power".into())
            .spawn(work)
            .is_ok()
        {
            self.power_again = Duration::MAX;
        }
    }

    /// Switches the lost nodes off, now that the record names this one.
    pub(super) fn switch_off(&mut self, drbd: &Drbd) {
        let Some((Seen { revision, .. }, fencer)) = self.provable() else {
            return;
        };
        let tried = self.fenced.filter(|(of, _)| *of == revision);
        if tried.is_some_and(|(_, at)| now() < at + 10 * PAUSE) {
            return;
        }
        self.fenced = Some((revision, now()));
        let deal = &self.handle.deal;
        let lost = deal.setup.nodes.without(deal.me).but(drbd.connected);
        for node in lost.iter() {
            let name = deal.members.name(node).unwrap_or_default().to_owned();
            let (mut fencer, handle) = (fencer.clone(), Arc::clone(&self.handle));
            say(
                &self.resource.name,
                &format!("{name} is lost and is switched off"),
            );
            let work = move || {
                let proof = FenceEvidence::obtain(&mut fencer, &name);
                let result = proof.map(|p| p.to_string()).map_err(|e| e.chain());
                handle.tell(News::Off(node, revision, result));
            };
            // Without a thread its lease is waited for.
            let _ = thread::Builder::new().name("ha-fence".into()).spawn(work);
        }
    }

    /// Takes in the proof that a node is off, or why there is none.
    pub(super) fn heard_off(
        &mut self,
        node: Node,
        revision: Revision,
        proof: Result<String, String>,
    ) {
        if let (Ok(_), Some(agent)) = (&proof, &mut self.agent) {
            agent.proved_off(node, revision);
        }
        let name = self.handle.deal.members.name(node).unwrap_or_default();
        let proof = proof.map_err(|why| format!("{name} cannot be proved to be off: {why}"));
        let (Ok(text) | Err(text)) = &proof;
        say(&self.resource.name, text);
        let failed = &mut self.shows.fencing_failed;
        failed.take_if(|text| text.split(' ').next() == Some(name));
        *failed = proof.err().or(failed.take());
    }
}
