//! Creating a container on a Btrfs subvolume.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::fmt;
use std::fs::{self, File};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::{Access, Subvolume};

use crate::call::Call;
use crate::config;
use crate::container::Container;
use crate::ended::{Ended, Nothing, broken, ended, outcome};
use crate::error::{Error, ErrorKind, Result};
use crate::files::{exists, flush, replace_with};
use crate::idmap::IdMap;
use crate::log::{LogLevel, LogLine};
use crate::partial::free_name;
use crate::path::{ContainerName, LxcPath};
use crate::rootfs;
use crate::runner::Next;
use crate::shift::shift;
use crate::state::Outcome;
use crate::storage::{self, file_system};
use crate::sys::Object;
use crate::tree;
use crate::wire::{Edit, Event, Filled, Owner, Reply, Verb};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
/// The caller's code that fills a new root file system.
type Populate<'a> = Box<dyn FnOnce(&Path) -> std::result::Result<(), BoxError> + Send + 'a>;

/// The restrictions of LXC's package, and its changes to them for a user namespace.
const COMMON: &str = "/usr/share/lxc/config/common.conf";
const USERNS: &str = "/usr/share/lxc/config/userns.conf";
const KEEP: &str = "lxc.cap.keep";

/// A container to create: its name, its configuration and the content of its
/// root file system.
///
/// It can be moved to another thread.
#[must_use = "a specification creates nothing until it is given to `Container::create`"]
pub struct CreateSpec<'a> {
    pub(crate) name: ContainerName,
    system_defaults: bool,
    config: Vec<(String, OsString)>,
    subvolume: Option<PathBuf>,
    tree: Option<PathBuf>,
    populate: Option<Populate<'a>>,
}

impl<'a> CreateSpec<'a> {
    /// An empty root file system, and a configuration with its path, the host name, which is the container's name or
    /// its first 64 bytes, and the [`system_defaults`](Self::system_defaults).
    pub fn new(name: ContainerName) -> Self {
        Self {
            name,
            system_defaults: true,
            config: Vec::new(),
            subvolume: None,
            tree: None,
            populate: None,
        }
    }

    /// Applies LXC's usual restrictions, as its templates do: capabilities, devices, a seccomp filter, and the mounts of
    /// `/proc` and `/sys`. That is the default. Items of [`config`](Self::config) override them.
    ///
    /// It includes `/usr/share/lxc/config/common.conf`, and `userns.conf` if there is an `lxc.idmap`. Creating the
    /// container fails if they are missing; Debian has them in `liblxc-common`.
    pub fn system_defaults(mut self) -> Self {
        self.system_defaults = true;
        self
    }

    /// Leaves the [`system_defaults`](Self::system_defaults) out. Unless its own items restrict it, **the container's
    /// init runs as the host's root, with all capabilities and devices, and without a seccomp filter.**
    pub fn unconfined(mut self) -> Self {
        self.system_defaults = false;
        self
    }

    /// Adds a configuration item; for a list, adds an entry. `/etc/lxc/default.conf` is not used.
    pub fn config(mut self, key: impl Into<String>, value: impl Into<OsString>) -> Self {
        self.config.push((key.into(), value.into()));
        self
    }

    /// Makes the root file system a writable snapshot of a subvolume, with the subvolumes in it. No file is copied, and
    /// the original stays as it is. It must be on the lxcpath's file system. This needs root, and excludes [`tree`](Self::tree).
    pub fn subvolume(mut self, source: impl Into<PathBuf>) -> Self {
        self.subvolume = Some(source.into());
        self
    }

    /// Copies a directory tree into the root file system, with all kinds of
    /// files and their owner, mode, times, holes, extended attributes, inode flags and hard links. Subvolumes in it
    /// become directories, and mount points stay empty. Data is shared with the original if both are on the same Btrfs.
    pub fn tree(mut self, source: impl Into<PathBuf>) -> Self {
        self.tree = Some(source.into());
        self
    }

    /// Calls `with` to fill the root file system, after the tree if there is one. If it fails,
    /// everything is removed again.
    pub fn populate_send<E: Into<BoxError>>(
        mut self,
        with: impl FnOnce(&Path) -> std::result::Result<(), E> + Send + 'a,
    ) -> Self {
        self.populate = Some(Box::new(|rootfs| with(rootfs).map_err(Into::into)));
        self
    }
}

