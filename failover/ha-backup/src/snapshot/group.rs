//! Freezes a group of containers, takes their snapshots, and thaws each as soon as its own exist.

use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use btrfs_ops::{Access, DeleteOptions, Freeze, Member, ReceivedUuid, Subvolume, snapshot_group};
use confined_fs::Dir;
use lxc_rs::Container;
use node_ops::shown;

use super::options::SnapshotOptions;
use super::report::{ContainerSnapshot, Quiescence, SnapshotReport};
use crate::error::{Error, Result, error};
use crate::event::{Event, Observer};
use crate::freeze::{FreezeLock, Freezer, HookResult, NOT_ONE_MOMENT};
use crate::layout::{part_name, remove_unused_config, write_config};
use crate::manifest::Manifest;
use crate::mounted::{Holder, trim};
use crate::parts::Parts;

/// A container that is ready for its snapshot.
pub(super) struct Source {
    pub(super) name: String,
    pub(super) root: Subvolume,
    pub(super) has_received_uuid: bool,
    pub(super) holders: Vec<Holder>,
    /// Where its snapshots are.
    pub(super) directory: Dir,
    pub(super) config: Vec<u8>,
    /// Without the parts.
    pub(super) manifest: Manifest,
    pub(super) quiescence: Quiescence,
    pub(super) defers_trim: bool,
    pub(super) container: Container,
}

/// How long frozen containers wait for a neighbour to freeze.
const WAIT_FOR_NEIGHBOURS: Duration = Duration::from_millis(1500);

pub(super) fn take_all(
    sources: &[Source],
    lock: &mut FreezeLock,
    options: &SnapshotOptions,
    report: &mut SnapshotReport,
    observer: &mut dyn Observer,
) -> Result<()> {
    let name = report.name.clone();
    let mut take = |sources: &[Source], report: &mut SnapshotReport| {
        Group::new(sources, &name, lock, options).take(report, observer)
    };
    let outcome = take(sources, report);
    let is_taken = |source: &&Source| {
        report
            .containers
            .iter()
            .any(|it| it.container == source.name)
    };
    let left = Vec::from_iter(sources.iter().filter(|source| !is_taken(source)));
    if sources.len() == 1 || left.is_empty() {
        return outcome;
    }
    // One failing container must not prevent snapshots of the others. Its own attempt repeats the error.
    for source in left {
        if let Err(error) = take(std::slice::from_ref(source), report) {
            report.failures.push(error.context(shown(&source.name)));
        }
    }
    let position = |name: &str| sources.iter().position(|source| source.name == name);
    report.containers.sort_by_key(|it| position(&it.container));
    Ok(())
}

/// Containers whose snapshots show the same moment.
struct Group<'a> {
    members: Vec<Taking<'a>>,
    freezer: Freezer<'a>,
    /// Whether a container that is slow to freeze leaves the group.
    drops_stragglers: bool,
    longest_freeze: Duration,
    frozen_at: Instant,
    /// Whether the freeze has succeeded, so that the snapshots of the root file systems are taken.
    is_frozen: bool,
    /// A failed thaw does not spoil the snapshots.
    thaw_failure: Option<Error>,
}

impl<'a> Group<'a> {
    fn new(
        sources: &'a [Source],
        name: &'a str,
        lock: &'a mut FreezeLock,
        options: &'a SnapshotOptions,
    ) -> Self {
        let running = sources
            .iter()
            .filter(|it| it.quiescence == Quiescence::Frozen);
        let running = Vec::from_iter(running.map(|source| &source.container));
        let drops_stragglers = running.len() > 1;
        let patience = match drops_stragglers {
            true => options.freeze_timeout.min(WAIT_FOR_NEIGHBOURS),
            false => options.freeze_timeout,
        };
        Self {
            members: sources.iter().map(|it| Taking::new(it, name)).collect(),
            freezer: Freezer::new(
                running,
                lock,
                &options.thaw_helper,
                patience,
                options.timeout,
            ),
            drops_stragglers,
            longest_freeze: options.freeze_timeout,
            frozen_at: Instant::now(),
            is_frozen: false,
            thaw_failure: None,
        }
    }

