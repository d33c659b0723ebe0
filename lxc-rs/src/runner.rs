//! Runs the helper process and communicates with it until a deadline.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, PipeReader, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::{Pid, mkdtemp};

use crate::log::LogLine;
use crate::os::{duplicate, is_readable_within, pidfd_open, pidfd_send_signal, without_sigpipe};
use crate::wire::{self, Event, Filled, Request, Verb};

/// The compiled helper program.
static PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/lxc-rs-helper"));

/// Descriptors are moved above this number before the helper's own numbers are
/// assigned, so that none is overwritten before it is used.
const ABOVE: RawFd = 32;

/// How much longer than its own deadline the helper may run. It knows the
/// deadline as well, and ends by itself if it only waits.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// The minimum time to start the helper of a wait on a busy machine.
const BEGIN: Duration = Duration::from_secs(60);
/// The monitor's time to answer a wait of zero, which is a single query.
const ANSWER: Duration = Duration::from_secs(10);

/// The time for a helper to undo its work.
const UNDO: Duration = Duration::from_secs(10);

/// A running helper. Dropping one that was not finished kills it, after some
/// time to undo a creation; a container that it started continues.
pub(crate) struct Helper {
    pid: Pid,
    pidfd: OwnedFd,
    socket: UnixStream,
    buffer: Vec<u8>,
    log: File,
    /// When it will be killed; `None` for a deadline beyond the clock's range.
    dies: Option<Instant>,
    /// For a query: how long it may take once the helper is ready.
    answers: Option<Duration>,
    undoes: bool,
    /// For a call that can be given up at any time: is closed when nobody waits for it any more.
    dropped: Option<Arc<PipeReader>>,
    has_command: bool,
    ended: bool,
}

/// The answer of the helper.
pub(crate) enum Next {
    Event(Event),
    /// The deadline passed.
    TimedOut,
    /// It ended without an answer.
    Died(String),
    /// One of the caller's own descriptors is ready.
    Ready,
}

impl Helper {
    /// Starts a helper, which waits for its request. `about` is the call, the lxcpath and the container.
    pub(crate) fn spawn(
        about: [&[u8]; 3],
        stdio: Option<[OwnedFd; 3]>,
    ) -> std::result::Result<Self, (&'static str, io::Error)> {
        let (ours, theirs) = UnixStream::pair().map_err(|error| ("no socket pair", error))?;
        let log = memfd_create(c"lxc-rs-log", MFdFlags::MFD_CLOEXEC)
            .map_err(|error| ("no memory file for the log", error.into()))?;
        let given = Given {
            socket: theirs.into(),
            log: log.try_clone(),
            stdio,
        };
        let [call, lxcpath, container] = about;
        let arguments = [wire::PROGRAM.as_bytes(), call, lxcpath, container];
        let pid = spawn(given, &arguments)
            .map_err(|error| ("the helper program cannot be executed", error))?;
        // The helper waits for its request, so it cannot have ended yet. (In a
        // program that ignores SIGCHLD, another process could have its number
        // then.)
        let pidfd = match pidfd_open(pid) {
            Ok(pidfd) => pidfd,
            Err(error) => {
                // It ends by itself when its socket is closed.
                drop(ours);
                let _ = waitpid(pid, None);
                return Err(("no handle on the helper process", error));
            }
        };
        Ok(Helper {
            pid,
            pidfd,
            socket: ours,
            buffer: Vec::new(),
            log: File::from(log),
            dies: None,
            answers: None,
            undoes: false,
            dropped: None,
            has_command: false,
            ended: false,
        })
    }

    /// Gives it its request.
    pub(crate) fn asked(&mut self, request: &Request) -> io::Result<()> {
        without_sigpipe(|| wire::send(&mut self.socket, &request.encode()))?;
        self.socket.set_nonblocking(true)
    }

    /// Sets how long its call may take, which has `begun`.
    pub(crate) fn limited(
        &mut self,
        begun: Instant,
        deadline: Duration,
        verb: &Verb,
        dropped: Option<&Arc<PipeReader>>,
    ) {
        let asks = matches!(verb, Verb::Wait { .. } | Verb::WaitGone);
        self.dies = begun.checked_add(match asks {
            true => deadline.max(BEGIN),
            false => deadline.saturating_add(GRACE),
        });
        self.answers = asks.then(|| match deadline.is_zero() {
            true => ANSWER,
            false => deadline.max(GRACE).saturating_add(GRACE),
        });
        self.undoes = *verb == Verb::Create;
        self.has_command = matches!(verb, Verb::Attach { .. });
        let may_give_up = asks || self.has_command || *verb == Verb::Freeze;
        self.dropped = dropped.filter(|_| may_give_up).cloned();
    }