impl fmt::Debug for CreateSpec<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreateSpec")
            .field("name", &self.name)
            .field("system_defaults", &self.system_defaults)
            .field("config", &self.config)
            .field("subvolume", &self.subvolume)
            .field("tree", &self.tree)
            .field("populate", &self.populate.is_some())
            .finish()
    }
}

impl Nothing for Container {}

impl Container {
    /// Creates a container whose root file system is a new Btrfs subvolume.
    ///
    /// liblxc makes the directory, the subvolume and the configuration, and
    /// marks the container as unfinished while the root file system is filled.
    /// If filling fails, or this process ends meanwhile, liblxc removes
    /// everything. If the machine crashes, the mark remains and
    /// [`Container::open`] reports it, and the next creation replaces it. When this returns, root file system and
    /// configuration are on disk.
    ///
    /// With `lxc.idmap`, the code that fills the root file system uses the ids
    /// inside the container; afterwards all files are given to the
    /// corresponding ids outside.
    ///
    /// The deadline is checked between the steps; filling the root file system
    /// is not interrupted.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotBtrfs`]; [`ErrorKind::AlreadyDefined`] if the name is
    /// taken; [`ErrorKind::ConfigRejected`]; [`ErrorKind::Populate`] with the
    /// cause as its source; [`ErrorKind::Unsupported`] if the configuration
    /// names its own root file system; [`ErrorKind::NotMapped`] for an
    /// unprivileged user without `lxc.idmap`. After an error, nothing remains.
    ///
    /// # Privileges
    ///
    /// Root; or a user with ids in `/etc/subuid` and `/etc/subgid` that the
    /// configuration maps by `lxc.idmap`, and the programs `newuidmap`,
    /// `newgidmap` (package uidmap) and `lxc-usernsexec`, which liblxc runs.
    /// Files that such a user puts into the root file system belong to the
    /// container's root; a copied tree keeps its owners. The container's ids
    /// need access to the lxcpath (`chmod a+x` on the directories above).
    /// Deleting the container needs the mount option `user_subvol_rm_allowed`;
    /// limits need a cgroup that was delegated to the user.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, CreateSpec, LxcPath};
    /// use std::time::Duration;
    ///
    /// let lxcpath = LxcPath::new("/srv/store1/containers")?;
    /// let spec = CreateSpec::new("web".parse()?)
    ///     .config("lxc.net.0.type", "empty")
    ///     .tree("/srv/images/web")
    ///     .populate_send(|rootfs| std::fs::write(rootfs.join("motd"), "welcome"));
    /// let web = Container::create(&lxcpath, spec, Duration::from_secs(300))?.done()?;
    /// println!("created {}", web.dir().display());
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-create")]
    pub fn create(
        lxcpath: &LxcPath,
        spec: CreateSpec<'_>,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        let CreateSpec {
            name,
            system_defaults,
            mut config,
            subvolume,
            tree,
            populate,
        } = spec;
        if system_defaults {
            let mapped = config.iter().any(|(key, _)| key == "lxc.idmap");
            let files = [COMMON].into_iter().chain(mapped.then_some(USERNS));
            let items = files.map(|file| ("lxc.include".to_owned(), file.into()));
            let missing = Vec::from_iter(items.filter(|item| !config.contains(item)));
            config.splice(..0, missing);
        }
        let mut call = Call::new("create", lxcpath, &name, Verb::Create, deadline);
        if !lxcpath.is_btrfs()? {
            let detail = "the lxcpath is not on a Btrfs file system, so there can be no subvolume";
            return Err(call.error(ErrorKind::NotBtrfs, detail));
        }
        let ordinary = tree::ordinary_user();
        if let Some(unknown) = free_name("create", lxcpath, &name, deadline)? {
            return Ok(Outcome::Unknown(unknown));
        }
        let dir = lxcpath.container_dir(&name);
        if !config.iter().any(|(key, _)| key == "lxc.uts.name") {
            call.edits
                .push(set("lxc.uts.name", OsStr::new(name.host_name())));
        }
        let drops = config.iter().any(|(key, _)| key == "lxc.cap.drop");
        let mut later = Vec::new();
        for (key, value) in &config {
            if key == "lxc.rootfs.path" {
                let detail = format!("a container cannot be created with {key} here");
                return Err(call.error(ErrorKind::Unsupported, detail));
            }
            if key.is_empty()
                || key.contains(['\0', '\n'])
                || value.as_bytes().iter().any(|byte| b"\0\n".contains(byte))
            {
                let detail = format!("{key:?} or its value has a NUL byte or newline in it");
                return Err(call.error(ErrorKind::InvalidInput, detail));
            }
            // With a map, liblxc would create the container with the mapped ids, which only other users than root
            // need. It does not take capabilities to keep after those that the defaults drop.
            let is_later =
                key == "lxc.idmap" && !ordinary || key == KEEP && system_defaults && !drops;
            if (is_later || key == "lxc.idmap")
                && !CString::new(key.as_str()).is_ok_and(|key| accepts(lxcpath, &key, value))
            {
                let detail = format!("liblxc rejects {key} = {}", value.display());
                return Err(call.error(ErrorKind::ConfigRejected, detail));
            }
            if is_later {
                later.push((key.as_str(), value.as_os_str()));
                continue;
            }
            call.edits.push(set(key, value));
        }
        config::refuse_ignored(&call.edits, |kind, detail| call.error(kind, detail))?;
        let ids = || config.iter().filter(|(key, _)| key == "lxc.idmap");
        let map = IdMap::parse(ids().map(|(_, value)| value.as_bytes()))
            .map_err(|error| call.error(ErrorKind::ConfigRejected, error.to_string()))?;
        if let Some(source) = &tree
            && !source.is_dir()
        {
            let detail = format!("{} is not a directory to copy", source.display());
            return Err(call.error(ErrorKind::InvalidInput, detail));
        }
        if subvolume.is_some() && tree.is_some() {
            let detail = "`subvolume` and `tree` are two sources; add files with `populate_send`";
            return Err(call.error(ErrorKind::InvalidInput, detail));
        }
        if let Some(source) = &subvolume
            && !(rootfs::is_subvolume(source)
                && file_system(source) == file_system(lxcpath.as_path()))
        {
            let detail = format!(
                "{} is no subvolume of the lxcpath's file system; use `tree` to copy it",
                source.display()
            );
            return Err(call.error(ErrorKind::InvalidInput, detail));
        }
        if ordinary && map.is_empty() {
            let detail =
                "an unprivileged user needs lxc.idmap, with ids from /etc/subuid and /etc/subgid";
            return Err(call.error(ErrorKind::NotMapped, detail));
        }
        let fill = |rootfs: &Path| -> std::result::Result<Vec<Owner>, BoxError> {
            let mut owners = Vec::new();
            if let Some(source) = &subvolume {
                // It replaces the empty one that liblxc has made.
                storage::remove(rootfs)?;
                let (parent, name) = storage::split(rootfs)?;
                Subvolume::open(source)?.snapshot_nested(&parent, name, Access::ReadWrite)?;
            }
            if let Some(source) = &tree {
                owners = tree::copy(source, rootfs)?;
            }
            if let Some(populate) = populate {
                populate(rootfs)?;
            }
            if !ordinary && !map.is_empty() {
                shift(rootfs, &map)?;
            }
            Ok(owners)
        };
        let created = conduct(&call, fill);
        let result = created.and_then(|outcome| match outcome {
            Outcome::Done(Configured(mut text)) => {
                if later.iter().any(|(key, _)| *key == KEEP) {
                    text.extend(b"lxc.cap.drop =\n");
                }
                for (key, value) in later {
                    text.extend([key.as_bytes(), b" = ", value.as_bytes(), b"\n"].concat());
                }
                // Without liblxc's comments about the template, and on disk.
                replace_with(&dir.join("config"), &text)
                    .and_then(|()| File::open(lxcpath.as_path())?.sync_all())
                    .map_err(|error| {
                        call.error(ErrorKind::Io, "the configuration cannot be written")
                            .os(error)
                    })?;
                let created = Self::open_for("create", lxcpath, name.clone())?;
                created.admit_mapped_root("create")?;
                Ok(Outcome::Done(created))
            }
            Outcome::Unknown(unknown) => Ok(Outcome::Unknown(unknown)),
        });
        result.map_err(|mut error| {
            // liblxc leaves the directory if it cannot give it to the
            // container's root.
            let _ = fs::remove_dir(&dir);
            if let Some(why) = ordinary.then(|| without_ids(&error)).flatten() {
                error.add_detail(&why);
            }
            let left_behind = exists(&dir) && error.kind() != ErrorKind::AlreadyDefined;
            if left_behind {
                error.add_detail(&format!("{} is left behind", dir.display()));
            }
            error.with_effect(left_behind)
        })
    }
}

