//! Clones and renames containers.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::copied;
use crate::ended::run;
use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::layout;
use crate::partial::marker;
use crate::path::{ContainerName, LxcPath};
use crate::rootfs::Rootfs;
use crate::runner::GRACE;
use crate::state::{Outcome, State, Unknown};
use crate::sys;
use crate::trace;
use crate::wire::{self, Verb};

/// How a container is cloned.
///
/// By default the clone of a root file system on `btrfs:` is a Btrfs snapshot. The clone gets its
/// own host name (its container name), new hardware addresses, and no fixed names of interfaces on
/// this machine, so that both can run. IP addresses in the configuration remain the same as the
/// original's.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct CloneOptions {
    lxcpath: Option<LxcPath>,
    keep_name: bool,
    keep_mac: bool,
    allow_running: bool,
    copy: bool,
    maybe_snapshot: bool,
    keep_backing: bool,
    snapshot_by: bool,
    backing: Option<Vec<u8>>,
    data: Option<Vec<u8>>,
    size: u64,
    hook_arguments: Vec<Vec<u8>>,
}

impl CloneOptions {
    /// A Btrfs snapshot in the same lxcpath, with its own name and hardware addresses.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the clone in another lxcpath. A snapshot needs the same file system.
    pub fn lxcpath(mut self, lxcpath: &LxcPath) -> Self {
        self.lxcpath = Some(lxcpath.clone());
        self
    }

    /// Keeps the host name (`LXC_CLONE_KEEPNAME`).
    pub fn keep_host_name(mut self) -> Self {
        self.keep_name = true;
        self
    }

    /// Keeps the hardware addresses (`LXC_CLONE_KEEPMACADDR`) and the names of interfaces
    /// (`lxc.net.*.veth.pair`): for a clone that replaces the original, not for one that runs
    /// beside it.
    pub fn keep_hardware_addresses(mut self) -> Self {
        self.keep_mac = true;
        self
    }

    /// Allows a running original (`LXC_CLONE_ALLOW_RUNNING`). The clone then looks like the disk
    /// after a crash; for a better state, freeze the container and sync first.
    pub fn allow_running(mut self) -> Self {
        self.allow_running = true;
        self
    }

    /// Copies file by file instead of taking a snapshot.
    pub fn copy(mut self) -> Self {
        self.copy = true;
        self
    }

    /// Takes a snapshot if the driver supports it, and copies otherwise
    /// (`LXC_CLONE_MAYBE_SNAPSHOT`); for drivers other than `btrfs:`.
    pub fn maybe_snapshot(mut self) -> Self {
        self.maybe_snapshot = true;
        self
    }

    /// Keeps the driver of the original (`LXC_CLONE_KEEPBDEVTYPE`).
    pub fn keep_backing(mut self) -> Self {
        self.keep_backing = true;
        self
    }

    /// The driver of the clone, e.g. `dir`, and the data it needs.
    pub fn backing(mut self, driver: impl Into<OsString>, data: Option<OsString>) -> Self {
        self.backing = Some(driver.into().into_vec());
        self.data = data.map(OsString::into_vec);
        self
    }

    /// Makes the clone as a snapshot by another driver than the original's. `overlay` stores the
    /// clone's changes on top of an original with driver `dir`, which must not change from then on.
    /// liblxc records this and does not destroy an original with such clones.
    pub fn snapshot_by(mut self, driver: impl Into<OsString>) -> Self {
        self.backing = Some(driver.into().into_vec());
        self.snapshot_by = true;
        self
    }

    /// Size of the clone's block device in bytes, for drivers that use one.
    pub fn size(mut self, bytes: u64) -> Self {
        self.size = bytes;
        self
    }

    /// Adds an argument for the original's `lxc.hook.clone`.
    pub fn hook_argument(mut self, argument: impl Into<OsString>) -> Self {
        self.hook_arguments.push(argument.into().into_vec());
        self
    }

    pub(crate) fn lxcpath_or(&self, usually: &LxcPath) -> LxcPath {
        self.lxcpath.clone().unwrap_or_else(|| usually.clone())
    }

    fn flags(&self, snapshot: bool) -> i32 {
        let flags = [
            (snapshot, sys::LXC_CLONE_SNAPSHOT),
            (self.keep_name, sys::LXC_CLONE_KEEPNAME),
            (self.keep_mac, sys::LXC_CLONE_KEEPMACADDR),
            (self.allow_running, sys::LXC_CLONE_ALLOW_RUNNING),
            (self.maybe_snapshot, sys::LXC_CLONE_MAYBE_SNAPSHOT),
            (self.keep_backing, sys::LXC_CLONE_KEEPBDEVTYPE),
        ];
        let set = flags.into_iter().filter(|(set, _)| *set);
        set.fold(0, |all, (_, flag)| all | flag.cast_signed())
    }
}

