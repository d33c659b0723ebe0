//! Bytes in stored records.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// A path or the content of a file. It is serialized as a string if it is UTF-8, and else as a list of numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "BytesRepr", into = "BytesRepr")]
pub struct Bytes(pub Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum BytesRepr {
    Text(String),
    Bytes(Vec<u8>),
}

impl From<BytesRepr> for Bytes {
    fn from(name: BytesRepr) -> Self {
        match name {
            BytesRepr::Text(text) => Self(text.into_bytes()),
            BytesRepr::Bytes(bytes) => Self(bytes),
        }
    }
}

impl From<Bytes> for BytesRepr {
    fn from(bytes: Bytes) -> Self {
        match String::from_utf8(bytes.0) {
            Ok(text) => Self::Text(text),
            Err(error) => Self::Bytes(error.into_bytes()),
        }
    }
}

impl Bytes {
    /// Those of a path.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        Self(path.as_os_str().as_bytes().to_vec())
    }

    /// As a path.
    #[must_use]
    pub fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }
}
