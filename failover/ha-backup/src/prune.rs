//! Applies a retention policy.

use btrfs_ops::DeleteOptions;
use btrfs_ops::retention::{Counting, Item, Pin, Reason, Schedule};
use jiff::Zoned;
use node_ops::shown;

use crate::catalogue::{Entry, components, newest};
use crate::chain::{Chains, last_common};
use crate::decision::{PruneDecision, PruneReason};
use crate::error::{Context, Error, Result, error};
use crate::inventory::{Source, Stored};
use crate::known_targets::KnownTargets;
use crate::lineage::Lineage;
use crate::orphans::remove_orphans;
use crate::repository::{Location, Repository};
use crate::target::Target;

/// Options of [`Repository::prune`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct PruneOptions {
    dry_run: bool,
    keep_newest: bool,
    target: Option<Target>,
}

impl PruneOptions {
    /// Reports the decisions without deleting anything.
    pub fn dry_run(mut self, dry_run: bool) -> Self {
        self.dry_run = dry_run;
        self
    }

    /// Keeps each container's newest intact snapshot, whatever the policy says. One that is dated in
    /// the future is not the newest.
    pub fn keep_newest(mut self, keep: bool) -> Self {
        self.keep_newest = keep;
        self
    }

    /// Keeps the snapshots that are yet to be sent to `target`, and the newest that it has: the parent of the next send.
    /// A target with a [`retention`](Target::retention) policy is pruned as well.
    pub fn keep_parent_for(mut self, target: Target) -> Self {
        self.target = Some(target);
        self
    }
}

/// The result of [`Repository::prune`].
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "check `failures`"]
pub struct PruneReport {
    /// One decision per intact snapshot.
    pub decisions: Vec<PruneDecision>,
    /// The deleted leftovers of interrupted runs, as container and file name.
    pub orphans: Vec<(String, String)>,
    /// The containers that could not be pruned, and damaged snapshots, which are never deleted.
    pub failures: Vec<Error>,
}

impl Repository {
    /// Deletes the snapshots that `policy` does not retain, counting days in local time.
    ///
    /// Mounted snapshots and the parents of retained stream files are always kept.
    ///
    /// # Errors
    ///
    /// `NoRepository` or `NoSnapshot` if there is nothing to prune; `NoTarget`, `TargetGone`,
    /// `NotMounted`, `Remote` or `Stalled` if the target in `options` cannot be listed.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::{PruneOptions, Repository, Target};
    ///
    /// let options = PruneOptions::default().keep_parent_for(Target::files("/var/backups/store1"));
    /// let report = Repository::new("/srv/store1/snapshots").prune(&"14d 8w".parse()?, &options)?;
    /// assert!(report.failures.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn prune(&self, policy: &Schedule, options: &PruneOptions) -> Result<PruneReport> {
        let (now, mut options) = (Zoned::now(), options.clone());
        options.target = options.target.map(|it| it.cached_in(&self.dir));
        let options = &options;
        let scan = self.scan()?;
        if let Some(target) = &options.target {
            KnownTargets::load(&self.dir)?.require_available(target)?;
        }
        let mut report = PruneReport {
            failures: scan.failures,
            ..PruneReport::default()
        };
        let lineage = Lineage::of(&scan.containers);
        for (container, entries) in &scan.containers {
            let pruner = Pruner {
                repository: self,
                container,
                entries,
                options,
            };
            if let Err(error) = pruner.run(policy, &now, &lineage, &mut report) {
                let stalled = error.is_stall();
                report.failures.push(error.context(shown(container)));
                if stalled {
                    break;
                }
            }
            for entry in entries.iter().filter(|entry| !entry.is_absent()) {
                if let Some(defect) = entry.defect() {
                    report.failures.push(error!(
                        Damaged,
                        "{}/{}: incomplete, not pruned: {}; delete it manually if unneeded",
                        shown(container),
                        entry.name,
                        shown(&defect)
                    ));
                }
            }
        }
        if !report.failures.iter().any(Error::is_stall) {
            let pruned = self.prune_removed(options, &lineage, &mut report);
            report.failures.extend(pruned.err());
        }
        if report.decisions.is_empty() && report.orphans.is_empty() {
            Error::combine(&mut report.failures)?;
        }
        Ok(report)
    }

    /// Prunes the target's backups of removed containers that have no snapshots here any more.
    fn prune_removed(
        &self,
        options: &PruneOptions,
        lineage: &Lineage,
        report: &mut PruneReport,
    ) -> Result<()> {
        let target = options
            .target
            .as_ref()
            .filter(|_| self.selection.is_empty());
        let Some((target, policy)) = target.and_then(|it| Some((it, it.retention?))) else {
            return Ok(());
        };
        let there = target.repository();
        for container in &there.containers().unwrap_or_default() {
            if !self
                .entries(container)
                .is_ok_and(|entries| entries.is_empty())
            {
                continue;
            }
            let backups = there.entries(container).unwrap_or_default();
            if newest(&backups).is_some_and(|last| last.removed && lineage.has(last)) {
                let pruner = Pruner {
                    repository: self,
                    container,
                    entries: &[],
                    options,
                };
                pruner
                    .prune_target(target, &policy, report)
                    .context(target)?;
            }
        }
        Ok(())
    }
}

