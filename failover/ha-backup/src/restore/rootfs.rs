//! Recreates a root file system, the mounted data and their nested subvolumes.

use std::collections::{HashMap, HashSet};
use std::io::{self, Read};

use btrfs_ops::{Access, ReceiveOptions, SubvolId, Subvolume, filesystem_info, receive};
use confined_fs::Dir;
use ha_container::Budget;
use ha_container::subvolumes::{Quota, remove_tree};

use super::RestorePoint;
use super::mounted::tree_name;
use crate::catalogue::{State, components};
use crate::chain::Chains;
use crate::error::{Result, error};
use crate::event::{Event, Observer, observe_send};
use crate::layers::{Layers, send_options};
use crate::layout::part_name;
use crate::location::Streams;
use crate::manifest::{Manifest, Nested};
use crate::survey::Surveys;

/// A subvolume in the container's directory that holds the received ones.
const RECEIVED: &str = ".received";

pub(super) struct RootfsRestore<'a> {
    /// The container's new directory.
    pub(super) home: &'a Dir,
    pub(super) point: &'a RestorePoint,
}

impl RootfsRestore<'_> {
    /// Creates the root file system and the subvolumes nested in it, all writable. Adds the inode flags that are lost on
    /// the way to `manifest`.
    pub(super) fn run(
        &self,
        manifest: &mut Manifest,
        budget: &mut Budget<'_>,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        Subvolume::create(self.home, RECEIVED)?;
        let mut fetcher = self.fetcher(self.home.dir(RECEIVED)?, budget, observer)?;
        let states: HashMap<_, _> = components(std::slice::from_ref(&self.point.entry)).collect();
        let mut fetch = |name: &str| {
            let state = states
                .get(name)
                .ok_or_else(|| error!(Damaged, "{name} is missing"))?;
            fetcher.fetch(name, state)
        };
        let part = |number| part_name(&self.point.entry.name, number);
        let mut create = |top: &str, name: &str, quota: &Quota, nested: &[Nested]| -> Result<_> {
            let top = fetch(top)?.snapshot(self.home, name, Access::ReadWrite)?;
            quota.lift(&top)?;
            for nested in nested {
                let source = fetch(&part(nested.part))?;
                let copy = top.replace_placeholder(nested.path.path(), |dir, name| {
                    source.snapshot(dir, name, Access::ReadWrite)
                })?;
                nested.quota.lift(&copy)?;
            }
            Ok(top)
        };
        let root = create(
            &self.point.entry.name,
            "rootfs",
            &manifest.quota,
            &manifest.nested,
        )?;
        for it in &manifest.mounted {
            create(&part(it.part), &tree_name(it), &it.quota, &it.nested)?;
        }
        // In their place the snapshot has an empty directory that cannot be written to, or nothing. They are reported as
        // omitted either way.
        for path in manifest.unread.iter().map(|path| path.path()) {
            if root.replace_placeholder(path, |_, _| Ok(())).is_ok() {
                self.home.dir("rootfs")?.create_dir(path, 0o755)?;
            }
        }
        if !fetcher.into.names.is_empty() {
            fetcher.surveys.record_flags(&self.point.entry, manifest)?;
        }
        drop(fetcher);
        Ok(remove_tree(self.home, RECEIVED)?)
    }

    fn fetcher<'a, 'b>(
        &'a self,
        dir: Dir,
        budget: &'a mut Budget<'b>,
        observer: &'a mut dyn Observer,
    ) -> Result<Fetcher<'a, 'b>> {
        let chains = Chains::new(&self.point.all);
        Ok(Fetcher {
            point: self.point,
            into: Receiver {
                dir,
                budget,
                names: HashSet::new(),
                intermediate: HashMap::new(),
            },
            uses: chains.uses(&self.point.entry)?,
            chains,
            layers: Layers::default(),
            surveys: Surveys::new(&self.point.dir()),
            observer,
        })
    }
}

