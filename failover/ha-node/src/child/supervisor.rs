//! The parent's side: relays output and signals, and enforces deadlines.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use bounded_read::Limit;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpid, pipe2};

use super::guard::{MAIN, end_signals};
use ha_core::event::{EndOutcome, EndRecord, EventBody, EventRecord, FailedStep};
use ha_core::exit;

/// Additional time for the child after the announced deadline: the child's own error message is
/// better.
const GRACE: Duration = Duration::from_secs(5);

/// A message from the process that supervises a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SupervisorMessage {
    /// A signal cancelled the operation, which is shutting down cleanly.
    #[non_exhaustive]
    Interrupted {
        /// The signal, e.g. `SIGINT`.
        signal: &'static str,
        /// A description of the shutdown.
        how: String,
    },
    /// The worker was abandoned. Its last step may still take effect.
    #[non_exhaustive]
    LeftBehind {
        /// Whether a second signal caused this, rather than a timeout.
        stopped: bool,
        /// The action.
        doing: String,
        /// What happened.
        message: String,
        /// The suggested remedy.
        remedy: &'static str,
        /// The worker's run time.
        took: Duration,
    },
}

pub(super) struct Pipes {
    pub(super) control: (OwnedFd, OwnedFd),
    /// Only if our output is not a terminal: nothing waits for the end of a terminal.
    pub(super) out: Option<(OwnedFd, OwnedFd)>,
    pub(super) err: Option<(OwnedFd, OwnedFd)>,
}

pub(super) fn prepare() -> nix::Result<Pipes> {
    let pipe = || pipe2(OFlag::O_CLOEXEC);
    Ok(Pipes {
        control: pipe()?,
        out: if std::io::stdout().is_terminal() {
            None
        } else {
            Some(pipe()?)
        },
        err: if std::io::stderr().is_terminal() {
            None
        } else {
            Some(pipe()?)
        },
    })
}

