#![allow(unsafe_code, reason = "a new session is made between fork and exec")]
//! Runs a program that the operator configured, e.g. a fence agent: with a deadline and a limit for its output. At the
//! deadline it is killed with all processes that it started.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bounded_read::Limit;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::Process;
use crate::shown::shown;

/// How much of the end of standard error is kept.
const KEPT: usize = 2048;
/// How long a killed process may take to end.
const GOING: Duration = Duration::from_secs(5);

/// How a program ended.
#[derive(Debug)]
#[non_exhaustive]
pub enum Ended {
    /// By itself.
    Status(std::process::ExitStatus),
    /// Killed at its deadline, with all processes that it started.
    #[non_exhaustive]
    TooLate {
        /// Processes that hang in the kernel and did not end.
        left: Vec<i32>,
    },
}

/// The result of a run.
#[derive(Debug)]
#[non_exhaustive]
pub struct Ran {
    /// How it ended.
    pub ended: Ended,
    /// The end of its standard error, at most 2 KiB, escaped as by [`shown`]; empty if there was none.
    pub said: String,
}

/// Runs a program until it ends or the deadline passes, with standard input and output at /dev/null.
///
/// It runs in a session of its own, so that a ^C for this program does not reach it. Processes that it leaves running
/// when it ends by itself continue, without standard error. At the deadline all processes in its session are killed,
/// and all processes started by them. Only a process that created its own session and lost its parent before that
/// escapes.
///
/// # Errors
///
/// The system's error if it cannot be started or waited for.
pub fn run(command: &mut Command, deadline: Duration) -> io::Result<Ran> {
    run_from(command, Stdio::null(), None, deadline)
}

/// [`run`], and what it wrote to standard output.
///
/// # Errors
///
/// As [`run`]; [`io::ErrorKind::FileTooLarge`] if it was killed for exceeding [`Limit::OUTPUT`].
pub fn run_for_output(command: &mut Command, deadline: Duration) -> io::Result<(Ran, Vec<u8>)> {
    let mut output = Vec::new();
    let ran = run_from(command, Stdio::null(), Some(&mut output), deadline)?;
    Ok((ran, output))
}

/// [`run`], with `input` on standard input. It is a file in memory, so a program that does not read it delays nobody.
///
/// # Errors
///
/// As [`run`].
pub fn run_with_input(command: &mut Command, input: &[u8], deadline: Duration) -> io::Result<Ran> {
    run_from(command, in_memory(input)?, None, deadline)
}

/// [`run_with_input`], and what it wrote to standard output.
///
/// # Errors
///
/// As [`run`].
pub fn run_as_filter(
    command: &mut Command,
    input: &[u8],
    deadline: Duration,
) -> io::Result<(Ran, Vec<u8>)> {
    let mut output = Vec::new();
    let ran = run_from(command, in_memory(input)?, Some(&mut output), deadline)?;
    Ok((ran, output))
}

