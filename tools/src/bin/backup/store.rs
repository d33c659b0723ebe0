//! Snapshots in directories: local ones, those of a target, and stream files.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Seek, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use btrfs_ops::stream::{Command as Item, Reader, verify};
use btrfs_ops::{
    DeleteOptions, Generation, ReceiveOptions, SendOptions, SendPlan, Subvolume, SubvolumeInfo,
    Unusable, Uuid, delete_path, filesystem_info, incremental, is_subvolume, receive,
    remove_partial_receives,
};
use ha_failover::secret::{self, Redactor};
use jiff::Timestamp;
use jiff::fmt::strtime;
use nix::fcntl::{Flock, FlockArg, OFlag};
use node_ops::files::{self, Replacement};
use node_ops::shown;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli;
use crate::kept::Kept;
use crate::report::Report;

/// The format of snapshot names, in UTC.
const NAME: &str = "%Y%m%dT%H%M%SZ";
const STREAM: &str = ".stream";
const CONFIG: &str = ".config";
/// Including saved files; binary files need four times their size.
const LARGEST_CONFIG: u64 = 64 << 20;

pub(crate) fn name_of(time: Timestamp) -> String {
    time.strftime(NAME).to_string()
}

pub(crate) fn time_of(name: &str) -> Option<Timestamp> {
    let time = strtime::parse(NAME, name).ok()?.to_datetime().ok()?;
    Some(time.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp())
}

/// The name of the snapshot of a nested subvolume, next to that of the root file system.
pub(crate) fn part_name(snapshot: &str, part: u32) -> String {
    format!("{snapshot}.{part}")
}

/// The snapshot and the part in such a name.
fn part_of(name: &str) -> Option<(&str, u32)> {
    let (snapshot, part) = name.split_once('.')?;
    let number: u32 = part.parse().ok()?;
    (time_of(snapshot).is_some() && number.to_string() == part).then_some((snapshot, number))
}

/// A snapshot in a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) state: State,
    /// The snapshots of subvolumes that were nested in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) parts: Vec<Part>,
    /// Why it is incomplete, although it can be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) damage: Vec<String>,
}

/// A snapshot of a subvolume that was nested in the root file system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) part: u32,
    #[serde(flatten)]
    pub(crate) state: State,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    Subvolume(Box<SubvolumeInfo>),
    Stream {
        bytes: u64,
        uuid: Option<Uuid>,
        parent: Option<Uuid>,
        /// The transaction of the snapshot's last change at the time of sending.
        #[serde(default)]
        ctransid: Option<Generation>,
    },
    /// It cannot be read.
    Bad {
        error: String,
    },
    /// It does not exist, only parts of it: a run was interrupted, or is active.
    Absent,
}

impl State {
    /// The UUID of the sender's snapshot, or the one that it was received from.
    pub(crate) fn origin(&self) -> Option<Uuid> {
        match self {
            Self::Subvolume(info) => btrfs_ops::origin(info),
            Self::Stream { uuid, .. } => *uuid,
            Self::Bad { .. } | Self::Absent => None,
        }
    }
}

impl Entry {
    fn new(name: &str, state: State) -> Self {
        Self {
            name: name.to_owned(),
            state,
            parts: Vec::new(),
            damage: Vec::new(),
        }
    }

    pub(crate) fn time(&self) -> Option<Timestamp> {
        time_of(&self.name)
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self.state, State::Absent)
    }

    /// Why it cannot be used: it cannot be read, or something is missing.
    pub(crate) fn trouble(&self) -> Option<String> {
        match &self.state {
            State::Bad { error } => Some(error.clone()),
            State::Absent => Some("its root file system is missing".to_owned()),
            _ if self.damage.is_empty() => None,
            _ => Some(self.damage.join("; ")),
        }
    }
}

/// All subvolumes or stream files of some entries, with their names: for each entry the parts first.
pub(crate) fn pieces(all: &[Entry]) -> impl Iterator<Item = (String, &State)> {
    all.iter().flat_map(|entry| {
        let parts = entry.parts.iter();
        let parts = parts.map(|part| (part_name(&entry.name, part.part), &part.state));
        let own = (!entry.is_absent()).then(|| (entry.name.clone(), &entry.state));
        parts.chain(own)
    })
}