struct Fetcher<'a, 'b> {
    point: &'a RestorePoint,
    into: Receiver<'a, 'b>,
    chains: Chains<'a>,
    /// How often each stream file is still needed.
    uses: HashMap<String, usize>,
    layers: Layers,
    surveys: Surveys,
    observer: &'a mut dyn Observer,
}

impl Fetcher<'_, '_> {
    /// A read-only subvolume of this file system with the content of one of the snapshot's subvolumes.
    fn fetch(&mut self, name: &str, state: &State) -> Result<Subvolume> {
        let into = &mut self.into;
        match state {
            State::Subvolume(info) => {
                // The path of a part may be longer than the kernel takes.
                let source =
                    Subvolume::open_by_id(&Dir::open(&self.point.repository.dir)?, info.id)?;
                if filesystem_info(&source)?.fsid == filesystem_info(&into.dir)?.fsid {
                    return Ok(source);
                }
                let parent = self.layers.parent(name, info, &mut self.surveys)?;
                let options = send_options(parent);
                let send = |options: &_| into.receive(&mut source.send(options)?, name, None, true);
                observe_send(self.observer, name, &source, options, send)?;
                self.layers.add(name, info);
            }
            State::Stream { .. } => {
                // Another part may have needed some of them.
                let steps = self.chains.walk(name, |step| into.names.contains(step))?;
                for step in steps.iter().rev() {
                    let parent = self.chains.parent(step)?;
                    if let Some(parent) = parent.filter(|_| self.chains.is_parent_assumed(step)) {
                        self.observer.event(&Event::ParentAssumed {
                            snapshot: step.clone(),
                            parent: parent.to_owned(),
                        });
                    }
                    let is_first = into.names.is_empty();
                    let streams = Streams {
                        repository: &self.point.repository,
                        container: &self.point.container,
                    };
                    let is_part = step.split('.').next() == Some(&self.point.entry.name);
                    streams.read(step, is_first, self.observer, |file| {
                        into.receive(file, step, parent, is_part)
                    })?;
                    // The history of a container may be much larger than the store.
                    if let Some(parent) = parent
                        && let Some(uses) = self.uses.get_mut(parent)
                    {
                        *uses -= 1;
                        if *uses == 0 {
                            remove_tree(&into.dir, parent)?;
                        }
                    }
                }
            }
            State::Unreadable { error } => return Err(error!(Damaged, "{error}")),
            State::Absent => return Err(error!(Damaged, "snapshot {name} is missing")),
        }
        Ok(Subvolume::from_fd(into.dir.dir(name)?.into())?)
    }
}

struct Receiver<'a, 'b> {
    dir: Dir,
    budget: &'a mut Budget<'b>,
    names: HashSet<String>,
    /// Those that were received only as the parents of others.
    intermediate: HashMap<String, SubvolId>,
}

impl Receiver<'_, '_> {
    /// One that `is_part` of the snapshot becomes read-only and durable.
    fn receive(
        &mut self,
        stream: &mut dyn Read,
        name: &str,
        parent: Option<&str>,
        is_part: bool,
    ) -> Result<()> {
        let mut options = ReceiveOptions::new().name(name).sparse();
        if let Some(id) = parent.and_then(|it| self.intermediate.get(it)) {
            options = options.onto(*id);
        }
        if !is_part {
            options = options.intermediate();
        }
        let received = receive(&self.dir, Counted(stream, self.budget), &options)?;
        let id = received.subvolumes.first().filter(|_| !is_part);
        self.intermediate
            .extend(id.map(|it| (name.to_owned(), it.id)));
        self.names.insert(name.to_owned());
        Ok(())
    }
}

/// Ends a stream with an error before it fills the store.
pub(crate) struct Counted<'s, 'b>(pub(crate) &'s mut dyn Read, pub(crate) &'s mut Budget<'b>);

impl Read for Counted<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.reserve(read as u64)?;
        Ok(read)
    }
}
