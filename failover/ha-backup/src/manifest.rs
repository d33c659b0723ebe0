//! Data that is saved with a snapshot of a root file system: the list of nested subvolumes, files that the
//! configuration names, and a list of everything that is missing.
//!
//! Files from the container's own directory are written into the directory of the restored container. Files from other
//! places are not touched; only if the machine does not have them, they are written into that directory as well.
//!
//! The data is the last line of the snapshot's configuration, which is a comment for liblxc. So it is always copied
//! together with the configuration.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bounded_read::Limit;
use btrfs_ops::Uuid;
use confined_fs::Owner;
use ha_container::own_files::{OwnFile, Relocation};
use ha_container::subvolumes::Quota;
use ha_container::{Bytes, MountEntry, Usage};
use lxc_rs::ConfigFile;
use node_ops::paths::resolve_where;
use node_ops::with_path_moved;
use serde::{Deserialize, Serialize};

use crate::error::{Result, ensure, error};
use crate::note::RestoreNote;

const MARK: &[u8] = b"# backup: ";
pub(crate) const VERSION: u32 = 1;

/// A subvolume that was nested in the root file system. Its snapshot is `TIME.PART`, in the same directory as that of
/// the root file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Nested {
    pub(crate) path: Bytes,
    pub(crate) part: u32,
    #[serde(default)]
    pub(crate) read_only: bool,
    #[serde(default, skip_serializing_if = "Quota::is_none")]
    pub(crate) quota: Quota,
}

/// The inode flags of a file, which a send stream does not carry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileFlags {
    /// Relative to the root file system.
    pub(crate) path: Bytes,
    /// As `FS_IOC_GETFLAGS` reports them.
    pub(crate) flags: u32,
}

/// A subvolume of the store from which the container mounts data. Its part holds only that data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Mounted {
    pub(crate) part: u32,
    pub(crate) sources: Vec<MountSource>,
    pub(crate) quota: Quota,
    /// As in [`Manifest`], with paths relative to this subvolume.
    pub(crate) nested: Vec<Nested>,
    pub(crate) flags: Vec<FileFlags>,
}

/// A directory or file of the store that the container mounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountSource {
    /// Relative to the container's directory; otherwise as the configuration spells it.
    pub(crate) path: Bytes,
    /// The same without symbolic links, and always absolute.
    pub(crate) real: Bytes,
    /// Relative to its subvolume.
    pub(crate) within: Bytes,
    /// The other container in whose directory it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<String>,
    /// The container cannot write to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) read_only: bool,
}

/// A file that the configuration names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    /// Relative to the container's directory; absolute if it is elsewhere.
    pub(crate) path: Bytes,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) modified: Option<std::time::SystemTime>,
    /// It contains paths, like a configuration: they are adapted when it is restored.
    pub(crate) paths: bool,
    pub(crate) content: Bytes,
}

/// Whether a path is outside the container's directory, and this machine does not have it.
fn is_gone(path: &Path) -> bool {
    path.is_absolute() && path.symlink_metadata().is_err()
}

/// The place of a saved file in the container's directory: its own, or one for files from other places.
pub(crate) fn elsewhere(path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(below) => Path::new("elsewhere").join(below),
        Err(_) => path.to_owned(),
    }
}

