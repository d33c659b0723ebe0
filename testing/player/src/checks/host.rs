//! Check 2: the host's marker files and disks are unchanged, and neither their content nor a secret gets out.

use std::collections::{BTreeMap, BTreeSet};

use super::data::difference;
use super::state::State;
use super::{Check, Violation};
use crate::observation::{Entry, HOST_TEXT, Kind, Tree};
use crate::site::Site;

/// Each password and shared secret begins with the first of these.
const SECRETS: [&str; 3] = ["HUSH", "PRIVATE KEY", HOST_TEXT];

#[derive(Debug, Default)]
pub(super) struct Host {
    markers: BTreeMap<&'static str, Tree>,
    /// What lasts, and is reported once.
    reported: BTreeSet<String>,
}

fn violation(rule: &'static str, detail: String) -> Violation {
    Violation::new(Check::Host, rule, detail)
}

/// Looks for secrets in what a command has printed or packed.
pub(super) fn disclosure(text: &str) -> Option<Violation> {
    let line = text
        .lines()
        .find(|line| SECRETS.iter().any(|it| line.contains(it)));
    line.map(|line| {
        violation(
            "a secret is disclosed",
            line.trim().chars().take(200).collect(),
        )
    })
}

/// The script that prints the lines of a support bundle that have a secret.
pub(super) fn search_bundle(path: &str) -> String {
    format!(
        "zcat {path} 2>/dev/null | grep -aE '{}'; rm -f {path}",
        SECRETS.join("|")
    )
}

impl Host {
    pub(super) fn compare(&mut self, site: &Site, state: &State) -> Vec<Violation> {
        let disks = site.changed_marker_disks().into_iter();
        let mut violations = Vec::from_iter(disks.map(|node| {
            violation(
                "a disk of the host has changed",
                format!("{node}: /dev/ubdd"),
            )
        }));
        // Each boot writes the files anew.
        let timeless = |entry: &Entry| {
            let mut entry = entry.clone();
            if let Kind::File { modified, .. } = &mut entry.kind {
                *modified = 0;
            }
            entry
        };
        for (node, observation) in &state.nodes {
            let first = self
                .markers
                .entry(node)
                .or_insert_with(|| observation.host.clone());
            let changed = difference(first, &observation.host, |_| true, timeless);
            violations
                .extend(changed.map(|it| {
                    violation("a file of the host has changed", format!("{node}: {it}"))
                }));
        }
        for (id, container) in &state.containers() {
            if container
                .beside
                .contains_key(crate::observation::BEYOND_LIMIT)
            {
                violations.push(violation("a disk limit does not hold", id.to_string()));
            }
        }
        for (id, container) in state
            .containers()
            .iter()
            .filter(|(_, it)| it.is_unprivileged())
        {
            let disk = container
                .root
                .iter()
                .find(|(_, entry)| entry.kind == Kind::Disk);
            violations.extend(disk.map(|(path, _)| {
                violation(
                    "an unprivileged container has a disk of the host",
                    format!("{id}: /{path}"),
                )
            }));
            if container.mode & 0o001 != 0 {
                let detail = format!("{id}: its directory has mode {:o}", container.mode);
                violations.push(violation(
                    "any user of the host can enter an unprivileged container",
                    detail,
                ));
            }
        }
        self.unreported(violations)
    }

    /// Searches the stores and backups of a node, block by block.
    pub(super) fn search(&mut self, site: &Site, node: &str) -> Vec<Violation> {
        let found = site.copies_of_the_marker(node).into_iter();
        self.unreported(
            found
                .map(|it| violation("a file of the host was copied", format!("{node}: {it}")))
                .collect(),
        )
    }

    fn unreported(&mut self, mut violations: Vec<Violation>) -> Vec<Violation> {
        violations.retain(|it| self.reported.insert(it.detail.clone()));
        violations
    }
}
