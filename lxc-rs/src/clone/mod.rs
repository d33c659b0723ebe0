//! Clones containers. A snapshot is a clone too, into the container's own directory.

mod by_liblxc;
mod host_name;
pub(crate) mod named_files;
mod options;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use confined_fs::Dir;

use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::error::{ErrorKind, Result};
use crate::hooks::Cloned;
use crate::job::{Job, Needs};
use crate::ownership::container_around;
use crate::partial::claim::Claim;
use crate::path::{ContainerName, LxcPath, canonical_prefix};
use crate::rootfs::MANAGED;
use crate::state::Outcome;
use crate::storage::{Storage, file_system};
use crate::{copied, dependents, files, fixed_paths};

use named_files::Adoption;
pub use options::CloneOptions;

/// What a copy is for.
pub(crate) enum Purpose {
    /// A container. The directories are those whose files the original's configuration may name.
    Clone { homes: Vec<PathBuf> },
    /// A snapshot, which is exact, and has these files beside its configuration.
    Snapshot { files: Vec<(&'static str, Vec<u8>)> },
}

impl Container {
    /// Makes a copy of this container, with the subvolumes in its root file system and the files in its directory that
    /// its configuration names. A mount point there, or a link that leads elsewhere, stays shared, like any path outside.
    /// The clone's `lxc.hook.clone` is run. It is on disk when this returns.
    ///
    /// Until it is complete, the clone is marked as [`partial`](crate::partial). After an error or the deadline it is
    /// removed again, and the same call also replaces what a killed caller has left.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyDefined`] if the name is taken; [`ErrorKind::AlreadyRunning`] unless
    /// allowed; [`ErrorKind::WrongDriver`] if the root file system is a subvolume configured
    /// without `btrfs:` (its clone would be an overlay over the original in use), or if the clone
    /// cannot be a snapshot; [`ErrorKind::NestedSubvolumes`] for an unprivileged user; [`ErrorKind::Io`];
    /// [`ErrorKind::Unsupported`] if an include or fstab outside of its directory has a path into that or into its root file system;
    /// [`ErrorKind::Refused`], also from a hook. The error names what a failed clone left behind.
    ///
    /// # Privileges
    ///
    /// Root, or the user who created it.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{CloneOptions, Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let web = Container::open(&LxcPath::new("/srv/store1/containers")?, "web")?;
    /// web.clone_to("web2".parse()?, &CloneOptions::new(), Duration::from_secs(300))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-copy")]
    pub fn clone_to(
        &self,
        name: ContainerName,
        options: &CloneOptions,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        let needs = match options.allow_running {
            true => Needs::AnyState,
            false => Needs::Stopped,
        };
        let options = options.clone();
        self.job("clone", needs, deadline, move |job, original| {
            let homes = vec![original.dir()];
            original.clone_as(job, original.lxcpath(), name, &options, homes)
        })
    }

    /// Makes a container, in `lxcpath` unless the options name another one.
    pub(crate) fn clone_as(
        &self,
        job: &Job,
        lxcpath: &LxcPath,
        name: ContainerName,
        options: &CloneOptions,
        homes: Vec<PathBuf>,
    ) -> Result<Self> {
        if !options.keep_name && name.as_str().len() > ContainerName::HOST_NAME_MAX {
            let detail = "it becomes the host name as well, which has at most 64 bytes: \
                keep the host name, or take a shorter one";
            return Err(job.error(ErrorKind::InvalidName, detail));
        }
        let config = ConfigFile::parse(&self.config_text()?);
        let replaced = [homes.clone(), named_files::other_roots(&config, &homes)].concat();
        fixed_paths::refuse_in_shared_files(job, &config, &homes, &replaced)?;
        let lxcpath = options.lxcpath.as_ref().unwrap_or(lxcpath);
        self.copy_as(job, lxcpath, &name, options, &Purpose::Clone { homes })?;
        Self::open_for(job.call, lxcpath, name)
    }

    /// Makes a complete copy, or removes it again.
    pub(crate) fn copy_as(
        &self,
        job: &Job,
        lxcpath: &LxcPath,
        name: &ContainerName,
        options: &CloneOptions,
        purpose: &Purpose,
    ) -> Result<()> {
        let rootfs = self.copyable_rootfs(job, true)?;
        let source = Storage::of(&rootfs);
        let plan =
            source.map(|source| Plan::new(job, source, &lxcpath.container_dir(name), options));
        let plan = plan.transpose()?.flatten();
        let claim = Claim::new(job, lxcpath, name)?;
        let copied = match &plan {
            Some(plan) => self.copy_itself(job, &claim, plan, options, purpose),
            None => self.copy_by_liblxc(job, &claim, &rootfs, options, purpose),
        };
        let finished = copied.and_then(|()| {
            job.check()?;
            claim
                .finish()
                .map_err(job.failed("the copy cannot be finished"))
        });
        finished.map_err(|mut error| {
            let dir = claim.dir();
            // The removal has its own time, because the caller's may be over.
            let undo = Job::new(job.call, lxcpath, name, Duration::from_secs(600));
            match files::exists(&dir).then(|| claim.discard(&undo)) {
                None | Some(Ok(())) => job.set_changed(false),
                Some(Err(cause)) => {
                    error.add_detail(&format!("{} is left behind: {cause}", dir.display()))
                }
            }
            error
        })
    }

    fn copy_itself(
        &self,
        job: &Job,
        claim: &Claim,
        plan: &Plan,
        options: &CloneOptions,
        purpose: &Purpose,
    ) -> Result<()> {
        let (dir, mut config) = (claim.dir(), ConfigFile::parse(&self.config_text()?));
        let mut has_data = false;
        let mut describe = || -> io::Result<()> {
            // The container's root must be able to enter it.
            let (original, home) = (
                Dir::open(self.dir())?.inode("")?,
                Dir::open(&dir)?.inode("")?,
            );
            home.set_owner(original.owner())?;
            home.set_mode(original.metadata().mode() & 0o7777)?;
            let (homes, adoption) = match purpose {
                Purpose::Clone { homes } if matches!(plan.target, Storage::Overlay { .. }) => {
                    (homes.clone(), Adoption::OverlayClone)
                }
                Purpose::Clone { homes } => (homes.clone(), Adoption::Clone),
                Purpose::Snapshot { .. } => (vec![self.dir()], Adoption::Snapshot),
            };
            (config, has_data) = named_files::adopt(job, &config, &homes, &dir, adoption)?;
            let is_unmanaged = config.effective(MANAGED).is_some_and(|it| it == "0");
            if is_unmanaged && matches!(purpose, Purpose::Clone { .. }) {
                config.settle(MANAGED, "1".as_ref());
            }
            let rootfs = plan.target.to_rootfs();
            config.set("lxc.rootfs.path", rootfs.to_value());
            copied::settle_rootfs(&mut config, &rootfs);
            config.individualize(&claim.name, options);
            files::create_like(&dir.join("config"), &config.to_bytes(), &self.config_file())?;
            purpose.write_files(&dir)?;
            self.record_bases(&dir, plan, purpose)
        };
        describe().map_err(job.failed("the configuration cannot be copied"))?;
        let filled = plan.target.fill(&plan.source, plan.shares, job);
        filled.map_err(job.failed("the root file system cannot be copied"))?;
        // A Btrfs snapshot commits all that has been written, except the content of files elsewhere.
        let mut is_durable = plan.shares && !has_data;
        if matches!(purpose, Purpose::Clone { .. }) {
            job.unlock();
            let cloned = Cloned {
                source: self.name().as_str(),
                storage: &plan.target,
                arguments: &options.hook_arguments,
                lock: claim.shared(job)?,
            };
            let clone = Self::load(job.call, &claim.lxcpath, claim.name.clone())?;
            is_durable &= !clone.run_hooks(job, Some(cloned))?;
        }
        if !options.keep_name {
            let written = host_name::write(&plan.target, claim.name.as_str());
            written.map_err(job.failed("the host name cannot be written"))?;
        }
        match is_durable {
            true => Ok(()),
            false => files::flush(&dir).map_err(job.failed("the copy cannot be flushed")),
        }
    }

    /// Protects the lower directory of an overlay. For a snapshot, its container does that.
    fn record_bases(&self, dir: &Path, plan: &Plan, purpose: &Purpose) -> io::Result<()> {
        let mut bases = match (&plan.source, &plan.target) {
            (Storage::Overlay { .. }, _) => dependents::bases(&self.dir())?,
            (_, Storage::Overlay { .. }) => vec![self.dir()],
            _ => return Ok(()),
        };
        // No record names the original if it has its own lower directory, as after `lxc-create -B overlay`.
        if let (Storage::Overlay { lower, .. }, Purpose::Clone { .. }) = (&plan.source, purpose)
            && let Some(holder) = container_around(&canonical_prefix(lower))
            && !bases.iter().any(|base| canonical_prefix(base) == holder)
        {
            bases.push(holder.to_owned());
        }
        dependents::set_bases(dir, &bases)?;
        match purpose {
            Purpose::Clone { .. } => dependents::update(dir, |clones| clones.push(dir.to_owned())),
            Purpose::Snapshot { .. } => Ok(()),
        }
    }
}

impl Purpose {
    fn write_files(&self, dir: &Path) -> io::Result<()> {
        let Self::Snapshot { files } = self else {
            return Ok(());
        };
        let like = dir.join("config");
        (files.iter())
            .try_for_each(|(name, content)| files::create_like(&dir.join(name), content, &like))
    }
}

/// How this crate copies a root file system.
struct Plan {
    source: Storage,
    target: Storage,
    /// Whether it is a Btrfs snapshot.
    shares: bool,
}

impl Plan {
    /// `None` if the options need one of liblxc's drivers. `dir` is that of the new container.
    fn new(job: &Job, source: Storage, dir: &Path, options: &CloneOptions) -> Result<Option<Self>> {
        let destination = dir.parent().and_then(file_system);
        let may_copy = options.copy || options.maybe_snapshot;
        let target = match (&source, options.backing.as_deref()) {
            (Storage::Subvolume(_), None) if may_copy && destination.is_none() => {
                Storage::Directory(dir.join("rootfs"))
            }
            (_, None) | (Storage::Overlay { .. }, Some(b"overlay" | b"overlayfs")) => {
                source.moved_to(dir)
            }
            (Storage::Directory(lower), Some(b"overlay" | b"overlayfs")) => {
                Storage::overlay(lower, dir)
            }
            (Storage::Overlay { .. }, _) => return Ok(None),
            (_, Some(b"dir")) if !options.snapshot_by => Storage::Directory(dir.join("rootfs")),
            (_, Some(b"btrfs")) => Storage::Subvolume(dir.join("rootfs")),
            _ => return Ok(None),
        };
        let is_subvolume = |storage: &Storage| matches!(storage, Storage::Subvolume(_));
        let shares = is_subvolume(&source)
            && is_subvolume(&target)
            && !options.copy
            && destination == file_system(source.files());
        let must_share = options.snapshot_by || options.backing.is_none() && !may_copy;
        if is_subvolume(&target) && !shares && must_share {
            let detail = format!(
                "{} cannot be a snapshot of {}, which must be a subvolume of the same file system: ask for a copy",
                target.files().display(),
                source.files().display()
            );
            return Err(job.error(ErrorKind::WrongDriver, detail));
        }
        Ok(Some(Self {
            source,
            target,
            shares,
        }))
    }
}