    /// Has it load liblxc, before there is a call for it.
    pub(crate) fn load(&mut self, library: &[u8]) -> io::Result<()> {
        let request = Request {
            library: library.to_vec(),
            verb: Verb::Load,
            ..Request::default()
        };
        without_sigpipe(|| wire::send(&mut self.socket, &request.encode()))
    }

    /// Waits until it has said something, or has ended.
    pub(crate) fn speaks_within(&self, time: Duration) -> bool {
        let timeout = PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX);
        let mut fds = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, timeout).is_ok_and(|ready| ready > 0)
    }

    /// Waits for the next event, or until one of `others` is ready.
    pub(crate) fn next(&mut self, others: &[PollFd<'_>]) -> io::Result<Next> {
        loop {
            if let Some(event) = self.take()? {
                return Ok(Next::Event(event));
            }
            let left = match self.dies {
                Some(dies) => dies.saturating_duration_since(Instant::now()),
                None => Duration::MAX,
            };
            if left.is_zero() {
                return Ok(Next::TimedOut);
            }
            let mut fds = vec![
                PollFd::new(self.socket.as_fd(), PollFlags::POLLIN),
                PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN),
            ];
            fds.extend(others.iter().map(again));
            fds.extend((self.dropped.iter()).map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN)));
            // One millisecond more, so that the time is over when poll returns.
            let timeout = PollTimeout::try_from(left.saturating_add(Duration::from_millis(1)))
                .unwrap_or(PollTimeout::MAX);
            match poll(&mut fds, timeout) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
            let ready = |index: usize| {
                fds.get(index)
                    .and_then(PollFd::revents)
                    .is_some_and(|events| !events.is_empty())
            };
            let (spoke, ended) = (ready(0), ready(1));
            let other = (2..2 + others.len()).any(ready);
            let is_dropped = ready(2 + others.len());
            drop(fds);
            if is_dropped {
                self.give_up();
            }
            if spoke {
                self.read()?;
            }
            if let Some(event) = self.take()? {
                return Ok(Next::Event(event));
            }
            if ended {
                // All its messages were read; there are no more.
                self.read()?;
                return Ok(match self.take()? {
                    Some(event) => Next::Event(event),
                    None => Next::Died(self.reap()),
                });
            }
            if other {
                return Ok(Next::Ready);
            }
        }
    }

    /// Lets the deadline pass now.
    fn give_up(&mut self) {
        self.dropped = None;
        let has_to_kill = self.has_command && self.signal(wire::KILL).is_ok();
        self.dies = Some(Instant::now() + if has_to_kill { GRACE } else { Duration::ZERO });
        self.answers = None;
    }

    /// Is readable once the helper has ended.
    pub(crate) fn pidfd(&self) -> io::Result<OwnedFd> {
        self.pidfd.try_clone()
    }

    /// Answers [`Event::Populate`].
    pub(crate) fn filled(&mut self, filled: &Filled) -> io::Result<()> {
        // The answer may be long, and the helper reads it at once.
        self.socket.set_nonblocking(false)?;
        self.socket.set_write_timeout(Some(UNDO))?;
        without_sigpipe(|| wire::send(&mut self.socket, &filled.encode()))?;
        self.socket.set_nonblocking(true)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid.as_raw().cast_unsigned()
    }

    /// Changes when the helper is killed; `None` means never.
    pub(crate) fn until(&mut self, time: Option<Instant>) {
        self.dies = time;
    }

    /// Sends a signal to the attached command.
    pub(crate) fn signal(&mut self, number: u8) -> io::Result<()> {
        without_sigpipe(|| self.socket.write_all(&[number]))
    }

    /// Lets the helper continue alone, and collects it when it ends.
    pub(crate) fn detach(mut self) {
        self.leave();
    }

    /// Whether the helper would be killed by now.
    pub(crate) fn is_late(&self) -> bool {
        self.dies.is_some_and(|dies| Instant::now() + GRACE >= dies)
    }

    /// Gives the helper time to undo its work.
    pub(crate) fn extend(&mut self) {
        self.dies = Some(Instant::now() + UNDO);
    }

    /// Ends the helper, by a signal if it still runs, and returns the log.
    pub(crate) fn finish(mut self, answered: bool) -> Vec<LogLine> {
        if !self.ended {
            if answered && self.ends_within(GRACE) {
                self.reap();
            } else {
                self.kill();
            }
        }
        self.lines()
    }

    fn lines(&mut self) -> Vec<LogLine> {
        let mut text = Vec::new();
        let read = self.log.seek(SeekFrom::Start(0));
        // If the log cannot be read, the error has less detail.
        let _ = read.and_then(|_| (&self.log).take(1 << 20).read_to_end(&mut text));
        LogLine::parse_all(&String::from_utf8_lossy(&text))
    }

    fn take(&mut self) -> io::Result<Option<Event>> {
        while let Some(frame) = wire::split(&mut self.buffer)? {
            match Event::decode(&frame) {
                Some(Event::Ready) => {
                    if let Some(time) = self.answers {
                        self.dies = Instant::now().checked_add(time);
                    }
                }
                Some(event) => return Ok(Some(event)),
                None => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        Ok(None)
    }

    fn read(&mut self) -> io::Result<()> {
        let mut chunk = [0; 4096];
        loop {
            match self.socket.read(&mut chunk) {
                Ok(0) => return Ok(()),
                Ok(length) => self.buffer.extend_from_slice(&chunk[..length]),
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock | io::ErrorKind::ConnectionReset => return Ok(()),
                    io::ErrorKind::Interrupted => {}
                    _ => return Err(error),
                },
            }
        }
    }

    fn ends_within(&self, time: Duration) -> bool {
        is_readable_within(self.pidfd.as_fd(), time)
    }

    /// Kills the helper and the processes in its process group; a monitor has
    /// its own session and continues.
    fn kill(&mut self) {
        if !self.ends_within(Duration::ZERO) {
            // It still runs, so the number is its own, also as a process group.
            let _ = killpg(self.pid, Signal::SIGKILL);
        }
        let _ = pidfd_send_signal(self.pidfd.as_fd(), Signal::SIGKILL);
        if self.ends_within(Duration::from_secs(2)) {
            self.reap();
            return;
        }
        // Blocked in the kernel, by a disk that does not answer.
        self.leave();
    }

    /// Leaves it to a thread to collect the helper when it ends.
    fn leave(&mut self) {
        self.ended = true;
        // At worst a zombie remains.
        let _ = self.pidfd.try_clone().and_then(crate::reaper::adopt);
    }

    /// Collects the ended helper and tells how it ended.
    fn reap(&mut self) -> String {
        self.ended = true;
        loop {
            return match waitid(Id::PIDFd(self.pidfd.as_fd()), WaitPidFlag::WEXITED) {
                Ok(WaitStatus::Exited(_, status)) => format!("exit status {status}"),
                Ok(WaitStatus::Signaled(_, signal, _)) => format!("killed by {signal}"),
                Ok(status) => format!("{status:?}"),
                Err(Errno::EINTR) => continue,
                // Other code collects this program's children, or it ignores
                // SIGCHLD.
                Err(Errno::ECHILD) => "its status was collected elsewhere".to_owned(),
                Err(error) => format!("waitid: {error}"),
            };
        }
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        if self.undoes {
            // For the helper, a closed socket means that it must undo
            // everything.
            let _ = self.socket.shutdown(std::net::Shutdown::Both);
            if self.ends_within(UNDO) {
                self.reap();
                return;
            }
        }
        self.kill();
    }
}