/// A message that liblxc does not log as an error, although it is the reason of
/// the failure.
fn without_ids(error: &Error) -> Option<String> {
    let programs = ["newuidmap", "newgidmap"];
    let missing = |line: &&LogLine| {
        line.level < LogLevel::Error && programs.iter().any(|name| line.message.starts_with(name))
    };
    let missing = error.log().iter().find(missing)?;
    Some(format!("{} (package uidmap)", missing.message))
}

/// The configuration as liblxc wrote it before the "template" was run.
struct Configured(Vec<u8>);

impl Nothing for Configured {}

pub(crate) fn set(key: &str, value: &OsStr) -> Edit {
    Edit::Set {
        key: key.as_bytes().to_vec(),
        value: value.as_bytes().to_vec(),
    }
}

/// Whether liblxc accepts the item, tested on a container that is not defined.
fn accepts(lxcpath: &LxcPath, key: &CStr, value: &OsStr) -> bool {
    let object = Object::open(lxcpath.library().clone(), c"idmap", lxcpath.c_path());
    let value = CString::new(value.as_bytes());
    matches!((object, value), (Some(object), Ok(value)) if object.set_config_item(key, &value))
}

/// Runs the creation; fills the subvolume when liblxc has made it.
fn conduct(
    call: &Call<'_>,
    fill: impl FnOnce(&Path) -> std::result::Result<Vec<Owner>, BoxError>,
) -> Result<Outcome<Configured>> {
    let mut helper = call.begin(None)?;
    let rootfs = match helper.next(&[]) {
        Ok(Next::Event(Event::Populate { rootfs })) => PathBuf::from(OsString::from_vec(rootfs)),
        Ok(last) => return outcome(call, ended(call, helper, last)),
        Err(error) => return Err(broken(call, helper, error)),
    };
    let filled = prepare(call, &rootfs).and_then(|text| {
        let owners = fill(&rootfs).map_err(|cause| {
            let detail = format!("filling the root file system failed: {cause}");
            call.error(ErrorKind::Populate, detail).because(cause)
        })?;
        flush(&rootfs).map_err(|error| {
            call.error(ErrorKind::Io, "flushing the root file system failed")
                .os(error)
        })?;
        Ok((text, owners))
    });
    let late = helper.is_late();
    let (filled, answer) = match filled {
        Ok((text, owners)) => {
            let go_on = !late;
            (Ok(text), Filled { go_on, owners })
        }
        Err(error) => (Err(error), Filled::default()),
    };
    // In either case liblxc now needs time to finish or to clean up.
    helper.extend();
    let last = match helper.filled(&answer).and_then(|()| helper.next(&[])) {
        Ok(last) => last,
        Err(error) => return Err(broken(call, helper, error)),
    };
    let ended = ended(call, helper, last);
    match (filled, ended) {
        (Ok(text), Ended::Reply(Reply::Done, _)) => Ok(Outcome::Done(Configured(text))),
        (Ok(_), Ended::Reply(Reply::Failed { .. }, log)) if late => {
            let detail =
                "filling the root file system took longer than the deadline; nothing is left";
            Err(call.error(ErrorKind::Timeout, detail).with_log(log))
        }
        (Ok(_), ended) => outcome(call, ended),
        (Err(error), _) => Err(error),
    }
}

/// Checks the result of liblxc, and keeps the configuration it wrote.
fn prepare(call: &Call<'_>, root: &Path) -> Result<Vec<u8>> {
    let dir = call.lxcpath.spelling().join(call.container.as_str());
    if root != dir.join("rootfs") || !rootfs::is_subvolume(root) {
        let detail = format!(
            "liblxc made {}, which is not the subvolume asked for",
            root.display()
        );
        return Err(call.error(ErrorKind::NotBtrfs, detail));
    }
    bounded_read::read(dir.join("config"), Limit::CONFIG).map_err(|error| {
        Error::io("create", "the new configuration cannot be read", error)
            .on(call.container.as_str(), call.lxcpath.as_path())
    })
}
