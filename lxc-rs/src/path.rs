//! The directory of containers, and their names.

use std::ffi::{CString, OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, statfs};

use crate::error::{Error, ErrorKind, Result};
use crate::sys::{Library, LoadError, OLDEST, Object, Version};

/// A directory that contains containers, and the liblxc that runs them.
///
/// liblxc identifies a running container by the *text* of its lxcpath and its name: through a
/// symbolic link or a bind mount it would see the container as stopped, and start it a second time.
/// This crate finds a running container whichever path to the directory it was started with.
///
/// It starts containers under the canonical path. LXC's own programs then need that path for `-P`;
/// [`LxcPath::spelled`] chooses another one.
#[derive(Clone)]
pub struct LxcPath(Arc<Inner>);

struct Inner {
    /// Invariant: canonical, without NUL and newline.
    path: PathBuf,
    /// The text that liblxc gets.
    c_path: CString,
    /// The path as the caller gave it.
    given: PathBuf,
    library: Library,
}

impl LxcPath {
    /// Uses an existing directory. The system's default is never used
    /// implicitly; get it by [`LxcPath::system_default`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidPath`] if the directory does not exist (with the
    /// errno) or is not a directory; [`ErrorKind::Unsupported`] if liblxc is
    /// older than 4.0.5, which has a different binary interface.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{LxcPath, list};
    ///
    /// let store = LxcPath::new("/srv/store1/containers")?;
    /// for entry in list(&store)? {
    ///     println!("{}", entry.name);
    /// }
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    pub fn new(path: impl AsRef<Path>) -> Result<Self> {
        Self::open(path.as_ref(), library()?)
    }

    /// Like [`LxcPath::new`], but gives liblxc an absolute `path` with its symbolic links unresolved, so that LXC's tools find
    /// running containers with the same `-P`. [`LxcPath::as_path`] is still canonical.
    ///
    /// # Errors
    ///
    /// As [`LxcPath::new`].
    pub fn spelled(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        let canonical = Self::new(path)?;
        // liblxc removes trailing slashes too.
        let text = path.components().as_path().as_os_str().as_bytes();
        Ok(match CString::new(text) {
            Ok(c_path) if path.is_absolute() && !text.contains(&b'\n') => Self(Arc::new(Inner {
                path: canonical.as_path().to_owned(),
                c_path,
                given: path.to_owned(),
                library: canonical.library().clone(),
            })),
            _ => canonical,
        })
    }

    /// The lxcpath in the system's lxc.conf, usually `/var/lib/lxc`.
    ///
    /// # Errors
    ///
    /// As [`LxcPath::new`].
    pub fn system_default() -> Result<Self> {
        let library = library()?;
        let path = library.global_item(c"lxc.lxcpath").ok_or_else(|| {
            Error::new(
                ErrorKind::InvalidPath,
                "lxcpath",
                "the system has no default lxcpath",
            )
            .about("lxc.lxcpath")
        })?;
        Self::open(Path::new(OsStr::from_bytes(&path)), library)
    }

    fn open(path: &Path, library: Library) -> Result<Self> {
        const CALL: &str = "lxcpath";
        let invalid = |detail: &str| Error::new(ErrorKind::InvalidPath, CALL, detail).at(path);
        let canonical = path.canonicalize().map_err(|error| match error.kind() {
            std::io::ErrorKind::PermissionDenied => invalid("cannot be reached")
                .with_kind(ErrorKind::NoPermission)
                .os(error),
            _ => invalid("cannot be reached").os(error),
        })?;
        if !canonical.is_dir() {
            return Err(invalid("is not a directory"));
        }
        let bytes = canonical.as_os_str().as_bytes();
        if bytes.contains(&b'\n') {
            return Err(invalid(
                "has a newline in it, which liblxc's files cannot express",
            ));
        }
        let c_path = CString::new(bytes).map_err(|_| invalid("has a NUL byte in it"))?;
        Ok(Self(Arc::new(Inner {
            path: canonical,
            c_path,
            given: path.to_owned(),
            library,
        })))
    }