fn in_memory(input: &[u8]) -> io::Result<Stdio> {
    let mut file = File::from(memfd_create("input", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(input)?;
    file.rewind()?;
    Ok(file.into())
}

fn run_from(
    command: &mut Command,
    input: Stdio,
    output: Option<&mut Vec<u8>>,
    deadline: Duration,
) -> io::Result<Ran> {
    let begun = Instant::now();
    let stdout = output.as_ref().map_or_else(Stdio::null, |_| Stdio::piped());
    command.stdin(input).stdout(stdout).stderr(Stdio::piped());
    // SAFETY: the closure runs in the child between fork and exec, where only async-signal-safe functions may be
    // called; setsid(2) and prctl(2) are, they take no pointers here, and reading errno does not allocate.
    unsafe {
        command.pre_exec(|| {
            // If the caller has died, its request must not be carried out later.
            let dies_with_us = libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            if dies_with_us == -1 || libc::setsid() == -1 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        });
    }
    let mut child = command.spawn()?;
    let mut said = Said::default();
    match watch(&mut child, &mut said, output, begun, deadline) {
        Ok(Some(status)) => Ok(Ran {
            ended: Ended::Status(status),
            said: said.text(),
        }),
        Ok(None) => {
            let left = end(&mut child);
            Ok(Ran {
                ended: Ended::TooLate { left },
                said: said.text(),
            })
        }
        Err(error) => {
            // Its state is unknown, and it must not continue.
            end(&mut child);
            Err(error)
        }
    }
}

/// Waits for it, and reads its output meanwhile. `None` if the deadline has passed.
fn watch(
    child: &mut Child,
    said: &mut Said,
    output: Option<&mut Vec<u8>>,
    begun: Instant,
    deadline: Duration,
) -> io::Result<Option<std::process::ExitStatus>> {
    let process = Process::open(child.id()).map_err(io::Error::other)?;
    let mut pipe = child.stderr.take();
    if let Some(pipe) = &pipe {
        fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    }
    let mut stdout = child.stdout.take().zip(output);
    if let Some((pipe, _)) = &stdout {
        fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    }
    loop {
        // A program that writes without end cannot delay this: each round reads a limited amount.
        if let Some(open) = &mut pipe
            && !said.read(open)
        {
            pipe = None;
        }
        let status = child.try_wait()?;
        if let Some((open, output)) = &mut stdout
            && !collect(open, output)?
        {
            stdout = None;
        }
        if let Some(status) = status {
            if let Some(open) = &mut pipe {
                said.read(open);
            }
            return Ok(Some(status));
        }
        let left = deadline.saturating_sub(begun.elapsed());
        if left.is_zero() {
            return Ok(None);
        }
        let step = i32::try_from(left.as_micros().div_ceil(1000)).unwrap_or(i32::MAX);
        let step = PollTimeout::try_from(step).unwrap_or(PollTimeout::MAX);
        let mut fds = vec![PollFd::new(process.as_fd(), PollFlags::POLLIN)];
        fds.extend(
            pipe.as_ref()
                .map(|p| PollFd::new(p.as_fd(), PollFlags::POLLIN)),
        );
        fds.extend(
            stdout
                .as_ref()
                .map(|(p, _)| PollFd::new(p.as_fd(), PollFlags::POLLIN)),
        );
        match poll(&mut fds, step) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// Appends what a non-blocking pipe holds. Returns false at its end.
fn collect(pipe: &mut impl Read, output: &mut Vec<u8>) -> io::Result<bool> {
    let room = Limit::OUTPUT.bytes() + 1 - output.len() as u64;
    let read = pipe.take(room).read_to_end(output);
    Limit::OUTPUT.check(output.len() as u64)?;
    match read {
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(true),
        read => read.map(|_| false),
    }
}

/// The end of the output.
#[derive(Default)]
struct Said {
    bytes: Vec<u8>,
    more: bool,
}

impl Said {
    /// Reads the available output, up to a limit. False if there will be no more.
    fn read(&mut self, pipe: &mut impl Read) -> bool {
        let mut piece = [0; 4096];
        for _ in 0..16 {
            match pipe.read(&mut piece) {
                Ok(0) => return false,
                Ok(n) => {
                    self.bytes.extend_from_slice(&piece[..n]);
                    if let Some(over) = self.bytes.len().checked_sub(KEPT).filter(|n| *n > 0) {
                        self.bytes.drain(..over);
                        self.more = true;
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return true,
                Err(_) => return false,
            }
        }
        true
    }

    fn text(&self) -> String {
        use std::os::unix::ffi::OsStrExt;
        let end = std::ffi::OsStr::from_bytes(self.bytes.trim_ascii());
        let dots = if self.more { "..." } else { "" };
        format!("{dots}{}", shown(end))
    }
}

/// Kills the program and all processes that it started. Returns the processes that do not end.
fn end(child: &mut Child) -> Vec<i32> {
    let session = i32::try_from(child.id()).unwrap_or(i32::MAX);
    let begun = Instant::now();
    // Once found, a process is remembered even if its parent ends meanwhile.
    let mut known = BTreeSet::from([session]);
    loop {
        let all = processes();
        let before = known.len();
        // A session has the id of the process that created it. Repeated until nothing more is found, so that children
        // of children are found before the end of their parents hides them.
        let mut found = 0;
        while found != known.len() {
            found = known.len();
            let ours = all
                .iter()
                .filter(|p| known.contains(&p.session) || known.contains(&p.parent));
            let ours: Vec<_> = ours.map(|p| p.pid).collect();
            known.extend(ours);
        }
        let left: Vec<_> = all
            .iter()
            .filter(|p| known.contains(&p.pid) && p.state != 'Z' && p.state != 'X')
            .map(|p| p.pid)
            .collect();
        for pid in &left {
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        let gone = left.is_empty() && known.len() == before;
        if gone || begun.elapsed() >= GOING {
            // A process that hangs in the kernel is not waited for, because that would hang as well.
            if !left.contains(&session) {
                let _ = child.wait();
            }
            return left;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

struct Row {
    pid: i32,
    state: char,
    parent: i32,
    session: i32,
}

fn processes() -> Vec<Row> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            row(
                pid,
                &bounded_read::read(entry.path().join("stat"), Limit::KERNEL).ok()?,
            )
        })
        .collect()
}

/// A line of `/proc/PID/stat`. The name in it may contain anything, also brackets and blanks.
fn row(pid: i32, stat: &[u8]) -> Option<Row> {
    let end = stat.iter().rposition(|b| *b == b')')?;
    let rest = std::str::from_utf8(&stat[end + 1..]).ok()?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    let _group = fields.next()?;
    let session = fields.next()?.parse().ok()?;
    Some(Row {
        pid,
        state,
        parent,
        session,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::path::Path;

    const LONG: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_millis(300);

    fn sh(script: &str, deadline: Duration) -> Ran {
        run(Command::new("/bin/sh").args(["-c", script]), deadline).unwrap()
    }

    /// Whether the process with the id in this file is running.
    fn runs(file: &Path) -> bool {
        let pid: i32 = fs::read_to_string(file).unwrap().trim().parse().unwrap();
        processes().iter().any(|p| p.pid == pid && p.state != 'Z')
    }

    // Fault 49: the fence agent hangs with programs that it has started, prints without end or closes its output |
    //   scripts | all of them are killed at the deadline; the error contains its output
    #[test]
    fn the_deadline_kills_the_program_and_all_its_descendants() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let script = format!(
            // A plain process, one in its own group, one in its own session.
            "cd {}; sleep 1000 & echo $! >plain
             timeout 1000 sleep 1000 & echo $! >group
             setsid sh -c 'sleep 1000 & echo $! >inner; echo $$ >session; wait' &
             (sleep 1000 & echo $! >orphan)
             while ! [ -s session ]; do :; done
             echo started >&2; exec sleep 1000",
            dir.path().display()
        );
        let ran = sh(&script, Duration::from_secs(5));
        assert!(
            matches!(&ran.ended, Ended::TooLate { left } if left.is_empty()),
            "{ran:?}"
        );
        assert_eq!(ran.said, "started");
        for name in ["plain", "group", "session", "inner", "orphan"] {
            assert!(!runs(&at(name)), "{name} still runs");
        }
    }

    #[test]
    fn run_for_output_returns_all_of_a_large_stdout() {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "head -c 300000 /dev/zero; echo no >&2; exit 3"]);
        let (ran, output) = run_for_output(&mut command, LONG).unwrap();
        assert!(matches!(ran.ended, Ended::Status(status) if status.code() == Some(3)));
        assert_eq!((ran.said.as_str(), output.len()), ("no", 300_000));
    }

    #[test]
    fn endless_stderr_does_not_delay_the_deadline_and_only_its_end_is_kept() {
        let ran = sh("exec yes '\u{1b}[31mfailed' >&2", SHORT);
        assert!(matches!(ran.ended, Ended::TooLate { .. }), "{ran:?}");
        assert!(ran.said.starts_with("..."), "{ran:?}");
        assert!(!ran.said.contains(char::is_control), "{ran:?}");
        // Escapes are longer than what they stand for.
        assert!(ran.said.len() < 2 * KEPT, "{}", ran.said.len());
        // The end of the output is kept, however much there was.
        let ran = sh(
            "head -c 300000 /dev/zero | tr '\\0' x >&2; echo; echo end >&2; exit 3",
            LONG,
        );
        assert!(
            matches!(&ran.ended, Ended::Status(status) if status.code() == Some(3)),
            "{ran:?}"
        );
        assert!(ran.said.ends_with("xend"), "{ran:?}");
    }

    #[test]
    fn large_input_is_delivered_and_a_program_may_leave_it_unread() {
        let input = vec![b'x'; 300_000];
        let count = ["-c", "test $(wc -c) = 300000 || exit 3; echo all >&2"];
        let ran = run_with_input(Command::new("/bin/sh").args(count), &input, LONG).unwrap();
        assert_eq!(ran.said, "all", "{ran:?}");
        let ran = run_with_input(&mut Command::new("/bin/true"), &input, LONG).unwrap();
        assert!(matches!(ran.ended, Ended::Status(status) if status.success()));
    }

    #[test]
    fn a_program_that_closes_its_streams_is_still_killed_at_the_deadline() {
        let ran = sh("exec <&- >&- 2>&-; sleep 1000", SHORT);
        assert!(
            matches!(&ran.ended, Ended::TooLate { left } if left.is_empty()),
            "{ran:?}"
        );
        assert_eq!(ran.said, "");
    }

    #[test]
    fn a_background_child_holding_stderr_does_not_delay_the_result() {
        let dir = tempfile::tempdir().unwrap();
        let pid = dir.path().join("pid");
        // The background process keeps standard error open.
        let script = format!(
            "sleep 1000 & echo $! >{}; echo why >&2; exit 1",
            pid.display()
        );
        let ran = sh(&script, LONG);
        assert!(
            matches!(&ran.ended, Ended::Status(status) if status.code() == Some(1)),
            "{ran:?}"
        );
        assert_eq!(ran.said, "why");
        let pid: i32 = fs::read_to_string(&pid).unwrap().trim().parse().unwrap();
        kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    }

    #[test]
    fn a_proc_stat_line_with_parentheses_in_the_name_is_parsed() {
        let found = row(7, b"7 (a) b (c) S 1 2 3 0 -1").unwrap();
        assert_eq!((found.state, found.parent, found.session), ('S', 1, 3));
        assert!(row(7, b"7 (a").is_none());
    }
}