/// The entries of a directory, oldest first; none if there is no directory. Includes entries that cannot be read.
pub(crate) fn entries(dir: &Path) -> Result<Vec<Entry>> {
    let mut found: Vec<Entry> = Vec::new();
    let names = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(found),
        names => names.with_context(|| dir.display().to_string())?,
    };
    let mut parts = Vec::new();
    for name in names {
        let name = name.with_context(|| dir.display().to_string())?.file_name();
        // Names of our own snapshots are valid text.
        let Some(name) = name.to_str() else { continue };
        let stem = name.strip_suffix(STREAM);
        let (stem, stream) = (stem.unwrap_or(name), stem.is_some());
        let path = dir.join(name);
        if time_of(stem).is_none() && part_of(stem).is_none() {
            continue;
        }
        let state = if stream {
            stream_state(&path)
        } else {
            subvolume_state(&path)
        };
        let state = match state {
            Ok(Some(state)) => state,
            // Something else of this name.
            Ok(None) => continue,
            Err(error) => State::Bad {
                error: format!("{error:#}"),
            },
        };
        match part_of(stem) {
            Some((snapshot, part)) => parts.push((snapshot.to_owned(), Part { part, state })),
            None => found.push(Entry::new(stem, state)),
        }
    }
    parts.sort_by(|(a, one), (b, other)| (a, one.part).cmp(&(b, other.part)));
    for (snapshot, part) in parts {
        let at = found.iter().position(|entry| entry.name == snapshot);
        let at = at.unwrap_or_else(|| {
            found.push(Entry::new(&snapshot, State::Absent));
            found.len() - 1
        });
        if let Some(entry) = found.get_mut(at) {
            entry.parts.push(part);
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    for entry in &mut found {
        entry.damage = damage(dir, entry);
    }
    Ok(found)
}

/// The missing parts of an entry.
fn damage(dir: &Path, entry: &Entry) -> Vec<String> {
    let mut damage = Vec::new();
    if entry.is_absent() {
        return damage;
    }
    match kept(dir, &entry.name) {
        Err(error) => damage.push(format!("{error:#}")),
        Ok((_, kept)) => {
            for nested in &kept.nested {
                let there = entry.parts.iter().any(|part| part.part == nested.part);
                if !there {
                    let path = shown(nested.path.path()).to_string();
                    damage.push(format!(
                        "the snapshot of its nested subvolume {path} is missing"
                    ));
                }
            }
        }
    }
    for part in &entry.parts {
        if let State::Bad { error } = &part.state {
            damage.push(error.clone());
        }
    }
    damage
}

/// The configuration of a snapshot, and the data saved with it.
pub(crate) fn kept(dir: &Path, name: &str) -> Result<(Vec<u8>, Kept)> {
    let path = config_path(&dir.join(name));
    let text = match fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => bail!(
            "{}: the configuration that belongs to the snapshot is missing",
            shown(&path)
        ),
        text => text.with_context(|| path.display().to_string())?,
    };
    Kept::split(&text).with_context(|| path.display().to_string())
}

/// `None`: not a subvolume.
fn subvolume_state(path: &Path) -> Result<Option<State>> {
    if !is_subvolume(path)? {
        return Ok(None);
    }
    let info = Subvolume::open(path)?.info()?;
    Ok(Some(State::Subvolume(Box::new(info))))
}

fn stream_state(path: &Path) -> Result<Option<State>> {
    let wrap = || path.display().to_string();
    let file = File::open(path).with_context(wrap)?;
    let bytes = file.metadata().with_context(wrap)?.len();
    let mut reader = Reader::new(file);
    let (uuid, parent, ctransid) = match reader.next().with_context(wrap)? {
        Some(Item::Subvol { uuid, ctransid, .. }) => (uuid, None, ctransid),
        Some(Item::Snapshot {
            uuid,
            clone_uuid,
            ctransid,
            ..
        }) => (uuid, clone_uuid, ctransid),
        _ => bail!("{}: its beginning with a subvolume is missing", shown(path)),
    };
    Ok(Some(State::Stream {
        bytes,
        uuid,
        parent,
        ctransid: Some(ctransid),
    }))
}

/// Deletes what interrupted runs have left: parts and configurations without their snapshot, incomplete files, and
/// incomplete received subvolumes. Only those older than the newest snapshot, unless no other run can be active.
/// Returns the deleted names.
pub(crate) fn clear_orphans(dir: &Path, alone: bool) -> Result<Vec<String>> {
    let all = entries(dir)?;
    let there = || all.iter().filter(|entry| !entry.is_absent());
    let newest = there().next_back().map(|entry| entry.name.clone());
    let old = |name: &str| alone || newest.as_deref().is_some_and(|newest| name < newest);
    let mut removed = Vec::new();
    for entry in all
        .iter()
        .filter(|entry| entry.is_absent() && old(&entry.name))
    {
        for part in &entry.parts {
            let name = part_name(&entry.name, part.part);
            if let State::Subvolume(_) = part.state {
                delete_path(dir.join(&name), &DeleteOptions::new().absent_is_success())?;
            } else {
                let stream = stream_path(dir, &name);
                fs::remove_file(&stream).with_context(|| stream.display().to_string())?;
            }
            removed.push(name);
        }
    }
    let names = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(removed),
        names => names.with_context(|| dir.display().to_string())?,
    };
    for entry in names {
        let name = entry
            .with_context(|| dir.display().to_string())?
            .file_name();
        let Some(name) = name.to_str() else { continue };
        if let Some(stem) = name.strip_suffix(CONFIG)
            && time_of(stem).is_some()
            && old(stem)
            && !there().any(|entry| entry.name == stem)
        {
            drop_config(&dir.join(stem));
        }
        if being_written(name).is_some_and(&old) && remove_if_free(&dir.join(name))? {
            removed.push(name.to_owned());
        }
    }
    let fd = File::open(dir).with_context(|| dir.display().to_string())?;
    // On other file systems nothing is received.
    if filesystem_info(&fd).is_ok() {
        let partial = remove_partial_receives(&fd)?;
        let names = partial.iter().map(|one| one.name.to_string_lossy());
        removed.extend(names.map(Cow::into_owned));
    }
    Ok(removed)
}

