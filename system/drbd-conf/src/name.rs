//! Names that appear in many places and are stored once.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// Whether two names mean the same host, as DRBD 9 compares them: ignoring case, and ignoring a
/// domain that only one of them has. DRBD 8.4 compares exactly.
#[must_use]
pub fn same_host(a: &str, b: &str) -> bool {
    let host = |name: &'_ str| name.split('.').next().unwrap_or_default().len();
    let (short_a, short_b) = (&a[..host(a)], &b[..host(b)]);
    match short_a.len() < a.len() && short_b.len() < b.len() {
        true => a.eq_ignore_ascii_case(b),
        false => short_a.eq_ignore_ascii_case(short_b),
    }
}

/// The name of a resource, a node or a connection. Cloning is cheap.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

impl Name {
    /// Returns it as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Deref for Name {
    type Target = str;
    fn deref(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for Name {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Name {
    fn from(name: &str) -> Name {
        Name(name.into())
    }
}

impl From<String> for Name {
    fn from(name: String) -> Name {
        Name(name.into())
    }
}

impl PartialEq<str> for Name {
    fn eq(&self, other: &str) -> bool {
        *self.0 == *other
    }
}

impl PartialEq<&str> for Name {
    fn eq(&self, other: &&str) -> bool {
        *self.0 == **other
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
