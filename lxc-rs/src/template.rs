//! Creates a container by one of liblxc's templates, or on other storage.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use crate::call::Call;
use crate::config;
use crate::container::Container;
use crate::create::set;
use crate::ended::{outcome, run};
use crate::error::{Error, ErrorKind, Result};
use crate::files::{exists, flush};
use crate::partial::free_name;
use crate::path::{ContainerName, LxcPath};
use crate::state::Outcome;
use crate::wire::{self, Edit, Verb};

/// The storage of a root file system (`bdevtype` and `bdev_specs`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backing {
    /// A Btrfs subvolume; anything else is an error.
    #[default]
    Btrfs,
    /// A plain directory, inside the container's own or at a path.
    Dir(Option<PathBuf>),
    /// A file with a file system in it, mounted through a loop device.
    Loop {
        /// The type of the file system, or liblxc's default.
        filesystem: Option<String>,
        /// Its size, or liblxc's default.
        bytes: Option<u64>,
    },
    /// A logical volume.
    Lvm {
        /// The volume group; the default is in lxc.conf.
        group: Option<String>,
        /// Its name, or the container's.
        volume: Option<String>,
        /// The thin pool; the default is in lxc.conf.
        pool: Option<String>,
        /// The type of the file system, or liblxc's default.
        filesystem: Option<String>,
        /// Its size, or liblxc's default.
        bytes: Option<u64>,
    },
    /// A ZFS dataset.
    Zfs {
        /// The parent dataset; the default is in lxc.conf.
        root: Option<String>,
    },
}

/// A container to create by a template program.
#[derive(Clone, Debug)]
#[must_use = "a template creates nothing until it is given to `Container::create_from_template`"]
pub struct Template {
    name: ContainerName,
    template: Option<Vec<u8>>,
    argv: Vec<Vec<u8>>,
    backing: Backing,
    edits: Vec<Edit>,
}

impl Template {
    /// A template of liblxc (`busybox`, `download`), or the path of a program
    /// that fills the directory in `--rootfs=`.
    pub fn new(name: ContainerName, template: impl Into<OsString>) -> Self {
        Self {
            name,
            template: Some(template.into().into_vec()),
            argv: Vec::new(),
            backing: Backing::default(),
            edits: Vec::new(),
        }
    }

    /// No template and no root file system: only the configuration is written.
    pub fn none(name: ContainerName) -> Self {
        Self {
            template: None,
            ..Self::new(name, "")
        }
    }

    /// Adds an argument for the template.
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.argv.push(argument.into().into_vec());
        self
    }

    /// The storage of the root file system; the default is a Btrfs subvolume.
    pub fn backing(mut self, backing: Backing) -> Self {
        self.backing = backing;
        self
    }

    /// Adds a configuration item; for a list, adds an entry.
    pub fn config(mut self, key: impl AsRef<str>, value: impl Into<OsString>) -> Self {
        self.edits.push(set(key.as_ref(), &value.into()));
        self
    }

    fn to_wire(&self) -> wire::Template {
        let text = |text: &Option<String>| text.clone().map(String::into_bytes);
        let mut given = wire::Template {
            template: self.template.clone(),
            argv: self.argv.clone(),
            ..wire::Template::default()
        };
        let driver = match &self.backing {
            Backing::Btrfs => "btrfs",
            Backing::Dir(path) => {
                given.dir = path.clone().map(|path| path.into_os_string().into_vec());
                "dir"
            }
            Backing::Loop { filesystem, bytes } => {
                (given.filesystem, given.size) = (text(filesystem), bytes.unwrap_or(0));
                "loop"
            }
            Backing::Lvm {
                group,
                volume,
                pool,
                filesystem,
                bytes,
            } => {
                (given.lvm_group, given.lvm_volume) = (text(group), text(volume));
                (given.lvm_pool, given.filesystem) = (text(pool), text(filesystem));
                given.size = bytes.unwrap_or(0);
                "lvm"
            }
            Backing::Zfs { root } => {
                given.zfs_root = text(root);
                "zfs"
            }
        };
        given.backing = driver.as_bytes().to_vec();
        given
    }
}

impl Container {
    /// Creates a container by a template program. [`Container::create`] fills a
    /// subvolume by a copy or a closure, and needs no such programs.
    ///
    /// If it fails, the error's log contains the template's output. At the
    /// deadline the template is killed; opening the incomplete container gives
    /// [`ErrorKind::PartialCreate`] until it is created again.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyDefined`]; [`ErrorKind::NotBtrfs`] for
    /// [`Backing::Btrfs`] elsewhere; [`ErrorKind::ConfigRejected`];
    /// [`ErrorKind::Populate`] if the template or the storage failed, with
    /// their output. After an error nothing remains, or the error names it.
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn create_from_template(
        lxcpath: &LxcPath,
        template: &Template,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        const CALL: &str = "create_from_template";
        let call = Call {
            name: CALL,
            lxcpath,
            container: &template.name,
            edits: template.edits.clone(),
            verb: Verb::Template {
                template: template.to_wire(),
            },
            deadline,
            prepared: None,
            dropped: None,
        };
        let has_nul = |argument: &Vec<u8>| argument.contains(&0);
        if template.argv.iter().chain(&template.template).any(has_nul) {
            return Err(call.error(ErrorKind::InvalidInput, "an argument has a NUL byte in it"));
        }
        if template.backing == Backing::Btrfs && !lxcpath.is_btrfs()? {
            let detail = "the lxcpath is not on a Btrfs file system, so there can be no subvolume";
            return Err(call.error(ErrorKind::NotBtrfs, detail));
        }
        if template.backing == Backing::Btrfs {
            config::refuse_ignored(&call.edits, |kind, detail| call.error(kind, detail))?;
        }
        if let Some(unknown) = free_name(CALL, lxcpath, &template.name, deadline)? {
            return Ok(Outcome::Unknown(unknown));
        }
        let dir = lxcpath.container_dir(&template.name);
        let created = run(&call).and_then(|ended| outcome::<()>(&call, ended));
        match created {
            Ok(Outcome::Done(())) => {
                let made = Self::open_for(CALL, lxcpath, template.name.clone())
                    .map_err(Error::after_change)?;
                flush(&dir)
                    .map_err(|error| made.io(CALL, "flushing failed", error).after_change())?;
                Ok(Outcome::Done(made))
            }
            Ok(Outcome::Unknown(unknown)) => Ok(Outcome::Unknown(unknown)),
            Err(error) => {
                let mut error = error.with_effect(exists(&dir));
                if exists(&dir) {
                    error.add_detail(&format!("{} is left behind", dir.display()));
                }
                let said = error.log().iter().filter(|line| line.place.is_empty());
                let said: Vec<_> = said.map(|line| line.message.clone()).collect();
                if !said.is_empty() {
                    error.add_detail(&format!("the template said: {}", said.join("\n")));
                }
                Err(match error.kind() {
                    ErrorKind::Refused => error.with_kind(ErrorKind::Populate),
                    _ => error,
                })
            }
        }
    }
}
