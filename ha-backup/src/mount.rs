//! Classifies the paths and mounts in a container's configuration.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The target of a path in a configuration.
pub(crate) enum Location {
    /// In the container's directory; relative to it.
    Home(PathBuf),
    RootFs,
    /// Something that every host has: its software, its kernel.
    Host,
    Elsewhere,
}

/// The directories of a host's software and kernel.
const HOST_DIRS: [&str; 10] = [
    "/bin", "/dev", "/lib", "/lib32", "/lib64", "/proc", "/run", "/sbin", "/sys", "/usr",
];
/// The operator's own software.
const LOCAL_SOFTWARE: &str = "/usr/local";
/// File systems without a backing device.
pub(crate) const VIRTUAL_FILESYSTEMS: [&str; 17] = [
    "binder",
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
];

/// A line of a mount table, or the value of an `lxc.mount.entry`.
pub(crate) struct MountLine {
    source: PathBuf,
    pub(crate) target: PathBuf,
    pub(crate) kind: Vec<u8>,
}

impl MountLine {
    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        let line = line.trim_ascii();
        let mut fields = line
            .split(u8::is_ascii_whitespace)
            .filter(|field| !field.is_empty());
        let source = fields.next().filter(|field| !field.starts_with(b"#"))?;
        let target = fields.next()?;
        Some(Self {
            source: unescaped(source),
            target: unescaped(target),
            kind: fields.next().unwrap_or_default().to_vec(),
        })
    }

    pub(crate) fn source(&self) -> &Path {
        &self.source
    }

    /// Whether it mounts something that is in no snapshot: data in the container's directory.
    pub(crate) fn is_missing(&self, home: &Path) -> bool {
        self.source.starts_with(home) && !self.source.exists()
    }

    /// Whether it mounts something of this host that belongs only to the original: data, or a device. `home` and
    /// `rootfs` are the container's own.
    pub(crate) fn is_host_data(&self, home: &Path, rootfs: &Path) -> bool {
        if VIRTUAL_FILESYSTEMS
            .iter()
            .any(|kind| kind.as_bytes() == self.kind)
        {
            return false;
        }
        let device = self.source.starts_with("/dev") && self.kind != b"none";
        match locate(&self.source, home, rootfs) {
            Location::Host => device,
            // Data in the container's directory is not in a snapshot; in the copy's directory it belongs to the copy.
            Location::Home(_) | Location::RootFs => false,
            // The source of a file system that is not a path, such as that of a network file system.
            Location::Elsewhere => true,
        }
    }
}

/// Decodes the octal escapes of a mount table.
fn unescaped(field: &[u8]) -> PathBuf {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, tail)) = rest.split_first() {
        let digits = tail
            .get(..3)
            .filter(|d| d.iter().all(|b| (b'0'..=b'7').contains(b)));
        match (first, digits) {
            (b'\\', Some(&[a, b, c])) => {
                out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest = &tail[3..];
            }
            _ => {
                out.push(first);
                rest = tail;
            }
        }
    }
    OsString::from_vec(out).into()
}

pub(crate) fn locate(path: &Path, home: &Path, rootfs: &Path) -> Location {
    let lexical = |path: &Path| {
        if path.starts_with(rootfs) {
            Some(Location::RootFs)
        } else {
            path.strip_prefix(home)
                .ok()
                .map(|rest| Location::Home(rest.to_owned()))
        }
    };
    // Also through a link.
    let real = || lexical(&path.canonicalize().ok()?);
    if let Some(place) = lexical(path).or_else(real) {
        return place;
    }
    if HOST_DIRS.iter().any(|dir| path.starts_with(dir)) && !path.starts_with(LOCAL_SOFTWARE) {
        Location::Host
    } else {
        Location::Elsewhere
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn host_data_is_recognized() {
        let live = |line: &str| {
            let line = MountLine::parse(line.as_bytes()).unwrap();
            line.is_host_data(Path::new("/srv/c/app"), Path::new("/srv/c/app/rootfs"))
        };
        assert!(live("/srv/data data none bind 0 0"));
        assert!(live("/usr/local/data data none bind 0 0"));
        assert!(live("/dev/sdb1 data ext4 defaults 0 0"));
        assert!(live("server:/export data nfs defaults 0 0"));
        assert!(live(
            "overlay data overlay lowerdir=/a,upperdir=/b,workdir=/c"
        ));
        for other in [
            "proc proc proc defaults 0 0",
            "tmpfs mnt tmpfs size=1M 0 0",
            "/sys/fs/fuse/connections sys/fs/fuse/connections none bind,optional 0 0",
            "/dev/fuse dev/fuse none bind 0 0",
            "/usr/share/zoneinfo z none bind,ro 0 0",
            "/srv/c/app/rootfs/tmp mnt none bind 0 0",
            "/srv/c/app/data mnt none bind 0 0",
        ] {
            assert!(!live(other), "{other}");
        }
        assert!(MountLine::parse(b"# /srv/data data none bind").is_none());
    }
}
