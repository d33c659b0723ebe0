//! Replaces a root file system that is a plain directory or an overlay by a subvolume with the same files.
//!
//! The copy is made beside it, and the two are exchanged in one step. The former one is deleted later.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::Subvolume;
use confined_fs::Dir;
use ha_container::import::Import;
use ha_container::subvolumes::remove_tree;
use ha_container::users::{Neighbours, Owner};
use ha_container::{Usage, identity};
use ha_failover::Result;
use lxc_rs::{ConfigFile, LxcPath};
use nix::fcntl::{RenameFlags, renameat2};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use node_ops::paths::resolve;

use crate::base::error::{Context, failed};
use crate::protocol::Conversion;
use crate::server::local::Local;

/// The copy until the exchange, and the former root file system after it.
const OTHER: &str = ".converting";

/// In the directory of a container that was stopped for its conversion, until it runs again.
const SHOULD_RUN: &str = ".stopped-to-convert";

pub(crate) struct Root {
    container: String,
    lxcpath: PathBuf,
    home: PathBuf,
    /// The directories of an overlay, lowest first; otherwise only the root file system.
    layers: Vec<PathBuf>,
    /// Where the subvolume is, or will be.
    parent: Dir,
    name: OsString,
}

impl Root {
    pub(crate) fn of(local: &Local, resource: &str, container: &str) -> Result<Self> {
        let lxcpath = resolve(&local.cluster()?.placement().resource(resource)?.lxcpath);
        let what = &format!("cannot convert container {container}");
        let usage = Usage::read(&lxcpath.join(container)).context(what)?;
        let layers = usage.rootfs().into_iter().flat_map(|it| it.layers());
        let (layers, home) = (Vec::from_iter(layers.map(resolve)), usage.home().to_owned());
        let place = match &layers[..] {
            [only] => only.clone(),
            _ => home.join("rootfs"),
        };
        let is_own =
            |it: &PathBuf| it.is_dir() && it.starts_with(&lxcpath) && !home.starts_with(it);
        let (true, Some(parent), Some(name)) = (
            layers.last().is_some_and(is_own),
            place.parent(),
            place.file_name(),
        ) else {
            return Err(failed(format!(
                "{what}: its root file system is no directory of its own in the lxcpath"
            ))
            .remedy("correct lxc.rootfs.path in its configuration"));
        };
        Ok(Root {
            container: container.to_owned(),
            parent: Dir::open(parent).context(what)?,
            name: name.to_owned(),
            lxcpath,
            home,
            layers,
        })
    }

    pub(crate) fn conversion(&self) -> Conversion {
        match &self.layers[..] {
            [root] if btrfs_ops::is_subvolume(root).unwrap_or(false) => {
                match self.parent.inode(self.other()) {
                    Ok(_) => Conversion::Unfinished,
                    Err(_) => Conversion::Done,
                }
            }
            _ => Conversion::Needed,
        }
    }

    /// Several root file systems may be in one directory.
    fn other(&self) -> OsString {
        OsString::from_iter([OTHER.as_ref(), "-".as_ref(), &*self.name])
    }

    pub(crate) fn should_run(&self) -> bool {
        self.home.join(SHOULD_RUN).exists()
    }

    pub(crate) fn convert(&self, should_run: bool) -> Result<()> {
        let home = Dir::open(&self.home).context("cannot open the container")?;
        if should_run {
            home.replace(SHOULD_RUN, b"", 0o600, None)
                .context("cannot write to the store")?;
        }
        self.exchange().inspect_err(|_| _ = home.remove(SHOULD_RUN))
    }

