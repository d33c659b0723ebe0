//! Check 4: a healthy status means that a failover works, and a reboot of all nodes.

use std::time::{Duration, Instant};

use testkit::DEADLINE;

use super::{Check, Checks};
use crate::script::{Fault, Place, Trial};
use crate::site::other;

/// How long the service may take to return by itself. It covers a lease, and two boots on a busy machine.
pub(super) const PATIENCE: Duration = Duration::from_secs(DEADLINE.as_secs() * 2 / 3);

impl Checks<'_> {
    pub(super) fn test_health(&mut self, trial: &Trial, witness: &Place) {
        let witness = self.site.resolve(witness);
        if !self.site.is_whole() {
            // Nobody can report a fault before it can be noticed.
            std::thread::sleep(self.site.unsettled_for());
        }
        let may_ask = self.handed_back.is_empty() && self.site.answers(witness);
        if !may_ask || self.command(witness, "failover status").status != Some(0) {
            return self.show("[not healthy: nothing to test]");
        }
        self.tally.trial(trial);
        let rule = match trial {
            Trial::Failover(_) => {
                self.lose_the_active_node();
                "the status was healthy, but the failover does not work"
            }
            _ => {
                self.restart_all(matches!(trial, Trial::Reboot(_)));
                "the status was healthy, but the service does not return after a boot of all nodes"
            }
        };
        if let Some(outage) = self.await_service() {
            self.show_diagnosis();
            self.violate(Check::Failover, rule, outage);
        }
    }

    fn lose_the_active_node(&mut self) {
        let lost = self.site.resolve(&Place::Active("r0".into()));
        self.show(&format!("[{lost} loses power]"));
        self.site.inject(&Fault::Kill(Place::Node(lost)));
        self.observe(false);
        if self.site.has_agents() || !self.site.answers(other(lost)) {
            return;
        }
        let placement = self
            .state
            .nodes
            .get(other(lost))
            .and_then(|it| it.files.get(testkit::PLACEMENT_FILE));
        let attest = if placement.is_some_and(|it| it.contains("method")) {
            ""
        } else {
            " --attest 'Ann: it is off'"
        };
        // It is refused until DRBD has noticed the loss.
        for _ in 0..6 {
            if matches!(
                self.command(
                    other(lost),
                    &format!("failover takeover-all {lost}{attest}")
                )
                .status,
                Some(0 | 6)
            ) {
                break;
            }
            std::thread::sleep(Duration::from_secs(4));
        }
    }

    fn restart_all(&mut self, in_order: bool) {
        self.show("[all nodes boot]");
        if in_order {
            self.site.shut_down_all();
        }
        for node in self.site.shape.nodes() {
            self.site.inject(&Fault::Kill(Place::Node(node)));
        }
        self.site.repair();
    }

    /// Waits until every store is in service, and has been read. Otherwise returns what is missing.
    pub(super) fn await_service(&mut self) -> Option<String> {
        let mut end = Instant::now() + PATIENCE;
        loop {
            self.observe(false);
            let stores = self.state.stores();
            let outage = stores
                .iter()
                .find_map(|store| self.stopped.outage(&self.state, store, true));
            let unread = stores
                .iter()
                .find(|store| self.state.files(store).is_none());
            let outage = outage.or(unread.map(|store| format!("{store} cannot be read")));
            // Without agents, only the commands of the boot can still act.
            let may_change = self.site.has_agents()
                || self.state.is_busy()
                || !self.site.unsettled_for().is_zero();
            if !may_change {
                end = end.min(Instant::now() + Duration::from_secs(15));
            }
            if outage.is_none() || Instant::now() > end {
                return outage;
            }
            std::thread::sleep(Duration::from_secs(2));
        }
    }

    /// Adds what the product has to say to the transcript.
    pub(super) fn show_diagnosis(&mut self) {
        let diagnosis = self.site.cluster.diagnosis();
        self.show(&diagnosis);
    }
}
