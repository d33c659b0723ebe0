//! Sends snapshots to a target, incrementally where possible.

use std::path::PathBuf;

use btrfs_ops::{Relation, SendPlan, Subvolume, SubvolumeInfo, Unusable};
use jiff::tz::TimeZone;
use node_ops::shown;

use crate::catalogue::{Entry, State, newest};
use crate::chain::chain;
use crate::error::{At, Context, Error, Result, ensure, error};
use crate::event::{Event, Observer, observe_send};
use crate::inventory::{Source, Stored};
use crate::known_targets::KnownTargets;
use crate::layers::{Layers, send_options};
use crate::layout::{CONFIG_LIMIT, config_path, part_name, snapshot_time};
use crate::lineage::Lineage;
use crate::manifest::Manifest;
use crate::repository::Repository;
use crate::survey::Surveys;
use crate::target::Target;

/// The result of [`Repository::send`].
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "check `failures`"]
pub struct SendReport {
    /// The subvolumes that were sent, in order.
    pub sent: Vec<SentSnapshot>,
    /// The containers whose snapshots were all on the target already.
    pub up_to_date: Vec<String>,
    /// The containers and snapshots that could not be sent.
    pub failures: Vec<Error>,
}

/// One subvolume that was sent.
#[derive(Debug)]
#[non_exhaustive]
pub struct SentSnapshot {
    /// The container's name.
    pub container: String,
    /// `TIME`, or `TIME.N` for a nested subvolume.
    pub snapshot: String,
    /// The parent of an incremental send; `None` for a full send.
    pub parent: Option<String>,
    /// How the parent is related to the snapshot; `None` if it is another subvolume with the same data.
    pub relation: Option<Relation>,
    /// The size of the stream.
    pub bytes: u64,
    /// Snapshots that were rejected as parents because they were modified on either side.
    pub rejected_parents: Vec<(String, Unusable)>,
}

impl Repository {
    /// Sends the snapshots that `target` lacks, oldest first. Overwrites only stream files that are
    /// [known to be damaged](crate::Backups::check_streams), and those that are based on them.
    ///
    /// Snapshots that have inherited a received UUID are an exception: see [`Event::NotSent`].
    ///
    /// # Errors
    ///
    /// `NoRepository` or `NoSnapshot` if there is nothing to send; `TargetGone`, `NotMounted`,
    /// `NotBtrfs`, `Remote` or `Stalled` for an unusable target;
    /// `OtherStore` if it belongs to another store; `Diverged` if it holds other data under a snapshot's name.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::{Event, Repository, Target};
    ///
    /// let target = Target::files("/var/backups/store1");
    /// let report = Repository::new("/srv/store1/snapshots").send(&target, &mut |event: &Event| {
    ///     if let Event::TransferStarted(transfer) = event {
    ///         println!("sending {}", transfer.name);
    ///     }
    /// })?;
    /// assert!(report.failures.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn send(&self, target: &Target, observer: &mut dyn Observer) -> Result<SendReport> {
        let target = &target.clone().cached_in(&self.dir);
        let scan = self.scan()?;
        let mut known = KnownTargets::load(&self.dir)?;
        let lineage = Lineage::of(&scan.containers);
        if !scan.containers.is_empty() {
            known.require_available(target)?;
            target.validate()?;
            if !known.contains(target)? {
                lineage.require_own_target(target)?;
            }
        }
        let mut report = SendReport {
            failures: scan.failures,
            ..SendReport::default()
        };
        for (container, entries) in &scan.containers {
            let before = (report.sent.len(), report.failures.len());
            let mut sender = Sender {
                dir: self.dir.join(container),
                container,
                entries,
                source: Source::new(entries),
                target,
                stored: Stored::default(),
                surveys: Surveys::new(&self.dir.join(container)),
                report: &mut report,
                observer,
            };
            if let Err(error) = sender.send_all(&lineage) {
                let stalled = error.is_stall();
                report.failures.push(error);
                if stalled {
                    break;
                }
            }
            if before == (report.sent.len(), report.failures.len()) {
                report.up_to_date.push(container.clone());
            }
        }
        if report.sent.is_empty() && report.up_to_date.is_empty() {
            Error::combine(&mut report.failures)?;
        }
        self.send_removals(target, &mut report.failures);
        if !report.failures.iter().any(Error::is_stall) {
            report.failures.extend(self.send_departures(target).err());
        }
        // A repository with only unfinished snapshots is up to date without any backup.
        let mut entries = scan.containers.iter().flat_map(|(_, entries)| entries);
        if entries.any(|entry| !entry.is_absent()) {
            report.failures.extend(known.remember(target).err());
        }
        Ok(report)
    }
}