/// The snapshot that an incomplete file belongs to, if this is the name of one.
fn being_written(name: &str) -> Option<&str> {
    let name = name.strip_prefix('.')?.strip_suffix(".new")?;
    let stem = name
        .strip_suffix(CONFIG)
        .or_else(|| name.strip_suffix(STREAM))?;
    match part_of(stem) {
        Some((snapshot, _)) => Some(snapshot),
        None => time_of(stem).map(|_| stem),
    }
}

/// Deletes a file if no process holds it.
fn remove_if_free(path: &Path) -> Result<bool> {
    let wrap = || path.display().to_string();
    let options = File::options()
        .read(true)
        .custom_flags(OFlag::O_NOFOLLOW.bits())
        .open(path);
    let file = match options {
        Ok(file) => file,
        // A link that another user created, or deleted meanwhile: not ours.
        Err(_) => return Ok(false),
    };
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(_lock) => {
            fs::remove_file(path).with_context(wrap)?;
            Ok(true)
        }
        Err(_) => Ok(false),
    }
}

/// A missing directory of snapshots.
#[derive(Debug)]
pub(crate) struct Absent(PathBuf);

impl fmt::Display for Absent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dir = shown(&self.0);
        write!(
            f,
            "{dir}: no such directory; name the one that `backup snapshot --into` or `backup send --to` was given"
        )
    }
}

impl std::error::Error for Absent {}

/// The last restore test of a container from a directory. It is noted there, so that every machine sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Tested {
    pub(crate) snapshot: String,
    /// As the name of a snapshot.
    at: String,
}

impl Tested {
    const FILE: &str = "restore-test.json";

    pub(crate) fn now(snapshot: &str) -> Self {
        Self {
            snapshot: snapshot.to_owned(),
            at: name_of(Timestamp::now()),
        }
    }

    pub(crate) fn at(&self) -> Option<Timestamp> {
        time_of(&self.at)
    }

    pub(crate) fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join(Self::FILE)).ok()?).ok()
    }

    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        let text = serde_json::to_vec(self)?;
        Ok(node_ops::files::replace(&dir.join(Self::FILE), &text)?)
    }
}

/// The containers that have a directory in `dir`.
pub(crate) fn containers(dir: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(Absent(dir.to_owned()).into());
        }
        entries => entries.with_context(|| dir.display().to_string())?,
    };
    for entry in entries {
        let entry = entry.with_context(|| dir.display().to_string())?;
        if entry.file_type()?.is_dir()
            && let Some(name) = entry.file_name().to_str()
            && !name.starts_with('.')
        {
            // One level too deep: a directory with the name of a snapshot is a snapshot.
            ensure!(
                time_of(name).is_none(),
                "{}: it contains the snapshots of one container; name its parent directory",
                shown(dir)
            );
            found.push(name.to_owned());
        }
    }
    found.sort();
    Ok(found)
}

/// Whether a directory without snapshots has files of others: it is not that of a container.
pub(crate) fn has_other_files(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut names| names.next().is_some())
}

/// The entries of a container. It is an error if there are none.
pub(crate) fn entries_of(dir: &Path, container: &str) -> Result<Vec<Entry>> {
    let all = containers(dir)?;
    let found = if all.iter().any(|name| name == container) {
        entries(&dir.join(container))?
    } else {
        Vec::new()
    };
    if found.is_empty() {
        let names: Vec<_> = all.iter().map(|name| shown(name).to_string()).collect();
        let there = match &names[..] {
            [] => "it holds none of any container".to_owned(),
            names => format!("it has directories of: {}", names.join(", ")),
        };
        bail!(
            "no snapshots of {} in {}; {there}",
            shown(container),
            shown(dir)
        );
    }
    Ok(found)
}

/// Containers with their entries, and why requested ones are missing.
type All = (Vec<(String, Vec<Entry>)>, Vec<String>);

