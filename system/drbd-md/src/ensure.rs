//! Calls that make it so: each can be repeated, and returns whether it has changed anything.

use crate::change::wipe;
use crate::create::{CreateOptions, create};
use crate::error::{ErrorKind, Result};
use crate::placement::Target;
use crate::probe::read;

/// Creates metadata unless the device has some, and returns whether it has done so. Existing metadata is not compared
/// with `options`, and may be attached.
///
/// # Errors
/// As [`read`] and [`create`].
pub fn ensure_created(target: &Target, options: &CreateOptions) -> Result<bool> {
    match read(target) {
        Ok(superblock) if !superblock.is_unfinished() => Ok(false),
        Err(error) if error.kind() != ErrorKind::NoMetadata => Err(error),
        _ => create(target, options).map(|_| true),
    }
}

/// Removes the metadata if the device has any, and returns whether it has done so.
///
/// # Errors
/// As [`wipe`].
pub fn ensure_wiped(target: &Target) -> Result<bool> {
    match wipe(target) {
        Err(error) if error.kind() == ErrorKind::NoMetadata => Ok(false),
        wiped => wiped.map(|_| true),
    }
}