/// The descriptors for the helper, under the numbers of `wire`.
struct Given {
    socket: OwnedFd,
    log: io::Result<OwnedFd>,
    stdio: Option<[OwnedFd; 3]>,
}

fn spawn(given: Given, arguments: &[&[u8]]) -> io::Result<Pid> {
    let mut sources = vec![
        (up(&given.socket)?, wire::SOCKET),
        (up(&given.log?)?, wire::LOG),
    ];
    for (fd, number) in given.stdio.iter().flatten().zip(wire::STDIO) {
        sources.push((up(fd)?, number));
    }
    let mut actions = PosixSpawnFileActions::init()?;
    for number in 0..3 {
        actions.add_open(
            number,
            c"/dev/null",
            nix::fcntl::OFlag::O_RDWR,
            nix::sys::stat::Mode::empty(),
        )?;
    }
    for (source, number) in &sources {
        actions.add_dup2(source.as_raw_fd(), *number)?;
    }
    // In its own process group: a ^C for this program does not interrupt a
    // call, and at a deadline the helper is killed together with everything it
    // forked.
    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_sigdefault(&SigSet::all())?;
    attributes.set_sigmask(&SigSet::empty())?;
    attributes.set_pgroup(Pid::from_raw(0))?;
    attributes.set_flags(
        PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK
            | PosixSpawnFlags::POSIX_SPAWN_SETPGROUP,
    )?;
    let strings = |items: &mut dyn Iterator<Item = Vec<u8>>| -> io::Result<Vec<CString>> {
        items
            .map(|item| CString::new(item).map_err(io::Error::from))
            .collect()
    };
    let arguments = strings(&mut arguments.iter().map(|argument| argument.to_vec()))?;
    let environment = strings(&mut std::env::vars_os().map(|(name, value)| {
        let mut entry = name.into_vec();
        entry.push(b'=');
        entry.extend_from_slice(value.as_bytes());
        entry
    }))?;
    let run = |path: &Path| posix_spawn(path, &actions, &attributes, &arguments, &environment);

    let from_memory = program_in_memory().and_then(|program| {
        let program = up(&program)?;
        Ok(run(Path::new(&format!(
            "/proc/self/fd/{}",
            program.as_raw_fd()
        )))?)
    });
    match from_memory {
        Ok(pid) => Ok(pid),
        // Executing from memory is forbidden (vm.memfd_noexec), or /proc is
        // missing.
        Err(_) => from_directory(run),
    }
}

