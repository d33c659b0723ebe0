//! What can be recognised on a device.

use std::fmt;

/// A signature on a device: data that creating metadata could destroy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Signature {
    /// Its name: `btrfs`, `ext4`, `LVM2_member`, `gpt`, … as in libblkid; `drbd-v08` etc. for DRBD
    /// metadata (`drbd-unfinished` or `drbd-moving` if its creation or a move was interrupted);
    /// `data` for unknown bytes that are not zero.
    pub name: String,
    /// Its type, as in libblkid: `filesystem`, `raid`, `crypto`, `other`, `partition table`.
    pub usage: Option<String>,
    /// Byte offset on the device at which it was recognised.
    pub offset: u64,
}

impl Signature {
    /// Metadata of DRBD.
    pub(crate) fn drbd(name: impl Into<String>, offset: u64) -> Signature {
        Signature {
            name: name.into(),
            usage: Some("metadata".into()),
            offset,
        }
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if let Some(usage) = &self.usage {
            write!(f, " ({usage})")?;
        }
        write!(f, " at byte {}", self.offset)
    }
}

/// The name of metadata whose creation was interrupted.
pub(crate) const UNFINISHED: &str = "drbd-unfinished";
/// Name of the journal that a move of metadata leaves at the new position until it is done.
pub(crate) const MOVING: &str = "drbd-moving";
