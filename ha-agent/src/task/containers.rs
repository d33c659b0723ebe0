//! Recovery of containers that fail their health checks.

use ha_arbiter::Node;
use ha_failover::Request;
use ha_failover::operate::Guard;

use super::{Busy, Task, log, now};
use crate::notes::UNWELL;
use crate::restart::{ProbeFailures, RecoveryAction, RestartPolicy};
use crate::status::StatusExt;

impl Task {
    /// Restarts what fails its health check. If that does not help, another node serves; if none
    /// can, it is left as it is.
    pub(super) fn handle_probes(&mut self, failures: &ProbeFailures) {
        // Seen before something else began.
        if self.busy.is_some() || !self.probes.load(std::sync::atomic::Ordering::SeqCst) {
            return;
        }
        self.status.set_probes(&self.resource, failures);
        let name = self.resource.name.clone();
        match self.restart_policy.observe(now(), failures) {
            None => {}
            Some(RecoveryAction::Forget) => self.clear_failures(),
            Some(RecoveryAction::Restart(container, why)) => {
                log(&name, &format!("restarting container {container}: {why}"));
                let guard = Guard::default();
                let request = Request::restart(&container);
                self.begin(Busy::Restart(guard.clone()), request, &guard);
            }
            Some(RecoveryAction::Relocate(why)) => match self.target(None, true) {
                Ok(to) => self.moves_for(to, why),
                Err(no) => self.restarts_exhausted = Some(format!("{why}; {no}")),
            },
        }
    }

    /// Asks for a move, because a container fails its health check here.
    fn moves_for(&mut self, to: Node, why: String) {
        if self.pending_switchover.is_some() {
            return;
        }
        let me = self.cluster.name().to_owned();
        let to = self.handle.config.members.name(to).unwrap_or_default();
        let to = to.to_owned();
        log(
            &self.resource.name,
            &format!("requesting a switchover to {to}: {why}"),
        );
        let mut unwell = self.notes.unwell.clone();
        unwell.insert(me, why);
        let unwell = serde_json::to_string(&unwell).ok();
        let _ = self.note_writer.send((UNWELL.to_owned(), unwell, None));
        self.queue_switchover(to);
    }

    /// Tries again at once what is held.
    pub(super) fn resume(&mut self) {
        self.flap_guard.resume();
        self.restart_policy = RestartPolicy::new(self.automatic());
        self.clear_failures();
    }

    fn clear_failures(&mut self) {
        self.restarts_exhausted = None;
        if !self.notes.unwell.is_empty() {
            let _ = self.note_writer.send((UNWELL.to_owned(), None, None));
        }
    }
}
