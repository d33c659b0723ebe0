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
        return feed_from_pipe(input, &pipe, exited);
    }
    let mut buffer = vec![0; CHUNK];
    let (mut left, mut sent) = (0..0, 0);
    loop {
        if left.is_empty() {
            if !ready(&input, PollFlags::POLLIN, exited)? {
                break;
            }
            left = match input.read(&mut buffer) {
                Ok(0) => break,
                Ok(length) => 0..length,
                Err(error) if is_transient(&error) => continue,
                // nohup(1) leaves an input that is not open for reading.
                Err(error) if error.raw_os_error() == Some(libc::EBADF) => break,
                Err(error) => return Err(error),
            };
        }
        if !ready(&pipe, PollFlags::POLLOUT, exited)? {
            break;
        }
        match without_sigpipe(|| pipe.write(&buffer[left.clone()])) {
            Ok(length) => (left.start, sent) = (left.start + length, sent + length),
            Err(error) if is_transient(&error) => {}
            Err(_) => break,
        }
    }
    // A reader of our own shows what the command leaves, and lets it see the end of its input meanwhile.
    let rest = File::open(format!("/proc/self/fd/{}", pipe.as_raw_fd()))?;
    drop(pipe);
    wait(&mut [PollFd::new(exited.as_fd(), PollFlags::POLLIN)])?;
    let unused = unread(&rest)?.min(sent) + left.len();
    // A device or socket cannot take it back.
    let _ = input.seek(SeekFrom::Current(-i64::try_from(unused).unwrap_or(0)));
    Ok(())
}

/// Shows the command one page at a time, and takes from the caller's pipe only what it has read.
fn feed_from_pipe(mut input: File, pipe: &PipeWriter, exited: &PipeReader) -> io::Result<()> {
    // With room for one page, it is writable only when it is empty.
    fcntl(pipe, FcntlArg::F_SETPIPE_SZ(1))?;
    let mut buffer = vec![0; CHUNK];
    while ready(&input, PollFlags::POLLIN, exited)? {
        let (from, to) = (input.as_raw_fd(), pipe.as_raw_fd());
        // SAFETY: takes descriptors and numbers.
        let tee = || Errno::result(unsafe { libc::tee(from, to, CHUNK, libc::SPLICE_F_NONBLOCK) });
        let shown = match without_sigpipe(tee) {
            Ok(0) | Err(Errno::EPIPE | Errno::EBADF) => break,
            Err(Errno::EAGAIN | Errno::EINTR) => 0,
            shown => shown?.unsigned_abs(),
        };
        ready(pipe, PollFlags::POLLOUT, exited)?;
        let used = shown.saturating_sub(unread(pipe)?);
        input.read_exact(&mut buffer[..used])?;
    }
    Ok(())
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
            return leave_to_cat(pipe, output);
        }
    }
}

/// Without a reader, a background process that still has the pipe would be killed by its next write.
fn leave_to_cat(pipe: PipeReader, output: File) -> io::Result<()> {
    let mut fds = [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::ZERO)?;
    if fds[0].revents() == Some(PollFlags::POLLHUP) {
        return Ok(());
    }
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::empty()))?;
    let mut cat = Command::new("/bin/cat");
    cat.stdin(pipe).stdout(output).stderr(Stdio::null());
    let pid = cat.current_dir("/").process_group(0).spawn()?.id();
    // It may have exited and been collected already.
    let _ = pidfd_open(Pid::from_raw(pid.cast_signed())).and_then(reaper::adopt);
    Ok(())
}