/// The named containers with their entries; by default all that have some. It is an error if there are none at all.
pub(crate) fn all_entries(dir: &Path, names: &[String]) -> Result<All> {
    let (mut found, mut absent) = (Vec::new(), Vec::new());
    if names.is_empty() {
        for name in containers(dir)? {
            match entries(&dir.join(&name)) {
                Ok(entries) if entries.is_empty() => {}
                Ok(entries) => found.push((name, entries)),
                Err(error) => absent.push(format!("{}: {error:#}", shown(&name))),
            }
        }
        ensure!(
            !found.is_empty() || !absent.is_empty(),
            "no snapshots in {}; `backup snapshot` takes some",
            shown(dir)
        );
    }
    for name in names {
        match entries_of(dir, name) {
            Ok(entries) => found.push((name.clone(), entries)),
            Err(error) if error.is::<Absent>() => return Err(error),
            Err(error) => absent.push(format!("{error:#}")),
        }
    }
    Ok((found, absent))
}

/// Creates the directory of a container in a directory for snapshots, private, and without following links.
pub(crate) fn container_dir(dir: &Path, container: &str) -> Result<PathBuf> {
    files::make_dirs(dir, files::PRIVATE_DIR)?;
    let path = dir.join(container);
    files::make_dir(&path, files::PRIVATE_DIR)?.done()?;
    Ok(path)
}

/// Refuses a directory that is not on Btrfs, or would not be, before anything is created.
pub(crate) fn on_btrfs(dir: &Path, instead: &str) -> Result<()> {
    let whole = std::path::absolute(dir).with_context(|| shown(dir).to_string())?;
    let there = whole.ancestors().find(|d| d.exists());
    let there = there.unwrap_or(Path::new("/"));
    let fd = File::open(there).with_context(|| shown(there).to_string())?;
    match filesystem_info(&fd) {
        Err(e) if e.kind() == btrfs_ops::ErrorKind::NotBtrfs => {
            bail!("{}: not on a Btrfs file system; {instead}", shown(dir))
        }
        // Other errors are reported by the code that uses it.
        _ => Ok(()),
    }
}

/// The target for snapshots.
pub(crate) enum Target {
    Btrfs(PathBuf),
    Files(PathBuf),
    Via { program: Vec<String>, dir: PathBuf },
}

impl Target {
    pub(crate) fn new(target: &cli::Target) -> Result<Self> {
        Self::of(target.to.clone(), target.files, target.via.as_deref())
    }

    pub(crate) fn optional(target: &cli::OptionalTarget) -> Result<Option<Self>> {
        let to = target.to.clone();
        to.map(|to| Self::of(to, target.files, target.via.as_deref()))
            .transpose()
    }

    fn of(dir: PathBuf, files: bool, via: Option<&str>) -> Result<Self> {
        Ok(match via {
            Some(via) => {
                let program: Vec<_> = via.split_whitespace().map(str::to_owned).collect();
                ensure!(!program.is_empty(), "--via is empty");
                Self::Via { program, dir }
            }
            None if files => Self::Files(dir),
            None => Self::Btrfs(dir),
        })
    }

    /// Checks whether snapshots can be sent there, as far as is known here.
    pub(crate) fn fits(&self) -> Result<()> {
        match self {
            Self::Btrfs(dir) => on_btrfs(
                dir,
                "name a directory on Btrfs, or write stream files there with --files",
            ),
            Self::Files(_) | Self::Via { .. } => Ok(()),
        }
    }

    /// Its entries for a container; `None` if there is no such target.
    pub(crate) fn entries(&self, container: &str) -> Result<Option<Vec<Entry>>> {
        match self {
            Self::Btrfs(dir) | Self::Files(dir) => {
                let there = dir
                    .try_exists()
                    .with_context(|| dir.display().to_string())?;
                there.then(|| entries(&dir.join(container))).transpose()
            }
            Self::Via { program, dir } => {
                let shown_program = || via_without_secrets(program);
                let output = remote(program, &["--json", "list"], dir)
                    .stdin(Stdio::null())
                    .output()
                    .with_context(|| format!("--via {}: it cannot be run", shown_program()))?;
                // The output of a failed `backup list` contains the error, and whether the directory is missing.
                let document: Result<Value, _> = serde_json::from_slice(&output.stdout);
                if let Ok(document) = &document
                    && document["absent"] == true
                {
                    return Ok(None);
                }
                let said = document.as_ref().ok().and_then(|d| d["error"].as_str());
                let said = said.map_or_else(
                    || String::from_utf8_lossy(&output.stderr).trim().to_owned(),
                    str::to_owned,
                );
                // The last word is the remote program, which a shell's error names.
                let host = ssh_destination(program).map(|at| &program[at]);
                let options: Vec<_> = program[..program.len() - 1]
                    .iter()
                    .filter(|word| Some(*word) != host)
                    .collect();
                let said = Redactor::for_command(&options).redact(&said);
                let said = match &said[..] {
                    "" => "it gave no reason; is it `backup`?",
                    said => said,
                };
                // If it lists damaged entries, its exit status is not 0.
                let all = document.and_then(serde_json::from_value::<BTreeMap<String, Vec<Entry>>>);
                ensure!(
                    all.is_ok() || output.status.success(),
                    "--via {} list: {}: {said}",
                    shown_program(),
                    output.status
                );
                let mut all = all.with_context(|| {
                    format!(
                        "--via {} list: its output is not that of `backup`",
                        shown_program()
                    )
                })?;
                Ok(Some(all.remove(container).unwrap_or_default()))
            }
        }
    }
}

