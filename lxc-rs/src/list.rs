//! Which containers an lxcpath has.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bounded_read::Limit;

use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::path::{ContainerName, LxcPath};
use crate::state::State;

/// A defined container.
#[derive(Debug)]
#[non_exhaustive]
pub struct Listed {
    /// Its name.
    pub name: ContainerName,
    /// The container, or the reason why it cannot be opened.
    pub container: Result<Container>,
}

/// All defined containers, i.e. directories with a file `config`, sorted by name. A container that cannot be opened is
/// listed with the reason; liblxc's own listing fails as a whole then, or silently omits it. [`unaddressable`] lists
/// containers whose names this crate does not accept.
///
/// # Errors
///
/// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`] if the directory cannot be read.
#[doc(alias = "list_defined_containers")]
pub fn list(lxcpath: &LxcPath) -> Result<Vec<Listed>> {
    let open = |name: ContainerName| {
        let container = Container::open(lxcpath, &name);
        Listed { name, container }
    };
    Ok(names(lxcpath)?.into_iter().map(open).collect())
}

/// The names of all defined containers, sorted, without opening them. Those of [`unaddressable`] are not included.
///
/// # Errors
///
/// As [`list`].
pub fn names(lxcpath: &LxcPath) -> Result<Vec<ContainerName>> {
    let names = defined(lxcpath)?.into_iter();
    let mut names: Vec<_> = names.filter_map(|name| named(&name)).collect();
    names.sort();
    Ok(names)
}

/// The containers that liblxc lists under names that are not valid for a [`ContainerName`]: with control characters,
/// not UTF-8, or too long. No function here can use them until their directories are renamed. A program that handles
/// all containers of an lxcpath should report that it skips these.
///
/// # Errors
///
/// As [`list`].
pub fn unaddressable(lxcpath: &LxcPath) -> Result<Vec<OsString>> {
    let mut names = defined(lxcpath)?;
    names.retain(|name| named(name).is_none());
    names.sort();
    Ok(names)
}

fn named(name: &OsStr) -> Option<ContainerName> {
    ContainerName::new(name.to_str()?).ok()
}

/// The directories with a configuration that liblxc lists.
fn defined(lxcpath: &LxcPath) -> Result<Vec<OsString>> {
    let failed =
        |error| Error::io("list", "the directory cannot be read", error).at(lxcpath.as_path());
    let mut names = Vec::new();
    for entry in fs::read_dir(lxcpath.as_path()).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        if !name.as_bytes().starts_with(b".") && exists(&entry.path().join("config")) {
            names.push(name);
        }
    }
    Ok(names)
}

/// A container that is defined, running, or both.
#[derive(Debug)]
#[non_exhaustive]
pub struct Known {
    /// Its name.
    pub name: ContainerName,
    /// Whether it has a configuration file.
    pub defined: bool,
    /// Whether it has a monitor.
    pub active: bool,
}

/// All containers of an lxcpath, defined or active, sorted by name. This includes a container that still runs after its
/// directory was removed.
///
/// # Errors
///
/// As [`list`] and [`active`].
#[doc(alias = "list_all_containers")]
pub fn all(lxcpath: &LxcPath) -> Result<Vec<Known>> {
    let active = active(lxcpath)?;
    let defined = names(lxcpath)?;
    let mut names: Vec<_> = defined.iter().chain(&active).cloned().collect();
    names.sort();
    names.dedup();
    let known = |name: ContainerName| Known {
        defined: defined.binary_search(&name).is_ok(),
        active: active.binary_search(&name).is_ok(),
        name,
    };
    Ok(names.into_iter().map(known).collect())
}

/// The containers that have a monitor, sorted, whether they are (still) defined or not. Reads the monitors' sockets
/// from one file of the kernel: no process is started and no container is queried.
///
/// If names are long, liblxc's own listing confuses sockets of other lxcpaths with this one's. Here those containers
/// are queried one by one.
///
/// # Errors
///
/// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
#[doc(alias = "list_active_containers")]
pub fn active(lxcpath: &LxcPath) -> Result<Vec<ContainerName>> {
    let monitors = Monitors::read(lxcpath.spelling())?;
    let hashed = monitors.hashed;
    let mut found = monitors.names();
    if hashed {
        for name in names(lxcpath)? {
            let up = || Container::open(lxcpath, &name)?.state();
            if !found.contains(&name) && up().is_ok_and(|state| state != State::Stopped) {
                found.push(name);
            }
        }
    }
    found.sort();
    found.dedup();
    Ok(found)
}