/// Sends the snapshots of one container.
struct Sender<'a> {
    dir: PathBuf,
    container: &'a str,
    entries: &'a [Entry],
    source: Source,
    target: &'a Target,
    stored: Stored,
    surveys: Surveys,
    report: &'a mut SendReport,
    observer: &'a mut dyn Observer,
}

impl Sender<'_> {
    fn send_all(&mut self, lineage: &Lineage) -> Result<()> {
        let is_stream = |entry: &Entry| matches!(entry.state, State::Stream { .. });
        ensure!(
            !self.source.is_empty() || !self.entries.iter().any(is_stream),
            InvalidInput,
            "{} holds only stream files, which cannot be sent; copy them, or send the snapshots",
            shown(&self.dir)
        );
        self.refresh_target("")?;
        lineage.require_own(self.target, self.container, &self.stored.entries)?;
        let (expired, failures) = (
            self.stored.expired(self.entries, self.target),
            self.report.failures.len(),
        );
        let newest = newest(self.entries).map(|entry| &entry.name);
        let mut not_sent = Vec::new();
        for entry in self.entries {
            if is_stream(entry) || entry.is_absent() || expired.contains(&entry.name) {
                continue;
            }
            // A full copy of each could fill the target before the newest data arrives.
            if Some(&entry.name) != newest && self.stored.lacks_ambiguous(entry) {
                not_sent.push(entry.name.clone());
                continue;
            }
            let before = self.report.sent.len();
            match self.send_entry(entry) {
                Err(error) if error.is_stall() => return Err(error),
                Err(error) if error.is_path_too_long() => self.report.failures.push(error.context(format_args!(
                    "Btrfs sends no path of more than 4095 bytes. Shorten it in the container, drop this snapshot with \
                     `btrfs subvolume delete {}`, and take a new one",
                    shown(&self.dir.join(&entry.name))
                ))),
                sent => self.report.failures.extend(sent.err()),
            }
            if self.report.sent.len() > before {
                if !entry.parts.is_empty() {
                    self.surveys.save();
                }
                self.refresh_target(&entry.name)?;
            }
        }
        if !not_sent.is_empty() {
            self.observer.event(&Event::NotSent {
                container: self.container.to_owned(),
                snapshots: not_sent,
            });
        }
        match self.report.failures.len() == failures {
            true => self.require_newest(),
            false => Ok(()),
        }
    }

    /// Checks the result in the target's own listing.
    fn require_newest(&self) -> Result<()> {
        let is_subvolume = |entry: &&Entry| matches!(entry.state, State::Subvolume(_));
        let Some(entry) = newest(self.entries).filter(is_subvolume) else {
            return Ok(());
        };
        let copy = self.stored.entries.iter().find(|it| it.name == entry.name);
        let problem = match copy.filter(|_| !self.stored.lacks(entry)) {
            Some(copy) => copy.defect(),
            None => Some("it is missing".to_owned()),
        };
        match problem {
            None => Ok(()),
            Some(problem) => Err(error!(
                Damaged,
                "{}/{} cannot be restored from {}: {}; check that disk, delete what it has of this snapshot, and send again",
                shown(self.container),
                entry.name,
                self.target,
                shown(&problem)
            )),
        }
    }

    /// Reads again what the target has under the names that begin with `prefix`.
    fn refresh_target(&mut self, prefix: &str) -> Result<()> {
        let read = self.target.entries_named(self.container, prefix)?;
        let mut entries = std::mem::take(&mut self.stored.entries);
        entries.retain(|entry| !entry.name.starts_with(prefix));
        let read = read.into_iter().flatten();
        entries.extend(read.filter(|entry| entry.name.starts_with(prefix)));
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        self.stored = Stored::new(entries, &self.source);
        Ok(())
    }

    /// Plans a full stream if the parent's chain of stream files began in another period.
    fn plan(&self, name: &str, info: &SubvolumeInfo) -> SendPlan {
        let mut plan = self.source.plan(info, &self.stored);
        if let Some(every) = self.target.chain_period()
            && let Some(parent) = plan
                .parent
                .and_then(|parent| self.source.name_of(parent.id))
            && let Some(full) = self.stored.start_of_chain(&parent)
        {
            let zone = TimeZone::system();
            let period =
                |name: &str| Some(every.period(snapshot_time(name.split('.').next()?)?, &zone));
            if period(full) != period(name) {
                plan.parent = None;
            }
        }
        plan
    }

    /// The parts first, so that an existing snapshot always has all of them.
    fn send_entry(&mut self, entry: &Entry) -> Result<()> {
        if let Some(defect) = entry.defect() {
            return Err(error!(
                Damaged,
                "{}/{}: incomplete, not sent: {}; remove it with `btrfs subvolume delete` if unneeded",
                shown(self.container),
                entry.name,
                shown(&defect)
            ));
        }
        let (mut layers, mut missing) = (Layers::default(), Vec::new());
        for part in &entry.parts {
            let State::Subvolume(info) = &part.state else {
                continue;
            };
            let name = part_name(&entry.name, part.part);
            // Found by the name that the snapshot uses.
            let there = self.stored.state(&name);
            if self.stored.has(&name, info)
                && there.is_some_and(|there| there.origin() == part.state.origin())
            {
                layers.add(&name, info);
            } else {
                missing.push((self.plan(&name, info), name, &**info));
            }
        }
        // Those without a predecessor last, so that they can build on the others.
        missing.sort_by_key(|(plan, ..)| plan.parent.is_none());
        for (plan, name, info) in missing {
            self.send_subvolume((&name, info), &plan, &mut layers, None)?;
        }
        if let State::Subvolume(info) = &entry.state
            && !self.stored.has(&entry.name, info)
        {
            let (config, plan) = (self.config(entry)?, self.plan(&entry.name, info));
            self.send_subvolume((&entry.name, info), &plan, &mut layers, Some(&config))?;
        }
        Ok(())
    }

    /// The snapshot's configuration, with the inode flags that its streams lack.
    fn config(&mut self, entry: &Entry) -> Result<Vec<u8>> {
        let path = config_path(&self.dir.join(&entry.name));
        let text = bounded_read::read(&path, CONFIG_LIMIT).at(&path)?;
        let (config, mut manifest) = Manifest::split(&text).context(shown(&path))?;
        match self.surveys.record_flags(entry, &mut manifest)? {
            true => manifest.embed(&config),
            false => Ok(text),
        }
    }

    fn send_subvolume(
        &mut self,
        (name, info): (&str, &SubvolumeInfo),
        plan: &SendPlan,
        layers: &mut Layers,
        config: Option<&[u8]>,
    ) -> Result<()> {
        let label = format!("{}/{name}", shown(self.container));
        if self.stored.is_spoiled(name) {
            let there = self.target.repository();
            there.discard_stream(self.container, name).context(&label)?;
        } else if let Some(conflict) = self.conflict(name, plan) {
            return Err(error!(
                Diverged,
                "{label}: not sent: {conflict}; delete or move the backup in {} and send again",
                self.target
            ));
        }
        let path = self.dir.join(name);
        let snapshot = Subvolume::open(&path)?;
        let parent = match plan.parent {
            Some(parent) => Some(parent.id),
            // A stream that is sent again may be the parent of the others.
            None if self.stored.is_needed(info) => None,
            None => layers.parent(name, info, &mut self.surveys)?,
        };
        let parent = parent.filter(|id| self.source.is_parent_on(*id, &self.stored));
        let options = send_options(parent);
        let send = |options: &_| {
            self.target
                .store(self.container, name, config, &snapshot, options)
        };
        let bytes = observe_send(self.observer, &label, &snapshot, options, send)
            .context(format_args!("send {}", shown(&path)))?;
        let modified = plan.unusable.iter().filter(|(_, reason)| {
            matches!(
                reason,
                Unusable::Changed | Unusable::WritableOnTarget | Unusable::ChangedOnTarget
            )
        });
        let sent = SentSnapshot {
            container: self.container.to_owned(),
            snapshot: name.to_owned(),
            parent: parent.and_then(|parent| self.source.name_of(parent)),
            relation: parent.and(plan.parent).map(|parent| parent.relation),
            bytes,
            rejected_parents: modified
                .filter_map(|&(id, reason)| Some((self.source.name_of(id)?, reason)))
                .collect(),
        };
        self.report.sent.push(sent);
        layers.add(name, info);
        Ok(())
    }

    /// Describes what occupies `name` on the target, if anything does.
    fn conflict(&self, name: &str, plan: &SendPlan) -> Option<String> {
        let existing = self.stored.state(name)?;
        if let State::Stream { .. } = existing
            && let Err(error) = chain(&self.stored.entries, name)
        {
            return Some(format!("the backup cannot be restored: {error:#}"));
        }
        let conflict = match (plan.not_already, existing) {
            (Some(Unusable::Changed), _) => "the snapshot was modified after it was sent",
            (Some(Unusable::WritableOnTarget), _) => "the backup is writable",
            (Some(_), _) => "the backup was modified after it was received",
            (None, State::Unreadable { error }) => error,
            (None, State::Subvolume(info)) if info.received_uuid.is_none() => {
                "the backup was made writable, or was never received"
            }
            (None, _) => "the target has a different snapshot of this name",
        };
        Some(conflict.to_owned())
    }
}
