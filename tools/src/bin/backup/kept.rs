//! Data that is saved with a snapshot of a root file system: the list of nested subvolumes, files that the
//! configuration names, and a list of everything that is missing.
//!
//! Files from the container's own directory are written into the directory of the restored container. Files from other
//! places are not touched; only if the machine does not have them, they are written into that directory as well.
//!
//! The data is the last line of the snapshot's configuration, which is a comment for liblxc. So it is always copied
//! together with the configuration.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use btrfs_ops::{Access, Scope, Subvolume, list};
use lxc_rs::{ConfigFile, Container};
use node_ops::{files, mounts, shown, with_path_moved};
use serde::{Deserialize, Serialize};

const MARK: &[u8] = b"# backup: ";
const VERSION: u32 = 1;
/// The limit for one saved file, and for all of a container. Larger files are treated as data.
const LARGEST_FILE: u64 = 1 << 20;
const LARGEST_SUM: u64 = 8 << 20;

/// Bytes: serialized as a string if they are UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Name", into = "Name")]
pub(crate) struct Bytes(pub(crate) Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Name {
    Text(String),
    Bytes(Vec<u8>),
}

impl From<Name> for Bytes {
    fn from(name: Name) -> Self {
        match name {
            Name::Text(text) => Self(text.into_bytes()),
            Name::Bytes(bytes) => Self(bytes),
        }
    }
}

impl From<Bytes> for Name {
    fn from(bytes: Bytes) -> Self {
        match String::from_utf8(bytes.0) {
            Ok(text) => Self::Text(text),
            Err(error) => Self::Bytes(error.into_bytes()),
        }
    }
}

impl Bytes {
    fn of(path: &Path) -> Self {
        Self(path.as_os_str().as_bytes().to_vec())
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }
}

/// A subvolume that was nested in the root file system. Its snapshot is `TIME.PART`, in the same directory as that of
/// the root file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Nested {
    pub(crate) path: Bytes,
    pub(crate) part: u32,
    #[serde(default)]
    pub(crate) read_only: bool,
}

/// A file that the configuration names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptFile {
    /// Relative to the container's directory; absolute if it is elsewhere.
    path: Bytes,
    mode: u32,
    uid: u32,
    gid: u32,
    /// It contains paths, like a configuration: they are adapted when it is restored.
    paths: bool,
    content: Bytes,
}

impl KeptFile {
    /// It was in another place, and this machine does not have it.
    fn is_gone(&self) -> bool {
        let path = self.path.path();
        path.is_absolute() && fs::symlink_metadata(path).is_err()
    }

    /// Its place in the container's directory.
    fn place(&self) -> PathBuf {
        elsewhere(self.path.path())
    }
}

/// The place of a saved file in the container's directory: its own, or one for files from other places.
fn elsewhere(path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(below) => Path::new("elsewhere").join(below),
        Err(_) => path.to_owned(),
    }
}

/// All of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kept {
    version: u32,
    /// The container's directory, and its root file system, at the time of the snapshot.
    pub(crate) home: Bytes,
    pub(crate) rootfs: Bytes,
    #[serde(default)]
    pub(crate) nested: Vec<Nested>,
    #[serde(default)]
    files: Vec<KeptFile>,
    /// Included directories in other places; their files are in the list of files.
    #[serde(default)]
    directories: Vec<Bytes>,
    /// Places of subvolumes that could not be read.
    #[serde(default)]
    pub(crate) unread: Vec<Bytes>,
    /// The missing parts, for people.
    #[serde(default)]
    pub(crate) lacks: Vec<String>,
}

/// The target of a path in a configuration.
enum Place {
    /// In the container's directory; relative to it.
    Home(PathBuf),
    RootFs,
    /// Something that every host has: its software, its kernel.
    Host,
    Elsewhere,
}

