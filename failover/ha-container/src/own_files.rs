//! The small files that a configuration names: includes, an fstab, a seccomp profile, hooks and mounted files.

mod links;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use confined_fs::{Dir, Flow, Loss, Owner, Step};
use lxc_rs::ConfigFile;
use node_ops::mounts::{self, Mount};
use node_ops::paths::{resolve, resolve_outside};
use node_ops::with_path_moved;

use self::links::{Found, Links};
use crate::error::Result;
use crate::mount::is_virtual;
use crate::usage::{Place, Role, Usage, Used};
use crate::users::Neighbours;

/// The limit for one file, and for all of a container. Larger files are data.
const LARGEST_FILE: u64 = 1 << 20;
const LARGEST_SUM: u64 = 8 << 20;
/// What liblxc keeps in a container's directory, besides its log.
const OF_LIBLXC: [&str; 3] = ["apparmor", "config", "rootfs.dev"];
/// The end of the name of a copy that waits beside the file which it will replace.
pub const WAITING: &str = ".restoring";
const UNNAMED: &str = "saved, but not named by the configuration";

/// A saved file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnFile {
    /// Relative to the container's directory; absolute if it is elsewhere.
    pub path: PathBuf,
    /// Its permissions.
    pub mode: u32,
    /// Its owner; `None` for root.
    pub owner: Option<Owner>,
    /// When it was last modified, if that was saved.
    pub modified: Option<SystemTime>,
    /// It is an include or the fstab.
    pub is_config: bool,
    /// Its content.
    pub content: Vec<u8>,
}

impl OwnFile {
    /// Writes it to `path` in `dir`.
    ///
    /// # Errors
    ///
    /// If that fails.
    pub fn write(&self, dir: &Dir, path: &Path) -> Result<()> {
        dir.replace(path, &self.content, self.mode & 0o777, self.owner)?;
        if let Some(time) = self.modified {
            let inode = dir.inode(path)?;
            let set = inode.open()?.set_modified(time);
            set.map_err(|error| confined_fs::Error::new(inode.path(), error))?;
        }
        Ok(())
    }
}

/// Which files to save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Those in the container's directory, for a snapshot that stays on its store.
    Home,
    /// Also the operator's files in other places, for a backup.
    Host,
}

/// The result of [`save`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Saved {
    /// The files.
    pub files: Vec<OwnFile>,
    /// The included directories outside the container's directory.
    pub directories: Vec<PathBuf>,
    /// What the container uses, and neither these files nor a snapshot of its root file system hold.
    pub omitted: Vec<Loss>,
    /// The mounts of data, each with its path without links: directories and large files, which are `omitted`, and those
    /// of the `files` outside its directory that the container writes to.
    pub data: Vec<(Used, PathBuf)>,
    /// The entries of its directory that nothing uses. If it has hooks of its own, they are `omitted` instead.
    pub unused: Vec<PathBuf>,
}

/// Resolves the symbolic links in a path that only an operator can have made, and leaves those that a container can.
///
/// # Errors
///
/// If the mount table cannot be read.
pub fn resolve_trusted(usage: &Usage, neighbours: &Neighbours, path: &Path) -> Result<PathBuf> {
    Ok(Links::new(&[usage], neighbours, &mounts::table()?).resolve(path))
}

