//! Freezes containers for a snapshot, and creates containers from snapshots.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use btrfs_ops::{
    Access, DeleteOptions, Freeze, GroupSnapshot, Member, ReceiveOptions, SendOptions, Subvolume,
    delete_nested, filesystem_info, receive, snapshot_group,
};
use lxc_rs::{
    AttachCommand, ConfigFile, Container, ContainerName, ErrorKind, LxcPath, StartOptions,
    State as Running,
};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use node_ops::{files, shown, shown_lines};
use serde_json::json;

use crate::cli::What;
use crate::frozen::{self, Frozen};
use crate::kept::{Kept, MountLine};
use crate::report::{self, Report};
use crate::store::{self, Entry, State};
use crate::unfinished::{self, Unfinished};

/// Freezes running containers.
struct Freezer<'a> {
    containers: Vec<&'a Container>,
    /// The number of them that may be frozen.
    reached: usize,
    /// Allows a later run to thaw them if this one is killed.
    note: &'a mut Frozen,
    deadline: Duration,
}

type Hook = Result<(), Box<dyn std::error::Error + Send + Sync>>;

impl Freeze for Freezer<'_> {
    fn freeze(&mut self) -> Hook {
        if self.containers.is_empty() {
            return Ok(());
        }
        self.note.begin(&self.containers)?;
        for container in &self.containers {
            self.reached += 1;
            container.freeze(self.deadline)?.done()?;
        }
        Ok(())
    }

    fn thaw(&mut self) -> Hook {
        let mut result = Ok(());
        for container in &self.containers[..self.reached] {
            if let Err(error) = frozen::thaw(container, self.deadline) {
                result = Err(error.into());
            }
        }
        if result.is_ok() {
            self.note.end()?;
        }
        // If this fails, the note stays, and a later run tries again.
        self.note.let_signals_in();
        result
    }
}