impl Container {
    /// Makes a copy of this container. Its clone hook is run.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyDefined`] if the name is taken; [`ErrorKind::AlreadyRunning`] unless
    /// allowed; [`ErrorKind::WrongDriver`] if the root file system is a subvolume configured
    /// without `btrfs:` (its clone would be an overlay over the original in use), or if the clone
    /// is not a subvolume; [`ErrorKind::Refused`]. The error names what a failed clone left behind.
    ///
    /// # Privileges
    ///
    /// Root.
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
        self.clone_for("clone", name, options, deadline)
    }

    pub(crate) fn clone_for(
        &self,
        call: &'static str,
        name: ContainerName,
        options: &CloneOptions,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        let begun = Instant::now();
        marker::refuse(call, self.lxcpath(), self.name())?;
        let rootfs = self.rootfs()?;
        self.check_driver(call, rootfs.as_ref(), true)?;
        let btrfs = rootfs.is_some_and(|rootfs| rootfs.driver.as_deref() == Some("btrfs"));
        let subvolume = btrfs && !options.copy && options.backing.is_none();
        let snapshot = subvolume || options.snapshot_by;
        let lxcpath = options.lxcpath_or(self.lxcpath());
        let dir = lxcpath.container_dir(&name);
        if exists(&dir) {
            let detail = format!("{} is there already", dir.display());
            return Err(self.error(call, ErrorKind::AlreadyDefined, detail));
        }
        if !options.keep_name && name.as_str().len() > ContainerName::HOST_NAME_MAX {
            let detail = "liblxc makes it the host name as well, which has at most 64 bytes: \
                keep the host name, or take a shorter one";
            return Err(self.error(call, ErrorKind::InvalidName, detail));
        }
        if !options.allow_running
            && let Some(unknown) = self.require_stopped(call, deadline)?
        {
            return Ok(Outcome::Unknown(unknown));
        }
        let clone = wire::Clone {
            name: name.as_str().as_bytes().to_vec(),
            lxcpath: lxcpath.as_path().as_os_str().as_bytes().to_vec(),
            flags: options.flags(snapshot),
            backing: options.backing.clone(),
            data: options.data.clone(),
            size: options.size,
            hook_arguments: options.hook_arguments.clone(),
        };
        let verb = self.call(
            call,
            Verb::Clone { clone },
            deadline.saturating_sub(begun.elapsed()),
        );
        let cloned = run(&verb).and_then(|ended| self.outcome::<()>(&verb, ended));
        let left_behind = |mut error: Error| {
            if exists(&dir) {
                error.add_detail(&format!("{} is left behind", dir.display()));
            }
            error.with_effect(exists(&dir))
        };
        match cloned.map_err(left_behind)? {
            Outcome::Unknown(unknown) => return Ok(Outcome::Unknown(unknown)),
            Outcome::Done(()) => {}
        }
        let mut made = Self::open_for(call, &lxcpath, name).map_err(left_behind)?;
        let mut config = ConfigFile::read(made.config_file()).map_err(left_behind)?;
        if !options.keep_mac && config.free_pairs() {
            config.write(made.config_file()).map_err(left_behind)?;
            made = Self::open_for(call, &lxcpath, made.name().clone()).map_err(left_behind)?;
        }
        if options.snapshot_by
            && let Some(driver) = &options.backing
        {
            let rootfs = made.rootfs().map_err(left_behind)?;
            let named = rootfs.and_then(|rootfs| rootfs.driver).unwrap_or_default();
            if named.as_bytes() != driver {
                let driver = String::from_utf8_lossy(driver);
                let detail = format!("{} is of driver {named:?} and not {driver}", dir.display());
                return Err(self
                    .error(call, ErrorKind::WrongDriver, detail)
                    .after_change());
            }
        }
        if subvolume
            && !made
                .rootfs()
                .map_err(left_behind)?
                .is_some_and(|rootfs| rootfs.is_subvolume() && !rootfs.loses_btrfs())
        {
            let detail = format!("{} is no subvolume but a copy", dir.display());
            return Err(self
                .error(call, ErrorKind::WrongDriver, detail)
                .after_change());
        }
        made.flush(call).map_err(left_behind)?;
        Ok(Outcome::Done(made))
    }

    /// The hook because of which liblxc cannot make a copy. liblxc copies scripts in the
    /// container's directory by the last part of their path, and takes the whole value for one
    /// path.
    pub(crate) fn hook_not_copied(&self) -> Option<String> {
        let mut copied = BTreeSet::new();
        let hooks = self.lxcpath().config_keys().into_iter();
        for key in hooks.filter(|key| key.starts_with("lxc.hook.")) {
            for hook in self.config_list(&key).unwrap_or_default() {
                let path = Path::new(&hook);
                if !path.starts_with(self.dir()) {
                    continue;
                }
                let why = if !path.is_file() {
                    "is no file"
                } else if !copied.insert(path.file_name().map(OsStr::to_owned)) {
                    "has the file name of another hook"
                } else {
                    continue;
                };
                return Some(format!(
                    "{key} = {} {why}, and liblxc copies each hook of the container's directory \
                    as a file of its own: keep the script outside of {}",
                    path.display(),
                    self.dir().display()
                ));
            }
        }
        None
    }

    /// Renames the stopped container, including its snapshots.
    ///
    /// Renames the directory and changes the paths in the configurations; a host name that equals
    /// the container's name changes too. The subvolumes keep their UUIDs, which incremental send
    /// streams depend on. (liblxc's own rename clones and destroys them, so it loses the UUIDs, and
    /// it refuses containers with snapshots.)
    ///
    /// If the machine fails between the two steps, the container has the new name and the old
    /// paths, and its start reports that. Renaming it to the old name and back repairs it.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyDefined`], [`ErrorKind::AlreadyRunning`],
    /// [`ErrorKind::Io`], [`ErrorKind::NoPermission`].
    pub fn rename(self, name: ContainerName, deadline: Duration) -> Result<Outcome<Self>> {
        const CALL: &str = "rename";
        let begun = Instant::now();
        marker::refuse(CALL, self.lxcpath(), self.name())?;
        if let Some(unknown) = self.require_stopped(CALL, deadline)? {
            trace::change(CALL, self.name().as_str(), Some(ErrorKind::Timeout));
            return Ok(Outcome::Unknown(unknown));
        }
        let late = Outcome::Unknown(Unknown {
            call: CALL,
            container: self.name().as_str().to_owned(),
            deadline,
            last_state: Some(State::Stopped),
            log: Vec::new(),
            path: self.lxcpath().as_path().to_owned(),
            changes: true,
        });
        // The file system may be frozen, or its I/O suspended.
        let (old, left) = (
            self.name().clone(),
            deadline.saturating_sub(begun.elapsed()),
        );
        let client = self.client(CALL);
        let renamed = client.within(left.saturating_add(GRACE), move |_| {
            self.rename_stopped(name)
        });
        let failure = match &renamed {
            Ok(None) => Some(ErrorKind::Timeout),
            other => trace::failure(other),
        };
        trace::change(CALL, old.as_str(), failure);
        Ok(renamed?.map_or(late, Outcome::Done))
    }

    fn rename_stopped(&self, name: ContainerName) -> Result<Self> {
        const CALL: &str = "rename";
        let (old, new) = (self.dir(), self.lxcpath().container_dir(&name));
        let old_snapshots = layout::snapshots_dir(&old);
        let moved = |from: &Path, to: &Path| {
            renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE).map_err(
                |error| match error {
                    Errno::EEXIST => {
                        let detail = format!("{} is there already", to.display());
                        self.error(CALL, ErrorKind::AlreadyDefined, detail)
                    }
                    Errno::ENOENT => self.error(
                        CALL,
                        ErrorKind::NotDefined,
                        "there is no such container any more",
                    ),
                    error => self.io(CALL, "the directory cannot be renamed", error.into()),
                },
            )
        };
        moved(&old, &new)?;
        // The first releases stored snapshots elsewhere, also by name.
        if !old_snapshots.starts_with(&old) && layout::has_snapshots(&old) {
            moved(&old_snapshots, &layout::snapshots_dir(&new)).map_err(Error::after_change)?;
        }
        let rewrite = |dir: &Path| -> Result<()> {
            let file = dir.join("config");
            let text = bounded_read::read(&file, Limit::CONFIG)
                .map_err(|error| self.io(CALL, "a configuration cannot be read", error))?;
            let moved = |text: &[u8]| {
                let text = layout::rebase(text, &old_snapshots, &layout::snapshots_dir(&new));
                layout::rebase(&text, &old, &new)
            };
            let mut config = ConfigFile::parse(&moved(&text));
            // Included files are not rewritten, so paths in them are wrong now.
            if let Some(rootfs) = Rootfs::of_items(&config.expanded(Path::new("/"))) {
                let value = moved(rootfs.to_value().as_bytes());
                let rootfs = Rootfs::parse(OsStr::from_bytes(&value));
                copied::settle_rootfs(&mut config, &rootfs);
            }
            if config.get("lxc.uts.name") == Some(OsStr::new(self.name().host_name())) {
                config.set("lxc.uts.name", name.host_name());
            }
            config.write(&file)
        };
        let finish = || {
            rewrite(&new)?;
            for snapshot in layout::snapshots(&new)? {
                rewrite(&snapshot.dir)?;
            }
            File::open(self.lxcpath().as_path())
                .and_then(|dir| dir.sync_all())
                .map_err(|error| self.io(CALL, "the lxcpath cannot be flushed", error))?;
            Self::open_for(CALL, self.lxcpath(), name.clone())
        };
        finish().map_err(Error::after_change)
    }
}