/// The position of the destination in `ssh [OPTION...] HOST ...`, which is no secret.
fn ssh_destination(program: &[String]) -> Option<usize> {
    const TAKE_A_VALUE: &str = "BbcDEeFIiJLlmOoPpQRSWw";
    let mut words = program.iter().enumerate();
    words
        .next()
        .filter(|(_, first)| Path::new(first).ends_with("ssh"))?;
    loop {
        let (at, word) = words.next()?;
        if !word.starts_with('-') {
            return Some(at);
        }
        if word.find(|letter| TAKE_A_VALUE.contains(letter)) == Some(word.len() - 1) {
            words.next();
        }
    }
}

fn via_without_secrets(program: &[String]) -> String {
    match ssh_destination(program).map(|at| program.split_at(at)) {
        Some((ssh, remote)) => [ssh, remote].map(secret::command_line).join(" "),
        None => secret::command_line(program),
    }
}

/// The command that runs this program on another machine. ssh joins all arguments to one line, which a shell parses
/// there.
fn remote(program: &[String], arguments: &[&str], dir: &Path) -> Command {
    let mut command = Command::new(&program[0]);
    command.args(&program[1..]).args(arguments);
    if Path::new(&program[0]).file_name() == Some(OsStr::new("ssh")) {
        command.arg(quoted(dir.as_os_str()));
    } else {
        command.arg(dir);
    }
    command
}

/// Quoted as one word for a shell.
fn quoted(text: &OsStr) -> OsString {
    let mut word = b"'".to_vec();
    for &byte in text.as_bytes() {
        match byte {
            b'\'' => word.extend(b"'\\''"),
            byte => word.push(byte),
        }
    }
    word.push(b'\'');
    OsString::from_vec(word)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Btrfs(dir) | Self::Files(dir) => write!(f, "{}", shown(dir)),
            Self::Via { program, dir } => {
                write!(
                    f,
                    "{} by {}",
                    shown(dir),
                    shown(&via_without_secrets(program))
                )
            }
        }
    }
}

/// The result of [`send`] for one container.
#[derive(Default)]
pub(crate) struct SentOf {
    pub(crate) rows: Vec<Value>,
    /// Snapshots that could not be used as a base, and why, for people.
    pub(crate) notes: Vec<String>,
    /// Snapshots that could not be sent, and why.
    pub(crate) failed: Vec<String>,
    /// How many snapshots the target already has.
    pub(crate) already: usize,
}

/// Sends all snapshots of a container that the target lacks, oldest first. A snapshot that cannot be sent does not
/// delay the others.
pub(crate) fn send(
    from: &Path,
    container: &str,
    ours: &[Entry],
    target: &Target,
) -> Result<SentOf> {
    let dir = from.join(container);
    let infos = infos_of(ours);
    let streams = |entry: &Entry| matches!(entry.state, State::Stream { .. });
    ensure!(
        !infos.is_empty() || !ours.iter().any(streams),
        "{}: it contains only stream files, which cannot be sent; copy them, or send the snapshots",
        shown(&dir)
    );
    let mut sent = SentOf::default();
    // A missing target has no snapshots.
    let mut theirs = target.entries(container)?.unwrap_or_default();
    for entry in ours {
        // The rest of an interrupted run is not a snapshot; the next `snapshot` deletes it.
        if streams(entry) || entry.is_absent() {
            continue;
        }
        if let Some(trouble) = entry.trouble() {
            sent.failed.push(format!(
                "{}/{}: not sent, because it is incomplete: {}. If it is not needed, delete it (`btrfs \
                subvolume delete`)",
                shown(container),
                entry.name,
                shown(&trouble)
            ));
            continue;
        }
        let before = sent.rows.len();
        let mut one = Sending {
            dir: &dir,
            container,
            ours,
            infos: &infos,
            target,
            theirs: &theirs,
            sent: &mut sent,
        };
        if let Err(error) = one.entry(entry) {
            sent.failed.push(format!("{error:#}"));
        } else if sent.rows.len() == before {
            sent.already += 1;
        }
        if sent.rows.len() > before {
            theirs = target.entries(container)?.unwrap_or_default();
        }
    }
    Ok(sent)
}