/// The containers of a directory that have a monitor, sorted, only by the monitors' sockets. Neither the directory nor
/// a container is accessed, so this also works while the file system does not respond. Containers are left out if their
/// socket's name is too long to be identified (lxcpath and name of more than 90 bytes).
///
/// `lxcpath` must be canonical, as [`LxcPath::as_path`] is.
///
/// # Errors
///
/// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
pub fn monitored(lxcpath: &Path) -> Result<Vec<ContainerName>> {
    let mut found = Monitors::read(lxcpath)?.names();
    found.sort();
    found.dedup();
    Ok(found)
}

/// The states of all defined containers, sorted by name. Only those with a monitor are opened and queried; the others
/// are stopped.
///
/// # Errors
///
/// As [`active`]; if the state of a container is unknown, it has its own error.
pub fn states(lxcpath: &LxcPath) -> Result<Vec<(ContainerName, Result<State>)>> {
    // Names first, so that a container which is defined and started in between is queried.
    let names = names(lxcpath)?;
    let active = active(lxcpath)?;
    let state = |name: &ContainerName| match active.binary_search(name) {
        Ok(_) => Container::open(lxcpath, name)?.state(),
        Err(_) => Ok(State::Stopped),
    };
    let with_state = |name: ContainerName| {
        let state = state(&name);
        (name, state)
    };
    Ok(names.into_iter().map(with_state).collect())
}

/// The monitors, from the kernel's table of sockets.
pub(crate) struct Monitors {
    names: Vec<String>,
    /// Whether some have hashed names because their lxcpath and name are too long.
    hashed: bool,
}

impl Monitors {
    fn read(lxcpath: &Path) -> Result<Self> {
        Ok(Self::parse(&socket_table()?, lxcpath))
    }

    pub(crate) fn names(self) -> Vec<ContainerName> {
        let names = self.names.into_iter();
        names
            .filter_map(|name| ContainerName::new(name).ok())
            .collect()
    }

    pub(crate) fn parse(table: &[u8], lxcpath: &Path) -> Self {
        let mut found = Self {
            names: Vec::new(),
            hashed: false,
        };
        for socket in sockets(table) {
            found.hashed |= socket.starts_with("lxc");
            if let Some((dir, name)) = socket.parent().zip(socket.file_name())
                && dir == lxcpath
                && let Some(name) = name.to_str()
            {
                found.names.push(name.to_owned());
            }
        }
        found
    }
}

pub(crate) fn socket_table() -> Result<Vec<u8>> {
    const TABLE: &str = "/proc/net/unix";
    bounded_read::read(TABLE, Limit::KERNEL)
        .map_err(|error| Error::io("list", "cannot be read", error).at(Path::new(TABLE)))
}

/// The monitors' command sockets, each as `LXCPATH/NAME` or `lxc/HASH`.
pub(crate) fn sockets(table: &[u8]) -> impl Iterator<Item = &Path> {
    table.split(|byte| *byte == b'\n').filter_map(|line| {
        // Seven fields, then the name, which may contain spaces.
        let at = line.windows(2).position(|pair| pair == b" @")?;
        let name = line[at + 2..].trim_ascii_end().strip_suffix(b"/command")?;
        Some(Path::new(OsStr::from_bytes(name)))
    })
}

/// Whether liblxc's listing would show this error's container at all.
impl Listed {
    /// Whether the container exists but cannot be used: its configuration is rejected or its creation was interrupted.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        matches!(
            self.container.as_ref().map_err(Error::kind),
            Err(ErrorKind::ConfigRejected | ErrorKind::PartialCreate)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitors_are_seen_by_their_sockets() {
        let table = b"Num       RefCount Protocol Flags    Type St Inode Path\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 1 @/srv/a/m1/command\n\
            0000000000000000: 00000003 00000000 00000000 0001 03 2 @/srv/a/m1/command\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 3 @/srv/ab/m2/command\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 4 /run/a/m3/command\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 5\n";
        let monitors = Monitors::parse(table, Path::new("/srv/a"));
        assert_eq!(monitors.names, ["m1", "m1"]);
        assert!(!monitors.hashed);
        let table = b"0: 00000002 00000000 00010000 0001 01 4 @lxc/0123456789abcdef/command\n";
        assert!(Monitors::parse(table, Path::new("/srv/a")).hashed);
    }
}