/// One container of a snapshot.
struct Taken {
    name: String,
    source: Subvolume,
    /// Subvolumes nested in it; the numbers of their parts are in `kept`.
    nested: Vec<Subvolume>,
    directory: PathBuf,
    parent: File,
    config: Vec<u8>,
    kept: Kept,
    /// How its processes are handled.
    how: How,
    container: Container,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum How {
    Frozen,
    FrozenBefore,
    Stopped,
    NotFrozen,
}

/// Why a container is skipped.
enum Left {
    /// Its root file system is not a subvolume, so no snapshot is possible.
    Other,
    /// Something is wrong with it.
    Failed(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Left {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

fn look_at(path: &LxcPath, name: &str, into: &Path, freeze: bool) -> Result<Taken, Left> {
    let container = match Container::locate(path, name) {
        Err(error) if error.kind() == ErrorKind::NotDefined => {
            let text = format!(
                "container {}: {} has no container of this name; those there: {}",
                shown(name),
                shown(path.as_path()),
                listed(path)
            );
            return Err(Left::Failed(anyhow::anyhow!(text)));
        }
        opened => opened?,
    };
    let rootfs = container.rootfs()?.filter(|rootfs| rootfs.is_subvolume());
    let rootfs = rootfs.ok_or(Left::Other)?;
    let source = Subvolume::open(&rootfs.path)?;
    let directory = store::container_dir(into, name)?;
    // No other run is active: this one has the lock.
    store::clear_orphans(&directory, true)?;
    let parent = File::open(&directory).with_context(|| directory.display().to_string())?;
    let config = fs::read(container.config_file())
        .with_context(|| container.config_file().display().to_string())?;
    let (kept, nested) = Kept::of(&container, &rootfs.path, &source)?;
    let how = match container.state()? {
        state if !state.is_up() => How::Stopped,
        // Another program has frozen it, and will thaw it.
        Running::Frozen => How::FrozenBefore,
        _ if freeze => How::Frozen,
        _ => How::NotFrozen,
    };
    Ok(Taken {
        name: name.to_owned(),
        source,
        nested,
        directory,
        parent,
        config,
        kept,
        how,
        container,
    })
}

pub(crate) fn snapshot(
    names: &[String],
    lxcpath: &Path,
    into: &Path,
    freeze: bool,
    deadline: Duration,
) -> Result<Report> {
    let path = opened(lxcpath)?;
    store::on_btrfs(
        into,
        "--into names a directory on the file system of the containers",
    )?;
    // Before the states are read: this thaws what a killed run has left frozen.
    let mut note = Frozen::take(deadline)?;
    unfinished::clear(lxcpath)?;
    let named = !names.is_empty();
    let (mut taken, mut left_out, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    let names = if named {
        names.to_vec()
    } else {
        for name in lxc_rs::unaddressable(&path)? {
            failed.push(format!(
                "{}: liblxc does not support this name; rename its directory",
                shown(Path::new(&name))
            ));
        }
        let names = lxc_rs::names(&path)?.into_iter();
        names.map(|name| name.to_string()).collect()
    };
    let stamp = free_stamp(&names, into);
    for name in names {
        match look_at(&path, &name, into, freeze) {
            Ok(one) => taken.push(one),
            Err(Left::Other) if named => failed.push(format!(
                "container {}: its root file system is not a Btrfs subvolume, so no snapshot of it can be taken",
                shown(&name)
            )),
            Err(Left::Other) => left_out.push(name),
            Err(Left::Failed(error)) => failed.push(format!("{}: {error:#}", shown(&name))),
        }
    }
    if taken.is_empty() {
        ensure!(
            !failed.is_empty(),
            "{}: no container there has a Btrfs subvolume as root file system, so there is nothing to take a snapshot of",
            shown(lxcpath)
        );
        bail!(failed.join("\n"));
    }
    let all: Vec<_> = taken.iter().collect();
    let mut made = Vec::new();
    match take(&all, &stamp, &mut note, deadline) {
        Ok(group) => made.push((all, group)),
        // If the snapshots exist, only thawing failed.
        Err(error) if all.len() == 1 || all.iter().any(|one| one.is_there(&stamp)) => {
            return Err(error);
        }
        // A container that fails must not prevent snapshots of the others.
        Err(_) => {
            for one in all {
                match take(&[one], &stamp, &mut note, deadline) {
                    Ok(group) => made.push((vec![one], group)),
                    Err(error) => failed.push(format!("{}: {error:#}", shown(&one.name))),
                }
            }
            if made.is_empty() {
                bail!(failed.join("\n"));
            }
        }
    }
    let (mut text, mut names, mut lacks) = (Vec::new(), Vec::new(), BTreeMap::new());
    let (mut frozen, mut nested) = (0, 0);
    for (all, group) in &made {
        for one in all {
            let missing = one.finished(&stamp)?;
            let how = match one.how {
                How::Frozen => format!("frozen for {:.0} ms", group.frozen.as_secs_f64() * 1000.0),
                How::FrozenBefore => "frozen before, and still frozen".to_owned(),
                How::Stopped => "it does not run".to_owned(),
                How::NotFrozen => "not frozen".to_owned(),
            };
            let with = match one.nested.len() {
                0 => String::new(),
                count => format!(" with {}", report::count(count, "nested subvolume")),
            };
            text.push(format!(
                "{}: snapshot {stamp}{with}, {how}",
                shown(&one.name)
            ));
            text.extend(report::not_in_it(&one.name, &missing));
            if !missing.is_empty() {
                lacks.insert(&one.name, missing);
            }
            names.push(&one.name);
            frozen += usize::from(one.how == How::Frozen);
            nested += one.nested.len();
        }
    }
    for name in &left_out {
        text.push(format!(
            "{}: LEFT OUT, its root file system is not a Btrfs subvolume",
            shown(name)
        ));
    }
    for error in &failed {
        text.push(format!("LEFT OUT: {}", shown_lines(error)));
        tools::complain(&format!("backup: {}", shown_lines(error)));
    }
    let frozen_ms = made
        .iter()
        .map(|(_, group)| group.frozen.as_secs_f64() * 1000.0)
        .fold(0.0, f64::max);
    let transactions: Vec<_> = made
        .iter()
        .flat_map(|(_, group)| &group.transactions)
        .collect();
    let json = json!({
        "snapshot": stamp,
        "containers": names,
        "nested": nested,
        "left_out": left_out,
        "failed": failed,
        "not_in_it": lacks,
        "frozen": frozen,
        "frozen_ms": frozen_ms,
        "transactions": transactions,
        "single_transaction": transactions.windows(2).all(|pair| pair[0] == pair[1]),
    });
    let incomplete = !lacks.is_empty() || !left_out.is_empty();
    let mut report = Report::new(json, text);
    report.bad = !failed.is_empty();
    report.incomplete = incomplete;
    Ok(report)
}

/// A name that no snapshot of these containers has. Names contain the time in seconds: directly after another run this
/// may have to wait for the next second.
fn free_stamp(names: &[String], into: &Path) -> String {
    loop {
        let stamp = store::name_of(jiff::Timestamp::now());
        let taken = |name: &String| into.join(name).join(&stamp).exists();
        if !names.iter().any(taken) {
            return stamp;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Takes snapshots of containers at one moment: of all of them, or of none.
fn take(
    containers: &[&Taken],
    stamp: &str,
    note: &mut Frozen,
    deadline: Duration,
) -> Result<GroupSnapshot> {
    let taken = take_with_configs(containers, stamp, note, deadline);
    if taken.is_err() {
        for one in containers {
            store::drop_config(&one.directory.join(stamp));
        }
    }
    taken
}

fn take_with_configs(
    containers: &[&Taken],
    stamp: &str,
    note: &mut Frozen,
    deadline: Duration,
) -> Result<GroupSnapshot> {
    let mut members = Vec::new();
    for one in containers {
        // Written before the snapshots: every snapshot must have its configuration.
        store::write_config(&one.directory.join(stamp), &one.kept.with(&one.config)?)?;
        let parts = one.kept.nested.iter().map(|nested| nested.part);
        let parts = parts.map(|part| store::part_name(stamp, part));
        let nested = one.nested.iter().zip(parts);
        let all = nested.chain([(&one.source, stamp.to_owned())]);
        members.extend(all.map(|(source, name)| Member {
            source,
            parent: one.parent.as_fd(),
            name: name.into(),
        }));
    }
    let running = containers.iter().filter(|one| one.how == How::Frozen);
    let mut freezer = Freezer {
        containers: running.map(|one| &one.container).collect(),
        reached: 0,
        note,
        deadline,
    };
    Ok(snapshot_group(&members, Access::ReadOnly, &mut freezer)?)
}

impl Taken {
    fn is_there(&self, stamp: &str) -> bool {
        self.directory.join(stamp).exists()
    }

    /// The missing parts of the new snapshot, including nested subvolumes that were created after the search for them.
    fn finished(&self, stamp: &str) -> Result<Vec<String>> {
        let mut kept = self.kept.clone();
        if kept.add_new(&self.source)? {
            store::write_config(&self.directory.join(stamp), &kept.with(&self.config)?)?;
        }
        Ok(kept.lacks)
    }
}

/// An existing lxcpath.
fn opened(lxcpath: &Path) -> Result<LxcPath> {
    ensure!(
        lxcpath.is_dir(),
        "{}: no such directory; --lxcpath names the directory with the containers",
        shown(lxcpath)
    );
    Ok(LxcPath::new(lxcpath)?)
}

/// The lxcpath for restored containers.
fn restores_into(lxcpath: &Path) -> Result<LxcPath> {
    let opened = opened(lxcpath)?;
    let instead = "a container is restored as a subvolume: name an --lxcpath on one";
    store::on_btrfs(lxcpath, instead)?;
    Ok(opened)
}

/// The containers of an lxcpath, for a message.
fn listed(lxcpath: &LxcPath) -> String {
    let names = lxc_rs::names(lxcpath).unwrap_or_default();
    let names: Vec<_> = names.iter().map(ContainerName::as_str).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

/// The selected snapshot, and all existing ones; by default the newest complete one.
fn chosen(what: &What) -> Result<(PathBuf, Vec<Entry>, Entry)> {
    let all = store::entries_of(&what.source.from, &what.container)?;
    let dir = what.source.from.join(&what.container);
    let entry = match &what.source.snapshot {
        Some(name) => all.iter().find(|entry| entry.name == *name),
        None => all.iter().rfind(|entry| entry.trouble().is_none()),
    };
    let entry = entry.cloned().with_context(|| {
        let name = what
            .source
            .snapshot
            .as_deref()
            .unwrap_or("any complete one");
        let names: Vec<_> = all.iter().map(|entry| entry.name.as_str()).collect();
        format!(
            "{}: no such snapshot: {}; those there: {}",
            shown(&dir),
            shown(name),
            names.join(", ")
        )
    })?;
    if let Some(trouble) = entry.trouble() {
        bail!(
            "{}/{}: it cannot be restored: {trouble}",
            shown(&dir),
            entry.name
        );
    }
    Ok((dir, all, entry))
}

/// A container that was created from a snapshot.
struct Made {
    place: Unfinished,
    snapshot: String,
    /// The missing parts.
    lacks: Vec<String>,
    /// Differences from the original, and remarks for the operator.
    notes: Vec<String>,
}

impl Made {
    /// Adds both to a report.
    fn say(&self, container: &str, report: &mut Report) {
        report
            .text
            .extend(report::not_in_it(container, &self.lacks));
        let notes = self.notes.iter();
        report
            .text
            .extend(notes.map(|note| format!("{}: {note}", shown(container))));
        report.json["not_in_it"] = json!(self.lacks);
        report.json["notes"] = json!(self.notes);
        report.incomplete = !self.lacks.is_empty();
    }
}

/// Creates the container in a separate directory.
fn make(what: &What, name: &ContainerName, throw_away: bool) -> Result<Made> {
    let (dir, all, entry) = chosen(what)?;
    let (config, kept) = store::kept(&dir, &entry.name)?;
    let place = Unfinished::begin(&what.source.lxcpath, name)?;
    let making = Making {
        place: &place,
        dir: &dir,
        all: &all,
        entry: &entry,
        what,
        name,
        kept: &kept,
        throw_away,
    };
    let mut notes = Vec::new();
    let newer = all
        .iter()
        .rev()
        .take_while(|other| other.name != entry.name);
    if what.source.snapshot.is_none() {
        for other in newer.filter(|other| !other.is_absent()) {
            notes.push(format!(
                "the newer snapshot {} is incomplete and was skipped",
                other.name
            ));
        }
    }
    let filled = making
        .file_systems()
        .and_then(|()| making.configure(&config));
    match filled {
        Ok(more) => {
            notes.extend(more);
            Ok(Made {
                place,
                snapshot: entry.name,
                lacks: kept.lacks.clone(),
                notes,
            })
        }
        Err(error) => match place.remove() {
            Ok(()) => Err(error),
            Err(left) => {
                Err(error.context(format!("a part of the new container remains: {left:#}")))
            }
        },
    }
}

/// A container that is being created from a snapshot.
struct Making<'a> {
    place: &'a Unfinished,
    /// The directory with the snapshots, all snapshots in it, and the one to restore.
    dir: &'a Path,
    all: &'a [Entry],
    entry: &'a Entry,
    what: &'a What,
    name: &'a ContainerName,
    kept: &'a Kept,
    throw_away: bool,
}

/// The beginning of the names of temporarily received subvolumes.
const RECEIVED: &str = "received.";

impl Making<'_> {
    /// Creates the root file system and the subvolumes nested in it.
    fn file_systems(&self) -> Result<()> {
        let home = self.place.home();
        // As liblxc creates it.
        files::make_dir(&home, 0o770)?.done()?;
        let fd = File::open(&home)?;
        let copy =
            |name: &str, state: &State, into: BorrowedFd<'_>, as_name: &OsStr| -> Result<()> {
                let source = self.source(&fd, name, state)?;
                source.snapshot(into, as_name, Access::ReadWrite)?;
                Ok(())
            };
        copy(
            &self.entry.name,
            &self.entry.state,
            fd.as_fd(),
            "rootfs".as_ref(),
        )?;
        let rootfs = File::open(home.join("rootfs"))?;
        if rootfs.metadata()?.uid() != 0 {
            // The root user of an unprivileged container must be able to enter it.
            fs::set_permissions(&home, Permissions::from_mode(0o711))?;
        }
        for nested in &self.kept.nested {
            let part = self
                .entry
                .parts
                .iter()
                .find(|part| part.part == nested.part);
            let part = part.with_context(|| format!("part {} is missing", nested.part))?;
            let (directory, name) = empty_place(&rootfs, nested.path.path())?;
            let of = store::part_name(&self.entry.name, nested.part);
            copy(&of, &part.state, directory.as_fd(), name)?;
        }
        // In their place the snapshot has an empty directory that cannot be written to.
        for path in &self.kept.unread {
            let (directory, name) = empty_place(&rootfs, path.path())?;
            mkdirat(&directory, name, Mode::from_bits_truncate(0o755))
                .with_context(|| path.path().display().to_string())?;
        }
        // The inner ones first, because nothing can be changed in a read-only subvolume.
        for nested in self
            .kept
            .nested
            .iter()
            .rev()
            .filter(|nested| nested.read_only)
        {
            let fd = below(&rootfs, nested.path.path())?;
            Subvolume::from_fd(fd)?.make_read_only()?;
        }
        for left in fs::read_dir(&home)? {
            let left = left?.file_name();
            if left.to_string_lossy().starts_with(RECEIVED) {
                delete_nested(&fd, left, &DeleteOptions::new())?;
            }
        }
        Ok(())
    }

    /// A read-only subvolume of this file system with the content of one of the snapshot's subvolumes.
    fn source(&self, home: &File, name: &str, state: &State) -> Result<Subvolume> {
        let received = |name: &str| format!("{RECEIVED}{name}");
        let take = |stream: &mut dyn Read, name: &str| -> Result<Subvolume> {
            receive(home, stream, &ReceiveOptions::new().name(received(name)))?;
            Ok(Subvolume::open(self.place.home().join(received(name)))?)
        };
        match state {
            State::Subvolume(_) => {
                let source = Subvolume::open(self.dir.join(name))?;
                if filesystem_info(&source)?.fsid == filesystem_info(home)?.fsid {
                    return Ok(source);
                }
                let send = |options: &_| take(&mut source.send(options)?, name);
                crate::bar::sending(name, &source, SendOptions::new(), send)
            }
            State::Stream { .. } => {
                for step in store::chain(self.all, name)? {
                    // Another part may need it, too.
                    if self.place.home().join(received(&step)).exists() {
                        continue;
                    }
                    let path = store::stream_path(self.dir, &step);
                    let wrap = || path.display().to_string();
                    let file = File::open(&path).with_context(wrap)?;
                    take(&mut crate::bar::reading_file(&step, file), &step).with_context(wrap)?;
                }
                Ok(Subvolume::open(self.place.home().join(received(name)))?)
            }
            State::Bad { error } => bail!("{error}"),
            State::Absent => bail!("{name}: it is not there"),
        }
    }

    /// Writes the configuration, and the files that were saved with it. Returns remarks for the operator.
    fn configure(&self, config: &[u8]) -> Result<Vec<String>> {
        let home = self.place.home();
        // The directory where it will be started: its final one, or the temporary one of a test.
        let there = if self.throw_away {
            home.clone()
        } else {
            LxcPath::new(&self.what.source.lxcpath)?.container_dir(self.name)
        };
        let mut notes = self.kept.write_files(&home, &there)?;
        let mut config = ConfigFile::parse(&self.kept.moved(config, &there));
        // The last value counts, also over included ones.
        let last = |config: &mut ConfigFile, key: &str, value: &OsStr| {
            config.remove(key);
            config.push(key, value);
        };
        let rootfs = format!("btrfs:{}", there.join("rootfs").display());
        last(&mut config, "lxc.rootfs.path", rootfs.as_ref());
        last(&mut config, "lxc.uts.name", self.name.as_str().as_ref());
        if self.throw_away {
            // It must not answer for the original container.
            let nets: Vec<_> = config
                .items()
                .map(|item| item.key.to_owned())
                .filter(|key| key == "lxc.net" || key.starts_with("lxc.net."))
                .collect();
            for key in nets {
                config.remove(&key);
            }
            config.push("lxc.net", "");
            config.push("lxc.net.0.type", "empty");
            // Nor use the network of the host, or of another container.
            for which in ["keep", "clone", "share.net"] {
                last(&mut config, &format!("lxc.namespace.{which}"), "".as_ref());
            }
            last(&mut config, "lxc.start.auto", "0".as_ref());
        }
        let file = home.join("config");
        config.write(&file)?;
        let fixed = self.kept.fixed_paths().map(|path| {
            format!(
                "{} names the directory of {}; look at it",
                shown(path),
                shown(&self.what.container)
            )
        });
        notes.extend(fixed);
        let lxcpath = LxcPath::new(self.place.lxcpath())?;
        let opened = match Container::open(&lxcpath, self.name) {
            Ok(opened) => opened,
            Err(error) => {
                notes.push(format!(
                    "liblxc does not load its configuration: {}",
                    shown(&error.to_string())
                ));
                return Ok(notes);
            }
        };
        if self.throw_away {
            notes.extend(self.without_live_mounts(&opened, &mut config)?);
        } else if self.name.as_str() != self.what.container {
            notes.extend(self.beside_the_original(&opened, &mut config, last)?);
            notes.extend(self.shared_mounts(&opened, &there));
        }
        config.write(&file)?;
        Ok(notes)
    }

    /// For the copy in a restore test: nothing of this host that belongs to the original is mounted into it.
    fn without_live_mounts(
        &self,
        opened: &Container,
        config: &mut ConfigFile,
    ) -> Result<Vec<String>> {
        let home = self.place.home();
        let rootfs = home.join("rootfs");
        let mut dropped = Vec::new();
        let mut keeps = |line: &[u8]| match MountLine::parse(line) {
            Some(mount) if mount.is_live(&home, &rootfs) || mount.is_missing(&home) => {
                dropped.push(mount.source().display().to_string());
                false
            }
            _ => true,
        };
        let entries = opened.config_list("lxc.mount.entry").unwrap_or_default();
        let kept: Vec<_> = entries
            .iter()
            .filter(|entry| keeps(entry.as_bytes()))
            .collect();
        if kept.len() < entries.len() {
            config.remove("lxc.mount.entry");
            // Also those of included files.
            config.push("lxc.mount.entry", "");
            for entry in kept {
                config.push("lxc.mount.entry", entry);
            }
        }
        if let Some(fstab) = opened.config_item("lxc.mount.fstab").ok().flatten() {
            let text = fs::read(&fstab).unwrap_or_default();
            let lines = text.split_inclusive(|byte| *byte == b'\n');
            let kept: Vec<u8> = lines
                .filter(|line| keeps(line))
                .flatten()
                .copied()
                .collect();
            let tried = home.join("fstab.tried");
            files::replace(&tried, &kept)?;
            config.remove("lxc.mount.fstab");
            config.push("lxc.mount.fstab", &tried);
        }
        let note = format!(
            "not mounted during the test: {}",
            shown(&dropped.join(", "))
        );
        Ok((!dropped.is_empty()).then_some(note).into_iter().collect())
    }

    /// For a copy under another name in the directory `there`: its mounts from this host that belong to the original.
    fn shared_mounts(&self, opened: &Container, there: &Path) -> Option<String> {
        let mut lines = opened.config_list("lxc.mount.entry").unwrap_or_default();
        if let Some(fstab) = opened.config_item("lxc.mount.fstab").ok().flatten() {
            // It is not in its final directory yet.
            let fstab = match Path::new(&fstab).strip_prefix(there) {
                Ok(inside) => self.place.home().join(inside),
                Err(_) => fstab.into(),
            };
            let text = fs::read(fstab).unwrap_or_default();
            let own = text.split(|byte| *byte == b'\n');
            lines.extend(own.map(|line| OsStr::from_bytes(line).to_owned()));
        }
        let mounts = lines
            .iter()
            .filter_map(|line| MountLine::parse(line.as_bytes()));
        let live = mounts.filter(|mount| mount.is_live(there, &there.join("rootfs")));
        let sources: Vec<_> = live
            .map(|mount| shown(mount.source()).to_string())
            .collect();
        (!sources.is_empty()).then(|| {
            format!(
                "it has the same mounts as {}: {}; give it its own data before both run",
                shown(&self.what.container),
                sources.join(", ")
            )
        })
    }

    /// For a copy under another name: removes the hardware address and the interface names of the original, and its
    /// start at boot.
    fn beside_the_original(
        &self,
        opened: &Container,
        config: &mut ConfigFile,
        last: impl Fn(&mut ConfigFile, &str, &OsStr),
    ) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        let of = shown(&self.what.container);
        // `None` also if there is no such network.
        let value = |key: &str| opened.config_item(key).ok().flatten();
        let mut addresses = Vec::new();
        let (mut hardware, mut pairs) = (0, 0);
        // More than liblxc uses in practice; the numbers may have gaps.
        for number in 0..100 {
            let key = |what: &str| format!("lxc.net.{number}.{what}");
            let Some(kind) = value(&key("type")) else {
                continue;
            };
            if kind == "phys" {
                let link = value(&key("link")).unwrap_or_default();
                notes.push(format!(
                    "it takes the interface {} of the host, as {of} does (lxc.net.{number}.type = phys)",
                    shown(&link)
                ));
            }
            if value(&key("hwaddr")).is_some() {
                last(config, &key("hwaddr"), hardware_address().as_ref());
                hardware += 1;
            }
            if value(&key("veth.pair")).is_some() {
                last(config, &key("veth.pair"), interface().as_ref());
                pairs += 1;
            }
            for what in ["ipv4.address", "ipv6.address"] {
                let found = opened.config_list(&key(what)).unwrap_or_default();
                addresses.extend(found.iter().map(|address| shown(address).to_string()));
            }
        }
        if hardware > 0 {
            notes.push("it has its own hardware addresses".to_owned());
        }
        if pairs > 0 {
            notes.push(
                "its interfaces on the host have their own names (lxc.net.*.veth.pair)".to_owned(),
            );
        }
        if !addresses.is_empty() {
            notes.push(format!(
                "it has the IP addresses of {of}: {}; give it others before both run",
                addresses.join(", ")
            ));
        }
        if value("lxc.start.auto").is_some_and(|auto| auto != "0") {
            last(config, "lxc.start.auto", "0".as_ref());
            notes.push(format!(
                "it does not start at boot, as {of} does (lxc.start.auto)"
            ));
        }
        Ok(notes)
    }
}

/// Returns random bytes.
fn random() -> [u8; 8] {
    // Each new state gets random keys from the kernel.
    RandomState::new().build_hasher().finish().to_ne_bytes()
}

/// An address in the range that LXC uses.
fn hardware_address() -> String {
    let [a, b, c, ..] = random();
    format!("00:16:3e:{a:02x}:{b:02x}:{c:02x}")
}

/// A name for an interface, of the kind that LXC makes.
fn interface() -> String {
    let [a, b, c, ..] = random();
    format!("veth{a:02x}{b:02x}{c:02x}")
}

/// Opens a directory below `root` without following links, which the container may have created.
fn below(root: &File, path: &Path) -> Result<OwnedFd> {
    let resolve = ResolveFlag::RESOLVE_BENEATH
        | ResolveFlag::RESOLVE_NO_SYMLINKS
        | ResolveFlag::RESOLVE_NO_MAGICLINKS;
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    let opened = openat2(root, path, OpenHow::new().flags(flags).resolve(resolve));
    opened.with_context(|| path.display().to_string())
}

/// The directory and the name for a nested subvolume. The place must be empty: a snapshot has an empty directory there,
/// and a received subvolume has nothing.
fn empty_place<'p>(root: &File, path: &'p Path) -> Result<(OwnedFd, &'p OsStr)> {
    let name = path
        .file_name()
        .context("a nested subvolume without a name")?;
    let directory = below(root, path.parent().unwrap_or(Path::new("")))?;
    match unlinkat(&directory, name, UnlinkatFlags::RemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok((directory, name)),
        Err(errno) => Err(errno).with_context(|| path.display().to_string()),
    }
}

pub(crate) fn restore(what: &What, name: &str) -> Result<Report> {
    let lxcpath = restores_into(&what.source.lxcpath)?;
    unfinished::clear(&what.source.lxcpath)?;
    let name = ContainerName::new(name)?;
    let to = lxcpath.as_path().join(name.as_str());
    ensure!(
        fs::symlink_metadata(&to).is_err(),
        "{}: File exists; nothing is overwritten: give the container another --name",
        shown(&to)
    );
    let made = make(what, &name, false)?;
    let text = format!(
        "{}: restored from snapshot {} of {}",
        shown(name.as_str()),
        made.snapshot,
        shown(&what.container)
    );
    let json =
        json!({ "container": name.as_str(), "snapshot": made.snapshot, "of": what.container });
    let mut report = Report::new(json, vec![text]);
    made.say(name.as_str(), &mut report);
    made.place.finish(lxcpath.as_path())?;
    Ok(report)
}

pub(crate) fn restore_test(what: &What, run: &str, deadline: Duration) -> Result<Report> {
    let began = Instant::now();
    restores_into(&what.source.lxcpath)?;
    unfinished::clear(&what.source.lxcpath)?;
    let name = format!("{}-restore-test-{}", what.container, std::process::id());
    let name = ContainerName::new(name)?;
    let made = make(what, &name, true)?;
    let restored = began.elapsed();
    let tried = try_out(&made.place, &name, run, deadline);
    let mut report = Report::new(json!({}), Vec::new());
    made.say(&what.container, &mut report);
    let snapshot = made.snapshot;
    // Removed in any case; the error of the test is more important than that of the removal.
    let removed = made.place.remove();
    tried?;
    removed?;
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let all = began.elapsed();
    let text = format!(
        "{}: snapshot {snapshot} was restored in {:.0} ms and started, and `{}` succeeded in it; {:.0} ms in all",
        shown(&what.container),
        ms(restored),
        shown(run),
        ms(all)
    );
    report.text.insert(0, text);
    let tested = store::Tested::now(&snapshot);
    if let Err(error) = tested.write(&what.source.from.join(&what.container)) {
        let text = format!("`backup status` will not know of this test: {error:#}");
        report.text.push(text);
    }
    report.json["of"] = json!(what.container);
    report.json["snapshot"] = json!(snapshot);
    report.json["command"] = json!(run);
    report.json["restored_ms"] = json!(ms(restored));
    report.json["all_ms"] = json!(ms(all));
    Ok(report)
}

fn try_out(place: &Unfinished, name: &ContainerName, run: &str, deadline: Duration) -> Result<()> {
    let lxcpath = LxcPath::new(place.lxcpath())?;
    let container = Container::open(&lxcpath, name.as_str())?;
    // The same options with which the original starts.
    let options = StartOptions::new().ignored_rootfs_options();
    let tried = (|| -> Result<()> {
        container.start(&options, deadline)?.done()?;
        let output = container
            .attach_run(&AttachCommand::shell(run), deadline)?
            .done()?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            bail!(
                "{run:?} in the restored container: {}: {text}",
                output.status
            );
        }
        Ok(())
    })();
    let stopped = container.stop(deadline).and_then(|outcome| outcome.done());
    tried?;
    Ok(stopped?)
}
