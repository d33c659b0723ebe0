//! Finds the monitors of running containers. Shared by the library and its helper.
//!
//! A monitor listens on an abstract socket that is named after the *text* of the lxcpath it was
//! started with, or after a hash of that text if it is long. To liblxc, a container that was started
//! through another path to the same directory appears stopped.
//!
//! Any user can create such a socket. So a spelling found here is used only to address the monitor,
//! never to load a configuration.
#![allow(dead_code, reason = "the library and its helper use different parts")]

use std::collections::BTreeSet;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::sys::Object;
use crate::wire;

/// The kernel's table of Unix sockets.
pub(crate) const TABLE: &str = "/proc/thread-self/net/unix";

/// The most that is read from a file in `/proc`.
const MAX_FILE: u64 = 256 << 20;
/// How many arguments of a monitor's command line are searched for its lxcpath and name.
const MAX_ARGUMENTS: usize = 32;

/// The address of a monitor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Monitor {
    /// The lxcpath as the monitor's liblxc got it.
    pub(crate) spelling: OsString,
    pub(crate) name: String,
    /// The absolute path that `spelling` stands for.
    pub(crate) lxcpath: PathBuf,
}

impl Monitor {
    /// The monitor that `name` has if it is started with the absolute path `spelling`.
    pub(crate) fn new(spelling: impl AsRef<OsStr>, name: &str) -> Self {
        let spelling = spelling.as_ref();
        Self {
            spelling: spelling.to_owned(),
            name: name.to_owned(),
            lxcpath: Path::new("/").join(spelling),
        }
    }

    /// Whether its container is the one of that name in `lxcpath`.
    pub(crate) fn is_in(&self, lxcpath: &Path) -> bool {
        if self.lxcpath == lxcpath {
            return true;
        }
        // The container's directory may have been removed, or may be a link into another lxcpath.
        let (dir, own) = (lxcpath.join(&self.name), self.lxcpath.join(&self.name));
        let leads_there = same(lxcpath, &self.lxcpath) || same(&dir, &own);
        if !dir.exists() || (leads_there && own.canonicalize().is_ok_and(|real| real == own)) {
            return leads_there;
        }
        // Since the start, a link or bind mount may have been removed or redirected. It may also exist only in the
        // monitor's mount namespace. So the container's root directory decides.
        let is_own =
            |(_, other): &(i32, Self)| other.spelling == self.spelling && other.name == self.name;
        let pids: Vec<_> = processes().filter(is_own).map(|(pid, _)| pid).collect();
        let roots: Vec<_> = pids.iter().flat_map(|pid| child_roots(*pid)).collect();
        let is_root = |path: &Path| identity(path).is_some_and(|id| roots.contains(&id));
        if leads_there {
            return roots.is_empty() || configured_root(&dir).is_none_or(|root| is_root(&root));
        }
        let runs = |dir: &Path| {
            is_root(&dir.join("rootfs")) || configured_root(dir).is_some_and(|root| is_root(&root))
        };
        let sees_it = |pid: &i32| {
            let mut seen = OsString::from(format!("/proc/{pid}/root"));
            seen.push(&own);
            same(&dir, seen.as_ref())
        };
        // Namesakes may share a root directory.
        (runs(&dir) && !runs(&own)) || (!own.exists() && pids.iter().any(sees_it))
    }

    /// Makes `object` send its requests to this monitor.
    pub(crate) fn select(&self, object: &Object) -> io::Result<()> {
        match object.set_config_path(&CString::new(self.spelling.as_bytes())?) {
            true => Ok(()),
            false => Err(io::ErrorKind::OutOfMemory.into()),
        }
    }
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()))
}

fn same(one: &Path, other: &Path) -> bool {
    identity(one).is_some_and(|one| identity(other) == Some(one))
}

fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The root directories of a monitor's children, other than its own.
fn child_roots(monitor: i32) -> Vec<(u64, u64)> {
    let file = |pid: i32, name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
    let text = |path: PathBuf| read(&path).map(|text| String::from_utf8_lossy(&text).into_owned());
    let children: Vec<i32> = match text(file(monitor, &format!("task/{monitor}/children"))) {
        Ok(list) => list.split_whitespace().flat_map(str::parse).collect(),
        // Without CONFIG_PROC_CHILDREN.
        Err(_) => {
            let line = format!("\nPPid:\t{monitor}\n");
            let is_child = |pid: &i32| text(file(*pid, "status")).is_ok_and(|s| s.contains(&line));
            pids().filter(is_child).collect()
        }
    };
    let root = |pid| identity(&file(pid, "root"));
    let roots = children.into_iter().filter_map(root);
    roots.filter(|id| Some(*id) != root(monitor)).collect()
}

