//! Check 5: once the faults are repaired, the printed remedies lead to a healthy cluster. Under the agents, the service
//! returns without any command.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use testkit::BOTH;

use super::command::CommandLine;
use super::failover::PATIENCE;
use super::{Check, Checks, Repair};
use crate::script::Trial;
use crate::site::other;

/// A command that some output recommends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Remedy {
    node: &'static str,
    command: String,
}

/// The commands in backquotes that change something, each for the node that its sentence names.
fn remedies(output: &str, here: &'static str) -> Vec<Remedy> {
    const NODES: [&str; 3] = ["node1", "node2", "node3"];
    let mut found = Vec::new();
    for line in output.lines() {
        let row = NODES
            .into_iter()
            .find(|it| line.starts_with(&format!("  {it} ")));
        let parts = Vec::from_iter(line.split('`'));
        for (n, command) in parts.iter().enumerate().skip(1).step_by(2) {
            let request = CommandLine::parse(command).and_then(|it| it.request());
            if request.is_none_or(|it| it.only_reads()) && !command.starts_with("btrfs ") {
                continue;
            }
            let prose = |parts: &[&str]| parts.iter().step_by(2).copied().collect::<String>();
            let (before, after) = (prose(&parts[..n]), prose(&parts[n + 1..]));
            // All faults have been repaired.
            if before
                .rsplit(". ")
                .next()
                .is_some_and(|it| it.starts_with("Only if"))
            {
                continue;
            }
            let (clause, after) = (
                before.rsplit([';', ':', '.']).next().unwrap_or_default(),
                after.split([';', '.']).next().unwrap_or_default(),
            );
            let on = |text: &str| {
                NODES
                    .into_iter()
                    .filter_map(|it| Some((text.find(&format!("on {it}"))?, it)))
                    .min()
                    .map(|it| it.1)
            };
            let last_named = NODES
                .into_iter()
                .filter_map(|it| Some((before.rfind(it)?, it)))
                .max()
                .map(|it| it.1);
            let nodes = if ["on both", "on each", "on all"]
                .iter()
                .any(|it| after.contains(it) || clause.contains(it))
            {
                BOTH.to_vec()
            } else if after.trim_start().starts_with("here") {
                vec![here]
            } else {
                let there = last_named.filter(|_| after.contains(" there"));
                vec![on(after).or(there).or(on(clause)).or(row).unwrap_or(here)]
            };
            found.extend(nodes.into_iter().map(|node| Remedy {
                node,
                command: (*command).to_owned(),
            }));
        }
    }
    found
}