fn infos_of(entries: &[Entry]) -> Vec<SubvolumeInfo> {
    pieces(entries)
        .filter_map(|(_, state)| match state {
            State::Subvolume(info) => Some((**info).clone()),
            State::Stream { .. } | State::Bad { .. } | State::Absent => None,
        })
        .collect()
}

/// Sends one snapshot to a target.
struct Sending<'a> {
    dir: &'a Path,
    container: &'a str,
    ours: &'a [Entry],
    infos: &'a [SubvolumeInfo],
    target: &'a Target,
    theirs: &'a [Entry],
    sent: &'a mut SentOf,
}

impl Sending<'_> {
    /// The parts first, so that an existing snapshot always has all of them.
    fn entry(&mut self, entry: &Entry) -> Result<()> {
        let there = as_infos(self.infos, self.theirs);
        for part in &entry.parts {
            let State::Subvolume(info) = &part.state else {
                continue;
            };
            let name = part_name(&entry.name, part.part);
            let plan = incremental(info, self.infos, &there);
            // Found by the name that the snapshot uses.
            let same = |(other, state): (String, &State)| {
                other == name && state.origin() == part.state.origin()
            };
            if plan.already.is_none() || !pieces(self.theirs).any(same) {
                self.piece(&name, &plan, None)?;
            }
        }
        let State::Subvolume(info) = &entry.state else {
            return Ok(());
        };
        let plan = incremental(info, self.infos, &there);
        if plan.already.is_none() {
            let path = config_path(&self.dir.join(&entry.name));
            let config = fs::read(&path).with_context(|| path.display().to_string())?;
            self.piece(&entry.name, &plan, Some(&config))?;
        }
        Ok(())
    }

    fn name_of(&self, info: &SubvolumeInfo) -> String {
        let is = |state: &State| matches!(state, State::Subvolume(own) if own.id == info.id);
        let found = pieces(self.ours).find(|(_, state)| is(state));
        found.map(|(name, _)| name).unwrap_or_default()
    }

    fn piece(&mut self, name: &str, plan: &SendPlan, config: Option<&[u8]>) -> Result<()> {
        let (container, target) = (shown(self.container), self.target);
        let other = pieces(self.theirs).find(|(other, _)| other == name);
        let taken = other.is_some();
        let broken = match other {
            Some((_, State::Stream { .. })) => chain(self.theirs, name).err(),
            _ => None,
        };
        let broken = broken.map(|error| format!("the target's cannot be restored: {error:#}"));
        if taken || plan.not_already.is_some() {
            let what = match plan.not_already {
                _ if broken.is_some() => broken.as_deref().unwrap_or_default(),
                Some(Unusable::Changed) => {
                    "the snapshot here was made writable and changed after it was sent"
                }
                Some(Unusable::WritableOnTarget) => "the target has it, but writable",
                Some(_) => "the target's was made writable and changed after it was received",
                None => match other {
                    Some((_, State::Bad { error })) => error,
                    Some((_, State::Subvolume(info))) if info.received_uuid.is_none() => {
                        "the target's was made writable, or was never received"
                    }
                    _ => "the target has another snapshot of this name",
                },
            };
            ensure!(
                !taken,
                "{container}/{name}: {what}, so the two are not the same. Nothing was sent. Delete the one in {target}, or move it away, and send again; other snapshots are sent without it"
            );
        }
        let by_id = |id| self.infos.iter().find(|info| info.id == id);
        for (id, why) in &plan.unusable {
            let what = match why {
                Unusable::Changed => "it was made writable and changed here after it was sent",
                Unusable::WritableOnTarget => "it is writable on the target",
                Unusable::ChangedOnTarget => {
                    "it was made writable and changed on the target after it was received"
                }
                _ => continue,
            };
            if let Some(other) = by_id(*id) {
                let other = self.name_of(other);
                self.sent.notes.push(format!(
                    "{container}: {name} is not based on {other}: {what}. Delete {other} in {target} to send it again"
                ));
            }
        }
        let path = self.dir.join(name);
        let snapshot = Subvolume::open(&path)?;
        let mut options = SendOptions::new();
        if let Some(parent) = plan.parent {
            options = options.parent(parent.id);
        }
        let send = |options: &_| send_one(&snapshot, name, options, self.container, target, config);
        let bytes = crate::bar::sending(&format!("{container}/{name}"), &snapshot, options, send)
            .with_context(|| format!("send {}", shown(&path)))?;
        let parent = plan
            .parent
            .and_then(|parent| by_id(parent.id))
            .map(|info| self.name_of(info));
        self.sent.rows.push(json!({
            "container": self.container,
            "snapshot": name,
            "parent": parent,
            "why": plan.parent.map(|parent| parent.relation),
            "bytes": bytes,
        }));
        Ok(())
    }
}

