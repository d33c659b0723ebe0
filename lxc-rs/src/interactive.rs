//! Runs a command in a container on behalf of a user at a terminal.
#![allow(unsafe_code, reason = "ioctls of pseudo-terminals and pipes")]

mod pipes;

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::stat::Mode;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

use self::pipes::Pipes;
use crate::attach::AttachCommand;
use crate::container::Container;
use crate::error::{Error, Result};

const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
const TICK_MS: u16 = 100;
/// Background processes may keep writing after the command has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const FLAGS: OFlag = OFlag::O_RDWR.union(OFlag::O_NOCTTY).union(OFlag::O_CLOEXEC);

impl Container {
    /// Runs a command with this process's standard streams, as `lxc-attach` does, and waits for it.
    ///
    /// The container never gets the caller's descriptors: a terminal is relayed through a new
    /// pseudo-terminal, and every other stream through a pipe. Input that the command does not read
    /// stays in a file or pipe. If background processes outlive the command, `cat` relays their streams.
    ///
    /// # Errors
    ///
    /// As [`Container::attach_spawn`]; [`ErrorKind::Io`](crate::ErrorKind::Io) if the input cannot be
    /// read or the output cannot be written.
    pub fn attach_interactive(&self, command: &AttachCommand) -> Result<ExitStatus> {
        let failed = |e: io::Error| self.io("attach", "cannot relay the standard streams", e);
        let (input, output, errors) = (io::stdin(), io::stdout(), io::stderr());
        let own = [input.as_fd(), output.as_fd(), errors.as_fd()];
        let terminal = own.into_iter().rfind(IsTerminal::is_terminal);
        let relay = terminal.map(|terminal| Relay::new(self.devpts_fd().ok(), terminal));
        let mut relay = relay.transpose().map_err(failed)?;
        let slave = relay.as_ref().map(|relay| relay.slave.as_fd());
        let (pipes, stdio) = Pipes::start(own, slave).map_err(failed)?;
        let command = command.clone().new_session();
        let child = self.attach_spawn(&command, stdio, ATTACH_TIMEOUT)?;
        let failed = |e| failed(e).after_change();
        let status = loop {
            let patience = match &mut relay {
                Some(relay) => relay.copy().map(|_| Duration::ZERO).map_err(failed)?,
                None => ATTACH_TIMEOUT,
            };
            if let Some(status) = child.wait(patience).map_err(Error::after_change)? {
                break status;
            }
        };
        if let Some(relay) = &mut relay {
            let exited = Instant::now();
            relay.reads_input = false;
            while relay.copy().unwrap_or(false) && exited.elapsed() < DRAIN_TIMEOUT {}
        }
        pipes.finish().map_err(failed)?;
        Ok(status)
    }
}

/// Connects the caller's terminal with a pseudo-terminal. Dropping it restores the terminal's mode.
struct Relay {
    terminal: File,
    saved: Termios,
    master: File,
    slave: OwnedFd,
    reads_input: bool,
    /// Input that the pseudo-terminal has not accepted yet.
    pending: Vec<u8>,
}

impl Relay {
    fn new(devpts: Option<OwnedFd>, terminal: BorrowedFd<'_>) -> io::Result<Self> {
        let flags = FLAGS | OFlag::O_NONBLOCK;
        let master = match devpts {
            Some(dir) => openat(dir, "ptmx", flags, Mode::empty())?,
            None => open("/dev/ptmx", flags, Mode::empty())?,
        };
        let unlocked: libc::c_int = 0;
        // SAFETY: the request reads one int.
        Errno::result(unsafe {
            libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &raw const unlocked)
        })?;
        // SAFETY: the request takes its flags by value.
        let slave = Errno::result(unsafe {
            libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, FLAGS.bits())
        })?;
        let relay = Relay {
            // SAFETY: the request returned a new descriptor, which nothing else owns.
            slave: unsafe { OwnedFd::from_raw_fd(slave) },
            terminal: terminal.try_clone_to_owned()?.into(),
            saved: tcgetattr(terminal)?,
            master: master.into(),
            reads_input: io::stdin().is_terminal(),
            pending: Vec::new(),
        };
        tcsetattr(&relay.slave, SetArg::TCSANOW, &relay.saved)?;
        relay.resize();
        if relay.reads_input {
            let mut raw = relay.saved.clone();
            cfmakeraw(&mut raw);
            if !io::stdout().is_terminal() {
                // The rest of a pipeline writes to the terminal too.
                raw.output_flags = relay.saved.output_flags;
            }
            tcsetattr(terminal, SetArg::TCSANOW, &raw)?;
        }
        Ok(relay)
    }

    /// Copies what arrives within one tick, and returns whether there was output.
    fn copy(&mut self) -> io::Result<bool> {
        self.resize();
        let stdin = io::stdin();
        let mut fds = vec![PollFd::new(self.master.as_fd(), PollFlags::POLLIN)];
        if self.reads_input && self.pending.is_empty() {
            fds.push(PollFd::new(stdin.as_fd(), PollFlags::POLLIN));
        }
        match poll(&mut fds, TICK_MS) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let mut buffer = [0; 16 << 10];
        if fds.get(1).is_some_and(|fd| fd.any() == Some(true)) {
            match nix::unistd::read(&stdin, &mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => self.pending.extend(&buffer[..length]),
            }
        }
        // These fail if they would block, or once the session has ended.
        let accepted = self.master.write(&self.pending).unwrap_or(0);
        self.pending.drain(..accepted);
        let length = self.master.read(&mut buffer).unwrap_or(0);
        self.terminal.write_all(&buffer[..length])?;
        Ok(length > 0)
    }

    /// Copies the window size. The kernel signals the command only if it has changed.
    fn resize(&self) {
        let mut size = libc::winsize {
            ws_row: 0,
            ws_col: 0,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        // SAFETY: the first request writes one `winsize`, and the second reads it.
        unsafe {
            libc::ioctl(self.terminal.as_raw_fd(), libc::TIOCGWINSZ, &raw mut size);
            libc::ioctl(self.master.as_raw_fd(), libc::TIOCSWINSZ, &raw const size);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Setting the mode would stop a background job, so leave an unchanged one alone.
        if io::stdin().is_terminal() {
            let _ = tcsetattr(&self.terminal, SetArg::TCSADRAIN, &self.saved);
        }
    }
}