/// Reads the files that a container's configuration names. No link is followed that a container may have made.
///
/// # Errors
///
/// If a file or the mount table cannot be read.
pub fn save(usage: &Usage, neighbours: &Neighbours, reach: Reach) -> Result<Saved> {
    let table = mounts::table()?;
    let links = Links::new(&[usage], neighbours, &table);
    let (mut saved, mut room) = (Saved::default(), LARGEST_SUM);
    for used in usage.paths() {
        let omit = |why: &str| Loss::new(&used.path, format!("{}{why}", purpose(used)));
        let path = match (&used.role, usage.place(used)) {
            (Role::Root | Role::Output, _) | (_, Place::Root | Place::System) => continue,
            (_, Place::Home(path)) if path == Path::new("config") => continue,
            (Role::Mount { writable: true, .. }, Place::Elsewhere) if reach == Reach::Home => {
                saved.omitted.push(omit(""));
                continue;
            }
            (_, Place::Elsewhere) if reach == Reach::Home => continue,
            (Role::ConfigDir, place) => {
                saved
                    .directories
                    .extend((place == Place::Elsewhere).then(|| used.path.clone()));
                continue;
            }
            (_, Place::Home(path)) => path,
            (_, Place::Elsewhere) => used.path.clone(),
        };
        if saved.files.iter().any(|file| file.path == path) {
            continue;
        }
        match links.read(&used.path, LARGEST_FILE.min(room))? {
            // The original does not have it either.
            Found::Nothing => {}
            Found::Other
                if used.role == Role::Command
                    && (path.is_absolute() || path.file_name().is_none()) => {}
            Found::Other | Found::Large => {
                saved.omitted.push(omit(""));
                let real = used.is_mount().then(|| links.resolve(&used.path));
                saved.data.extend(real.map(|real| (used.clone(), real)));
            }
            Found::Link => saved.omitted.push(omit(
                ", behind a symbolic link in a data directory; if you have made that link, name its target instead",
            )),
            Found::File(inode, content) => {
                room -= content.len() as u64;
                if path.is_absolute() && matches!(used.role, Role::Mount { writable: true, .. }) {
                    saved.data.push((used.clone(), links.resolve(&used.path)));
                }
                saved.files.push(OwnFile {
                    path,
                    mode: inode.metadata().mode() & 0o777,
                    owner: Some(inode.owner()),
                    // A manifest cannot hold an earlier time.
                    modified: inode.metadata().modified().ok().filter(|it| *it >= UNIX_EPOCH),
                    is_config: used.role == Role::Config,
                    content,
                });
            }
        }
    }
    saved.omitted.extend(other_file_systems(usage, &table));
    saved.unused = unnamed_entries(usage)?;
    let is_own_hook =
        |used: &Used| used.role == Role::Command && usage.place(used) != Place::System;
    if usage.paths().iter().any(is_own_hook) {
        let why = "not named by the configuration; pass it to the hook that needs it, or move it";
        saved
            .omitted
            .extend(saved.unused.drain(..).map(|path| Loss::new(path, why)));
    }
    let mut seen = BTreeSet::new();
    saved.omitted.retain(|loss| seen.insert(loss.to_string()));
    Ok(saved)
}

/// The entries of the container's directory that its configuration does not name.
fn unnamed_entries(usage: &Usage) -> Result<Vec<PathBuf>> {
    let both = |used: &Used| {
        [
            resolve_outside(&used.path, usage.home()),
            resolve(&used.path),
        ]
    };
    let named = usage.paths().iter().flat_map(both);
    let log = [
        usage.home().file_name().unwrap_or_default(),
        ".log".as_ref(),
    ]
    .join(OsStr::new(""));
    let of_liblxc = OF_LIBLXC.map(OsStr::new).into_iter().chain([&*log]);
    let named: Vec<_> = named
        .chain(of_liblxc.map(|name| usage.home().join(name)))
        .collect();
    let mut unnamed = Vec::new();
    Dir::open(usage.home())?.walk(|entry| -> confined_fs::Result<Flow> {
        let path = usage.home().join(entry.path);
        // Hidden entries are those of liblxc and of our own steps.
        let name = entry.path.as_os_str().as_encoded_bytes();
        let is_hidden = name.starts_with(b".") || name.ends_with(WAITING.as_bytes());
        if entry.step == Step::Leave || is_hidden || named.contains(&path) {
            return Ok(Flow::Skip);
        }
        if named.iter().any(|named| named.starts_with(&path)) {
            return Ok(Flow::Continue);
        }
        unnamed.push(path);
        Ok(Flow::Skip)
    })?;
    Ok(unnamed)
}

fn purpose(used: &Used) -> String {
    match &used.role {
        Role::Mount { target, .. } => format!("mounted at {}", target.display()),
        _ => used.key.clone(),
    }
}

/// Network shares, and what the host has mounted in the root file system.
fn other_file_systems(usage: &Usage, table: &[Mount]) -> Vec<Loss> {
    let shares = usage.mounts().iter().filter(|mount| mount.is_share());
    let mut all: Vec<_> = shares
        .map(|mount| {
            Loss::new(
                &mount.target,
                format!("a mount of type {}", mount.kind.display()),
            )
        })
        .collect();
    if let Some(rootfs) = usage.rootfs().map(|rootfs| resolve(&rootfs.path)) {
        let inside =
            |mount: &&Mount| mount.mount_point.starts_with(&rootfs) && mount.mount_point != rootfs;
        let disks = table
            .iter()
            .filter(inside)
            .filter(|mount| !is_virtual(&mount.fs_type));
        all.extend(disks.map(|mount| Loss::new(&mount.mount_point, "mounted there by the host")));
    }
    all
}

