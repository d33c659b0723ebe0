//! Builds the manifest of a container.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use btrfs_ops::{Access, Scope, Subvolume, list};
use lxc_rs::{ConfigFile, Container};
use node_ops::confined::{self, Found};
use node_ops::mounts::{self, Mount};
use node_ops::paths::{resolve, resolve_where};
use node_ops::shown;

use crate::error::{At, Result};
use crate::manifest::{Bytes, Manifest, Nested, SavedFile, VERSION};
use crate::mount::{Location, MountLine, VIRTUAL_FILESYSTEMS, locate};

/// The limit for one saved file, and for all of a container. Larger files are treated as data.
const LARGEST_FILE: u64 = 1 << 20;
const LARGEST_SUM: u64 = 8 << 20;

/// Hooks that run outside the container's root file system.
const HOOKS: [&str; 9] = [
    "lxc.hook.pre-start",
    "lxc.hook.pre-mount",
    "lxc.hook.mount",
    "lxc.hook.autodev",
    "lxc.hook.start-host",
    "lxc.hook.stop",
    "lxc.hook.post-stop",
    "lxc.hook.clone",
    "lxc.hook.destroy",
];

/// Collects the files of a container.
struct Collector {
    manifest: Manifest,
    home: PathBuf,
    rootfs: PathBuf,
    links: LinkPolicy,
    seen: BTreeSet<PathBuf>,
    bytes: u64,
}

/// Tells the operator's symbolic links from those that a container may have planted. All paths are resolved.
struct LinkPolicy {
    home: PathBuf,
    /// The mount point above `home`; the lxcpath if that is the host's root.
    store: PathBuf,
    /// The root file system and the mounted directories.
    writable: Vec<PathBuf>,
}

impl LinkPolicy {
    fn new<'a>(home: PathBuf, writable: impl Iterator<Item = &'a Path>, table: &[Mount]) -> Self {
        let mount_points = table.iter().map(|mount| mount.mount_point.as_path());
        let above = mount_points.filter(|dir| dir.parent().is_some() && home.starts_with(dir));
        Self {
            store: above.min().or(home.parent()).unwrap_or(&home).to_owned(),
            writable: writable.filter(|dir| dir.is_dir()).map(resolve).collect(),
            home,
        }
    }

    /// In the store, other containers and overlays may write anywhere except on the way to the container's directory.
    fn follows(&self, link: &Path) -> bool {
        let on_the_way = link.parent().is_some_and(|dir| self.home.starts_with(dir));
        (on_the_way || !link.starts_with(&self.store))
            && !self.writable.iter().any(|dir| link.starts_with(dir))
    }
}

impl Manifest {
    /// For a container: the data to save with its snapshot, and the nested subvolumes that also need snapshots.
    pub(crate) fn collect(
        container: &Container,
        rootfs: &Path,
        source: &Subvolume,
    ) -> Result<(Self, Vec<Subvolume>)> {
        // As the configuration spells it, which may be through a symbolic link: a restore replaces this text.
        let is_home = |dir: &&Path| resolve(dir) == container.dir();
        let home = rootfs
            .parent()
            .filter(is_home)
            .map_or_else(|| container.dir(), Path::to_owned);
        // The configuration as liblxc sees it, with all included files. A key that this liblxc does not know cannot be
        // in a configuration that it has loaded.
        let values = |key: &str| container.config_list(key).unwrap_or_default();
        let entries = values("lxc.mount.entry");
        let mut mounted: Vec<_> = (entries.iter())
            .filter_map(|entry| MountLine::parse(entry.as_bytes()))
            .collect();
        for fstab in values("lxc.mount.fstab") {
            let text = bounded_read::read(fstab, Limit::CONFIG).unwrap_or_default();
            let lines = text.split(|byte| *byte == b'\n');
            mounted.extend(lines.filter_map(MountLine::parse));
        }
        let sources = mounted.iter().map(MountLine::source).chain([rootfs]);
        let table = mounts::table()?;
        let mut collector = Collector {
            manifest: Self {
                version: VERSION,
                home: Bytes::of(&home),
                rootfs: Bytes::of(rootfs),
                ..Self::default()
            },
            home,
            rootfs: rootfs.to_owned(),
            links: LinkPolicy::new(resolve(&container.dir()), sources, &table),
            seen: BTreeSet::new(),
            bytes: 0,
        };
        let nested = collector.nested(source)?;
        collector.includes(&container.config_file())?;
        for key in HOOKS {
            for value in values(key) {
                collector.command(&value, key)?;
            }
        }
        // liblxc cannot list all networks.
        let items = ConfigFile::read(container.config_file())?.expanded(Path::new("/"));
        for item in items {
            if item.key.starts_with("lxc.net.") && item.key.contains(".script.") {
                collector.command(&item.value, &item.key)?;
            }
        }
        for value in values("lxc.seccomp.profile") {
            collector.file(Path::new(&value), "lxc.seccomp.profile", false)?;
        }
        for value in values("lxc.mount.fstab") {
            collector.file(Path::new(&value), "lxc.mount.fstab", true)?;
        }
        for line in &mounted {
            collector.mount(line)?;
        }
        // Disks that the host has mounted in the root file system.
        let rootfs = rootfs.canonicalize().at(rootfs)?;
        for mount in table {
            let inside = mount.mount_point.strip_prefix(&rootfs);
            if inside.is_ok_and(|inside| !inside.as_os_str().is_empty())
                && VIRTUAL_FILESYSTEMS
                    .iter()
                    .all(|kind| mount.fs_type != *kind)
            {
                collector.omit(&mount.mount_point, "mounted there by the host");
            }
        }
        Ok((collector.manifest, nested))
    }

