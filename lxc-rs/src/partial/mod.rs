//! Creations that were interrupted.
//!
//! While a container is created or cloned, its directory contains a file `partial`.
//! If the caller is killed or the machine crashes meanwhile, the file remains, for example on a
//! replicated file system that another node mounts. Opening such a container fails with
//! [`ErrorKind::PartialCreate`]. [`discard`] removes it, and so does the next call that creates a container of that name.

pub(crate) mod claim;
pub(crate) mod marker;

use std::time::Duration;

use self::claim::{Claim, Found, make_room, remove_if_empty};
use crate::error::{ErrorKind, Result};
use crate::files::exists;
use crate::job::Job;
use crate::path::{ContainerName, LxcPath};
use crate::state::{Outcome, Unknown};

pub use self::marker::{Partial, find};

/// Removes what an interrupted creation or clone left: configuration, root file system,
/// directory. Without a `partial` file, it removes only an empty directory. It keeps a root file system that
/// [`Container::destroy`](crate::Container::destroy) would keep.
///
/// # Errors
///
/// [`ErrorKind::PartialCreate`] if the creation is still running;
/// [`ErrorKind::Refused`] or [`ErrorKind::Io`] if something cannot be removed.
///
/// # Privileges
///
/// Root, or the right to delete subvolumes.
pub fn discard(lxcpath: &LxcPath, name: &ContainerName, deadline: Duration) -> Result<Outcome> {
    let place = |_: &Job| Ok((lxcpath.clone(), name.clone()));
    Job::new("discard", lxcpath, name, deadline).run(place, |job, (lxcpath, name)| {
        let found = Claim::lock(&lxcpath, &name, false);
        match found.map_err(job.failed("its marker cannot be locked"))? {
            Found::Leftover(claim) => claim.discard(job),
            Found::Ongoing => {
                Err(job.error(ErrorKind::PartialCreate, "the creation is still going on"))
            }
            Found::Unmarked => {
                remove_if_empty(&lxcpath.container_dir(&name));
                Ok(())
            }
        }
    })
}

/// Frees a name for liblxc's creation; `Some` if that is not done by the deadline.
pub(crate) fn free_name(
    call: &'static str,
    lxcpath: &LxcPath,
    name: &ContainerName,
    deadline: Duration,
) -> Result<Option<Unknown>> {
    if !exists(&lxcpath.container_dir(name)) {
        return Ok(None);
    }
    let place = |_: &Job| Ok((lxcpath.clone(), name.clone()));
    let free = |job: &Job, (lxcpath, name)| make_room(job, &lxcpath, &name);
    Ok(
        match Job::new(call, lxcpath, name, deadline).run(place, free)? {
            Outcome::Done(()) => None,
            Outcome::Unknown(unknown) => Some(unknown),
        },
    )
}