/// The directories of a host's software and kernel.
const HOST: [&str; 10] = [
    "/bin", "/dev", "/lib", "/lib32", "/lib64", "/proc", "/run", "/sbin", "/sys", "/usr",
];
/// The operator's own software.
const OWN: &str = "/usr/local";
/// File systems without a backing device.
const VIRTUAL: [&str; 17] = [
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

/// A line of a mount table, or the value of an `lxc.mount.entry`.
pub(crate) struct MountLine {
    source: PathBuf,
    target: PathBuf,
    kind: Vec<u8>,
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
    pub(crate) fn is_live(&self, home: &Path, rootfs: &Path) -> bool {
        if VIRTUAL.iter().any(|kind| kind.as_bytes() == self.kind) {
            return false;
        }
        let device = self.source.starts_with("/dev") && self.kind != b"none";
        match place(&self.source, home, rootfs) {
            Place::Host => device,
            // Data in the container's directory is not in a snapshot; in the copy's directory it belongs to the copy.
            Place::Home(_) | Place::RootFs => false,
            // The source of a file system that is not a path, such as that of a network file system.
            Place::Elsewhere => true,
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

fn place(path: &Path, home: &Path, rootfs: &Path) -> Place {
    let lexical = |path: &Path| {
        if path.starts_with(rootfs) {
            Some(Place::RootFs)
        } else {
            path.strip_prefix(home)
                .ok()
                .map(|rest| Place::Home(rest.to_owned()))
        }
    };
    // Also through a link.
    let real = || lexical(&path.canonicalize().ok()?);
    if let Some(place) = lexical(path).or_else(real) {
        return place;
    }
    if HOST.iter().any(|dir| path.starts_with(dir)) && !path.starts_with(OWN) {
        Place::Host
    } else {
        Place::Elsewhere
    }
}

/// Collects the files of a container.
struct Collector {
    kept: Kept,
    home: PathBuf,
    rootfs: PathBuf,
    seen: BTreeSet<PathBuf>,
    bytes: u64,
}

impl Kept {
    /// For a container: the data to save with its snapshot, and the nested subvolumes that also need snapshots.
    pub(crate) fn of(
        container: &Container,
        rootfs: &Path,
        source: &Subvolume,
    ) -> Result<(Self, Vec<Subvolume>)> {
        // As the configuration spells it, which may be through a symbolic link: a restore replaces this text.
        let is_home = |dir: &&Path| node_ops::paths::resolve(dir) == container.dir();
        let home = rootfs
            .parent()
            .filter(is_home)
            .map_or_else(|| container.dir(), Path::to_owned);
        let mut all = Collector {
            kept: Self {
                version: VERSION,
                home: Bytes::of(&home),
                rootfs: Bytes::of(rootfs),
                ..Self::default()
            },
            home,
            rootfs: rootfs.to_owned(),
            seen: BTreeSet::new(),
            bytes: 0,
        };
        let nested = all.nested(source)?;
        all.includes(&container.config_file())?;
        // The configuration as liblxc sees it, with all included files. A key that this liblxc does not know cannot be
        // in a configuration that it has loaded.
        let values = |key: &str| container.config_list(key).unwrap_or_default();
        for key in HOOKS {
            for value in values(key) {
                all.command(&value, key)?;
            }
        }
        // liblxc cannot list all networks.
        let items = ConfigFile::read(container.config_file())?.expanded(Path::new("/"));
        for item in items {
            if item.key.starts_with("lxc.net.") && item.key.contains(".script.") {
                all.command(&item.value, &item.key)?;
            }
        }
        for value in values("lxc.seccomp.profile") {
            all.file(Path::new(&value), "lxc.seccomp.profile", false)?;
        }
        for value in values("lxc.mount.entry") {
            all.mount(value.as_bytes())?;
        }
        for value in values("lxc.mount.fstab") {
            let path = Path::new(&value);
            all.file(path, "lxc.mount.fstab", true)?;
            for line in fs::read(path)
                .unwrap_or_default()
                .split(|byte| *byte == b'\n')
            {
                all.mount(line)?;
            }
        }
        // Disks that the host has mounted in the root file system.
        let rootfs = rootfs.canonicalize()?;
        for mount in mounts::table()? {
            let inside = mount.mount_point.strip_prefix(&rootfs);
            if inside.is_ok_and(|inside| !inside.as_os_str().is_empty())
                && VIRTUAL.iter().all(|kind| mount.fs_type != *kind)
            {
                all.lacks(&mount.mount_point, "mounted there by the host");
            }
        }
        Ok((all.kept, nested))
    }

    /// Adds nested subvolumes that were created since, and therefore are not in the snapshot. Returns true if there are
    /// any.
    pub(crate) fn add_new(&mut self, source: &Subvolume) -> Result<bool> {
        let mut any = false;
        for listed in list(source, Scope::Below)?.subvolumes {
            let path = Bytes::of(&listed.path);
            if self.nested.iter().all(|nested| nested.path != path) {
                let text = "a nested subvolume that was made while the snapshot was taken";
                self.lacks.push(format!("{}: {text}", shown(&listed.path)));
                self.unread.push(path);
                any = true;
            }
        }
        Ok(any)
    }

    /// For a configuration without this data: an older release took the snapshot, or it is incomplete.
    fn unknown(config: &ConfigFile) -> Self {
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

    /// The configuration with this data.
    pub(crate) fn with(&self, config: &[u8]) -> Result<Vec<u8>> {
        let mut text = config.to_vec();
        if !text.is_empty() && !text.ends_with(b"\n") {
            text.push(b'\n');
        }
        text.extend(MARK);
        text.extend(serde_json::to_vec(self)?);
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
            return Ok((text.to_vec(), Self::unknown(&ConfigFile::parse(text))));
        };
        let others = lines.iter().enumerate().filter(|(other, _)| *other != at);
        let config: Vec<u8> = others.flat_map(|(_, line)| *line).copied().collect();
        let wrong = "its line `# backup:` was not written by this program";
        let kept: Self = serde_json::from_slice(line).context(wrong)?;
        ensure!(
            kept.version <= VERSION,
            "a newer release of this program wrote it (format {})",
            kept.version
        );
        Ok((config, kept))
    }

    /// Adapts the paths in a text to the place where the container is restored.
    pub(crate) fn moved(&self, text: &[u8], home: &Path) -> Vec<u8> {
        let rootfs = home.join("rootfs");
        let mut text = with_path_moved(text, &self.rootfs.0, rootfs.as_os_str().as_bytes());
        text = with_path_moved(&text, &self.home.0, home.as_os_str().as_bytes());
        let files = self.files.iter().filter(|file| file.is_gone());
        let directories = self.directories.iter();
        let directories = directories.filter(|path| fs::symlink_metadata(path.path()).is_err());
        for path in directories.chain(files.map(|file| &file.path)) {
            let to = home.join(elsewhere(path.path()));
            text = with_path_moved(&text, &path.0, to.as_os_str().as_bytes());
        }
        text
    }

    /// Writes the saved files into a container's directory, adapted to its final place `home`. Returns remarks for the
    /// operator.
    pub(crate) fn write_files(&self, dir: &Path, home: &Path) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        for file in &self.files {
            let path = file.path.path();
            if path.is_absolute() && !file.is_gone() {
                if fs::read(path).ok().as_ref() != Some(&file.content.0) {
                    notes.push(format!(
                        "{} has changed since the snapshot was taken; it was not changed",
                        shown(path)
                    ));
                }
                continue;
            }
            let place = file.place();
            // The data may come from another machine.
            let inside = place
                .components()
                .all(|part| matches!(part, Component::Normal(_)));
            let own = place.starts_with("rootfs") || place == Path::new("config");
            ensure!(
                inside && !own,
                "{}: not a place for a kept file",
                shown(path)
            );
            let to = dir.join(&place);
            if let Some(parent) = to.parent() {
                files::make_dirs(parent, 0o755)?;
            }
            let content = match file.paths {
                true => self.moved(&file.content.0, home),
                false => file.content.0.clone(),
            };
            files::replace(&to, &content)?;
            let mode = Permissions::from_mode(file.mode & 0o7777);
            let set = lchown(&to, Some(file.uid), Some(file.gid))
                .and_then(|()| fs::set_permissions(&to, mode));
            set.with_context(|| to.display().to_string())?;
            if path.is_absolute() {
                let to = home.join(&place);
                notes.push(format!(
                    "{} is not on this machine; the copy in the snapshot is at {}",
                    shown(path),
                    shown(&to)
                ));
            }
        }
        Ok(notes)
    }

    /// The saved files, such as scripts, that contain the original's directory but are not adapted.
    pub(crate) fn fixed_paths(&self) -> impl Iterator<Item = &Path> {
        let names = |file: &&KeptFile| {
            !file.paths
                && !self.home.0.is_empty()
                && with_path_moved(&file.content.0, &self.home.0, b"") != file.content.0
        };
        self.files.iter().filter(names).map(|file| file.path.path())
    }
}

impl Collector {
    fn nested(&mut self, source: &Subvolume) -> Result<Vec<Subvolume>> {
        let listing = list(source, Scope::Below)?;
        for hidden in listing.unreachable {
            let path = hidden
                .path
                .unwrap_or_else(|| format!("subvolume {}", hidden.id).into());
            self.kept.lacks.push(format!(
                "{}: a nested subvolume that cannot be read: {}",
                shown(&path),
                shown(&hidden.error.to_string())
            ));
            self.kept.unread.push(Bytes::of(&path));
        }
        let mut found = listing.subvolumes;
        // The outer ones first.
        found.sort_by_key(|listed| (listed.path.components().count(), listed.path.clone()));
        let mut sources = Vec::new();
        for (part, listed) in (1..).zip(&found) {
            sources.push(Subvolume::open_by_id(source.as_fd(), listed.info.id)?);
            self.kept.nested.push(Nested {
                path: Bytes::of(&listed.path),
                part,
                read_only: listed.info.access == Access::ReadOnly,
            });
        }
        Ok(sources)
    }

    fn lacks(&mut self, path: &Path, role: &str) {
        let text = format!("{} ({})", shown(path), shown(role));
        if !self.kept.lacks.contains(&text) {
            self.kept.lacks.push(text);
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
        match place(path, &self.home, &self.rootfs) {
            Place::RootFs | Place::Host => Ok(()),
            Place::Elsewhere => self.keep(path, path.to_owned(), role, paths),
            Place::Home(relative) => self.keep(path, relative, role, paths),
        }
    }

    fn keep(&mut self, path: &Path, place: PathBuf, role: &str, paths: bool) -> Result<()> {
        let wrap = || path.display().to_string();
        let stat = match fs::metadata(path) {
            // If it does not exist, the original does not have it either.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            stat => stat.with_context(wrap)?,
        };
        if !stat.is_file() || stat.len() > LARGEST_FILE || self.bytes + stat.len() > LARGEST_SUM {
            self.lacks(path, role);
            return Ok(());
        }
        if !self.seen.insert(place.clone()) || place == Path::new("config") {
            return Ok(());
        }
        let content = fs::read(path).with_context(wrap)?;
        self.bytes += content.len() as u64;
        self.kept.files.push(KeptFile {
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
    fn mount(&mut self, line: &[u8]) -> Result<()> {
        let Some(line) = MountLine::parse(line) else {
            return Ok(());
        };
        if VIRTUAL.iter().any(|kind| kind.as_bytes() == line.kind) {
            return Ok(());
        }
        let role = format!("mounted at {}", line.target.display());
        self.file(&line.source, &role, false)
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
                    if let Place::Elsewhere = place(&path, &self.home, &self.rootfs) {
                        self.kept.directories.push(Bytes::of(&path));
                    }
                    let entries =
                        fs::read_dir(&path).with_context(|| path.display().to_string())?;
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn paths_move_and_others_stay() {
        let kept = Kept {
            home: Bytes(b"/srv/c/app".to_vec()),
            rootfs: Bytes(b"/srv/fs/app".to_vec()),
            ..Kept::default()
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
        let made = kept.moved(text.as_bytes(), Path::new("/new"));
        assert_eq!(String::from_utf8(made).unwrap(), expected);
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

    #[test]
    fn it_is_a_line_of_the_configuration() {
        let kept = Kept {
            version: VERSION,
            home: Bytes(b"/srv/\xff".to_vec()),
            nested: vec![Nested {
                path: Bytes(b"var/a\nb".to_vec()),
                part: 1,
                read_only: true,
            }],
            lacks: vec!["/srv/data (mounted at data)".to_owned()],
            ..Kept::default()
        };
        for config in ["", "lxc.uts.name = a\n", "lxc.uts.name = a"] {
            let text = kept.with(config.as_bytes()).unwrap();
            // For liblxc it is only a comment.
            let items = ConfigFile::parse(&text);
            assert_eq!(items.items().count(), usize::from(!config.is_empty()));
            let (rest, again) = Kept::split(&text).unwrap();
            assert_eq!(again, kept);
            assert_eq!(rest.trim_ascii_end(), config.trim_end().as_bytes());
        }
        let mut edited = kept.with(b"lxc.uts.name = a\n").unwrap();
        edited.extend(b"lxc.uts.name = b\n");
        let (rest, again) = Kept::split(&edited).unwrap();
        assert_eq!(
            (&rest[..], again),
            (&b"lxc.uts.name = a\nlxc.uts.name = b\n"[..], kept)
        );
        let old = b"lxc.rootfs.path = btrfs:/srv/c/app/rootfs\n";
        let (rest, unknown) = Kept::split(old).unwrap();
        assert_eq!(
            (&rest[..], unknown.home.path()),
            (&old[..], Path::new("/srv/c/app"))
        );
        for wrong in [
            "# backup: {",
            "# backup: {\"version\":99,\"home\":\"\",\"rootfs\":\"\"}",
        ] {
            assert!(Kept::split(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn kept_files_stay_inside() {
        let dir = tempfile::tempdir().unwrap();
        for path in [
            "../out",
            "/no/../../../out",
            "a/../../out",
            "config",
            "rootfs/bin/sh",
        ] {
            let file = KeptFile {
                path: Bytes(path.into()),
                mode: 0o755,
                uid: 0,
                gid: 0,
                paths: false,
                content: Bytes(b"x".to_vec()),
            };
            let kept = Kept {
                files: vec![file],
                ..Kept::default()
            };
            assert!(kept.write_files(dir.path(), dir.path()).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn what_is_live() {
        let live = |line: &str| {
            let line = MountLine::parse(line.as_bytes()).unwrap();
            line.is_live(Path::new("/srv/c/app"), Path::new("/srv/c/app/rootfs"))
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