/// What a restore needs besides the subvolumes. The field names are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) version: u32,
    /// The container's directory, and its root file system, at the time of the snapshot.
    pub(crate) home: Bytes,
    pub(crate) rootfs: Bytes,
    /// Other ways in which the configuration spells the container's directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) aliases: Vec<Bytes>,
    /// The file system whose quota groups are meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) filesystem: Option<Uuid>,
    /// When the container's directory was created, which tells it from others that have had its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<SystemTime>,
    /// See [`lineage::identity`](crate::lineage::identity).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<String>,
    /// The file systems from whose backups the container was restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) predecessors: Vec<Uuid>,
    /// That of the root file system.
    #[serde(default, skip_serializing_if = "Quota::is_none")]
    pub(crate) quota: Quota,
    /// Added when the snapshot is sent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) flags: Vec<FileFlags>,
    #[serde(default)]
    pub(crate) nested: Vec<Nested>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) mounted: Vec<Mounted>,
    #[serde(default)]
    pub(crate) files: Vec<SavedFile>,
    /// Included directories in other places; their files are in the list of files.
    #[serde(default)]
    pub(crate) directories: Vec<Bytes>,
    /// Places of subvolumes that could not be read.
    #[serde(default)]
    pub(crate) unread: Vec<Bytes>,
    /// Descriptions of the data that the snapshot omits.
    #[serde(default, rename = "lacks")]
    pub(crate) omitted: Vec<String>,
    /// Those of the descriptions whose data is not in the store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) outside: Vec<String>,
    /// The mounted data that a restore has put into the container's directory. It is not stored.
    #[serde(skip)]
    pub(crate) moved_home: Vec<PathBuf>,
    /// Likewise, the paths whose links are gone, each with the path that it led to.
    #[serde(skip)]
    pub(crate) resolved: Vec<(PathBuf, PathBuf)>,
    /// Likewise, whether the files of included directories were not saved, as by release 0.2.1.
    #[serde(skip)]
    pub(crate) lacks_directories: bool,
    /// See [`SnapshotOptions::annotate`](crate::SnapshotOptions::annotate).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) annotation: Option<String>,
}

impl Manifest {
    /// The file system of the snapshot, followed by its predecessors.
    pub(crate) fn stores(&self) -> Vec<Uuid> {
        let own = self.filesystem.iter();
        own.chain(&self.predecessors).copied().collect()
    }

    /// Only what a listing needs.
    pub(crate) fn summary(mut self) -> Self {
        self.mounted.iter_mut().for_each(|it| it.flags.clear());
        Self {
            flags: Vec::new(),
            files: Vec::new(),
            annotation: None,
            ..self
        }
    }

    pub(crate) fn mount_sources(&self) -> impl Iterator<Item = &MountSource> {
        self.mounted.iter().flat_map(|mounted| &mounted.sources)
    }

    /// The mount entries of `config` that a restore neither brings data for nor redirects into the container's directory.
    pub(crate) fn host_mounts(&self, config: &[u8]) -> Vec<MountEntry> {
        let files = self
            .files
            .iter()
            .map(|it| (it.path.path(), &it.content.0[..]));
        let (gone, own): (Vec<_>, Vec<_>) = files
            .filter(|(path, _)| path.is_relative() || is_gone(path))
            .partition(|(path, _)| path.is_absolute());
        let config = ConfigFile::parse(config);
        let usage = Usage::with_files(self.home.path(), &config, [&gone[..], &own].concat());
        let homes = [&self.home, &self.rootfs].into_iter().chain(&self.aliases);
        let saved = self.mount_sources().flat_map(|it| [&it.path, &it.real]);
        let restored = homes.chain(saved).map(Bytes::path);
        let restored = restored.chain(gone.iter().map(|(path, _)| *path));
        let restored = Vec::from_iter(restored.filter(|path| path.is_absolute()));
        let is_restored = |entry: &MountEntry| {
            let mut written = entry.host_paths();
            written.retain(|(_, is_writable)| *is_writable);
            let is_covered = |path: &Path| {
                let path = resolve_where(path, &|_| false);
                restored.iter().any(|dir| path.starts_with(dir))
            };
            !written.is_empty() && written.iter().all(|(path, _)| is_covered(path))
        };
        let mounts = usage.mounts().iter().filter(|entry| !is_restored(entry));
        mounts.cloned().collect()
    }

    /// For a configuration without this data: an older release took the snapshot, or it is incomplete.
    fn inferred(config: &ConfigFile) -> Self {
        let rootfs = config.get("lxc.rootfs.path").unwrap_or_default().as_bytes();
        let rootfs = rootfs.strip_prefix(b"btrfs:").unwrap_or(rootfs);
        let home = Path::new(OsStr::from_bytes(rootfs)).parent();
        Self {
            version: VERSION,
            home: home.map(Bytes::of).unwrap_or_default(),
            rootfs: Bytes(rootfs.to_vec()),
            ..Self::default()
        }
    }

