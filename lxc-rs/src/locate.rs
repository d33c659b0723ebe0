//! Finds a running container whichever spelling of its lxcpath it was started with.

use std::path::PathBuf;

use crate::container::Container;
use crate::error::{Error, Result};
use crate::list::{socket_table, sockets};
use crate::path::{ContainerName, LxcPath};

/// All containers on this host that have a monitor, sorted, each with its lxcpath as it was spelled at the start. Like
/// [`monitored`](crate::monitored), this accesses no lxcpath and leaves out names that are too long.
///
/// # Errors
///
/// As [`monitored`](crate::monitored).
pub fn monitors() -> Result<Vec<(PathBuf, ContainerName)>> {
    let table = socket_table()?;
    let mut all: Vec<_> = sockets(&table)
        .filter(|dir| dir.is_absolute())
        .filter_map(|dir| {
            let name = ContainerName::new(dir.file_name()?.to_str()?).ok()?;
            Some((dir.parent()?.to_owned(), name))
        })
        .collect();
    all.sort();
    all.dedup();
    Ok(all)
}

impl Container {
    /// Like [`Container::open`], but also finds the container if it was started through another path to the same directory,
    /// such as a symbolic link. With `open` it would appear stopped, and could be started a second time.
    ///
    /// Queries the state as [`Container::state`] does, and reads the kernel's socket table if it appears stopped.
    ///
    /// # Errors
    ///
    /// As [`Container::open`] and [`monitors`].
    pub fn locate<N>(lxcpath: &LxcPath, name: N) -> Result<Self>
    where
        N: TryInto<ContainerName>,
        N::Error: Into<Error>,
    {
        let container = Self::open(lxcpath, name)?;
        if !matches!(container.state(), Ok(crate::State::Stopped)) {
            return Ok(container);
        }
        let namesakes = monitors()?.into_iter();
        let alias = namesakes
            .filter(|(_, name)| name == container.name())
            .filter_map(|(path, _)| LxcPath::spelled(path).ok())
            .find(|other| other == lxcpath);
        match alias {
            Some(alias) => Self::open(&alias, container.name()),
            None => Ok(container),
        }
    }
}