/// The root file system of the container in `dir`, if its main configuration file names a directory.
fn configured_root(dir: &Path) -> Option<PathBuf> {
    let config = String::from_utf8(read(&dir.join("config")).ok()?).ok()?;
    let items = config.lines().filter_map(|line| line.split_once('='));
    let mut roots = items.filter(|(key, _)| key.trim() == "lxc.rootfs.path");
    let value = roots.next_back()?.1.trim();
    let path = ["dir:", "btrfs:"]
        .iter()
        .find_map(|kind| value.strip_prefix(kind));
    Some(PathBuf::from(path.unwrap_or(value))).filter(|path| path.is_absolute() && path.is_dir())
}

/// The names of the monitors' command sockets, each `LXCPATH/NAME` or `lxc/HASH`.
pub(crate) struct Sockets(BTreeSet<Vec<u8>>);

impl Sockets {
    pub(crate) fn read() -> io::Result<Self> {
        Ok(Self::parse(&read(Path::new(TABLE))?))
    }

    pub(crate) fn parse(table: &[u8]) -> Self {
        let names = table.split(|byte| *byte == b'\n').filter_map(|line| {
            // Seven fields, then the name, which may contain spaces.
            let at = line.windows(2).position(|pair| pair == b" @")?;
            line[at + 2..].trim_ascii_end().strip_suffix(b"/command")
        });
        Self(names.map(<[u8]>::to_vec).collect())
    }

    /// Removes the sockets whose names contain an absolute lxcpath, and returns their monitors.
    pub(crate) fn take_absolute(&mut self) -> Vec<Monitor> {
        let mut found = Vec::new();
        self.0.retain(|socket| {
            let absolute = socket.starts_with(b"/");
            if let Some(at) = socket.iter().rposition(|byte| *byte == b'/')
                && let Ok(name) = str::from_utf8(&socket[at + 1..])
                && absolute
            {
                found.push(Monitor::new(OsStr::from_bytes(&socket[..at]), name));
            }
            !absolute
        });
        found
    }

    /// All monitors. A hashed or relative name is compared with `guesses`, and if none matches,
    /// with the command lines of all processes. Accesses no lxcpath.
    pub(crate) fn monitors(mut self, guesses: impl IntoIterator<Item = Monitor>) -> Vec<Monitor> {
        let mut found = self.take_absolute();
        let from_processes = std::iter::once(()).flat_map(|()| processes());
        let from_processes = from_processes.map(|(_, monitor)| monitor);
        let mut candidates = guesses.into_iter().chain(from_processes);
        while !self.0.is_empty()
            && let Some(monitor) = candidates.next()
        {
            let plain = [monitor.spelling.as_bytes(), b"/", monitor.name.as_bytes()].concat();
            let hashed = format!("lxc/{:016x}", fnv(&plain));
            if self.0.remove(&plain) || self.0.remove(hashed.as_bytes()) {
                found.push(monitor);
            }
        }
        found
    }
}

/// The state of the container that `own` names, as liblxc words it. Afterwards `object` addresses
/// the container's monitor under whichever spelling it has, or `own` if there is none.
pub(crate) fn follow(object: &Object, own: &Monitor) -> io::Result<&'static [u8]> {
    const STOPPED: &[u8] = b"STOPPED";
    let state = object.state();
    if state != STOPPED {
        return Ok(state);
    }
    let canonical = std::iter::once(&own.lxcpath).filter_map(|path| path.canonicalize().ok());
    let canonical = canonical.map(|path| Monitor::new(path, &own.name));
    for monitor in Sockets::read()?.monitors(std::iter::once(own.clone()).chain(canonical)) {
        if monitor.name == own.name && monitor.is_in(&own.lxcpath) {
            monitor.select(object)?;
            let state = object.state();
            if state != STOPPED {
                return Ok(state);
            }
        }
    }
    own.select(object)?;
    Ok(STOPPED)
}

/// The processes that look like monitors, once for each way to read their command line.
pub(crate) fn processes() -> impl Iterator<Item = (i32, Monitor)> {
    pids().flat_map(|pid| {
        let proc = PathBuf::from(format!("/proc/{pid}"));
        let line = read(&proc.join("cmdline")).unwrap_or_default();
        let pairs = readings(&line);
        let base = pairs.first().and_then(|_| initial_directory(&proc));
        let monitor = |(spelling, name)| {
            let mut monitor = Monitor::new(OsStr::from_bytes(spelling), str::from_utf8(name).ok()?);
            if !spelling.starts_with(b"/") {
                monitor.lxcpath = base.as_ref()?.join(&monitor.spelling);
            }
            Some((pid, monitor))
        };
        pairs.into_iter().filter_map(monitor).collect::<Vec<_>>()
    })
}