/// Whether the target has the content of `entry`, unchanged on both sides.
pub(crate) fn has(theirs: &[Entry], ours: &[Entry], entry: &Entry) -> bool {
    match &entry.state {
        State::Subvolume(info) => {
            let infos = infos_of(ours);
            let there = as_infos(&infos, theirs);
            incremental(info, &infos, &there).already.is_some()
        }
        State::Stream { uuid, .. } => {
            uuid.is_some() && pieces(theirs).any(|(_, state)| state.origin() == *uuid)
        }
        State::Bad { .. } | State::Absent => false,
    }
}

/// A target's entries in the form that the planner needs. A stream file counts as the subvolume that it would create,
/// if all files that it is based on exist.
fn as_infos(ours: &[SubvolumeInfo], theirs: &[Entry]) -> Vec<SubvolumeInfo> {
    let of = |(name, state): (String, &State)| match state {
        State::Subvolume(info) => Some((**info).clone()),
        State::Bad { .. } | State::Absent => None,
        State::Stream { uuid, ctransid, .. } => {
            chain(theirs, &name).ok()?;
            let mut same = ours
                .iter()
                .find(|info| uuid.is_some() && btrfs_ops::origin(info) == *uuid)?
                .clone();
            (same.received_uuid, same.uuid) = (*uuid, None);
            // As it was when it was sent; the file does not change.
            same.stransid = ctransid.or(Some(same.ctransid));
            same.rtransid = Some(same.ctransid.max(same.otransid));
            Some(same)
        }
    };
    pieces(theirs).filter_map(of).collect()
}

pub(crate) fn config_path(snapshot: &Path) -> PathBuf {
    let mut name = snapshot.as_os_str().to_owned();
    name.push(CONFIG);
    name.into()
}

/// Writes the configuration of a snapshot before the snapshot is created, so that every snapshot has its configuration.
pub(crate) fn write_config(snapshot: &Path, bytes: &[u8]) -> Result<()> {
    Ok(files::replace(&config_path(snapshot), bytes)?)
}

/// Deletes it if the snapshot could not be created.
pub(crate) fn drop_config(snapshot: &Path) {
    let stream = {
        let mut name = snapshot.as_os_str().to_owned();
        name.push(STREAM);
        PathBuf::from(name)
    };
    if !snapshot.exists() && !stream.exists() {
        // It is harmless if it stays.
        let _ = fs::remove_file(config_path(snapshot));
    }
}

/// Sends one subvolume. The configuration is sent with the root file system only.
fn send_one(
    snapshot: &Subvolume,
    name: &str,
    options: &SendOptions,
    container: &str,
    target: &Target,
    config: Option<&[u8]>,
) -> Result<u64> {
    match target {
        Target::Btrfs(dir) => {
            let into = container_dir(dir, container)?;
            with_config(&into.join(name), config, || {
                let stream = snapshot.send(options)?;
                let fd = File::open(&into).with_context(|| into.display().to_string())?;
                Ok(receive(&fd, stream, &ReceiveOptions::new().name(name))?
                    .bytes
                    .0)
            })
        }
        Target::Files(dir) => {
            let into = container_dir(dir, container)?;
            with_config(&into.join(name), config, || {
                stream_to_file(snapshot, options, &stream_path(&into, name))
            })
        }
        Target::Via { program, dir } => {
            let config = config.unwrap_or_default();
            let bytes = config.len().to_string();
            let arguments = [
                "receive",
                "--config-bytes",
                &bytes,
                "--name",
                name,
                "--into",
            ];
            let mut child = remote(program, &arguments, &dir.join(container))
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()
                .with_context(|| {
                    format!("--via {}: it cannot be run", via_without_secrets(program))
                })?;
            let mut pipe = child.stdin.take().context("no pipe to the command")?;
            let sent = pipe
                .write_all(config)
                .map_err(anyhow::Error::from)
                .and_then(|()| Ok(snapshot.send(options)?.copy_to(&mut pipe)?));
            drop(pipe);
            let status = child.wait()?;
            // The other side's own error is more useful than the fact that it ended.
            ensure!(
                status.success(),
                "--via {} receive: {status}; its output is above",
                via_without_secrets(program)
            );
            Ok(sent?.bytes.0)
        }
    }
}

/// Creates a snapshot at `path`, after writing its configuration, so that every snapshot has its configuration.
fn with_config<T>(
    path: &Path,
    config: Option<&[u8]>,
    make: impl FnOnce() -> Result<T>,
) -> Result<T> {
    if let Some(config) = config {
        write_config(path, config)?;
    }
    let made = make();
    if made.is_err() && config.is_some() {
        drop_config(path);
    }
    made
}