    /// Adds nested subvolumes that were created since, and therefore are not in the snapshot. Returns true if there are
    /// any.
    pub(crate) fn add_late_subvolumes(&mut self, source: &Subvolume) -> Result<bool> {
        let mut any = false;
        for listed in list(source, Scope::Below)?.subvolumes {
            let path = Bytes::of(&listed.path);
            if self.nested.iter().all(|nested| nested.path != path) {
                let text = "a nested subvolume that was made while the snapshot was taken";
                self.omitted
                    .push(format!("{}: {text}", shown(&listed.path)));
                self.unread.push(path);
                any = true;
            }
        }
        Ok(any)
    }
}

impl Collector {
    fn nested(&mut self, source: &Subvolume) -> Result<Vec<Subvolume>> {
        let listing = list(source, Scope::Below)?;
        for hidden in listing.unreachable {
            let path = hidden
                .path
                .unwrap_or_else(|| format!("subvolume {}", hidden.id).into());
            self.manifest.omitted.push(format!(
                "{}: a nested subvolume that cannot be read: {}",
                shown(&path),
                shown(&hidden.error.to_string())
            ));
            self.manifest.unread.push(Bytes::of(&path));
        }
        let mut found = listing.subvolumes;
        // The outer ones first.
        found.sort_by_key(|listed| (listed.path.components().count(), listed.path.clone()));
        let mut sources = Vec::new();
        for (part, listed) in (1..).zip(&found) {
            sources.push(Subvolume::open_by_id(source.as_fd(), listed.info.id)?);
            self.manifest.nested.push(Nested {
                path: Bytes::of(&listed.path),
                part,
                read_only: listed.info.access == Access::ReadOnly,
            });
        }
        Ok(sources)
    }

    fn omit(&mut self, path: &Path, role: &str) {
        let text = format!("{} ({})", shown(path), shown(role));
        if !self.manifest.omitted.contains(&text) {
            self.manifest.omitted.push(text);
        }
    }

    /// The files of a command: the program, and its arguments that are files. Directories are not included.
    fn command(&mut self, command: &OsStr, role: &str) -> Result<()> {
        for word in words(command.as_bytes()) {
            let path = PathBuf::from(OsString::from_vec(word));
            if path.is_file() {
                self.file(&path, role, false)?;
            }
        }
        Ok(())
    }

    /// A file that the configuration names.
    fn file(&mut self, path: &Path, role: &str, paths: bool) -> Result<()> {
        if !path.is_absolute() {
            return Ok(());
        }
        match locate(path, &self.home, &self.rootfs) {
            Location::RootFs | Location::Host => Ok(()),
            Location::Elsewhere => self.save(path, path.to_owned(), role, paths),
            Location::Home(relative) => self.save(path, relative, role, paths),
        }
    }