impl Checks<'_> {
    pub(super) fn follow_advice(&mut self) {
        self.site.repair();
        let mut repairs = self.repairs.clone();
        self.run_repairs(&mut repairs);
        if !self.handed_back.is_empty() {
            return self.show("[a store is handed back: nothing to test]");
        }
        self.tally.trial(&Trial::Advice);
        if self.site.has_agents()
            && !self.paused
            && !self.needs_an_operator()
            && let Some(outage) = self.await_repaired_service(&mut repairs)
        {
            self.show_diagnosis();
            self.violate(
                Check::Advice,
                "the agents do not restore the service",
                outage,
            );
        }
        let mut tried = BTreeMap::<Remedy, usize>::new();
        let patience = if self.site.has_agents() {
            PATIENCE / 2
        } else {
            PATIENCE / 5
        };
        let (mut give_up, limit) = (Instant::now() + patience, Instant::now() + 3 * PATIENCE);
        let mut further = Vec::new();
        loop {
            // A node may have been fenced for what happened before the repair.
            self.site.repair();
            self.run_repairs(&mut repairs);
            let mut replicas = self
                .state
                .nodes
                .values()
                .flat_map(|it| it.replicas.values());
            let boots = self
                .state
                .commands()
                .any(|it| it.trim_end().ends_with(" boot"));
            if (boots || replicas.any(|it| it.syncing)) && Instant::now() + patience < limit {
                give_up = Instant::now() + patience;
                std::thread::sleep(Duration::from_secs(1));
                continue;
            }
            let statuses = BOTH.map(|node| self.command(node, "failover status"));
            let Some(unhealthy) = statuses.iter().find(|it| it.status != Some(0)) else {
                if repairs.is_empty() || Instant::now() > limit {
                    (self.broken, self.paused, self.diverged) = (false, false, false);
                    return;
                }
                continue;
            };
            let mut advised = std::mem::take(&mut further);
            advised.extend(statuses.iter().flat_map(|it| remedies(&it.output, it.node)));
            // The least tried first. A sentence with several steps keeps their order.
            advised.retain(|it| {
                tried.get(it).is_none_or(|times| *times < 3) && self.site.answers(it.node)
            });
            match advised
                .iter()
                .min_by_key(|it| tried.get(it).copied().unwrap_or(0))
            {
                Some(remedy) if Instant::now() < limit => {
                    *tried.entry(remedy.clone()).or_default() += 1;
                    let ran = self.command(remedy.node, &self.fill_in(remedy));
                    if ran.status != Some(0) {
                        further = remedies(&ran.output, ran.node);
                    }
                    give_up = Instant::now() + patience;
                }
                _ if Instant::now() > give_up.min(limit) => {
                    self.show_diagnosis();
                    self.is_stuck = true;
                    let lines = unhealthy
                        .output
                        .lines()
                        .filter(|it| !it.starts_with("  node"));
                    let said = Vec::from_iter(lines.map(str::trim)).join(" ");
                    return self.violate(
                        Check::Advice,
                        "the remedies do not lead to a healthy cluster",
                        said,
                    );
                }
                _ => std::thread::sleep(Duration::from_secs(3)),
            }
        }
    }

    /// Whether a fault was left that no agent can repair: a broken configuration, or two diverged replicas.
    fn needs_an_operator(&self) -> bool {
        self.diverged
            || BOTH
                .iter()
                .any(|node| self.state.placement(node).is_empty())
    }

    /// A store's repairs need it mounted, and its containers may need the repairs.
    fn await_repaired_service(&mut self, repairs: &mut Vec<Repair>) -> Option<String> {
        let mut outage = self.await_service();
        if !repairs.is_empty() || !self.site.is_whole() {
            self.site.repair();
            self.run_repairs(repairs);
            outage = self.await_service();
        }
        outage
    }

    /// Makes the decisions that a remedy leaves to the operator.
    fn fill_in(&self, remedy: &Remedy) -> String {
        let store = remedy.command.split(' ').nth(2).unwrap_or_default();
        let survivor = self.state.active(store).unwrap_or(BOTH[0]);
        let mut command = remedy
            .command
            .replace("--victim NODE", &format!("--victim {}", other(survivor)));
        if command.contains("resolve-split-brain") && !command.contains("--keep") {
            command += " --keep DIR";
        }
        (command.replace("NODE", remedy.node))
            .replace("DIR", &format!("/run/victim-{}", self.tally.operations))
    }

    /// Runs the repairs that can run now, and removes them from the list.
    fn run_repairs(&mut self, repairs: &mut Vec<Repair>) {
        self.observe(false);
        repairs.retain(|repair| match &repair.store {
            Some(store) => {
                self.state.stores().contains(store) && !self.work_in_store(store, &repair.script)
            }
            None => {
                for node in self
                    .site
                    .members()
                    .iter()
                    .filter(|node| self.site.answers(node))
                {
                    self.site.sh(node, &repair.script);
                }
                self.data.accept_edits();
                false
            }
        });
        self.observe(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_runs_on_the_node_that_its_sentence_names() {
        for (text, expected) in [
            ("run `failover up r0`", &[("node1", "failover up r0")][..]),
            ("see `failover status r0` on node2, or `ip link`", &[]),
            (
                "node2 is down; run `failover up r0` there",
                &[("node2", "failover up r0")],
            ),
            (
                "Wait. Only if node2 stays down, run `failover takeover r0`",
                &[],
            ),
            (
                "It may be active on node2. Run `failover up r0`.",
                &[("node1", "failover up r0")],
            ),
            (
                "  node2  down  not ready; run `failover up r0`",
                &[("node2", "failover up r0")],
            ),
            (
                "on node2, run `failover start r0`",
                &[("node2", "failover start r0")],
            ),
            (
                "run `failover down r0` and `failover up r0` on node2; `failover apply`",
                &[
                    ("node2", "failover down r0"),
                    ("node2", "failover up r0"),
                    ("node1", "failover apply"),
                ],
            ),
        ] {
            let found = remedies(text, "node1");
            assert_eq!(
                Vec::from_iter(found.iter().map(|it| (it.node, &*it.command))),
                expected,
                "{text}"
            );
        }
    }
}