/// Writes files into `dir`, the directory of a new container that will be at `home`. Only those that `config` names are
/// written, there or, through an include of the host, in the directory of the `original`. The others are returned, with
/// what the container then uses.
///
/// # Errors
///
/// If a file cannot be written.
pub fn install(
    dir: &Dir,
    (home, original): (&Path, &Path),
    config: &ConfigFile,
    files: &[OwnFile],
) -> Result<(Usage, Vec<Loss>)> {
    let usage = with_files(home, config, files);
    let (named, mut left_out) = (named(&usage, original), Vec::new());
    for file in files {
        match named.contains(&file.path) {
            true => file.write(dir, &file.path)?,
            false => left_out.push(Loss::new(home.join(&file.path), UNNAMED)),
        }
    }
    for used in usage.paths() {
        let needed = match (&used.role, usage.place(used)) {
            (Role::Output, Place::Home(log)) => log.parent().map(Path::to_owned),
            (Role::ConfigDir, Place::Home(includes)) => Some(includes),
            _ => None,
        };
        if let Some(needed) = needed {
            dir.create_dirs(needed, 0o755)?;
        }
    }
    Ok((usage, left_out))
}

/// The changes to a container's own files that bring back those of a snapshot.
#[derive(Debug)]
#[non_exhaustive]
pub struct Rollback {
    /// What the container uses afterwards.
    pub usage: Usage,
    /// The paths in its directory that change, each with its new file, or with none if it is deleted.
    pub changes: Vec<(PathBuf, Option<OwnFile>)>,
    /// The files that differ from the snapshot, but must stay as they are.
    pub left_out: Vec<Loss>,
}

impl Rollback {
    /// Compares the `files` of a snapshot with this `config` to the container as it is `now`.
    ///
    /// A file is overwritten only if a snapshot taken now holds it, and no other container names it. Files in mounted
    /// directories are left out. A file that was added to an included directory is deleted on the
    /// same conditions, if the snapshot `has_directories`; those of release 0.2.1 do not.
    ///
    /// # Errors
    ///
    /// If a file or the mount table cannot be read.
    pub fn plan(
        now: &Usage,
        neighbours: &Neighbours,
        config: &ConfigFile,
        files: &[OwnFile],
        has_directories: bool,
    ) -> Result<Self> {
        let without = |emptied: &BTreeSet<PathBuf>| {
            let saved = files
                .iter()
                .map(|file| (file.path.as_path(), &file.content[..]));
            let empty = emptied.iter().map(|path| (path.as_path(), &b""[..]));
            Usage::with_files(now.home(), config, empty.chain(saved))
        };
        // Files that were added to an included directory have no say in what the snapshot uses.
        let then = without(&listed_includes(&without(&BTreeSet::new())));
        let links = Links::new(&[now, &then], neighbours, &mounts::table()?);
        let mounted = [now, &then]
            .into_iter()
            .flat_map(Usage::paths)
            .filter(|used| used.is_mount());
        let mounted: Vec<_> = mounted.map(|used| links.resolve(&used.path)).collect();
        let (named, saved) = (
            named(&then, now.home()),
            save(now, neighbours, Reach::Home)?,
        );
        let is_saved = |path: &Path| saved.files.iter().any(|file| file.path == path);
        let mut plan = Self {
            usage: then,
            changes: Vec::new(),
            left_out: Vec::new(),
        };
        for file in files {
            let path = now.home().join(&file.path);
            let (real, found) = (links.resolve(&path), links.read(&path, LARGEST_FILE)?);
            let is_missing = matches!(found, Found::Nothing);
            let is_data = |source: &PathBuf| real.starts_with(source) && real != *source;
            let is_same = matches!(&found, Found::File(inode, content)
                if *content == file.content && inode.metadata().mode() & 0o777 == file.mode & 0o777);
            // A container that still runs may yet change a file that it mounts.
            if is_same && !mounted.contains(&real) || mounted.iter().any(is_data) {
                continue;
            }
            let is_saved = is_saved(&file.path) || saved.data.iter().any(|(_, it)| *it == real);
            let sharing = neighbours.sharing(&real);
            let why = match (real.strip_prefix(now.home()), sharing.first()) {
                _ if !named.contains(&file.path) => UNNAMED.to_owned(),
                (Err(_), _) => "a link to a file outside the container's directory".to_owned(),
                (_, Some(user)) if !is_missing => format!("unchanged, because {user}"),
                _ if !is_saved && !is_missing => {
                    "unchanged, because its present content is in no snapshot".to_owned()
                }
                (Ok(target), _) => {
                    plan.changes.push((target.to_owned(), Some(file.clone())));
                    continue;
                }
            };
            plan.left_out
                .extend((!is_same).then(|| Loss::new(path, why)));
        }
        let mut added = BTreeSet::new();
        for path in listed_includes(&plan.usage) {
            let at = now.home().join(&path);
            let is_own =
                has_directories && links.resolve(&at) == at && neighbours.sharing(&at).is_empty();
            if files.iter().any(|file| file.path == path) {
                continue;
            }
            match is_own && is_saved(&path) {
                true => _ = added.insert(path),
                false => plan.left_out.push(Loss::new(
                    at,
                    "still included, although the snapshot does not have it",
                )),
            }
        }
        plan.usage = without(&added);
        plan.changes
            .extend(added.into_iter().map(|path| (path, None)));
        Ok(plan)
    }
}