    /// Adds the containers whose snapshots exist to `report`, and leaves nothing of the others.
    fn take(mut self, report: &mut SnapshotReport, observer: &mut dyn Observer) -> Result<()> {
        let roots = self
            .take_roots()
            .inspect_err(|_| self.members.iter_mut().for_each(Taking::discard))?;
        let mut failures = Vec::new();
        for (taking, root) in self.members.iter_mut().zip(&roots) {
            if taking.has_left {
                taking.discard();
                continue;
            }
            match taking.finish(root) {
                Ok(saved) => report.containers.push(saved),
                Err(error) => {
                    taking.discard();
                    failures.push(error);
                    continue;
                }
            }
            report.transactions.extend(taking.parts.transactions());
            report.transactions.push(root.info()?.otransid);
            if let Some(reason) = taking.not_frozen.take() {
                let container = taking.source.name.clone();
                observer.event(&Event::NotFrozen { container, reason });
            }
        }
        report.failures.extend(self.thaw_failure);
        Error::combine(&mut failures)
    }

    fn take_roots(&mut self) -> Result<Vec<Subvolume>> {
        self.members.iter_mut().try_for_each(Taking::prepare)?;
        let roots = self
            .members
            .iter()
            .map(|taking @ &Taking { source, .. }| Member {
                source: &source.root,
                parent: source.directory.as_fd(),
                name: taking.first_name().into(),
            });
        Ok(snapshot_group(&Vec::from_iter(roots), Access::ReadOnly, self)?.snapshots)
    }
}

impl Freeze for Group<'_> {
    fn freeze(&mut self) -> HookResult {
        self.frozen_at = Instant::now();
        self.freezer.freeze()?;
        for (container, reason) in &self.freezer.not_frozen {
            let is_it = |it: &&mut Taking<'_>| it.source.container.name() == container.name();
            for taking in self.members.iter_mut().filter(is_it) {
                (taking.has_left, taking.not_frozen) =
                    (self.drops_stragglers, Some(reason.to_string()));
                if !taking.has_left {
                    taking.prepare().map_err(|error| format!("{error:#}"))?;
                }
            }
        }
        self.is_frozen = true;
        Ok(())
    }

    /// The snapshots of the root file systems exist. Each container now waits only for its own parts.
    fn thaw(&mut self) -> HookResult {
        let (freezer, since, limit) = (&self.freezer, self.frozen_at, self.longest_freeze);
        let members = self
            .members
            .iter_mut()
            .filter(|it| self.is_frozen && !it.has_left);
        thread::scope(|scope| {
            for taking in members {
                // `finish` notices if the thread has not run.
                let _ = thread::Builder::new().spawn_scoped(scope, move || {
                    taking.parts_taken = Some(taking.take_parts(freezer, since, limit));
                });
            }
        });
        self.thaw_failure = self.freezer.thaw().err();
        Ok(())
    }
}

/// The snapshot of one container, while it is being taken.
struct Taking<'a> {
    source: &'a Source,
    name: &'a str,
    parts: Parts<'a>,
    manifest: Manifest,
    /// Why it ran during the snapshot, although it was to be frozen.
    not_frozen: Option<String>,
    /// It has left the group, and gets another attempt.
    has_left: bool,
    freeze_time: Duration,
    parts_taken: Option<Result<()>>,
}

impl<'a> Taking<'a> {
    fn new(source: &'a Source, name: &'a str) -> Self {
        Self {
            source,
            name,
            parts: Parts::new(&source.root, &source.holders, &source.directory, name),
            manifest: source.manifest.clone(),
            not_frozen: None,
            has_left: false,
            freeze_time: Duration::ZERO,
            parts_taken: None,
        }
    }