/// Prunes the snapshots of one container.
struct Pruner<'a> {
    repository: &'a Repository,
    container: &'a str,
    entries: &'a [Entry],
    options: &'a PruneOptions,
}

impl Pruner<'_> {
    fn run(
        &self,
        policy: &Schedule,
        now: &Zoned,
        lineage: &Lineage,
        report: &mut PruneReport,
    ) -> Result<()> {
        let Some(target) = &self.options.target else {
            return self.apply(self.decide(policy, now, None), report);
        };
        // A mistyped target must not cost the parent of the next incremental send.
        let on_target = target
            .entries(self.container)?
            .ok_or_else(|| error!(NoTarget, "{target}: no such target; nothing was deleted"))?;
        let common = last_common(&on_target, self.entries);
        let is_own = common.is_some() && lineage.stranger(&on_target).is_none();
        let stored = Stored::new(on_target, &Source::new(self.entries));
        let mut decisions = self.decide(policy, now, common);
        let expired = stored.expired(self.entries, target);
        for (entry, decision) in &mut decisions {
            let is_due = stored.lacks(entry) && !expired.contains(&entry.name);
            if is_due || stored.lacks_ambiguous(entry) {
                decision.retain(PruneReason::NotSent);
            }
        }
        self.apply(decisions, report)?;
        // Without a common snapshot, the backups there may be those of another store.
        match target.retention.filter(|_| is_own) {
            Some(policy) => self.prune_target(target, &policy, report).context(target),
            None => Ok(()),
        }
    }

    fn prune_target(
        &self,
        target: &Target,
        policy: &Schedule,
        report: &mut PruneReport,
    ) -> Result<()> {
        let dry_run = self.options.dry_run;
        let (decisions, mut failures) = match target.remote_program() {
            Some(remote) => remote.prune(&target.dir, self.container, policy, dry_run)?,
            None => {
                let options = PruneOptions::default().dry_run(dry_run).keep_newest(true);
                let pruned = target
                    .repository()
                    .select([self.container])
                    .prune(policy, &options)?;
                report.orphans.extend(pruned.orphans);
                (pruned.decisions, pruned.failures)
            }
        };
        for mut decision in decisions {
            decision.target = Some(target.to_string());
            report.decisions.push(decision);
        }
        Error::combine(&mut failures)
    }

    fn decide(
        &self,
        policy: &Schedule,
        now: &Zoned,
        common: Option<&str>,
    ) -> Vec<(&Entry, PruneDecision)> {
        // A damaged snapshot must not be kept for an hour or a day instead of a complete one.
        let intact = self.entries.iter().filter(|entry| entry.defect().is_none());
        let items: Vec<_> = intact
            .filter_map(|entry| {
                let item = Item::new(entry, entry.time()?);
                let pinned = common == Some(entry.name.as_str());
                Some(if pinned {
                    item.pinned(Pin::LastCommon)
                } else {
                    item
                })
            })
            .collect();
        let (newest, mut policy) = (newest(self.entries), *policy);
        let is_removed =
            newest.is_some_and(|last| self.repository.is_removed(self.container, last));
        // No new snapshots displace those of a removed container, so they expire by the calendar, except the last.
        let keeps_any = policy
            .judge(&items, now)
            .iter()
            .any(|verdict| verdict.keep());
        if is_removed {
            policy.counting = Counting::Calendar;
        }
        let mut decisions = Vec::new();
        for verdict in policy.judge(&items, now) {
            let decision = PruneDecision {
                container: self.container.to_owned(),
                snapshot: verdict.key.name.clone(),
                keep: verdict.keep(),
                reasons: verdict
                    .reasons
                    .into_iter()
                    .map(PruneReason::Policy)
                    .collect(),
                target: None,
            };
            decisions.push((verdict.key, decision));
        }
        let newest = newest.filter(|_| self.options.keep_newest || (is_removed && keeps_any));
        for (entry, decision) in &mut decisions {
            // A later container of its name does not displace the last backup of a removed one.
            let is_last = entry.removed && keeps_any && self.options.target.is_none();
            if is_last || newest.is_some_and(|newest| newest.name == entry.name) {
                decision.retain(PruneReason::Policy(Reason::Latest));
            }
        }
        keep_parents(self.entries, &mut decisions);
        decisions
    }

    fn apply(
        &self,
        decisions: Vec<(&Entry, PruneDecision)>,
        report: &mut PruneReport,
    ) -> Result<()> {
        let is_due = |decision: &PruneDecision| !decision.keep && !self.options.dry_run;
        let due = decisions.iter().filter(|(_, it)| is_due(it));
        let due = Vec::from_iter(due.map(|(entry, _)| *entry));
        let durably = DeleteOptions::new().durable();
        let mounted = self.repository.delete(self.container, &due, &durably)?;
        for (entry, mut decision) in decisions {
            if mounted.contains(&entry.name) {
                decision.retain(PruneReason::Policy(Reason::Pinned(Pin::Mounted)));
            }
            report.decisions.push(decision);
        }
        if !self.options.dry_run {
            let orphans = match &self.repository.location {
                Location::Files(host) => host.remove_orphans(self.container)?,
                _ => remove_orphans(&self.repository.dir.join(self.container), false)?,
            };
            for name in orphans {
                report.orphans.push((self.container.to_owned(), name));
            }
        }
        Ok(())
    }
}

