//! Applies a retention policy.

use std::fs;
use std::path::Path;

use btrfs_ops::retention::{Item, Pin, Reason, Schedule};
use btrfs_ops::{DeleteOptions, ErrorKind, delete_path};
use jiff::Zoned;
use node_ops::shown;
use serde::Serialize;

use crate::catalogue::{Entry, State, components};
use crate::chain::{chains, is_on_target};
use crate::error::{At, Error, Result, error};
use crate::layout::{config_path, stream_path};
use crate::orphans::remove_orphans;
use crate::repository::Repository;
use crate::target::Target;

/// Options of [`Repository::prune`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct PruneOptions {
    dry_run: bool,
    target: Option<Target>,
}

impl PruneOptions {
    /// Reports the decisions without deleting anything.
    pub fn dry_run(mut self, dry_run: bool) -> Self {
        self.dry_run = dry_run;
        self
    }

    /// Keeps the newest snapshot that `target` also has: the parent of the next incremental send.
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

/// Whether a snapshot is kept, and why.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PruneDecision {
    /// The container's name.
    pub container: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// False if the snapshot was deleted, or would be in a dry run.
    pub keep: bool,
    /// The reasons, such as `"daily"` or `{"pinned": "last-common"}` in JSON.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<serde_json::Value>"))]
    pub reasons: Vec<PruneReason>,
}

/// A reason to keep or delete a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub enum PruneReason {
    /// A retained incremental stream depends on the snapshot.
    #[serde(rename = "needed-by-a-kept-one")]
    ParentOfRetained,
    /// A retained stream has a broken chain, so none of the container's snapshots is deleted.
    #[serde(rename = "not-known")]
    BrokenChain,
    /// The policy or a pin decided.
    #[serde(untagged)]
    Policy(Reason),
}

impl PruneDecision {
    fn retain(&mut self, reason: PruneReason) {
        if !self.keep {
            self.keep = true;
            self.reasons = vec![reason];
        }
    }
}

impl Repository {
    /// Deletes the snapshots that `policy` does not retain, counting days in local time.
    ///
    /// Mounted snapshots and the parents of retained stream files are always kept.
    ///
    /// # Errors
    ///
    /// `NoRepository` or `NoSnapshot` if there is nothing to prune; `NoTarget` or `Remote` if the
    /// target in `options` cannot be listed.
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
        let now = Zoned::now();
        let scan = self.scan()?;
        let mut report = PruneReport {
            failures: scan.failures,
            ..PruneReport::default()
        };
        for (container, entries) in &scan.containers {
            let pruner = Pruner {
                container,
                entries,
                options,
            };
            let pruned = pruner.decide(policy, &now).and_then(|decisions| {
                pruner.apply(&self.dir.join(container), decisions, &mut report)
            });
            if let Err(error) = pruned {
                report.failures.push(error.context(shown(container)));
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
        if report.decisions.is_empty() && report.orphans.is_empty() {
            Error::combine(&mut report.failures)?;
        }
        Ok(report)
    }
}

/// Prunes the snapshots of one container.
struct Pruner<'a> {
    container: &'a str,
    entries: &'a [Entry],
    options: &'a PruneOptions,
}

impl Pruner<'_> {
    fn last_common(&self) -> Result<Option<String>> {
        let Some(target) = &self.options.target else {
            return Ok(None);
        };
        // A mistyped target must not cost the parent of the next incremental send.
        let on_target = target
            .entries(self.container)?
            .ok_or_else(|| error!(NoTarget, "{target}: no such target; nothing was deleted"))?;
        let common = self
            .entries
            .iter()
            .rfind(|entry| is_on_target(&on_target, self.entries, entry));
        Ok(common.map(|entry| entry.name.clone()))
    }

    fn decide(&self, policy: &Schedule, now: &Zoned) -> Result<Vec<(&Entry, PruneDecision)>> {
        let (entries, common) = (self.entries, self.last_common()?);
        // A damaged snapshot must not be kept for an hour or a day instead of a complete one.
        let intact = || entries.iter().filter(|entry| entry.defect().is_none());
        let items: Vec<_> = intact()
            .filter_map(|entry| {
                let item = Item::new(entry.name.clone(), entry.time()?);
                let pinned = common.as_ref() == Some(&entry.name);
                Some(if pinned {
                    item.pinned(Pin::LastCommon)
                } else {
                    item
                })
            })
            .collect();
        let verdicts = policy.judge(&items, now);
        // A kept stream file needs the files that it is based on.
        let (mut needed, mut chains_intact) = (Vec::new(), true);
        for verdict in verdicts.iter().filter(|verdict| verdict.keep()) {
            let entry = entries.iter().find(|entry| entry.name == verdict.key);
            if let Some(entry) = entry
                && matches!(entry.state, State::Stream { .. })
            {
                match chains(entries, entry) {
                    Ok(chain) => needed.extend(chain),
                    Err(_) => chains_intact = false,
                }
            }
        }
        let mut decisions = Vec::new();
        for verdict in verdicts {
            let Some(entry) = entries.iter().find(|entry| entry.name == verdict.key) else {
                continue;
            };

            let mut decision = PruneDecision {
                container: self.container.to_owned(),
                snapshot: entry.name.clone(),
                keep: verdict.keep(),
                reasons: verdict
                    .reasons
                    .into_iter()
                    .map(PruneReason::Policy)
                    .collect(),
            };
            if components(std::slice::from_ref(entry)).any(|(name, _)| needed.contains(&name)) {
                decision.retain(PruneReason::ParentOfRetained);
            }
            if !chains_intact {
                decision.retain(PruneReason::BrokenChain);
            }
            decisions.push((entry, decision));
        }
        Ok(decisions)
    }

    fn apply(
        &self,
        dir: &Path,
        decisions: Vec<(&Entry, PruneDecision)>,
        report: &mut PruneReport,
    ) -> Result<()> {
        for (entry, mut decision) in decisions {
            if !decision.keep && !self.options.dry_run && !remove(dir, entry)? {
                decision.retain(PruneReason::Policy(Reason::Pinned(Pin::Mounted)));
            }
            report.decisions.push(decision);
        }
        if !self.options.dry_run {
            for name in remove_orphans(dir, false)? {
                report.orphans.push((self.container.to_owned(), name));
            }
        }
        Ok(())
    }
}

/// Returns false if it is mounted. The root file system is deleted first: without it the rest is no
/// longer a snapshot.
fn remove(home: &Path, entry: &Entry) -> Result<bool> {
    let own = std::slice::from_ref(entry);
    let mut all: Vec<_> = components(own).collect();
    all.reverse();
    for (name, state) in all {
        let path = home.join(&name);
        if let State::Stream { .. } = state {
            let stream = stream_path(home, &name);
            fs::remove_file(&stream).at(&stream)?;
            continue;
        }
        match delete_path(&path, &DeleteOptions::new().absent_is_success().durable()) {
            Ok(_) => {}
            // If it was deleted already, a part may stay; the next run deletes it.
            Err(error) if error.kind() == ErrorKind::Mounted => {
                return Ok(name != entry.name);
            }
            Err(error) => return Err(error.into()),
        }
    }
    let config = config_path(&home.join(&entry.name));
    match fs::remove_file(&config) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error).at(&config),
        _ => Ok(true),
    }
}
