//! Relays the standard streams that are no terminal. With a descriptor of a host's file, a container could reopen
//! that file for writing, or change its owner and mode.

use std::fs::File;
use std::io::{self, IsTerminal, PipeReader, PipeWriter, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{Mode, fchmod};
use nix::unistd::Pid;

use crate::attach::nonblocking;
use crate::os::{pidfd_open, without_sigpipe};
use crate::reaper;

const CHUNK: usize = 64 << 10;

/// One thread for each relayed stream. Dropping this ends them.
pub(super) struct Pipes {
    /// Closed when the command has exited.
    running: PipeWriter,
    threads: Vec<JoinHandle<io::Result<()>>>,
}

impl Pipes {
    /// Returns the command's streams: `slave` for each terminal in `own`, and a pipe for each other stream.
    pub(super) fn start(
        own: [BorrowedFd<'_>; 3],
        slave: Option<BorrowedFd<'_>>,
    ) -> io::Result<(Self, [OwnedFd; 3])> {
        let (exited, running) = io::pipe()?;
        let mut threads = Vec::new();
        let mut relay = |stream: BorrowedFd<'_>, is_input: bool| -> io::Result<OwnedFd> {
            if let Some(slave) = slave.filter(|_| stream.is_terminal()) {
                return slave.try_clone_to_owned();
            }
            let (stream, exited) = (duplicate(stream)?, exited.try_clone()?);
            let (reader, writer) = io::pipe()?;
            // For /dev/stdin and /dev/stdout. liblxc cannot give the pipe to an unprivileged container's user.
            fchmod(&reader, Mode::from_bits_truncate(0o666))?;
            let thread = thread::Builder::new().name("lxc-rs relay".into());
            if is_input {
                nonblocking(&writer)?;
                threads.push(thread.spawn(move || feed(stream, writer, &exited))?);
                Ok(reader.into())
            } else {
                threads.push(thread.spawn(move || drain(reader, stream, &exited))?);
                Ok(writer.into())
            }
        };
        let (input, output) = (relay(own[0], true)?, relay(own[1], false)?);
        // After `2>&1`, one pipe keeps the order of the lines.
        let errors = if identity(own[1])? == identity(own[2])? {
            output.try_clone()?
        } else {
            relay(own[2], false)?
        };
        Ok((Self { running, threads }, [input, output, errors]))
    }

    /// Copies the output that the command has left in the pipes. Call it when the command has exited.
    pub(super) fn finish(self) -> io::Result<()> {
        drop(self.running);
        let ended = self.threads.into_iter().map(|thread| {
            (thread.join()).unwrap_or_else(|_| Err(io::Error::other("the relay has panicked")))
        });
        ended.fold(Ok(()), Result::and)
    }
}

fn duplicate(stream: BorrowedFd<'_>) -> io::Result<File> {
    stream.try_clone_to_owned().map(File::from)
}

fn identity(stream: BorrowedFd<'_>) -> io::Result<(u64, u64)> {
    let metadata = duplicate(stream)?.metadata()?;
    Ok((metadata.dev(), metadata.ino()))
}

/// Waits until `stream` is ready. Returns false once the command has exited.
fn ready(stream: impl AsFd, events: PollFlags, exited: &PipeReader) -> io::Result<bool> {
    let mut fds = [
        PollFd::new(stream.as_fd(), events),
        PollFd::new(exited.as_fd(), PollFlags::POLLIN),
    ];
    wait(&mut fds)?;
    Ok(fds[1].any() == Some(false))
}

fn wait(fds: &mut [PollFd<'_>]) -> io::Result<()> {
    loop {
        match poll(fds, PollTimeout::NONE) {
            Err(Errno::EINTR) => {}
            polled => return Ok(polled.map(drop)?),
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

/// Copies the caller's input until it ends, or the command no longer reads it.
fn feed(mut input: File, mut pipe: PipeWriter, exited: &PipeReader) -> io::Result<()> {
    if input.metadata()?.file_type().is_fifo() {
        return feed_from_pipe(input, pipe, exited);
    }
    // A writable pipe takes this much at once.
    let mut buffer = [0; libc::PIPE_BUF];
    let (mut sent, mut refused) = (0, 0);
    while refused == 0 {
        if !(ready(&pipe, PollFlags::POLLOUT, exited)? && ready(&input, PollFlags::POLLIN, exited)?)
        {
            if has_reader(&pipe)? {
                return leave_to_cat(input.into(), blocking(pipe)?);
            }
            break;
        }
        let length = match input.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => length,
            Err(error) if is_transient(&error) => continue,
            // nohup(1) leaves an input that is not open for reading.
            Err(error) if error.raw_os_error() == Some(libc::EBADF) => break,
            Err(error) => return Err(error),
        };
        match without_sigpipe(|| pipe.write_all(&buffer[..length])) {
            Ok(()) => sent += length,
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => refused = length,
            Err(error) => return Err(error),
        }
    }
    // A reader of our own shows what the command leaves, and lets it see the end of its input meanwhile.
    let rest = File::open(format!("/proc/self/fd/{}", pipe.as_raw_fd()))?;
    drop(pipe);
    wait(&mut [PollFd::new(exited.as_fd(), PollFlags::POLLIN)])?;
    let unused = unread(&rest)?.min(sent) + refused;
    // A device or socket cannot take it back.
    let _ = input.seek(SeekFrom::Current(-i64::try_from(unused).unwrap_or(0)));
    Ok(())
}

/// Shows the command a part of the caller's pipe at a time, and takes from there only what it has read.
fn feed_from_pipe(mut input: File, pipe: PipeWriter, exited: &PipeReader) -> io::Result<()> {
    // With room for one page, it is writable only when it is empty.
    fcntl(&pipe, FcntlArg::F_SETPIPE_SZ(1))?;
    let mut buffer = vec![0; CHUNK];
    // The bytes that are in both pipes.
    let mut shown = 0;
    while ready(&input, PollFlags::POLLIN, exited)? {
        let (from, to) = (input.as_raw_fd(), pipe.as_raw_fd());
        // SAFETY: takes descriptors and numbers.
        let tee = || Errno::result(unsafe { libc::tee(from, to, CHUNK, libc::SPLICE_F_NONBLOCK) });
        shown = match without_sigpipe(tee) {
            Ok(0) | Err(Errno::EPIPE | Errno::EBADF) => return Ok(()),
            Err(Errno::EAGAIN | Errno::EINTR) => 0,
            shown => shown?.unsigned_abs(),
        };
        let running = ready(&pipe, PollFlags::POLLOUT, exited)?;
        if !running || !has_reader(&pipe)? {
            break;
        }
        // Even if some is unread, because the command has enlarged its pipe: nothing may be shown twice.
        input.read_exact(&mut buffer[..std::mem::take(&mut shown)])?;
    }
    if has_reader(&pipe)? {
        input.read_exact(&mut buffer[..shown])?;
        return leave_to_cat(input.into(), blocking(pipe)?);
    }
    input.read_exact(&mut buffer[..shown.saturating_sub(unread(&pipe)?)])
}

fn pending_events(pipe: impl AsFd, events: PollFlags) -> io::Result<Option<PollFlags>> {
    let mut fds = [PollFd::new(pipe.as_fd(), events)];
    poll(&mut fds, PollTimeout::ZERO)?;
    Ok(fds[0].revents())
}

fn has_reader(pipe: &PipeWriter) -> io::Result<bool> {
    Ok(pending_events(pipe, PollFlags::empty())? != Some(PollFlags::POLLERR))
}

/// The number of bytes in a pipe.
fn unread(pipe: impl AsFd) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the request writes one int.
    Errno::result(unsafe {
        libc::ioctl(pipe.as_fd().as_raw_fd(), libc::FIONREAD, &raw mut bytes)
    })?;
    Ok(usize::try_from(bytes).unwrap_or(0))
}

/// Copies the command's output until it has exited.
fn drain(mut pipe: PipeReader, mut output: File, exited: &PipeReader) -> io::Result<()> {
    nonblocking(&pipe)?;
    let mut buffer = vec![0; CHUNK];
    loop {
        let is_last = !ready(&pipe, PollFlags::POLLIN, exited)?;
        if is_last {
            // One read then empties the pipe.
            let capacity = fcntl(&pipe, FcntlArg::F_GETPIPE_SZ)?;
            buffer.resize(usize::try_from(capacity).unwrap_or(CHUNK), 0);
        }
        let mut left = match pipe.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => &buffer[..length],
            Err(error) if is_transient(&error) => &[][..],
            Err(error) => return Err(error),
        };
        while !left.is_empty() {
            match without_sigpipe(|| output.write(left)) {
                Ok(length) => left = &left[length..],
                Err(error) if is_transient(&error) => {
                    wait(&mut [PollFd::new(output.as_fd(), PollFlags::POLLOUT)])?;
                }
                // The command gets SIGPIPE in turn.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        if is_last {
            if pending_events(&pipe, PollFlags::POLLIN)? == Some(PollFlags::POLLHUP) {
                return Ok(());
            }
            return leave_to_cat(blocking(pipe)?, output.into());
        }
    }
}

fn blocking(pipe: impl AsFd + Into<Stdio>) -> io::Result<Stdio> {
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::empty()))?;
    Ok(pipe.into())
}

/// For a background process that still has the pipe: it would lose input, or be killed by its next write.
fn leave_to_cat(from: Stdio, to: Stdio) -> io::Result<()> {
    let mut cat = Command::new("/bin/cat");
    cat.stdin(from).stdout(to).stderr(Stdio::null());
    let pid = cat.current_dir("/").process_group(0).spawn()?.id();
    // It may have exited and been collected already.
    let _ = pidfd_open(Pid::from_raw(pid.cast_signed())).and_then(reaper::adopt);
    Ok(())
}
