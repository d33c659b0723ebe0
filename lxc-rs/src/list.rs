//! Which containers an lxcpath has.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Instant;

use crate::client;
use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::monitors::{Monitor, Sockets, TABLE};
use crate::path::{ContainerName, LxcPath};
use crate::runner::GRACE;
use crate::state::State;
use crate::trace;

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
    names_in(lxcpath.as_path())
}

pub(crate) fn names_in(lxcpath: &Path) -> Result<Vec<ContainerName>> {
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
    let mut names = defined(lxcpath.as_path())?;
    names.retain(|name| named(name).is_none());
    names.sort();
    Ok(names)
}

fn named(name: &OsStr) -> Option<ContainerName> {
    ContainerName::new(name.to_str()?).ok()
}

/// The directories with a configuration that liblxc lists.
fn defined(lxcpath: &Path) -> Result<Vec<OsString>> {
    let failed = |error| Error::io("list", "the directory cannot be read", error).at(lxcpath);
    let mut names = Vec::new();
    for entry in fs::read_dir(lxcpath).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        if !name.as_bytes().starts_with(b".") && exists(&entry.path().join("config")) {
            names.push(name);
        }
    }
    Ok(names)
}

/// A container that is defined, running, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ContainerSummary {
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
pub fn all(lxcpath: &LxcPath) -> Result<Vec<ContainerSummary>> {
    let active = active(lxcpath)?;
    let defined = names(lxcpath)?;
    let mut names: Vec<_> = defined.iter().chain(&active).cloned().collect();
    names.sort();
    names.dedup();
    let known = |name: ContainerName| ContainerSummary {
        defined: defined.binary_search(&name).is_ok(),
        active: active.binary_search(&name).is_ok(),
        name,
    };
    Ok(names.into_iter().map(known).collect())
}

/// The containers that have a monitor, sorted, whether they are (still) defined or not, and whichever path to the
/// lxcpath they were started with. Reads the kernel's table of sockets once: no process is started and no container is
/// queried.
///
/// # Errors
///
/// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
#[doc(alias = "list_active_containers")]
pub fn active(lxcpath: &LxcPath) -> Result<Vec<ContainerName>> {
    Ok(names_of(monitors_of(lxcpath)?))
}

/// Like [`active`], but it needs no liblxc, and also works while the file system does not respond.
///
/// If other paths cannot be compared with `lxcpath` within a second, it returns the containers that were started with
/// the same text, apart from repeated slashes.
///
/// # Errors
///
/// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
pub fn monitored(lxcpath: &Path) -> Result<Vec<ContainerName>> {
    let all = scan([])?.into_iter();
    let (mut found, others): (Vec<_>, Vec<_>) = all.partition(|one| one.lxcpath == lxcpath);
    if !others.is_empty() {
        let (lxcpath, (sender, receiver)) = (lxcpath.to_owned(), mpsc::channel());
        let mut ours = others.into_iter().filter(move |one| one.is_in(&lxcpath));
        let thread = thread::Builder::new()
            .name("lxc-rs paths".to_owned())
            .spawn(move || ours.try_for_each(|one| sender.send(one)).is_ok())
            .map_err(|error| Error::io("list", "cannot start a thread", error))?;
        let begun = Instant::now();
        loop {
            match receiver.recv_timeout(GRACE.saturating_sub(begun.elapsed())) {
                Ok(monitor) => found.push(monitor),
                Err(RecvTimeoutError::Disconnected) => break drop(thread.join()),
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
    }
    Ok(names_of(found))
}

/// All containers on this host that have a monitor, sorted, each with the lxcpath it was started with. It accesses no
/// lxcpath.
///
/// # Errors
///
/// As [`monitored`].
pub fn monitors() -> Result<Vec<(PathBuf, ContainerName)>> {
    let named = |monitor: Monitor| {
        let lxcpath = monitor.lxcpath.components().collect();
        Some((lxcpath, ContainerName::new(monitor.name).ok()?))
    };
    let mut all: Vec<_> = scan([])?.into_iter().filter_map(named).collect();
    all.sort();
    all.dedup();
    Ok(all)
}

/// The states of all defined containers, sorted by name. Reads the kernel's table of sockets once, and queries only the
/// containers that have a monitor; the others are stopped. Hangs if a monitor hangs.
///
/// # Errors
///
/// As [`list`] and [`active`]; if the state of a container is unknown, it has its own error.
///
/// # Examples
///
/// ```no_run
/// for (name, state) in lxc_rs::states(&lxc_rs::LxcPath::new("/srv/store1/containers")?)? {
///     println!("{name} {}", state?);
/// }
/// # Ok::<(), lxc_rs::Error>(())
/// ```
#[doc(alias = "lxc-ls", alias = "lxc-ls --fancy")]
pub fn states(lxcpath: &LxcPath) -> Result<Vec<(ContainerName, Result<State>)>> {
    // Names first, so that a container which is defined and started in between is queried.
    let names = names(lxcpath)?.into_iter();
    let mut states: Vec<_> = names.map(|name| (name, Ok(State::Stopped))).collect();
    for monitor in monitors_of(lxcpath)? {
        let at = states.binary_search_by(|(name, _)| name.as_str().cmp(&monitor.name));
        if let Some((_, state @ Ok(State::Stopped))) = at.ok().and_then(|at| states.get_mut(at)) {
            *state = client::state_of("state", lxcpath.library(), &monitor)
                .map_err(|error| error.on(&monitor.name, lxcpath.as_path()));
        }
    }
    Ok(states)
}

/// The monitors of the containers in `lxcpath`, under any spelling.
fn monitors_of(lxcpath: &LxcPath) -> Result<Vec<Monitor>> {
    // Only evaluated if a socket has a hashed name.
    let defined = std::iter::once(lxcpath).filter_map(|lxcpath| names(lxcpath).ok());
    let guesses = defined.flatten().flat_map(|name| {
        [lxcpath.spelling(), lxcpath.as_path()].map(|path| Monitor::new(path, name.as_str()))
    });
    let mut found = scan(guesses)?;
    found.retain(|monitor| monitor.is_in(lxcpath.as_path()));
    Ok(found)
}

fn scan(guesses: impl IntoIterator<Item = Monitor>) -> Result<Vec<Monitor>> {
    let sockets = Sockets::read()
        .map_err(|error| Error::io("list", "cannot be read", error).at(Path::new(TABLE)));
    trace::query("list", TABLE, trace::failure(&sockets));
    Ok(sockets?.monitors(guesses))
}

fn names_of(monitors: Vec<Monitor>) -> Vec<ContainerName> {
    let names = monitors.into_iter().map(|monitor| monitor.name);
    let mut names: Vec<_> = names.flat_map(ContainerName::new).collect();
    names.sort();
    names.dedup();
    names
}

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