    /// Appends the manifest to a configuration.
    pub(crate) fn embed(&self, config: &[u8]) -> Result<Vec<u8>> {
        let mut text = config.to_vec();
        if !text.is_empty() && !text.ends_with(b"\n") {
            text.push(b'\n');
        }
        text.extend(MARK);
        text.extend(
            serde_json::to_vec(self)
                .map_err(|e| error!(Io, "cannot encode the manifest").caused_by(e))?,
        );
        text.push(b'\n');
        Ok(text)
    }

    /// The configuration of a snapshot, and the data in it.
    pub(crate) fn split(text: &[u8]) -> Result<(Vec<u8>, Self)> {
        // The last such line, even if other lines were added by hand.
        let lines: Vec<_> = text.split_inclusive(|byte| *byte == b'\n').collect();
        let at = lines.iter().rposition(|line| line.starts_with(MARK));
        let Some((at, line)) = at.and_then(|at| Some((at, lines.get(at)?.strip_prefix(MARK)?)))
        else {
            return Ok((text.to_vec(), Self::inferred(&ConfigFile::parse(text))));
        };
        let others = lines.iter().enumerate().filter(|(other, _)| *other != at);
        let config: Vec<u8> = others.flat_map(|(_, line)| *line).copied().collect();
        let manifest: Self = serde_json::from_slice(line)
            .map_err(|e| error!(Damaged, "invalid `# backup:` line").caused_by(e))?;
        ensure!(
            manifest.version <= VERSION,
            UnsupportedFormat,
            "written by a newer release (format {})",
            manifest.version
        );
        Ok((config, manifest))
    }

    /// Adapts paths to the directory `home` in which the container is restored.
    pub(crate) fn relocation(&self, home: &Path) -> Relocation {
        let homes = [&self.home].into_iter().chain(&self.aliases);
        let mut moved = Relocation::new(
            self.rootfs.path(),
            homes.map(|home| home.path().to_owned()),
            home,
        );
        let paths = self
            .directories
            .iter()
            .chain(self.files.iter().map(|file| &file.path));
        let gone = paths.map(Bytes::path).filter(|path| is_gone(path));
        for path in gone.chain(self.moved_home.iter().map(PathBuf::as_path)) {
            moved.add(path.to_owned(), home.join(elsewhere(path)));
        }
        for (path, real) in &self.resolved {
            moved.add(path.clone(), real.clone());
        }
        moved
    }

    /// The saved files that belong into the directory `home`, adapted to it. Adds remarks about the host's files.
    pub(crate) fn own_files(&self, home: &Path, notes: &mut Vec<RestoreNote>) -> Vec<OwnFile> {
        let (moved, mut files) = (self.relocation(home), Vec::new());
        for file in &self.files {
            let (path, content) = (file.path.path(), &file.content.0);
            if is_gone(path) {
                let (from, to) = (path.to_owned(), home.join(elsewhere(path)));
                notes.push(RestoreNote::HostFileRelocated { from, to });
            } else if path.is_absolute() {
                if !path.is_file()
                    || bounded_read::read(path, Limit::CONFIG).ok().as_ref() != Some(content)
                {
                    notes.push(RestoreNote::HostFileChanged(path.to_owned()));
                }
                continue;
            }
            files.push(OwnFile {
                path: elsewhere(path),
                mode: file.mode,
                owner: Some(Owner {
                    user: file.uid,
                    group: file.gid,
                }),
                modified: file.modified,
                is_config: file.paths,
                content: if file.paths {
                    moved.apply(content)
                } else {
                    content.clone()
                },
            });
        }
        files
    }