fn stream_to_file(snapshot: &Subvolume, options: &SendOptions, path: &Path) -> Result<u64> {
    let shown = || path.display().to_string();
    let mut new = Replacement::of(path)?;
    snapshot.send_to(&*new.file(), options)?;
    // An error that is found now does not surprise during a restore.
    let file = new.file();
    file.rewind().with_context(shown)?;
    let summary = verify(&*file).with_context(shown)?;
    new.commit()?;
    Ok(summary.bytes.0)
}

/// The receiving end of [`Target::Via`].
pub(crate) fn receive_from(
    mut input: impl Read,
    into: &Path,
    name: &str,
    config_bytes: u64,
) -> Result<Report> {
    let part = part_of(name).is_some();
    ensure!(
        part || time_of(name).is_some(),
        "{}: not a snapshot's name, which is like 20261122T140032Z",
        shown(name)
    );
    let to = into.join(name);
    ensure!(
        fs::symlink_metadata(&to).is_err(),
        "{}: there is a snapshot of this name already",
        shown(&to)
    );
    ensure!(
        config_bytes <= LARGEST_CONFIG,
        "a configuration of {config_bytes} bytes is not possible"
    );
    let mut config = Vec::new();
    input.by_ref().take(config_bytes).read_to_end(&mut config)?;
    ensure!(
        config.len() as u64 == config_bytes,
        "the input ends within the configuration: received {} of {config_bytes} bytes",
        config.len()
    );
    // Before anything is created.
    let mut input = BufReader::new(input);
    ensure!(
        !input.fill_buf()?.is_empty(),
        "the input is empty: no snapshot was received"
    );
    files::make_dirs(into, files::PRIVATE_DIR)?;
    let config = (!part).then_some(&config[..]);
    let received = with_config(&to, config, || {
        let fd = File::open(into).with_context(|| into.display().to_string())?;
        let received = receive(&fd, input, &ReceiveOptions::new().name(name))?;
        ensure!(
            !received.subvolumes.is_empty(),
            "the stream contains no snapshot"
        );
        Ok(received)
    })?;
    let text = format!("{}: received, {} bytes", shown(&to), received.bytes.0);
    Ok(Report::new(serde_json::to_value(received)?, vec![text]))
}

/// The stream files that are needed to receive `name`, in order.
pub(crate) fn chain(all: &[Entry], name: &str) -> Result<Vec<String>> {
    let all: Vec<_> = pieces(all).collect();
    let mut needed = vec![name.to_owned()];
    let mut at = name.to_owned();
    loop {
        let parent = match all
            .iter()
            .find(|(name, _)| *name == at)
            .map(|(_, state)| state)
        {
            Some(State::Stream { parent, .. }) => parent,
            Some(State::Bad { error }) => bail!("{error}"),
            _ => bail!("{at}: no such stream file"),
        };
        let Some(parent) = parent else { break };
        let base = all
            .iter()
            .find(|(_, state)| state.origin() == Some(*parent));
        let (base, _) = base.with_context(|| {
            format!("{at} is based on {parent}, which is missing or cannot be read")
        })?;
        ensure!(
            !needed.contains(base),
            "{at}: the stream files build on each other"
        );
        at.clone_from(base);
        needed.push(at.clone());
    }
    needed.reverse();
    Ok(needed)
}

/// The stream files that are needed to receive an entry with its parts.
pub(crate) fn chains(all: &[Entry], entry: &Entry) -> Result<Vec<String>> {
    let mut needed = Vec::new();
    for (name, _) in pieces(std::slice::from_ref(entry)) {
        needed.extend(chain(all, &name)?);
    }
    Ok(needed)
}

pub(crate) fn stream_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}{STREAM}"))
}

/// All stream files below `path`, or `path` itself. It is an error if there are none.
pub(crate) fn streams_of(path: &Path) -> Result<Vec<PathBuf>> {
    // A named path must exist.
    fs::metadata(path).with_context(|| path.display().to_string())?;
    let mut found = Vec::new();
    stream_files(path, &mut found)?;
    ensure!(
        !found.is_empty(),
        "no stream files below {}; `backup send --files` writes some",
        shown(path)
    );
    Ok(found)
}

fn stream_files(path: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    if !path.is_dir() {
        found.push(path.to_owned());
        return Ok(());
    }
    let mut names: Vec<_> = fs::read_dir(path)
        .with_context(|| path.display().to_string())?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<_>>()?;
    names.sort();
    for path in names {
        if path.is_dir() {
            stream_files(&path, found)?;
        } else if path
            .as_os_str()
            .as_encoded_bytes()
            .ends_with(STREAM.as_bytes())
        {
            found.push(path);
        }
    }
    Ok(())
}