    fn save(&mut self, path: &Path, place: PathBuf, role: &str, paths: bool) -> Result<()> {
        let real = resolve_where(path, &|link| self.links.follows(link));
        let room = LARGEST_FILE.min(LARGEST_SUM.saturating_sub(self.bytes));
        let (stat, content) = match confined::read(&real, room)? {
            // If it does not exist, the original does not have it either.
            Found::Nothing => return Ok(()),
            Found::File { metadata, content } => (metadata, content),
            Found::Other if resolve(&real) != real => {
                let why = "behind a symbolic link in a data directory; name its target instead";
                self.omit(path, &format!("{role}, {why}"));
                return Ok(());
            }
            Found::Other => {
                self.omit(path, role);
                return Ok(());
            }
        };
        if !self.seen.insert(place.clone()) || place == Path::new("config") {
            return Ok(());
        }
        self.bytes += content.len() as u64;
        self.manifest.files.push(SavedFile {
            path: Bytes::of(&place),
            mode: stat.mode() & 0o7777,
            uid: stat.uid(),
            gid: stat.gid(),
            paths,
            content: Bytes(content),
        });
        Ok(())
    }

    /// Something that is mounted into the container.
    fn mount(&mut self, line: &MountLine) -> Result<()> {
        if VIRTUAL_FILESYSTEMS
            .iter()
            .any(|kind| kind.as_bytes() == line.kind)
        {
            return Ok(());
        }
        let role = format!("mounted at {}", line.target.display());
        self.file(line.source(), &role, false)
    }

    /// The files that a configuration includes, recursively.
    fn includes(&mut self, file: &Path) -> Result<()> {
        let mut open = vec![file.to_owned()];
        let mut read = BTreeSet::new();
        while let Some(file) = open.pop() {
            if !read.insert(file.clone()) {
                continue;
            }
            let Ok(config) = ConfigFile::read(&file) else {
                continue;
            };
            for item in config.items().filter(|item| item.key == "lxc.include") {
                let path = PathBuf::from(item.value);
                let mut included = vec![path.clone()];
                if path.is_dir() {
                    if let Location::Elsewhere = locate(&path, &self.home, &self.rootfs) {
                        self.manifest.directories.push(Bytes::of(&path));
                    }
                    let entries = fs::read_dir(&path).at(&path)?;
                    included = entries.flatten().map(|entry| entry.path()).collect();
                    included.retain(|path| path.extension() == Some(OsStr::new("conf")));
                    included.sort();
                }
                for path in included {
                    self.file(&path, "lxc.include", true)?;
                    open.push(path);
                }
            }
        }
        Ok(())
    }
}

/// The words of a shell command line, including those after `=` and operators.
fn words(command: &[u8]) -> Vec<Vec<u8>> {
    let (mut words, mut word, mut quote) = (Vec::new(), Vec::new(), None);
    let mut bytes = command.iter().copied();
    while let Some(byte) = bytes.next() {
        match (quote, byte) {
            (Some(end), _) if byte == end => quote = None,
            (None, b'\'' | b'"') => quote = Some(byte),
            (None, _) if b" \t=;&|()<>".contains(&byte) => words.push(std::mem::take(&mut word)),
            (None | Some(b'"'), b'\\') => word.extend(bytes.next()),
            _ => word.push(byte),
        }
    }
    words.push(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_operators_links_are_followed() {
        let policy = LinkPolicy {
            home: "/srv/store/lxc/app".into(),
            store: "/srv/store".into(),
            writable: vec!["/opt/data".into()],
        };
        for own in [
            "/etc/lxc/hook",
            "/srv/store/containers",
            "/srv/store/lxc/app/fstab",
        ] {
            assert!(policy.follows(Path::new(own)), "{own}");
        }
        for planted in [
            "/opt/data/a",
            "/srv/store/shared/a",
            "/srv/store/lxc/app/upper/a",
        ] {
            assert!(!policy.follows(Path::new(planted)), "{planted}");
        }
    }

    #[test]
    fn words_of_a_command() {
        for (command, expected) in [
            ("/a/up.sh", vec!["/a/up.sh"]),
            (
                "env X=/b /bin/sh '/a b/up.sh' one",
                vec!["env", "X", "/b", "/bin/sh", "/a b/up.sh", "one"],
            ),
            (r#"/a\ b "/c\"d" >/e"#, vec!["/a b", r#"/c"d"#, "", "/e"]),
        ] {
            let expected: Vec<_> = expected
                .iter()
                .map(|word| word.as_bytes().to_vec())
                .collect();
            assert_eq!(words(command.as_bytes()), expected, "{command}");
        }
    }
}
