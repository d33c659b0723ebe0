//! The text form of one node's status. It omits facts that the verdict already states.

use std::fmt;

use super::judge::{in_progress, interrupted};
use super::local::Status;
use super::overview::Overview;
use ha_core::exit;
use ha_core::human;
use ha_core::model::facts::{Disk, Drbd, Link};

/// The verdict, followed by the facts.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![self.verdict.says.clone()];
        lines.extend(
            self.verdict
                .degraded
                .iter()
                .map(|text| format!("degraded: {text}")),
        );
        lines.extend(self.fact_lines(&lines.join("\n")));
        lines.extend(self.facts.checks.iter().map(ToString::to_string));
        lines.extend(self.facts.backups.iter().map(ToString::to_string));
        lines.extend(self.facts.container_backups.iter().map(ToString::to_string));
        node_ops::shown_lines(&lines.join("\n  ")).fmt(f)
    }
}

impl Status {
    /// This node's facts and problems as text, without what `overview` already states.
    #[must_use]
    pub fn details(&self, overview: &Overview) -> String {
        let verdict = &self.verdict;
        let mut lines = vec![format!("details from {}:", self.facts.node)];
        // Both ends of a link report its problems, in different words.
        let is_shared = |text: &String| {
            let mut own = verdict.replication.iter().filter(|p| p.text == *text);
            own.any(|own| {
                overview
                    .replication
                    .iter()
                    .any(|p| (p.kind, p.volume) == (own.kind, own.volume))
            })
        };
        // A standby that is down knows its own remedy.
        if verdict.exit == exit::CANNOT_TELL
            && verdict.says != overview.summary
            && self.facts.drbd.is_none()
        {
            lines.push(verdict.says.clone());
        }
        let unstated = verdict
            .degraded
            .iter()
            .filter(|text| !overview.degraded.contains(text) && !is_shared(text));
        lines.extend(unstated.map(|text| format!("degraded: {text}")));
        lines.extend(self.fact_lines(&format!("{overview}\n{}", lines.join("\n"))));
        let checks = overview.nodes.values().flat_map(|view| &view.checks);
        lines.extend(checks.map(ToString::to_string));
        let backups = overview.nodes.values().flat_map(|view| &view.backups);
        lines.extend(backups.map(ToString::to_string));
        let backups = overview
            .nodes
            .values()
            .flat_map(|view| &view.container_backups);
        lines.extend(backups.map(ToString::to_string));
        node_ops::shown_lines(&lines.join("\n  ")).to_string()
    }

    /// `stated` is the text above these lines.
    fn fact_lines(&self, stated: &str) -> Vec<String> {
        let Status {
            facts, resource, ..
        } = self;
        let mut lines = facts
            .drbd
            .as_ref()
            .map(|drbd| self.drbd_lines(drbd))
            .unwrap_or_default();
        lines.extend(
            facts
                .split_brain
                .iter()
                .map(|when| format!("split brain: {}", when.trim())),
        );
        let (digest, mount) = (resource.digest(), resource.mount.display());
        lines.push(match &facts.ledger.owner {
            Some(owner) => format!(
                "recorded owner: {owner}, epoch {}; placement {digest}",
                facts.ledger.epoch
            ),
            None => format!("no recorded owner; placement {digest}"),
        });
        lines.push(match &facts.mount.store {
            Some(store) if store.read_only => format!("{} on {mount} (ro)", store.source.display()),
            Some(store) => format!("{} on {mount}", store.source.display()),
            None => format!("{mount} not mounted"),
        });
        for (name, container) in &facts.containers {
            let state = container
                .state
                .as_ref()
                .map_or_else(|| "not visible here".to_owned(), ToString::to_string);
            let state = match container.kept_stopped {
                true => format!("{state} (kept stopped)"),
                false if container.shell_open => {
                    format!(
                        "{state} (a shell is open, so a failing health check causes no restart)"
                    )
                }
                false => state,
            };
            lines.push(
                match container.problem.as_ref().filter(|p| !stated.contains(*p)) {
                    Some(problem) => format!("container {name}: {state}: {problem}"),
                    None => format!("container {name}: {state}"),
                },
            );
        }
        let working = self.working.as_ref();
        let open = facts
            .open
            .as_ref()
            .filter(|open| !working.is_some_and(|w| w.runs(open)));
        let operations = [
            working.map(|working| in_progress(working, &facts.node)),
            open.map(|open| interrupted(open, &resource.name, &facts.node).text),
        ];
        lines.extend(
            operations
                .into_iter()
                .flatten()
                .filter(|line| !stated.contains(line)),
        );
        lines.extend(self.preflight_lines());
        lines
    }

    fn drbd_lines(&self, drbd: &Drbd) -> Vec<String> {
        let node = &self.facts.node;
        let links = drbd.peers.iter().map(|(peer, p)| match p.link {
            _ if p.connected() => format!("; {peer} is connected as {}", p.role),
            Some(link) => format!("; link to {peer}: {link}"),
            None => format!("; link to {peer}: not configured"),
        });
        let mut lines = vec![format!(
            "{node} is {}{}",
            drbd.role,
            links.collect::<String>()
        )];
        for (number, volume) in &drbd.volumes {
            let mut line = format!(
                "volume {number}: minor {}, disk {} here",
                volume.minor, volume.disk
            );
            if volume.disk != Disk::UpToDate && self.resource.has_data(node) {
                line += " (not usable alone)";
            }
            let amount_is_stated = self
                .verdict
                .replication
                .iter()
                .any(|p| p.volume == Some(*number) && p.has_progress());
            for (peer, replica) in drbd
                .copies()
                .filter_map(|(n, p)| Some((n, p.volumes.get(number)?)))
            {
                line += &format!(", {} on {peer}", replica.disk);
                match (replica.out_of_sync_kib, drbd.unconfirmed_by(peer)) {
                    (Some(kib @ 1..), Some(_)) => {
                        line += &format!(", {} not confirmed there", human::kib(kib))
                    }
                    (Some(kib @ 1..), None) if !amount_is_stated => {
                        line += &format!(", {} out of sync", human::kib(kib))
                    }
                    _ => {}
                }
            }
            lines.push(line);
        }
        if drbd
            .peers
            .values()
            .any(|p| p.link == Some(Link::StandAlone))
            && self.facts.split_brain.is_none()
        {
            lines.push(
                "StandAlone: disconnected by an operator or refused by DRBD; see the kernel log"
                    .into(),
            );
        }
        lines
    }

    fn preflight_lines(&self) -> Vec<String> {
        let Some(report) = &self.preflight else {
            return Vec::new();
        };
        let mut lines = Vec::new();
        let active = self.facts.drbd.as_ref().and_then(|d| d.primary_peer());
        if active.is_some()
            && self.resource.has_data(&self.facts.node)
            && !report.requirements_checked
        {
            let text = "the containers' requirements are not checked";
            lines.push(format!(
                "preflight: {text}; `failover status` fetches them over ssh"
            ));
        }
        for (what, age) in [
            ("fence device", report.fence_age_s),
            ("liblxc settings", report.liblxc_age_s),
            ("start of an empty container", report.rehearsal_age_s),
        ] {
            let age = age.map(human::seconds);
            lines.extend(age.map(|age| format!("preflight: {what} tested {age} ago")));
        }
        lines
    }
}