pub(super) struct Supervisor<'a> {
    child: Pid,
    notify: &'a mut dyn FnMut(&SupervisorMessage),
    begun: Instant,
    signals: Option<SignalFd>,
    /// How the child ends its operation in an orderly way when it gets a signal, if it does.
    in_order: Option<String>,
    /// The signal that was passed on.
    forwarded: Option<Signal>,
    control: File,
    out: Option<File>,
    err: Option<File>,
    /// Output of the child without its newline yet.
    partial_line: Vec<u8>,
    /// What each task does, and its deadline.
    doing: BTreeMap<String, (String, Instant)>,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(
        pipes: Pipes,
        child: Pid,
        begun: Instant,
        signals: Option<SignalFd>,
        notify: &'a mut dyn FnMut(&SupervisorMessage),
    ) -> Self {
        let read = |fd: OwnedFd| {
            let flags = nix::fcntl::FcntlArg::F_SETFL(OFlag::O_NONBLOCK);
            let _ = nix::fcntl::fcntl(&fd, flags);
            File::from(fd)
        };
        Supervisor {
            child,
            notify,
            begun,
            signals,
            in_order: None,
            forwarded: None,
            control: read(pipes.control.0),
            out: pipes.out.map(|(fd, _)| read(fd)),
            err: pipes.err.map(|(fd, _)| read(fd)),
            partial_line: Vec::new(),
            doing: [(
                MAIN.into(),
                ("begin".into(), begun + Duration::from_secs(120)),
            )]
            .into(),
        }
    }

    /// The task with the earliest deadline.
    fn next(&self) -> Option<(&str, Instant)> {
        let tasks = self
            .doing
            .values()
            .map(|(what, until)| (what.as_str(), *until));
        tasks.min_by_key(|(_, until)| *until)
    }

    pub(super) fn run(mut self) -> u8 {
        loop {
            let left = match self.next() {
                None => GRACE,
                Some((_, until)) => until.saturating_duration_since(Instant::now()),
            };
            if left.is_zero() {
                return self.timed_out();
            }
            let millis = u16::try_from(left.as_millis() + 1).unwrap_or(u16::MAX);
            let mut fds = vec![PollFd::new(self.control.as_fd(), PollFlags::POLLIN)];
            for file in [&self.out, &self.err].into_iter().flatten() {
                fds.push(PollFd::new(file.as_fd(), PollFlags::POLLIN));
            }
            if let Some(signals) = &self.signals {
                fds.push(PollFd::new(signals.as_fd(), PollFlags::POLLIN));
            }
            match poll(&mut fds, PollTimeout::from(millis)) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return self.ended(),
            }
            // Earlier output is printed before the last message is used.
            let control = self.receive();
            self.relay_output();
            match control {
                Received::More => {
                    if self.signalled() {
                        return self.stopped();
                    }
                }
                Received::Exit(status) => return status,
                Received::Closed => return self.ended(),
            }
        }
    }

    /// Passes the first signal on. Returns whether there was a second one.
    fn signalled(&mut self) -> bool {
        let Some(Ok(Some(info))) = self.signals.as_mut().map(|s| s.read_signal()) else {
            return false;
        };
        let signal = i32::try_from(info.ssi_signo)
            .ok()
            .and_then(|n| Signal::try_from(n).ok())
            .unwrap_or(Signal::SIGTERM);
        if self.forwarded.is_some() {
            // When a terminal closes, the shell and the kernel may both send this signal.
            return signal != Signal::SIGHUP;
        }
        self.forwarded = Some(signal);
        let _ = kill(self.child, signal);
        // Otherwise it ends immediately, like any program, and nothing is undone.
        if let Some(how) = self.in_order.clone() {
            let signal = signal.as_str();
            (self.notify)(&SupervisorMessage::Interrupted { signal, how });
        }
        false
    }

    /// Stopped immediately by a second signal.
    fn stopped(mut self) -> u8 {
        let doing = self.doing();
        let message = format!("stopped at once during \"{doing}\"; nothing was rolled back");
        let remedy = "run the same command again; it checks the state first";
        self.abandon(true, doing, message, remedy)
    }

    /// Abandoned at its deadline.
    fn timed_out(mut self) -> u8 {
        let doing = self.doing();
        let message = format!(
            "{doing}: timed out; it hangs in the kernel (process {}) and may still take effect",
            self.child
        );
        let remedy = "check the kernel log for hung I/O, then run the same command again; it \
         checks the state first";
        self.abandon(false, doing, message, remedy)
    }

    fn abandon(
        &mut self,
        stopped: bool,
        doing: String,
        message: String,
        remedy: &'static str,
    ) -> u8 {
        self.relay_output();
        let _ = kill(self.child, Signal::SIGKILL);
        (self.notify)(&SupervisorMessage::LeftBehind {
            stopped,
            doing,
            message,
            remedy,
            took: self.begun.elapsed(),
        });
        // Reaped if it has already exited.
        let _ = waitpid(self.child, Some(WaitPidFlag::WNOHANG));
        exit::UNKNOWN
    }

    /// The current action.
    fn doing(&self) -> String {
        self.next().map_or("end", |(what, _)| what).to_owned()
    }

    fn receive(&mut self) -> Received {
        let mut buffer = [0; 4096];
        let closed = loop {
            match self.control.read(&mut buffer) {
                Ok(0) => break true,
                Ok(n) => self.partial_line.extend_from_slice(&buffer[..n]),
                Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                Err(e) => break e.kind() != std::io::ErrorKind::WouldBlock,
            }
        };
        // Its last message counts although the connection is closed: the kernel may still hold the process.
        while let Some(end) = self.partial_line.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = self.partial_line.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            let (first, rest) = line.trim_end().split_once(' ').unwrap_or(("", ""));
            if first == "exit" {
                return Received::Exit(rest.parse().unwrap_or(exit::ERROR));
            }
            if first == "in-order" {
                self.in_order = Some(rest.to_owned());
                continue;
            }
            if first == "over" {
                self.doing.remove(rest);
                continue;
            }
            let (task, what) = rest.split_once(' ').unwrap_or((MAIN, rest));
            let deadline = Duration::from_millis(first.parse().unwrap_or(0));
            let now = Instant::now();
            let until = now
                .checked_add(deadline.saturating_add(GRACE))
                .unwrap_or(now + Duration::from_secs(365 * 24 * 3600));
            self.doing.insert(task.to_owned(), (what.to_owned(), until));
        }
        if closed {
            Received::Closed
        } else {
            Received::More
        }
    }

    /// Passes on the child's output, in its order.
    fn relay_output(&mut self) {
        let errors = self.err.as_mut().map(drain).unwrap_or_default();
        if let Some(file) = &mut self.out {
            // An operation must not stop half way because a reader has exited.
            let mut out = std::io::stdout().lock();
            let _ = out.write_all(&drain(file)).and_then(|()| out.flush());
        }
        let _ = std::io::stderr().write_all(&errors);
    }

    /// The child ended without a message: this process ends in the same way.
    fn ended(mut self) -> u8 {
        let how = loop {
            match waitpid(self.child, None) {
                Err(Errno::EINTR) => {}
                how => break how,
            }
        };
        self.relay_output();
        match how {
            Ok(WaitStatus::Exited(_, status)) => u8::try_from(status).unwrap_or(exit::ERROR),
            Ok(WaitStatus::Signaled(_, signal, _)) => {
                let _ = end_signals().thread_unblock();
                let _ = kill(getpid(), signal);
                exit::ERROR
            }
            _ => exit::ERROR,
        }
    }
}

enum Received {
    More,
    Exit(u8),
    Closed,
}

fn drain(file: &mut File) -> Vec<u8> {
    // Ends with "would block", which is not an error here.
    bounded_read::drain(file, Limit::OUTPUT)
}

impl From<&SupervisorMessage> for EventRecord {
    fn from(message: &SupervisorMessage) -> Self {
        Self::new(match message.clone() {
            SupervisorMessage::Interrupted { signal, how } => EventBody::Interrupted {
                signal: signal.to_owned(),
                message: how,
            },
            SupervisorMessage::LeftBehind {
                stopped,
                doing,
                message,
                remedy,
                took,
            } => {
                let outcome = if stopped {
                    EndOutcome::Stopped
                } else {
                    EndOutcome::Unknown
                };
                EventBody::End(EndRecord {
                    ms: Some(u64::try_from(took.as_millis()).unwrap_or(u64::MAX)),
                    failure: Some(FailedStep {
                        step: doing,
                        message,
                        remedy: Some(remedy.to_owned()),
                    }),
                    ..EndRecord::new(outcome, exit::UNKNOWN)
                })
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn exit_message_is_received_even_if_the_pipe_is_already_closed() {
        let pipes = prepare().unwrap();
        let mut control = File::from(pipes.control.1.try_clone().unwrap());
        control.write_all(b"60000 - look\nexit 10\n").unwrap();
        drop(control);
        let mut notify = |_: &SupervisorMessage| {};
        let mut watch = Supervisor::new(pipes, Pid::from_raw(1), Instant::now(), None, &mut notify);
        assert!(matches!(watch.receive(), Received::Exit(10)));
        assert!(matches!(watch.receive(), Received::Closed));
    }
}
