//! Creations that were interrupted.
//!
//! While liblxc creates a container, its directory contains a file `partial`.
//! If the machine crashes meanwhile, the file remains, for example on a
//! replicated file system that another node mounts. From then on every start
//! fails with "ongoing creation", because liblxc takes the leftover file for a
//! creation that is still running. Opening such a container fails with
//! [`ErrorKind::PartialCreate`]; [`discard`] removes it, only on request.

pub(crate) mod marker;

use std::fs;
use std::time::Duration;

use self::marker::partial_file;
use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::path::{ContainerName, LxcPath};
use crate::state::Outcome;
use crate::wire::Verb;

pub use self::marker::{Partial, find};

/// Removes what an interrupted creation left: configuration, root file system,
/// directory. Does nothing if there is no `partial` file.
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
    let error = |kind, detail: &str| {
        Error::new(kind, "discard", detail).on(name.as_str(), lxcpath.as_path())
    };
    match find(lxcpath, name)? {
        None => return Ok(Outcome::Done(())),
        Some(Partial::Ongoing) => {
            return Err(error(
                ErrorKind::PartialCreate,
                "the creation is still going on",
            ));
        }
        Some(Partial::Leftover) => {}
    }
    let dir = lxcpath.container_dir(name);
    // liblxc can remove a container whose configuration it can read, but it
    // opens it only without the marker. If the removal fails, the marker is put
    // back.
    let (marker, aside) = (partial_file(lxcpath, name), dir.join("partial.discarded"));
    let moved = |from, to| {
        fs::rename(from, to)
            .map_err(|cause| error(ErrorKind::Io, "the marker cannot be moved").os(cause))
    };
    moved(&marker, &aside)?;
    let destroyed = Container::open_for("discard", lxcpath, name.clone())
        .and_then(|container| container.simple("discard", Verb::Destroy, deadline));
    match destroyed {
        Ok(outcome) => {
            if exists(&dir) && !outcome.is_done() {
                moved(&aside, &marker).map_err(Error::after_change)?;
            }
            Ok(outcome)
        }
        Err(cause) => {
            moved(&aside, &marker).map_err(Error::after_change)?;
            // Interrupted before there was a configuration, so liblxc cannot
            // open it. Since Linux 4.18, empty subvolumes can be removed like
            // directories.
            if matches!(
                cause.kind(),
                ErrorKind::NotDefined | ErrorKind::ConfigRejected
            ) {
                fs::remove_dir_all(&dir).map_err(|cause| {
                    Error::io(
                        "discard",
                        format!("{} cannot be removed", dir.display()),
                        cause,
                    )
                    .on(name.as_str(), lxcpath.as_path())
                    .after_change()
                })?;
                return Ok(Outcome::Done(()));
            }
            Err(cause)
        }
    }
}
