//! What is done about containers that give no service after their start.

use ha_arbiter::Node;
use ha_failover::Request;
use ha_failover::operate::Guard;

use super::super::care::{Care, Cure, Troubles};
use super::super::notes::UNWELL;
use super::{Busy, Task, now, say};

impl Task {
    /// Restarts what gives no service. If that does not help, another node serves; if none can, it is left as it is.
    pub(super) fn look_after(&mut self, troubles: &Troubles) {
        // Seen before something else began.
        if self.busy.is_some() || !self.probes.load(std::sync::atomic::Ordering::SeqCst) {
            return;
        }
        self.shows.probed(&self.resource, troubles);
        let name = self.resource.name.clone();
        match self.care.sees(now(), troubles) {
            None => {}
            Some(Cure::Forget) => self.forget_troubles(),
            Some(Cure::Restart(container, why)) => {
                say(&name, &format!("container {container} is restarted: {why}"));
                let guard = Guard::default();
                let request = Request::restart(&container);
                self.begin(Busy::Restart(guard.clone()), request, &guard);
            }
            Some(Cure::Elsewhere(why)) => match self.target(None, true) {
                Ok(to) => self.moves_for(to, why),
                Err(no) => self.tired = Some(format!("{why}; {no}")),
            },
        }
    }

    /// Asks for a move, because a container gives no service here.
    fn moves_for(&mut self, to: Node, why: String) {
        if self.wished.is_some() {
            return;
        }
        let me = self.cluster.name().to_owned();
        let to = self.handle.deal.members.name(to).unwrap_or_default();
        let to = to.to_owned();
        say(&self.resource.name, &format!("is to move to {to}: {why}"));
        let mut unwell = self.notes.unwell.clone();
        unwell.insert(me, why);
        let unwell = serde_json::to_string(&unwell).ok();
        let _ = self.leaves.send((UNWELL.to_owned(), unwell, None));
        self.wishes(to);
    }

    /// Tries again at once what is held.
    pub(super) fn resume(&mut self) {
        self.hold.resume();
        self.care = Care::new(self.automatic());
        self.forget_troubles();
    }

    fn forget_troubles(&mut self) {
        self.tired = None;
        if !self.notes.unwell.is_empty() {
            let _ = self.leaves.send((UNWELL.to_owned(), None, None));
        }
    }
}