    fn exchange(&self) -> Result<()> {
        if self.conversion() != Conversion::Needed {
            return Ok(());
        }
        let what = &format!("cannot convert container {}", self.container);
        self.require_unused(what)?;
        let (other, is_overlay) = (self.other(), self.layers.len() > 1);
        if is_overlay {
            // An interrupted run may have left a copy in the mount point.
            let is_interrupted = self.parent.inode(&other).is_ok();
            let mount_point = self.parent.create_dirs(&self.name, 0o755).context(what)?;
            let is_lower = self.layers.iter().any(|it| it == mount_point.path());
            if !is_interrupted && !is_lower && !mount_point.names().context(what)?.is_empty() {
                return Err(failed(format!(
                    "{what}: {} is not empty",
                    mount_point.path().display()
                ))
                .remedy("the overlay does not use it; move its files away"));
            }
        }
        remove_tree(&self.parent, &other).context(what)?;
        self.copy(what)
            .inspect_err(|_| _ = remove_tree(&self.parent, &other))?;
        nix::unistd::syncfs(&self.parent).context(what)?;
        renameat2(
            &self.parent,
            &*other,
            &self.parent,
            &*self.name,
            RenameFlags::RENAME_EXCHANGE,
        )
        .context(what)?;
        self.parent.sync().context(what)?;
        if self.parent.path().join(&self.name) == self.home.join("rootfs") {
            let mut config = ConfigFile::read(self.home.join("config")).context(what)?;
            identity::set_rootfs(&mut config, &self.home);
            config.write(self.home.join("config")).context(what)?;
        }
        if let Some(upper) = self
            .layers
            .last()
            .filter(|it| is_overlay && it.starts_with(&self.home))
        {
            // It is deleted with the former mount point, and only takes space if it stays.
            let _ = std::fs::rename(upper, self.parent.path().join(other).join("upper"));
        }
        Ok(())
    }

    /// Whatever has the former directory mounted would see it become empty. The layers of an overlay do not even keep
    /// their paths, so stopped users count too.
    fn require_unused(&self, what: &str) -> Result<()> {
        let running = lxc_rs::active(&LxcPath::new(&self.lxcpath).context(what)?).context(what)?;
        let runs = |name: &str| running.iter().any(|it| it.as_str() == name);
        if runs(&self.container) {
            return Err(failed(format!("{what}: it is running")));
        }
        let (neighbours, is_overlay) = (
            Neighbours::read(&self.home, [&self.lxcpath]),
            self.layers.len() > 1,
        );
        let is_stopped = |name: &str| !runs(name) && self.lxcpath.join(name).exists();
        let place = self.parent.path().join(&self.name);
        for own in self.layers.last().into_iter().chain([&place]) {
            let mut users = neighbours
                .users(own, own, Owner::Stopped)
                .context(what)?
                .into_iter();
            if let Some(user) =
                users.find(|it| is_overlay || !it.container.as_deref().is_some_and(is_stopped))
            {
                return Err(failed(format!("{what}: {user}"))
                    .remedy("remove that use, and repeat the command"));
            }
        }
        Ok(())
    }

    fn copy(&self, what: &str) -> Result<()> {
        Subvolume::create(&self.parent, self.other()).context(what)?;
        let to = self.parent.dir(self.other()).context(what)?;
        let copy = |from: &Path| {
            Import::directory(from, &to, Duration::MAX)
                .and_then(|it| it.seal(&to))
                .context(what)
        };
        let lost = match &self.layers[..] {
            [only] => copy(only)?,
            // The mount ends with the thread, even if the process is killed.
            _ => std::thread::scope(|scope| {
                scope
                    .spawn(|| copy(&self.mount_overlay().context(what)?))
                    .join()
            })
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
        };
        match lost.is_empty() {
            true => Ok(()),
            false => Err(failed(format!(
                "{what}: the copy would lack {}",
                ha_container::described(&lost).join("; ")
            ))),
        }
    }

    /// Mounts the layers read-only, in a namespace of this thread.
    fn mount_overlay(&self) -> nix::Result<PathBuf> {
        let (mut options, none) = (OsString::from("lowerdir="), None::<&str>);
        let layers = Vec::from_iter(self.layers.iter().rev().map(|it| it.as_os_str()));
        options.push(layers.join(std::ffi::OsStr::new(":")));
        unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        let at = self.parent.path().join(&self.name);
        mount(
            Some("overlay"),
            &at,
            Some("overlay"),
            MsFlags::MS_RDONLY,
            Some(&*options),
        )?;
        Ok(at)
    }

    pub(crate) fn delete_former(&self) -> Result<()> {
        Dir::open(&self.home)
            .and_then(|home| home.remove(SHOULD_RUN))
            .context("cannot write to the store")?;
        match self.conversion() {
            Conversion::Unfinished => remove_tree(&self.parent, self.other())
                .context("cannot delete the former root file system"),
            Conversion::Needed | Conversion::Done => Ok(()),
        }
    }
}