/// A kept stream file needs the files that it is based on. Their snapshots are kept whole, and may need further ones.
fn keep_parents(all: &[Entry], decisions: &mut [(&Entry, PruneDecision)]) {
    let chains = Chains::new(all);
    for round in 0.. {
        let kept = decisions.iter().filter(|(_, decision)| decision.keep);
        let needed = chains.needed_by(kept.map(|(entry, _)| *entry));
        let mut changed = false;
        for (entry, decision) in decisions.iter_mut().filter(|(_, d)| !d.keep) {
            let mut files = components(std::slice::from_ref(*entry));
            match &needed {
                Some(needed) if files.any(|(name, _)| needed.contains(&name)) => {
                    decision.retain(PruneReason::ParentOfRetained);
                    changed = true;
                }
                // Later rounds concern only parents, whose other files may have lost theirs long ago.
                None if round == 0 => decision.retain(PruneReason::BrokenChain),
                _ => {}
            }
        }
        if !changed {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use btrfs_ops::Uuid;

    use super::*;
    use crate::catalogue::{State, assemble};
    use crate::manifest::Manifest;

    /// The snapshots that stay of some stream files, each with its ID and that of its parent.
    fn kept(files: &[(&str, u128, u128)]) -> Vec<String> {
        let uuid = |id: u128| Uuid::from_bytes(id.to_le_bytes());
        let states = files.iter().map(|&(name, id, parent)| {
            let state = State::Stream {
                bytes: 0,
                uuid: uuid(id),
                parent: uuid(parent),
                ctransid: None,
                parent_ctransid: None,
            };
            (name.to_owned(), state)
        });
        let pruner = Pruner {
            repository: &Repository::new(""),
            container: "web",
            entries: &assemble(
                states.collect(),
                |_| Ok(Manifest::default()),
                |_| false,
                &[].into(),
            ),
            options: &PruneOptions::default().keep_newest(true),
        };
        let decisions = pruner.decide(&"min no".parse().unwrap(), &Zoned::now(), None);
        let kept = decisions.into_iter().filter(|(_, decision)| decision.keep);
        kept.map(|(entry, _)| entry.name[..4].to_owned()).collect()
    }

    #[test]
    fn prune_keeps_the_newest_past_snapshot_beside_one_dated_in_the_future() {
        let files = [
            ("20200101T000000Z", 1, 0),
            ("20210101T000000Z", 2, 0),
            ("29990101T000000Z", 3, 0),
        ];
        assert_eq!(kept(&files), ["2021", "2999"]);
    }

    #[test]
    fn a_snapshot_that_is_kept_as_a_parent_stays_restorable() {
        let files = [
            ("20190101T000000Z", 1, 0),
            ("20200101T000000Z", 2, 0),
            ("20210101T000000Z", 3, 2),
            ("20210101T000000Z.1", 4, 0),
            ("20220101T000000Z", 5, 0),
            ("20220101T000000Z.1", 6, 4),
        ];
        assert_eq!(kept(&files), ["2020", "2021", "2022"]);
    }
}
