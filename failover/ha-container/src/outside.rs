//! Finds the mounts through which a container writes data that stays on its node when the store moves.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use node_ops::mounts::{DeviceNumber, Mount};
use node_ops::paths::resolve_where;

use crate::mount::{MountEntry, is_virtual};

/// File systems that show the same data on every node.
const NETWORK: &str = "afs beegfs ceph cifs davfs gfs2 glusterfs gpfs lustre nfs nfs4 ocfs2 pvfs2 smb3 \
                       fuse.ceph fuse.ceph-fuse fuse.glusterfs fuse.juicefs fuse.mfs fuse.rclone fuse.s3fs fuse.sshfs";
/// File systems that are not [virtual](is_virtual), but take no data either.
const WITHOUT_DATA: &str =
    "cramfs efivarfs erofs fuse.lxcfs iso9660 nfsd nsfs rpc_pipefs selinuxfs squashfs";
/// Virtual file systems that hold files. Those of the host outlast a restart of the container, but not a switchover.
const IN_MEMORY: &str = "ramfs tmpfs";

fn is_among(kinds: &str, kind: &std::ffi::OsStr) -> bool {
    kinds.split_whitespace().any(|known| kind == known)
}

/// A writable mount whose data is neither in the store nor on a network file system.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutsideMount {
    /// The host's path with its symbolic links resolved, or the name of a source that is no path, such as a ZFS dataset.
    /// Such a name may have a password in it.
    pub source: PathBuf,
    /// Where the container mounts it.
    pub target: PathBuf,
}

/// Lists those of `entries` whose writes would stay on this host, apart from the sources at or below `node_local`.
/// The list is empty unless `store` is mounted. Nothing on a network file system is looked up, so a dead server blocks no call.
///
/// # Errors
///
/// If the host's mounts cannot be listed.
pub fn outside_mounts(
    entries: &[MountEntry],
    store: &Path,
    node_local: &[PathBuf],
) -> node_ops::Result<Vec<OutsideMount>> {
    let entries = Vec::from_iter(entries.iter().filter(|entry| may_store_data(entry)));
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    let mut host = Host(node_ops::mounts::table()?);
    let paths = entries.iter().flat_map(|entry| written_paths(entry));
    if paths.filter(|path| host.trigger_automount(path)).count() > 0 {
        host = Host(node_ops::mounts::table()?);
    }
    Ok(host.outside_mounts(&entries, store, node_local))
}

fn may_store_data(entry: &MountEntry) -> bool {
    let is_harmless_kind = is_virtual(&entry.kind)
        || [NETWORK, WITHOUT_DATA, "none"]
            .iter()
            .any(|kinds| is_among(kinds, &entry.kind));
    // `ro` does not reach the mounts below the source of an `rbind`.
    (entry.is_writable() || entry.has("rbind"))
        && !entry.has("remount")
        && (entry.is_bind() || !is_harmless_kind)
}

/// The host's paths that take the writes of an entry, if it is writable.
fn written_paths(entry: &MountEntry) -> Vec<PathBuf> {
    if entry.has("relative") {
        // liblxc appends it to the root file system's mount point, which `..` can leave.
        let (root, path) = (Path::new("/rootfs"), &entry.source);
        let path = root.join(path.strip_prefix("/").unwrap_or(path));
        let path = resolve_where(&path, &|_| false);
        return Vec::from_iter((!path.starts_with(root)).then_some(path));
    }
    let paths = entry.host_paths().into_iter();
    let written = paths.filter(|(_, is_writable)| *is_writable || entry.is_bind());
    written.map(|(path, _)| path).collect()
}

/// The host's mount table.
struct Host(Vec<Mount>);

impl Host {
    fn outside_mounts(
        &self,
        entries: &[&MountEntry],
        store: &Path,
        node_local: &[PathBuf],
    ) -> Vec<OutsideMount> {
        let store = self.resolve(store);
        let Some(store) = self.mount_of(&store).filter(|it| it.mount_point == store) else {
            return Vec::new();
        };
        let declared = Vec::from_iter(node_local.iter().map(|path| self.resolve(path)));
        let mut all = Vec::new();
        for entry in entries {
            let mut sources = Vec::new();
            for path in written_paths(entry) {
                let path = self.resolve(&path);
                if entry.has("rbind") {
                    let below = self.disks_below(&path).map(|it| it.mount_point.clone());
                    sources.extend(below);
                }
                sources.extend(entry.is_writable().then_some(path));
            }
            sources.retain(|path| self.stays_on_node(path, store));
            if entry.is_share() && entry.is_writable() {
                sources.push(entry.source.clone());
            }
            sources.retain(|source| !declared.iter().any(|path| source.starts_with(path)));
            all.extend(sources.into_iter().map(|source| OutsideMount {
                source,
                target: entry.target.clone(),
            }));
        }
        all
    }

    /// The mount that has a resolved path. A later mount hides the earlier ones at and below its mount point.
    fn mount_of(&self, path: &Path) -> Option<&Mount> {
        let above = Vec::from_iter(self.0.iter().filter(|it| path.starts_with(&it.mount_point)));
        // The table is not in the order of the mounts, so this follows their tree from the root.
        let is_root = |mount: &&&Mount| {
            above
                .iter()
                .all(|it| it.id != mount.parent || it.id == mount.id)
        };
        let mut top = *above.iter().find(is_root)?;
        while let Some(child) = (above.iter())
            .filter(|it| it.parent == top.id && it.id != top.id)
            .min_by_key(|it| it.mount_point.as_os_str().len())
        {
            top = child;
        }
        Some(top)
    }

