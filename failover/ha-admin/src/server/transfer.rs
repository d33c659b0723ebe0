//! Runs `backup admin`, and passes its input and output through the session.

use std::fs::File;
use std::io::{ErrorKind, Read, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bounded_read::Limit;
use ha_failover::{Error, Result};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, poll};
use serde::de::DeserializeOwned;

use super::suspension::SuspensionWatch;
use crate::base::error::{Context, failed};
use crate::model::backup_program::Request;

/// The most bytes of one reply, and the milliseconds that it waits for its first ones and for further ones.
const CHUNK: usize = 2 << 20;

const FIRST_WAIT: u16 = 500;

const NEXT_WAIT: u16 = 20;

const BROKEN: &str = "the transfer was interrupted";

/// The ends of a transfer that run on this node. They are killed when it is dropped.
#[derive(Default)]
pub(super) struct Transfer {
    pub(super) sender: Option<Program>,
    pub(super) receiver: Option<Program>,
}

impl Transfer {
    pub(super) fn read(&mut self) -> Result<Option<String>> {
        let sender = self.sender.as_mut().ok_or_else(|| failed(BROKEN))?;
        Ok(sender.read()?.map(|data| STANDARD.encode(data)))
    }

    pub(super) fn write(&mut self, data: &str) -> Result<()> {
        let receiver = self.receiver.as_mut().ok_or_else(|| failed(BROKEN))?;
        receiver.write(&STANDARD.decode(data).context(BROKEN)?)
    }

    pub(super) fn close(&mut self) -> Result<Vec<String>> {
        self.receiver.take().ok_or_else(|| failed(BROKEN))?.reply()
    }
}

/// A running `backup admin`.
pub(super) struct Program {
    child: Child,
    errors: File,
    watch: SuspensionWatch,
}

fn is_ready(fd: BorrowedFd<'_>, flags: PollFlags, milliseconds: u16) -> bool {
    poll(&mut [PollFd::new(fd, flags)], milliseconds).unwrap_or(0) > 0
}

impl Program {
    /// Runs `backup admin` with `request`. `watch` observes the store in which it works.
    pub(super) fn start(
        mut backup: Command,
        watch: SuspensionWatch,
        request: &Request,
    ) -> Result<Self> {
        const CANNOT_RUN: &str = "cannot run backup";
        let flags = nix::sys::memfd::MFdFlags::MFD_CLOEXEC;
        let errors = nix::sys::memfd::memfd_create("stderr", flags).context(CANNOT_RUN)?;
        let child = backup
            .arg("admin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors.try_clone().context(CANNOT_RUN)?)
            .spawn();
        let mut program = Program {
            child: child.context(CANNOT_RUN)?,
            errors: errors.into(),
            watch,
        };
        if let Some(input) = &program.child.stdin {
            fcntl(input, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).context(CANNOT_RUN)?;
        }
        let line = serde_json::to_string(request).context(CANNOT_RUN)? + "\n";
        program.write(line.as_bytes())?;
        Ok(program)
    }

    /// Returns the output that comes within a moment, and `None` once the program has succeeded.
    fn read(&mut self) -> Result<Option<Vec<u8>>> {
        let output = self.child.stdout.as_mut().ok_or_else(|| failed(BROKEN))?;
        if !is_ready(output.as_fd(), PollFlags::POLLIN, FIRST_WAIT) {
            return self.watch.check().map(|()| Some(Vec::new()));
        }
        let (mut data, mut length) = (vec![0; CHUNK], 0);
        while length < CHUNK && is_ready(output.as_fd(), PollFlags::POLLIN, NEXT_WAIT) {
            match output.read(&mut data[length..]).context(BROKEN)? {
                0 if length == 0 => return self.wait().map(|()| None),
                0 => break,
                read => length += read,
            }
        }
        data.truncate(length);
        Ok(Some(data))
    }

    fn write(&mut self, mut data: &[u8]) -> Result<()> {
        while !data.is_empty() {
            let input = self.child.stdin.as_mut().ok_or_else(|| failed(BROKEN))?;
            match input.write(data) {
                Ok(written) => data = &data[written..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if !is_ready(input.as_fd(), PollFlags::POLLOUT, FIRST_WAIT) {
                        self.watch.check()?;
                    }
                }
                // The program's reason says more than the broken pipe.
                Err(error) => return self.wait().and(Err(error).context(BROKEN)),
            }
        }
        Ok(())
    }

    /// Ends its input, and decodes its output.
    pub(super) fn reply<T: DeserializeOwned>(mut self) -> Result<T> {
        drop(self.child.stdin.take());
        let mut output = Vec::new();
        while let Some(data) = self.read()? {
            output.extend(data);
        }
        serde_json::from_slice(&output).context("invalid reply of backup")
    }

    fn wait(&mut self) -> Result<()> {
        match self.child.wait().context(BROKEN)?.success() {
            true => Ok(()),
            false => Err(self.reason()),
        }
    }

    fn reason(&mut self) -> Error {
        // Without its text the error is only less helpful.
        let _ = self.errors.rewind();
        let said = bounded_read::drain(&self.errors, Limit::REQUEST);
        let said = String::from_utf8_lossy(&said);
        match said.trim().trim_start_matches("backup: ") {
            "" => failed(BROKEN),
            said => failed(said),
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // This fails only if it has ended. The wait is bounded, because suspended I/O keeps a process from ending.
        let (_, began) = (self.child.kill(), Instant::now());
        while matches!(self.child.try_wait(), Ok(None)) && began.elapsed().as_secs() < 10 {
            std::thread::sleep(Duration::from_millis(NEXT_WAIT.into()));
        }
    }
}