    fn runs(&self) -> bool {
        self.source.quiescence == Quiescence::Running || self.not_frozen.is_some()
    }

    /// Takes the parts in advance, so that only those that change are left for the freeze.
    fn prepare(&mut self) -> Result<()> {
        self.parts.commit()?;
        self.parts.update_nested(&mut self.manifest, &mut || {})?;
        self.parts
            .update_mounted(&mut self.manifest, false, &mut || {})
    }

    /// Takes the parts that belong to the new snapshot of the root file system, and thaws the container: after `limit`,
    /// even if some are left.
    fn take_parts(&mut self, freezer: &Freezer<'_>, since: Instant, limit: Duration) -> Result<()> {
        let (source, runs, begun) = (self.source, self.runs(), Instant::now());
        let mut thawed_early = None;
        let mut check_time = || {
            let is_frozen =
                source.quiescence == Quiescence::Frozen && !runs && thawed_early.is_none();
            if is_frozen && begun.elapsed() > limit {
                freezer.release(&source.container);
                thawed_early = Some(since.elapsed());
            }
        };
        let (parts, manifest) = (&mut self.parts, &mut self.manifest);
        let taken = parts.commit().and_then(|()| match runs {
            // One that is newer than the root file system would have no place in it.
            true => manifest.add_late_subvolumes(&source.root),
            false => parts.update_nested(manifest, &mut check_time),
        });
        let taken = taken.and_then(|()| parts.update_mounted(manifest, true, &mut check_time));
        if source.quiescence == Quiescence::Frozen {
            freezer.release(&source.container);
        }
        self.freeze_time = thawed_early.unwrap_or_else(|| since.elapsed());
        if thawed_early.is_some() {
            self.not_frozen = Some(format!("its changed subvolumes take more than {limit:?}"));
        }
        taken
    }

    /// The root file system has the name of the unused part 0 until the snapshot is complete. After a crash, the next
    /// run deletes it with the other parts.
    fn first_name(&self) -> String {
        part_name(self.name, 0)
    }

    fn finish(&mut self, root: &Subvolume) -> Result<ContainerSnapshot> {
        let (source, taken) = (self.source, self.parts_taken.take());
        taken.unwrap_or_else(|| Err(error!(Io, "cannot start a thread")))?;
        self.parts.delete_unused(&self.manifest)?;
        if !source.defers_trim {
            trim(&source.directory, self.name, &self.manifest)?;
        }
        let has_parts = !self.manifest.nested.is_empty() || !self.manifest.mounted.is_empty();
        if has_parts && self.not_frozen.is_some() {
            self.manifest.omitted.push(NOT_ONE_MOMENT.to_owned());
        }
        // An inherited UUID would stand for all snapshots of the container in streams and on targets.
        if source.has_received_uuid {
            root.make_writable(ReceivedUuid::Clear)?;
            root.make_read_only()?;
        }
        let text = self.manifest.embed(&source.config)?;
        write_config(&source.directory.path().join(self.name), &text)?;
        source.directory.rename(self.first_name(), self.name)?;
        btrfs_ops::sync(root)?;
        Ok(ContainerSnapshot {
            container: source.name.clone(),
            quiescence: if self.runs() {
                Quiescence::Running
            } else {
                source.quiescence
            },
            freeze_time: self.freeze_time,
            nested: self.manifest.nested.len(),
            omitted: self.manifest.omitted.clone(),
        })
    }

    /// The next run deletes what is left.
    fn discard(&mut self) {
        let (dir, options) = (
            &self.source.directory,
            DeleteOptions::new().absent_is_success(),
        );
        for name in [self.name, &self.first_name()] {
            let _ = btrfs_ops::delete(dir, name, &options);
        }
        let _ = self.parts.delete(|_| true);
        remove_unused_config(&dir.path().join(self.name));
    }
}