/// The pairs of lxcpath and name that the command line of a monitor may stand for.
fn readings(line: &[u8]) -> Vec<(&[u8], &[u8])> {
    let mut arguments = line.split(|byte| *byte == 0);
    let program = arguments.next().unwrap_or_default();
    if let Some(title) = program.strip_prefix(b"[lxc monitor] ") {
        // Both may contain spaces.
        let spaces = (0..title.len()).filter(|at| title[*at] == b' ');
        let split = |at| (&title[..at], &title[at + 1..]);
        return spaces.take(MAX_ARGUMENTS).map(split).collect();
    }
    // A monitor in the foreground, or one that could not change its title.
    let arguments: Vec<_> = arguments.take(MAX_ARGUMENTS).collect();
    let program = program.rsplit(|byte| *byte == b'/').next();
    match (program.unwrap_or_default(), &arguments[..]) {
        (b"lxc-start" | b"lxc-execute", _) => {
            let values = arguments.iter().map(|argument| option_value(argument));
            let values: Vec<_> = values.filter(|value| !value.is_empty()).collect();
            let pairs = values.iter().flat_map(|path| {
                let names = values.iter().filter(|name| !name.contains(&b'/'));
                names.map(move |name| (*path, *name))
            });
            pairs.collect()
        }
        (
            program,
            [
                b"start" | b"start_foreground" | b"restore_checkpoint",
                path,
                name,
                ..,
            ],
        ) if program == wire::PROGRAM.as_bytes() => {
            vec![(path, name)]
        }
        _ => Vec::new(),
    }
}

/// An argument of `lxc-start` without its option and trailing slashes.
fn option_value(argument: &[u8]) -> &[u8] {
    let options: [&[u8]; 4] = [b"--lxcpath=", b"--name=", b"-P", b"-n"];
    let value = options.iter().find_map(|name| argument.strip_prefix(*name));
    let mut value = value.unwrap_or(argument);
    while let Some(shorter) = value.strip_suffix(b"/") {
        value = shorter;
    }
    value
}

/// Where a process was started. A monitor in the background has changed to `/` since.
fn initial_directory(proc: &Path) -> Option<PathBuf> {
    let current = fs::read_link(proc.join("cwd")).ok()?;
    if current != Path::new("/") {
        return Some(current);
    }
    let environment = read(&proc.join("environ")).unwrap_or_default();
    let mut variables = environment.split(|byte| *byte == 0);
    let initial = variables.find_map(|variable| variable.strip_prefix(b"PWD="));
    Some(current.join(OsStr::from_bytes(initial.unwrap_or_default())))
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::with_capacity(4096);
    let mut file = File::open(file)?.take(MAX_FILE);
    file.read_to_end(&mut content)?;
    match file.limit() {
        0 => Err(io::ErrorKind::FileTooLarge.into()),
        _ => Ok(content),
    }
}

/// FNV-1a, 64 bits. The helper program includes this file, and is built without crates.
pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lxc_monitors_are_found_by_their_command_sockets_in_proc_net_unix() {
        // The published test values.
        assert_eq!(fnv(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv(b"foobar"), 0x8594_4171_f739_67e8);
        let table = format!(
            "Num       RefCount Protocol Flags    Type St Inode Path\n\
            0: 00000002 00000000 00010000 0001 01 1 @/srv/a/m1/command\n\
            0: 00000003 00000000 00000000 0001 03 2 @/srv/a/m1/command\n\
            0: 00000002 00000000 00010000 0001 01 3 @/srv//a b/m 2/command\n\
            0: 00000002 00000000 00010000 0001 01 4 /run/a/m3/command\n\
            0: 00000002 00000000 00010000 0001 01 5\n\
            0: 00000002 00000000 00010000 0001 01 6 @lxc/{:016x}/command\n",
            fnv(b"/long/m4")
        );
        let guesses = ["m5", "m4"].map(|name| Monitor::new("/long", name));
        let expected = [("/srv//a b", "m 2"), ("/srv/a", "m1"), ("/long", "m4")];
        assert_eq!(
            Sockets::parse(table.as_bytes()).monitors(guesses),
            expected.map(|(spelling, name)| Monitor::new(spelling, name))
        );
    }

    #[test]
    fn command_lines_of_monitors_name_their_container() {
        for (line, is_monitor) in [
            ("[lxc monitor] /a b m 1\0\0\0", true),
            ("lxc-rs-helper\0start\0/a b\0m 1\0", true),
            ("/usr/bin/lxc-start\0-F\0-P\0/a b/\0-nm 1\0", true),
            ("lxc-execute\0--name=m 1\0--lxcpath=/a b\0--\0sh\0", true),
            ("lxc-rs-helper\0wait_gone\0/a b\0m 1\0", false),
            ("lxc-attach\0-P\0/a b\0-n\0m 1\0", false),
            ("less\0[lxc monitor] /a b m 1", false),
            ("", false),
        ] {
            let found = readings(line.as_bytes()).contains(&(b"/a b", b"m 1"));
            assert_eq!(found, is_monitor, "{line:?}");
        }
    }
}