    pub(crate) fn forget_quotas(&mut self) {
        self.quota = Quota::default();
        for Mounted { quota, nested, .. } in &mut self.mounted {
            *quota = Quota::default();
            nested.iter_mut().for_each(|it| it.quota = Quota::default());
        }
        self.nested
            .iter_mut()
            .for_each(|nested| nested.quota = Quota::default());
    }

    /// The saved files, such as scripts, that contain the original's directory but are not adapted.
    pub(crate) fn fixed_paths(&self) -> impl Iterator<Item = &Path> {
        let names = |file: &&SavedFile| {
            let path = file.path.path();
            (!file.paths || path.is_absolute() && !is_gone(path))
                && !self.home.0.is_empty()
                && with_path_moved(&file.content.0, &self.home.0, b"") != file.content.0
        };
        self.files.iter().filter(names).map(|file| file.path.path())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn relocation_rewrites_only_paths_below_the_container_directory_and_rootfs() {
        let manifest = Manifest {
            home: Bytes(b"/srv/c/app".to_vec()),
            rootfs: Bytes(b"/srv/fs/app".to_vec()),
            ..Manifest::default()
        };
        let text = "\
lxc.mount.entry = /mnt/srv/c/app/data data none bind 0 0
lxc.mount.entry = /srv/c/app-data/x x none bind 0 0
lxc.mount.entry = /srv/c/app/data /srv/fs/app/mnt none bind 0 0
lxc.mount.entry = overlay d overlay lowerdir=/srv/c/app/low:/srv/c/app/low2,upperdir=/srv/c/app 0 0
lxc.hook.start-host = '/srv/c/app/up.sh'
lxc.cgroup.dir = /srv/c/app";
        let expected = "\
lxc.mount.entry = /mnt/srv/c/app/data data none bind 0 0
lxc.mount.entry = /srv/c/app-data/x x none bind 0 0
lxc.mount.entry = /new/data /new/rootfs/mnt none bind 0 0
lxc.mount.entry = overlay d overlay lowerdir=/new/low:/new/low2,upperdir=/new 0 0
lxc.hook.start-host = '/new/up.sh'
lxc.cgroup.dir = /new";
        let made = manifest
            .relocation(Path::new("/new"))
            .apply(text.as_bytes());
        assert_eq!(String::from_utf8(made).unwrap(), expected);
    }

    #[test]
    fn manifest_round_trips_as_a_comment_in_the_lxc_config() {
        let manifest = Manifest {
            version: VERSION,
            home: Bytes(b"/srv/\xff".to_vec()),
            nested: vec![Nested {
                path: Bytes(b"var/a\nb".to_vec()),
                part: 1,
                read_only: true,
                quota: Quota::default(),
            }],
            omitted: vec!["/srv/data (mounted at data)".to_owned()],
            ..Manifest::default()
        };
        for config in ["", "lxc.uts.name = a\n", "lxc.uts.name = a"] {
            let text = manifest.embed(config.as_bytes()).unwrap();
            // For liblxc it is only a comment.
            let items = ConfigFile::parse(&text);
            assert_eq!(items.items().count(), usize::from(!config.is_empty()));
            let (rest, again) = Manifest::split(&text).unwrap();
            assert_eq!(again, manifest);
            assert_eq!(rest.trim_ascii_end(), config.trim_end().as_bytes());
        }
        let mut edited = manifest.embed(b"lxc.uts.name = a\n").unwrap();
        edited.extend(b"lxc.uts.name = b\n");
        let (rest, again) = Manifest::split(&edited).unwrap();
        assert_eq!(
            (&rest[..], again),
            (&b"lxc.uts.name = a\nlxc.uts.name = b\n"[..], manifest)
        );
        let old = b"lxc.rootfs.path = btrfs:/srv/c/app/rootfs\n";
        let (rest, unknown) = Manifest::split(old).unwrap();
        assert_eq!(
            (&rest[..], unknown.home.path()),
            (&old[..], Path::new("/srv/c/app"))
        );
        for wrong in [
            "# backup: {",
            "# backup: {\"version\":99,\"home\":\"\",\"rootfs\":\"\"}",
        ] {
            assert!(Manifest::split(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