    fn is_on_network(&self, path: &Path) -> bool {
        self.mount_of(path)
            .is_some_and(|mount| is_among(NETWORK, &mount.fs_type))
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        match path.is_absolute() {
            true => resolve_where(path, &|link| !self.is_on_network(link)),
            false => path.to_owned(),
        }
    }

    /// Only the mounted file system shows what kind an automount point has. Returns whether `path` is below one.
    fn trigger_automount(&self, path: &Path) -> bool {
        let path = self.resolve(path);
        let is_automount = self
            .mount_of(&path)
            .is_some_and(|it| it.fs_type == "autofs");
        if is_automount {
            // After a failure it stays an automount point, which counts as local.
            let _ = fs::read_dir(path);
        }
        is_automount
    }

    /// The mounts that an `rbind` of `dir` includes, without those that store nothing on a disk.
    fn disks_below<'h>(&'h self, dir: &'h Path) -> impl Iterator<Item = &'h Mount> {
        self.0.iter().filter(move |mount| {
            mount.mount_point != dir
                && mount.mount_point.starts_with(dir)
                && !is_virtual(&mount.fs_type)
        })
    }

    /// Whether what is written to a resolved path is missing on the other nodes.
    fn stays_on_node(&self, path: &Path, store: &Mount) -> bool {
        let Some(mount) = self.mount_of(path) else {
            return true;
        };
        if is_among(NETWORK, &mount.fs_type) {
            return false;
        }
        if let Ok(found) = fs::metadata(path) {
            let kind = found.file_type();
            if kind.is_block_device() {
                return self.device_stays_on_node(found.rdev(), store);
            }
            if kind.is_char_device() || kind.is_socket() || kind.is_fifo() {
                return false;
            }
        }
        let is_below = |dirs: &[&str]| dirs.iter().any(|dir| path.starts_with(dir));
        let is_kernel_interface = (is_below(&["/dev", "/proc", "/sys"])
            && !is_below(&["/dev/shm"]))
            || is_virtual(&mount.fs_type) && !is_among(IN_MEMORY, &mount.fs_type);
        mount.superblock != store.superblock
            && !is_kernel_interface
            && !is_among(WITHOUT_DATA, &mount.fs_type)
            && !mount.is_read_only()
    }

    fn device_stays_on_node(&self, device: u64, store: &Mount) -> bool {
        if fs::metadata(&store.source).is_ok_and(|it| it.rdev() == device) {
            return false;
        }
        let device = DeviceNumber::from_raw(device);
        let sysfs =
            |file| bounded_read::read(format!("/sys/dev/block/{device}/{file}"), Limit::KERNEL);
        if let Ok(file) = sysfs("loop/backing_file") {
            let file = Path::new(std::ffi::OsStr::from_bytes(file.trim_ascii_end()));
            return self.stays_on_node(file, store);
        }
        // A free loop device has no size.
        let has = |file, value: &[u8]| sysfs(file).is_ok_and(|text| text.trim_ascii() == value);
        !has("size", b"0") && !has("ro", b"1")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The mount point, type and parent of each mount. Its position is its ID.
    const MOUNTS: [(&str, &str, u64); 8] = [
        ("/", "ext4", 99),
        ("/no/store", "btrfs", 0),
        ("/no/other-store", "btrfs", 0),
        ("/no/nas", "nfs4", 0),
        ("/no/nas/disk", "xfs", 3),
        ("/no/hidden/nas", "nfs4", 0),
        ("/no/hidden", "xfs", 0),
        ("/no/lxcfs", "fuse.lxcfs", 0),
    ];

    fn outside(line: &str, node_local: &[PathBuf]) -> Vec<PathBuf> {
        let template = node_ops::mounts::table().unwrap().remove(0);
        let mounts = MOUNTS.iter().zip(0..).map(|(&(point, kind, parent), id)| {
            let mut mount = template.clone();
            (mount.id, mount.parent, mount.superblock) = (id, parent, DeviceNumber::from_raw(id));
            (mount.mount_point, mount.fs_type) = (point.into(), kind.into());
            (mount.options, mount.super_options) = ("rw".into(), "rw".into());
            mount
        });
        let entry = MountEntry::parse(line.as_bytes()).unwrap();
        let entries = Vec::from_iter(Some(&entry).filter(|it| may_store_data(it)));
        let found =
            Host(mounts.collect()).outside_mounts(&entries, "/no/store".as_ref(), node_local);
        found.into_iter().map(|it| it.source).collect()
    }

    #[test]
    #[cfg_attr(miri, ignore = "uses the file system")]
    fn a_bind_source_is_judged_by_the_file_system_that_is_visible_there() {
        for (line, expected) in [
            ("/no/store/a a none bind", None),
            ("/no/nas/a a none bind", None),
            ("/no/lxcfs/proc a none bind", None),
            ("/no/nas a none bind", None),
            ("/no/nas a none rbind", Some("/no/nas/disk")),
            ("/no/hidden/nas/a a none bind", Some("/no/hidden/nas/a")),
            ("/no/other-store/a a none bind", Some("/no/other-store/a")),
            ("/no/store2 a none bind", Some("/no/store2")),
        ] {
            let expected = Vec::from_iter(expected.map(PathBuf::from));
            assert_eq!(outside(line, &[]), expected, "{line}");
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "uses the file system")]
    fn a_declaration_covers_only_what_is_at_or_below_it() {
        let declared = ["/no/cache/".into(), "tank/cache".into()];
        for (line, is_covered) in [
            ("/no/cache/a a none bind", true),
            ("tank/cache a zfs defaults", true),
            ("/no/cache2 a none bind", false),
            ("/no/cache/../data a none bind", false),
        ] {
            assert_eq!(outside(line, &declared).is_empty(), is_covered, "{line}");
        }
    }
}
