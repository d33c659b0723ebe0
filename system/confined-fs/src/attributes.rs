//! Everything about a file except its name and content.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::dir::Dir;
use crate::error::{Result, Shown};
use crate::inode::Inode;
use crate::metadata::{Flags, Owner, Time};

/// `struct btrfs_item` and `struct btrfs_dir_item`.
const XATTR_OVERHEAD: usize = 55;

/// Something that a copy lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The file.
    pub path: PathBuf,
    /// What of it is missing.
    pub what: String,
    /// It only says how Btrfs stores the data, such as compression, and means nothing on another file system.
    pub is_storage_hint: bool,
}

impl Loss {
    /// Describes a loss.
    pub fn new(path: impl Into<PathBuf>, what: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            what: what.into(),
            is_storage_hint: false,
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = Shown(Path::new(&self.what));
        write!(f, "{} ({what})", Shown(&self.path))
    }
}

/// Owner, mode, times and extended attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// `None` leaves the owner as it is.
    pub owner: Option<Owner>,
    /// The permissions, with the set-user-ID, set-group-ID and sticky bits.
    pub mode: u32,
    /// The last access.
    pub accessed: Time,
    /// The last modification.
    pub modified: Time,
    /// Names and values.
    pub xattrs: Vec<(OsString, Vec<u8>)>,
}

impl Attributes {
    /// The space that the extended attributes take. Metadata is stored twice.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let each = self
            .xattrs
            .iter()
            .map(|(name, value)| name.len() + value.len() + XATTR_OVERHEAD);
        2 * each.sum::<usize>() as u64
    }

    /// Those of a file.
    pub fn of(inode: &Inode) -> Result<Self> {
        let (accessed, modified) = Time::of(inode.metadata());
        Ok(Self {
            owner: Some(inode.owner()),
            mode: inode.metadata().mode() & 0o7777,
            accessed,
            modified,
            xattrs: inode.xattrs()?,
        })
    }

    /// Sets them, in an order in which they do not reset each other. Extended attributes that the file system
    /// refuses are added to `lost`, under the name `path`.
    pub fn apply(&self, inode: &Inode, path: &Path, lost: &mut Vec<Loss>) -> Result<()> {
        if let Some(owner) = self.owner {
            inode.set_owner(owner)?;
        }
        for (name, value) in &self.xattrs {
            if let Err(error) = inode.set_xattr(name, value) {
                let what = format!("extended attribute {}: {}", name.display(), error.kind());
                lost.push(Loss {
                    is_storage_hint: name.as_encoded_bytes().starts_with(b"btrfs."),
                    ..Loss::new(path, what)
                });
            }
        }
        inode.set_mode(self.mode)?;
        inode.set_times(self.accessed, self.modified)
    }
}

/// Files that become immutable or append-only once their tree is complete.
#[derive(Debug, Default)]
#[must_use = "the files stay writable until `apply` is called"]
pub struct Locks(Vec<(PathBuf, Flags)>);

impl Locks {
    /// Sets the flags of the file at `path` that allow changes, and remembers the others. Flags that the file system
    /// refuses are added to `lost`.
    pub fn set_flags(&mut self, inode: &Inode, path: &Path, flags: Flags, lost: &mut Vec<Loss>) {
        if inode.set_flags(flags.unlocked()).is_err() {
            lost.push(Loss {
                is_storage_hint: flags.are_storage_hints(),
                ..Loss::new(path, format!("inode flags {flags}"))
            });
        } else if flags != flags.unlocked() {
            self.0.push((path.to_owned(), flags));
        }
    }

    /// Sets the remembered flags below `root`. Those that cannot be set are added to `lost`.
    pub fn apply(self, root: &Dir, lost: &mut Vec<Loss>) {
        for (path, flags) in self.0 {
            if (root.inode(&path).and_then(|inode| inode.set_flags(flags))).is_err() {
                lost.push(Loss::new(path, format!("inode flags {flags}")));
            }
        }
    }
}