/// The program in an anonymous file.
fn program_in_memory() -> io::Result<OwnedFd> {
    // MFD_EXEC marks it as executable; kernels before 6.3 do not know the flag.
    let executable = MFdFlags::from_bits_retain(libc::MFD_EXEC);
    let file = memfd_create(c"lxc-rs-helper", MFdFlags::MFD_CLOEXEC | executable)
        .or_else(|_| memfd_create(c"lxc-rs-helper", MFdFlags::MFD_CLOEXEC))?;
    let mut file = File::from(file);
    file.write_all(PROGRAM)?;
    Ok(file.into())
}

/// Executes the program from a private directory that is removed right after.
fn from_directory(run: impl Fn(&Path) -> nix::Result<Pid>) -> io::Result<Pid> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for place in ["/run", "/dev/shm", "/tmp", "/var/tmp"] {
        let Ok(directory) = mkdtemp(&Path::new(place).join("lxc-rs-XXXXXX")) else {
            continue;
        };
        let directory = Temporary(directory);
        let file = directory.0.join("helper");
        let written = File::options()
            .write(true)
            .create_new(true)
            .mode(0o700)
            .open(&file)
            .and_then(|mut program| {
                program.write_all(PROGRAM)?;
                program.set_permissions(fs::Permissions::from_mode(0o500))
            });
        if let Err(error) = written {
            last = error;
            continue;
        }
        // A fork in another thread may have our descriptor open for writing for
        // a moment.
        for _ in 0..100 {
            match run(&file) {
                Ok(pid) => return Ok(pid),
                Err(Errno::ETXTBSY) => std::thread::sleep(Duration::from_millis(5)),
                Err(error) => {
                    last = error.into();
                    break;
                }
            }
        }
    }
    Err(last)
}

struct Temporary(PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A duplicate with a number that the helper does not use.
fn up(fd: &impl AsFd) -> io::Result<OwnedFd> {
    duplicate(fd.as_fd(), ABOVE)
}

/// A copy of the request, valid as long as `fd` is borrowed.
fn again<'a>(fd: &'a PollFd<'_>) -> PollFd<'a> {
    PollFd::new(fd.as_fd(), fd.events())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    /// Runs the program by `start` without a socket, so that it ends at once.
    fn ends(start: impl FnOnce(&dyn Fn(&Path) -> nix::Result<Pid>) -> io::Result<Pid>) {
        let actions = PosixSpawnFileActions::init().unwrap();
        let attributes = PosixSpawnAttr::init().unwrap();
        let run = |path: &Path| {
            posix_spawn(
                path,
                &actions,
                &attributes,
                &[c"helper"],
                &Vec::<CString>::new(),
            )
        };
        let pid = start(&run).unwrap();
        let status = nix::sys::wait::waitpid(pid, None).unwrap();
        assert_eq!(status, WaitStatus::Exited(pid, 1));
    }

    #[test]
    fn the_helper_program_runs_from_a_memory_file() {
        ends(|run| {
            let program = up(&program_in_memory()?)?;
            Ok(run(Path::new(&format!(
                "/proc/self/fd/{}",
                program.as_raw_fd()
            )))?)
        });
    }

    #[test]
    fn the_fallback_runs_the_helper_from_a_private_directory_and_removes_it() {
        ends(|run| {
            from_directory(|path| {
                let dir = path.parent().unwrap().metadata().unwrap();
                assert_eq!(dir.permissions().mode() & 0o777, 0o700);
                run(path)
            })
        });
        let left = fs::read_dir("/run").unwrap().flatten();
        let ours = |name: &str| name.starts_with("lxc-rs-");
        assert_eq!(
            left.filter(|entry| entry.file_name().to_str().is_some_and(ours))
                .count(),
            0
        );
    }
}