    /// The canonical path.
    #[must_use]
    pub fn as_path(&self) -> &Path {
        &self.0.path
    }

    /// The directory of the container called `name`, whether it exists or not.
    #[must_use]
    pub fn container_dir(&self, name: &ContainerName) -> PathBuf {
        self.0.path.join(name.as_str())
    }

    /// The version of the liblxc in use.
    #[must_use]
    pub fn liblxc_version(&self) -> Version {
        self.0.library.version
    }

    /// Whether liblxc was built with the API extension `name`.
    #[must_use]
    pub fn has_api_extension(&self, name: &str) -> bool {
        CString::new(name).is_ok_and(|name| self.0.library.has_api_extension(&name))
    }

    /// Whether liblxc has a configuration item with exactly this name: true for
    /// `lxc.net` and `lxc.rootfs.path`; false for `lxc.net.0.type` (a part of
    /// an item), for a misspelt name, and for a name from another release.
    #[must_use]
    pub fn knows_config_item(&self, name: &str) -> bool {
        CString::new(name).is_ok_and(|name| self.0.library.knows_item(&name))
    }

    /// All keys of liblxc's table, sorted.
    #[must_use]
    #[doc(alias = "get_keys")]
    pub fn config_keys(&self) -> Vec<String> {
        // The query needs an object; a container that is not defined is enough.
        let keys = Object::open(self.0.library.clone(), c"keys", &self.0.c_path)
            .and_then(|object| object.keys(None))
            .unwrap_or_default();
        let mut keys: Vec<String> = String::from_utf8_lossy(&keys)
            .lines()
            .map(str::to_owned)
            .collect();
        keys.sort();
        keys
    }

    /// Whether the directory is on a Btrfs file system.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] if the file system cannot be queried.
    pub fn is_btrfs(&self) -> Result<bool> {
        let info = statfs(self.as_path()).map_err(|error| {
            Error::io("lxcpath", "statfs failed", error.into()).at(self.as_path())
        })?;
        Ok(info.filesystem_type() == BTRFS_SUPER_MAGIC)
    }

    /// Another directory as an lxcpath of the same liblxc.
    pub(crate) fn sibling(&self, path: &Path) -> Result<Self> {
        Self::open(path, self.0.library.clone())
    }

    /// The path under which containers are started.
    pub(crate) fn spelling(&self) -> &Path {
        Path::new(OsStr::from_bytes(self.0.c_path.as_bytes()))
    }

    pub(crate) fn given(&self) -> &Path {
        &self.0.given
    }

    pub(crate) fn c_path(&self) -> &CString {
        &self.0.c_path
    }

    pub(crate) fn library(&self) -> &Library {
        &self.0.library
    }
}

/// An item of the system's lxc.conf, e.g. `lxc.lxcpath` or
/// `lxc.default_config`; `None` if liblxc has no value for it.
///
/// # Errors
///
/// [`ErrorKind::InvalidInput`] for a key that contains a NUL byte;
/// [`ErrorKind::Unsupported`] without a usable liblxc.
#[doc(alias = "lxc_get_global_config_item")]
pub fn global_config_item(key: &str) -> Result<Option<OsString>> {
    let name = CString::new(key).map_err(|_| {
        Error::new(
            ErrorKind::InvalidInput,
            "global_config_item",
            "cannot be a key",
        )
        .about(key)
    })?;
    Ok(library()?.global_item(&name).map(OsString::from_vec))
}

/// The path without symbolic links, as far as it exists.
pub(crate) fn canonical_prefix(path: &Path) -> PathBuf {
    for existing in path.ancestors() {
        if let (Ok(mut real), Ok(rest)) = (existing.canonicalize(), path.strip_prefix(existing)) {
            real.extend(rest);
            return real;
        }
        if existing.file_name().is_none() {
            break;
        }
    }
    path.to_owned()
}

