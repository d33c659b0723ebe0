//! The current content of a device.

use crate::activity_log::DRBD_AL_MAGIC;
use crate::blkid;
use crate::device::{Access, Device};
use crate::error::{Cause, Result};
use crate::journal::Journal;
use crate::placement::{BLOCK, Placement, SIZE_MIN, Target, superblock_offset};
use crate::signature::{MOVING, Signature, UNFINISHED};
use crate::superblock::{Format, Superblock};

/// The result of [`probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found {
    /// Size of the device in bytes.
    pub size: u64,
    /// DRBD metadata at the position for the target's placement.
    pub metadata: Option<Format>,
    /// Everything recognised, DRBD's metadata included.
    pub signatures: Vec<Signature>,
}

impl Found {
    /// Tells whether nothing was found, so that the device can be used.
    pub fn is_empty(&self) -> bool {
        self.signatures.is_empty()
    }
}

/// The fixed-size internal metadata of 0.7 starts at this distance from the end.
const MD_RESERVED_07: u64 = 128 * 1024 * 1024;

/// Searches a device for DRBD metadata and any other signature.
///
/// Does not write. The device may be in use; the result is a snapshot then. Foreign signatures are
/// recognised by libblkid, which is loaded on first use. If nothing is recognised but the first 68
/// KiB are not all zero, that is reported as `data`.
///
/// # Errors
/// `NotFound`, `PermissionDenied`, `NotADevice`, `TooSmall` (less than 68 KiB), `Io`;
/// `Unsupported` if libblkid.so.1 cannot be loaded.
///
/// # Privileges
/// Permission to read the device.
pub fn probe(target: &Target) -> Result<Found> {
    let device = Device::open(&target.path, Access::Read, "probe")?;
    look(target, &device)
}

/// Reads the superblock of a device of format v08 or v09.
///
/// The device may be in use. The driver writes the superblock rarely, so it may be old.
///
/// # Errors
/// `NoMetadata` if no superblock of these formats is at its position, `Corrupt` if its values do
/// not fit the device (e.g. because the device was resized), `TooSmall`, and the errors of opening
/// and reading.
///
/// # Privileges
/// Permission to read the device.
pub fn read(target: &Target) -> Result<Superblock> {
    let device = Device::open(&target.path, Access::Read, "read metadata of")?;
    let at = superblock_offset(target.placement, device.size());
    superblock(target, &device)?.ok_or_else(|| device.error(at, Cause::NoMetadata))
}

pub(crate) fn check_size(device: &Device) -> Result<()> {
    if device.size() < SIZE_MIN {
        return Err(device.error(
            None,
            Cause::TooSmall {
                size: device.size(),
                needed: SIZE_MIN,
            },
        ));
    }
    Ok(())
}

/// Reads and checks the superblock at the target's position.
///
/// `Ok(None)`: no superblock. `Err` of kind `Corrupt`: its values do not fit the device.
pub(crate) fn superblock(target: &Target, device: &Device) -> Result<Option<Superblock>> {
    check_size(device)?;
    let Some(at) = superblock_offset(target.placement, device.size()) else {
        return Ok(None);
    };
    let block = device.read_block(at)?;
    if Journal::decode(&block).is_some() {
        let text = "a move of metadata to this place was cut short; repeat it";
        return Err(device.error(Some(at), Cause::Interrupted(text)));
    }
    let Some(sb) = Superblock::decode(&block) else {
        return Ok(None);
    };
    sb.check(target.placement, device.size())
        .map_err(|what| device.error(Some(at), Cause::Corrupt(what)))?;
    Ok(Some(sb))
}

pub(crate) fn look(target: &Target, device: &Device) -> Result<Found> {
    check_size(device)?;
    let size = device.size();
    let mut signatures = Vec::new();
    let mut metadata = None;
    if let Some(at) = superblock_offset(target.placement, size) {
        let block = device.read_block(at)?;
        metadata = Superblock::format_of(&block);
        let mut signature = metadata.map(|format| Signature::drbd(format!("drbd-{format}"), at));
        if let Some(s) = &mut signature
            && Superblock::decode(&block).is_some_and(|sb| sb.is_unfinished())
        {
            s.name = UNFINISHED.into();
        }
        if Journal::decode(&block).is_some() {
            signature = Some(Signature::drbd(MOVING, at));
        }
        signatures.extend(signature);
    }
    // Internal metadata of 0.7 had its superblock at another position. Old tools would still find
    // it there, so it counts as well.
    if target.placement == Placement::Internal
        && let Some(at) = (size & !(BLOCK - 1)).checked_sub(MD_RESERVED_07)
        && Superblock::format_of(&device.read_block(at)?) == Some(Format::V07)
    {
        signatures.push(Signature::drbd(format!("drbd-{}", Format::V07), at));
    }
    // With a second descriptor: libblkid reads any lengths, which direct I/O does not allow.
    let foreign = blkid::signatures(&device.cached()?).map_err(|text| {
        let text = format!("cannot tell what is on the device: {text}");
        device.error(None, Cause::Unsupported(text))
    })?;
    for s in foreign {
        // libblkid also recognises DRBD, but we report the format as well.
        if s.name == "drbd" && signatures.iter().any(|s| s.name.starts_with("drbd-")) {
            continue;
        }
        if !signatures.iter().any(|t| t.name == s.name) {
            signatures.push(s);
        }
    }
    if signatures.iter().all(|s| s.name.starts_with("drbd-")) {
        let head = device.read(0, SIZE_MIN as usize)?;
        let own = target.placement != Placement::Internal;
        let own = own && (metadata.is_some() || !signatures.is_empty() || is_wiped(&head));
        if let Some(at) = head.iter().position(|b| *b != 0).filter(|_| !own) {
            signatures.push(Signature {
                name: "data".into(),
                usage: None,
                offset: at as u64,
            });
        }
    }
    Ok(Found {
        size,
        metadata,
        signatures,
    })
}

/// Whether a device starts with wiped external metadata: a zeroed superblock, followed by the old activity log.
fn is_wiped(head: &[u8]) -> bool {
    head.split_at_checked(BLOCK as usize)
        .is_some_and(|(superblock, log)| {
            superblock.iter().all(|b| *b == 0) && log.starts_with(&DRBD_AL_MAGIC.to_be_bytes())
        })
}
