//! A container or process that uses a directory's data.

use std::fmt;

use crate::shown::shown;

/// A use of some data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct DataUser {
    /// The container; `None` for the host, or a process that belongs to no known container.
    pub container: Option<String>,
    /// What it does, such as `names PATH in lxc.mount.entry`.
    pub how: String,
}

impl DataUser {
    /// Describes a use.
    pub fn new(container: Option<&str>, how: impl Into<String>) -> Self {
        Self {
            container: container.map(str::to_owned),
            how: how.into(),
        }
    }
}

impl fmt::Display for DataUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.container {
            Some(name) => write!(f, "container {} {}", shown(name), self.how),
            None => write!(f, "the host {}", self.how),
        }
    }
}