/// Changes the paths in a configuration to those of a copy.
#[derive(Debug)]
pub struct Relocation(Vec<(PathBuf, PathBuf)>);

impl Relocation {
    /// From this root file system and these spellings of a container's directory to the directory `to`.
    pub fn new(rootfs: &Path, homes: impl IntoIterator<Item = PathBuf>, to: &Path) -> Self {
        let homes = homes.into_iter().map(|home| (home, to.to_owned()));
        Self(
            [(rootfs.to_owned(), to.join("rootfs"))]
                .into_iter()
                .chain(homes)
                .collect(),
        )
    }

    /// Moves one more path.
    pub fn add(&mut self, from: PathBuf, to: PathBuf) {
        self.0.push((from, to));
    }

    /// The text with its paths changed.
    #[must_use]
    pub fn apply(&self, text: &[u8]) -> Vec<u8> {
        self.0.iter().fold(text.to_vec(), |text, (from, to)| {
            with_path_moved(
                &text,
                from.as_os_str().as_encoded_bytes(),
                to.as_os_str().as_encoded_bytes(),
            )
        })
    }
}

/// The files in the container's directory that are included because their directory is.
fn listed_includes(usage: &Usage) -> BTreeSet<PathBuf> {
    let with = |role: Role| usage.paths().iter().filter(move |used| used.role == role);
    let is_listed =
        |file: &&Used| with(Role::ConfigDir).any(|dir| file.path.parent() == Some(&dir.path));
    let places = with(Role::Config)
        .filter(is_listed)
        .map(|file| usage.place(file));
    places
        .filter_map(|place| match place {
            Place::Home(path) => Some(path),
            _ => None,
        })
        .collect()
}

fn with_files(home: &Path, config: &ConfigFile, files: &[OwnFile]) -> Usage {
    let files = files
        .iter()
        .map(|file| (file.path.as_path(), &file.content[..]));
    Usage::with_files(home, config, files)
}

/// The files in the container's directory that a snapshot may hold. Release 0.2.1 also saved files that a container had
/// named, and a backup may come from anywhere.
fn named(usage: &Usage, original: &Path) -> BTreeSet<PathBuf> {
    let files = usage
        .paths()
        .iter()
        .filter(|used| !matches!(used.role, Role::Root | Role::Output | Role::ConfigDir));
    let own = files.filter_map(|used| match usage.place(used) {
        Place::Home(path) => Some(path),
        Place::Elsewhere => Some(used.path.strip_prefix(original).ok()?.to_owned()),
        _ => None,
    });
    let is_reserved = |path: &PathBuf| {
        path.starts_with("config") || path.starts_with("rootfs") || path.file_name().is_none()
    };
    own.filter(|path| !is_reserved(path)).collect()
}