pub(crate) fn library() -> Result<Library> {
    Library::open().map_err(|error| {
        let detail = match error {
            LoadError::Missing(text) => {
                format!("it cannot be loaded (install liblxc1): {text}")
            }
            LoadError::Version(text) => {
                format!("it is version {text}, but {OLDEST} or newer is needed")
            }
        };
        Error::new(ErrorKind::Unsupported, "load", detail)
    })
}

impl AsRef<Path> for LxcPath {
    fn as_ref(&self) -> &Path {
        self.as_path()
    }
}

impl fmt::Display for LxcPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_path().display().fmt(f)
    }
}

impl fmt::Debug for LxcPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LxcPath").field(&self.as_path()).finish()
    }
}

impl PartialEq for LxcPath {
    fn eq(&self, other: &Self) -> bool {
        self.as_path() == other.as_path()
    }
}

impl Eq for LxcPath {}

/// The name of a container, validated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "String"))]
pub struct ContainerName(String);

impl ContainerName {
    /// Longest name in bytes: the limit of a file name, minus the text that
    /// liblxc adds for cgroups.
    pub const MAX: usize = 230;

    /// Longest host name in bytes (`HOST_NAME_MAX`, linux/limits.h).
    pub(crate) const HOST_NAME_MAX: usize = 64;

    /// Accepts a name that can be a directory in an lxcpath.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidName`] if it is empty, longer than
    /// [`ContainerName::MAX`], begins with a dot (liblxc's listings omit such
    /// names), or contains a slash or a control character.
    pub fn new(name: impl Into<String>) -> Result<Self> {
        let name = name.into();
        let problem = if name.is_empty() {
            "is empty"
        } else if name.len() > Self::MAX {
            "is longer than 230 bytes"
        } else if name.starts_with('.') {
            "starts with a dot"
        } else if name.contains('/') {
            "has a slash in it"
        } else if name.chars().any(char::is_control) {
            "has a control character in it"
        } else {
            return Ok(Self(name));
        };
        Err(Error::new(ErrorKind::InvalidName, "container name", problem).about(&name))
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host name for it, truncated to the kernel's limit.
    pub(crate) fn host_name(&self) -> &str {
        let mut length = self.0.len().min(Self::HOST_NAME_MAX);
        while !self.0.is_char_boundary(length) {
            length -= 1;
        }
        &self.0[..length]
    }

    pub(crate) fn to_c(&self) -> CString {
        CString::new(self.0.as_str()).expect("a checked name has no control characters")
    }
}

impl FromStr for ContainerName {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Self::new(name)
    }
}

impl TryFrom<&str> for ContainerName {
    type Error = Error;

    fn try_from(name: &str) -> Result<Self> {
        Self::new(name)
    }
}

impl TryFrom<String> for ContainerName {
    type Error = Error;

    fn try_from(name: String) -> Result<Self> {
        Self::new(name)
    }
}

impl TryFrom<&ContainerName> for ContainerName {
    type Error = Error;

    fn try_from(name: &ContainerName) -> Result<Self> {
        Ok(name.clone())
    }
}

impl From<std::convert::Infallible> for Error {
    fn from(never: std::convert::Infallible) -> Self {
        match never {}
    }
}

impl fmt::Display for ContainerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::ops::Deref for ContainerName {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

/// For the names in events.
impl PartialEq<ContainerName> for String {
    fn eq(&self, name: &ContainerName) -> bool {
        self == name.as_str()
    }
}

impl AsRef<str> for ContainerName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn empty_hidden_overlong_and_malformed_container_names_are_refused() {
        let long = "x".repeat(300);
        for name in [
            "", ".", "..", ".hidden", "a/b", "a\0b", "a\nb", "a\tb", &long,
        ] {
            let error = ContainerName::new(name).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidName, "{name:?}");
        }
        for name in ["m1", "web-1.example", "Ünï", "old web", &"x".repeat(230)] {
            ContainerName::new(name).unwrap();
        }
        let long = ContainerName::new(format!("{}Ü{long}", "x".repeat(63))[..200].to_owned());
        assert_eq!(long.unwrap().host_name(), "x".repeat(63));
    }
}
