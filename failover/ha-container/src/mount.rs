//! A container's mount entries.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use btrfs_ops::Scope;
use confined_fs::Dir;
use node_ops::mounts::{self, unescape};
use node_ops::paths::resolve;

/// File systems that store nothing on a disk.
const VIRTUAL: [&str; 19] = [
    "binder",
    "binfmt_misc",
    "bpf",
    "cgroup",
    "cgroup2",
    "configfs",
    "debugfs",
    "devpts",
    "devtmpfs",
    "fusectl",
    "hugetlbfs",
    "mqueue",
    "proc",
    "pstore",
    "ramfs",
    "securityfs",
    "sysfs",
    "tmpfs",
    "tracefs",
];

pub(crate) fn is_virtual(kind: &OsStr) -> bool {
    VIRTUAL.iter().any(|known| kind == *known)
}

/// The value of an `lxc.mount.entry`, or a line of a container's fstab.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MountEntry {
    /// What is mounted: a path, or the name of a share or of a virtual file system.
    pub source: PathBuf,
    /// Where it is mounted.
    pub target: PathBuf,
    /// The type of file system.
    pub kind: OsString,
    /// The options.
    pub options: Vec<OsString>,
}

impl MountEntry {
    /// Parses a line; `None` for a comment or an incomplete one.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        let fields = line.split(u8::is_ascii_whitespace);
        let mut fields = fields.filter(|field| !field.is_empty());
        let source = fields.next().filter(|field| !field.starts_with(b"#"))?;
        let (target, kind) = (fields.next()?, fields.next().unwrap_or_default());
        let options = fields
            .next()
            .unwrap_or_default()
            .split(|byte| *byte == b',');
        Some(Self {
            source: unescape(source).into(),
            target: unescape(target).into(),
            kind: unescape(kind),
            options: options
                .filter(|one| !one.is_empty())
                .map(unescape)
                .collect(),
        })
    }

    /// The entry as a line again.
    #[must_use]
    pub fn to_line(&self) -> OsString {
        let options = match self.options.is_empty() {
            true => "defaults".into(),
            false => self.options.join(OsStr::new(",")),
        };
        let fields = [
            self.source.as_os_str(),
            self.target.as_os_str(),
            &self.kind,
            &options,
        ];
        let escaped = fields.map(|field| {
            let escape = |&byte: &u8| match b" \t\n\\".contains(&byte) {
                true => format!("\\{byte:03o}").into_bytes(),
                false => vec![byte],
            };
            Vec::from_iter(field.as_bytes().iter().flat_map(escape))
        });
        OsStr::from_bytes(&escaped.join(&b' ')).to_owned()
    }

    /// Whether it has this option.
    #[must_use]
    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|own| own == option)
    }

    /// Whether it is a bind mount, whatever its type says.
    #[must_use]
    pub fn is_bind(&self) -> bool {
        self.has("bind") || self.has("rbind")
    }

    /// Whether it creates a file system that stores nothing on a disk, such as a tmpfs.
    #[must_use]
    pub fn is_virtual(&self) -> bool {
        !self.is_bind() && is_virtual(&self.kind)
    }

    /// Whether it mounts a network share, or another file system without a path on the host. Its source may have a
    /// password in it.
    #[must_use]
    pub fn is_share(&self) -> bool {
        !self.is_virtual() && !self.is_bind() && self.host_paths().is_empty()
    }

    /// Whether the container can write to it.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        let last = (self.options.iter()).rfind(|option| *option == "ro" || *option == "rw");
        last.is_none_or(|option| option == "rw")
    }

    /// The paths of the host that it mounts, each with whether the container can write to it. There are none for a
    /// virtual file system, a network share, and a source inside the container.
    #[must_use]
    pub fn host_paths(&self) -> Vec<(PathBuf, bool)> {
        if self.is_virtual() || self.has("relative") {
            return Vec::new();
        }
        if self.is_bind() {
            // liblxc starts a container in the root directory.
            return vec![(Path::new("/").join(&self.source), self.is_writable())];
        }
        let mut paths = Vec::new();
        for (option, writable) in [
            ("lowerdir=", false),
            ("upperdir=", true),
            ("workdir=", true),
        ] {
            let values = self.options.iter();
            let values = values.filter_map(|own| own.as_bytes().strip_prefix(option.as_bytes()));
            let dirs = values.flat_map(|value| value.split(|byte| *byte == b':'));
            let dirs = dirs.filter(|dir| !dir.is_empty());
            paths.extend(dirs.map(|dir| (Path::new("/").join(OsStr::from_bytes(dir)), writable)));
        }
        // CIFS names its shares //HOST/SHARE.
        if !self.source.as_os_str().as_bytes().starts_with(b"//") {
            paths.push((self.source.clone(), self.is_writable()));
        }
        paths.retain(|(path, _)| path.is_absolute());
        paths
    }

    /// Where the host has the subvolume that it mounts from a device with `subvol` or `subvolid`.
    pub(crate) fn subvolume_on_host(&self) -> Option<PathBuf> {
        let value = |key: &str| {
            let mut options = self.options.iter().rev();
            options.find_map(|own| own.as_bytes().strip_prefix(key.as_bytes()))
        };
        let (path, id) = (value("subvol="), value("subvolid="));
        path.or(id).filter(|_| !self.is_bind())?;
        let device = resolve(&self.source);
        let table = mounts::table().ok()?.into_iter();
        let mut mounted = table
            .filter(|mount| mount.fs_type == "btrfs" && resolve(mount.source.as_ref()) == device);
        mounted.find_map(|mount| {
            let by_id = || {
                let id: u64 = str::from_utf8(id?).ok()?.parse().ok()?;
                let all =
                    btrfs_ops::list(Dir::open(&mount.mount_point).ok()?, Scope::Filesystem).ok()?;
                Some(
                    all.subvolumes
                        .into_iter()
                        .find(|listed| listed.info.id.get() == id)?
                        .path,
                )
            };
            let path = Path::new("/").join(
                path.map(|path| OsStr::from_bytes(path).into())
                    .or_else(by_id)?,
            );
            Some(mount.mount_point.join(path.strip_prefix(&mount.root).ok()?))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_mount_entry_yields_its_host_paths_and_whether_they_are_writable() {
        for (line, expected) in [
            ("/a\\040b data none bind 0 0", vec![("/a b", true)]),
            ("/a data tmpfs rw,rbind,ro", vec![("/a", false)]),
            ("srv/a data none bind", vec![("/srv/a", true)]),
            ("/dev/sdb1 data ext4", vec![("/dev/sdb1", true)]),
            (
                "overlay data overlay lowerdir=/a:/b,upperdir=/c,workdir=/d",
                vec![("/a", false), ("/b", false), ("/c", true), ("/d", true)],
            ),
            (
                "overlay data overlay lowerdir=/a,upperdir=c",
                vec![("/a", false), ("/c", true)],
            ),
            ("/a data none bind,relative", vec![]),
            ("//nas/a data cifs defaults", vec![]),
            ("nas:/a data nfs defaults", vec![]),
            ("tmpfs mnt tmpfs size=1M", vec![]),
        ] {
            let entry = MountEntry::parse(line.as_bytes()).unwrap();
            let expected = Vec::from_iter(expected.into_iter().map(|(path, rw)| (path.into(), rw)));
            assert_eq!(entry.host_paths(), expected, "{line}");
            let again = MountEntry::parse(entry.to_line().as_bytes()).unwrap();
            assert_eq!(again.host_paths(), expected, "{line}");
        }
        assert_eq!(MountEntry::parse(b" # /a data none bind"), None);
    }
}
