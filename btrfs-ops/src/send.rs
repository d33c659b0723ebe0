//! Sends a snapshot: the kernel writes the stream, in a thread of its own.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, SpliceFFlags, fcntl, splice};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{pipe2, read, write};

use crate::descriptor::target;
use crate::error::{Error, ErrorKind, Request, Result};
use crate::info::Access;
use crate::progress::Progress;
use crate::stream::{Command, Reader, Version};
use crate::subvolume::Subvolume;
use crate::types::{Bytes, SubvolId};
use crate::uapi;

/// The size of the buffers between the threads. With large ones they alternate less often; smaller
/// ones work as well.
const BUFFER_BYTES: usize = 1 << 20;

/// How long the kernel waits for the reader. 32-bit kernels treat 25 days as no limit.
const WRITE_TIMEOUT: Duration = Duration::from_secs(24 * 24 * 3600);

/// Options for sending a snapshot. By default the stream is complete and has
/// version 1, which every receiver accepts.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SendOptions {
    parent: Option<SubvolId>,
    clone_sources: Vec<SubvolId>,
    version: Version,
    compressed: bool,
    without_content: bool,
    pub(crate) progress: Progress,
}

impl SendOptions {
    /// The defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sends the difference to this snapshot, which must exist unchanged on the
    /// receiver. It is also a source of shared data. See
    /// [`incremental`](crate::incremental) for choosing it.
    pub fn parent(mut self, parent: SubvolId) -> Self {
        self.parent = Some(parent);
        self
    }

    /// Data that is shared with this snapshot is not sent, only referenced; the
    /// snapshot must exist unchanged on the receiver. Can be called several
    /// times.
    pub fn clone_source(mut self, source: SubvolId) -> Self {
        self.clone_sources.push(source);
        self
    }

    /// The version of the stream.
    pub fn version(mut self, version: Version) -> Self {
        self.version = version;
        self
    }

    /// Sends compressed data as it is on disk, in version 2.
    pub fn compressed(mut self) -> Self {
        self.version = Version::V2;
        self.compressed = true;
        self
    }

    /// Leaves out the content of files. The stream only tells where it would
    /// be, for an estimate or a list of changes; it cannot be received.
    pub fn without_content(mut self) -> Self {
        self.without_content = true;
        self
    }

    /// Counts and stops through `progress`.
    pub fn progress(mut self, progress: &Progress) -> Self {
        self.progress = progress.clone();
        self
    }
}

/// The result of [`SendStream::copy_to`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Sent {
    /// Bytes of the stream.
    pub bytes: Bytes,
}

/// An estimate of the size of a send, from [`Subvolume::estimate_send`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Estimate {
    /// Content of files in the stream, before compression.
    pub content: Bytes,
    /// Content that is shared with the parent or a clone source.
    pub cloned: Bytes,
    /// The whole stream, uncompressed, within about one percent.
    pub stream: Bytes,
    /// Number of commands.
    pub commands: u64,
}

/// A stream from the kernel, to be read by [`Read`] or
/// [`copy_to`](Self::copy_to). The end of the file is reported only if the send
/// succeeded. If it fails, reading returns the kernel's error, so a truncated
/// stream is never taken for a complete one.
///
/// Dropping it stops the send and waits until the kernel has noticed.
#[derive(Debug)]
#[must_use = "dropping it stops the send"]
pub struct SendStream {
    // `None` once it is closed.
    socket: Option<UnixStream>,
    thread: Option<JoinHandle<Result<()>>>,
    /// Why the stream is incomplete. Each later read repeats it, so that a retry cannot see an end.
    failure: Option<Error>,
    progress: Progress,
    /// The snapshot, for messages.
    target: String,
}

impl Subvolume {
    /// Begins to send this snapshot, which must be read-only.
    ///
    /// While it runs, the snapshot, its parent and the clone sources can be
    /// neither deleted nor made writable.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Permission`] if the snapshot is writable. Errors of the
    /// kernel are returned when the stream is read: [`ErrorKind::Permission`]
    /// (a parent or clone source is writable), [`ErrorKind::Unsupported`] (the
    /// version), [`ErrorKind::NotFound`] (a parent or clone source).
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN`.
    ///
    /// # Kernel support
    ///
    /// Linux 3.6; version 2 and compressed content 6.0.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use btrfs_ops::{SendOptions, Subvolume};
    ///
    /// let mut stream = Subvolume::open("/srv/store1/data.1")?.send(&SendOptions::new())?;
    /// let mut file = std::fs::File::create_new("/var/tmp/data.1.stream")?;
    /// std::io::copy(&mut stream, &mut file)?;
    /// file.sync_all()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "btrfs send")]
    #[doc(alias = "BTRFS_IOC_SEND")]
    pub fn send(&self, options: &SendOptions) -> Result<SendStream> {
        self.require_read_only()?;
        let op = Request::Send.op();
        let failed = |error| Error::io(op, target(self.as_fd()), error);
        let (read, write) = interruptible_sockets().map_err(failed)?;
        let snapshot = self.as_fd().try_clone_to_owned().map_err(failed)?;
        let request = options.clone();
        let thread = thread::Builder::new()
            .name("btrfs-send".to_owned())
            .spawn(move || run(snapshot.as_fd(), write, &request))
            .map_err(failed)?;
        Ok(SendStream {
            socket: Some(read),
            thread: Some(thread),
            failure: None,
            progress: options.progress.clone(),
            target: target(self.as_fd()),
        })
    }

    /// Sends this snapshot into `to` (a file, a pipe, a socket) and blocks
    /// until that is done. Where the kernel supports it, the data is not copied
    /// through this process. The written data is not flushed to a disk.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send), and errors of `to`: [`ErrorKind::Cancelled`] if
    /// the reader of a pipe has closed it, [`ErrorKind::NoSpace`].
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN`.
    pub fn send_to(&self, to: impl AsFd, options: &SendOptions) -> Result<()> {
        let mut stream = self.send(options)?;
        let to = to.as_fd();
        // In a thread of its own, because of its signal mask.
        thread::scope(|scope| {
            let work = scope.spawn(|| stream.splice_to(to));
            work.join().unwrap_or_else(|_| Err(panicked(self.as_fd())))
        })
    }

    /// Estimates the length of the stream: the kernel goes through all metadata
    /// without reading content. Blocks for that time.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send).
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN`.
    pub fn estimate_send(&self, options: &SendOptions) -> Result<Estimate> {
        let version = options.version;
        let mut options = options.clone().without_content();
        options.compressed = false;
        let mut reader = Reader::new(self.send(&options)?);
        let mut estimate = Estimate::default();
        let mut writes = 0;
        let per_write = if version == Version::V1 {
            48 << 10
        } else {
            128 << 10
        };
        while let Some(command) = reader.next()? {
            estimate.commands += 1;
            match command {
                Command::UpdateExtent { path, len, .. } => {
                    estimate.content.0 += len;
                    // Each command has the path and about forty more bytes; one
                    // command is already counted.
                    let more = len.div_ceil(per_write).saturating_sub(1);
                    estimate.commands += more;
                    writes += more * (path.as_os_str().len() as u64 + 40);
                }
                Command::Clone { len, .. } => estimate.cloned.0 += len,
                _ => {}
            }
        }
        estimate.stream.0 = reader.position() + estimate.content.0 + writes;
        Ok(estimate)
    }

    /// Lets the kernel write to the second of the [`interruptible_sockets`], and waits for it.
    #[cfg(feature = "tokio")]
    pub(crate) fn send_to_socket(&self, socket: UnixStream, options: &SendOptions) -> Result<()> {
        self.require_read_only()?;
        // In a thread of its own, because of its signal mask.
        thread::scope(|scope| {
            let work = scope.spawn(|| run(self.as_fd(), socket, options));
            work.join().unwrap_or_else(|_| Err(panicked(self.as_fd())))
        })
    }

    fn require_read_only(&self) -> Result<()> {
        if self.access()? == Access::ReadOnly {
            return Ok(());
        }
        let text = "it is writable; send a read-only snapshot of it";
        let shown = target(self.as_fd());
        Err(Error::message(
            ErrorKind::Permission,
            Request::Send.op(),
            shown,
            text,
        ))
    }
}

/// Returns the reading and the writing end of the connection from the kernel.
///
/// If a process is stopped or frozen while its send waits for a full pipe, the kernel restarts the
/// request afterwards. It then writes a second stream into the middle of the first, and reports
/// success. A write to a socket with a timeout is never restarted, but fails with `EINTR`.
pub(crate) fn interruptible_sockets() -> io::Result<(UnixStream, UnixStream)> {
    let (read, write) = UnixStream::pair()?;
    write.set_write_timeout(Some(WRITE_TIMEOUT))?;
    uapi::enlarge_send_buffer(write.as_fd(), BUFFER_BYTES as libc::c_int);
    Ok((read, write))
}

fn large_pipe() -> Result<(OwnedFd, OwnedFd), Errno> {
    let (read, write) = pipe2(OFlag::O_CLOEXEC)?;
    let _ = fcntl(&write, FcntlArg::F_SETPIPE_SZ(BUFFER_BYTES as i32));
    Ok((read, write))
}

/// Reads once from a pipe that is not empty, and writes all of that.
fn copy_some(
    pipe: BorrowedFd<'_>,
    to: BorrowedFd<'_>,
    buffer: &mut Vec<u8>,
) -> Result<usize, Errno> {
    buffer.resize(256 << 10, 0);
    let count = read(pipe, buffer)?;
    let mut rest = &buffer[..count];
    while !rest.is_empty() {
        match write(to, rest) {
            Ok(written) => rest = &rest[written..],
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(count)
}

pub(crate) fn cancelled(target: &str) -> Error {
    let text = "stopped by the caller";
    Error::message(ErrorKind::Cancelled, Request::Send.op(), target, text)
}

fn panicked(snapshot: BorrowedFd<'_>) -> Error {
    let text = "the sending thread panicked";
    Error::message(ErrorKind::Other, Request::Send.op(), target(snapshot), text)
}

/// The kernel raises the signal in the thread that writes to a pipe without a
/// reader, and the host program may not ignore it. Here it ends with this
/// thread.
fn without_sigpipe() -> Result<(), Errno> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGPIPE);
    signals.thread_block()
}

/// Runs on a thread of its own.
fn run(snapshot: BorrowedFd<'_>, to: impl AsFd, options: &SendOptions) -> Result<()> {
    let failed = |errno| Error::ioctl(Request::Send, target(snapshot), snapshot, errno);
    // Any signal would end the send, so the other threads get them all.
    SigSet::all().thread_block().map_err(failed)?;
    let mut flags = 0;
    if options.version != Version::V1 {
        flags |= uapi::SEND_FLAG_VERSION;
    }
    if options.compressed {
        flags |= uapi::SEND_FLAG_COMPRESSED;
    }
    if options.without_content {
        flags |= uapi::SEND_FLAG_NO_FILE_DATA;
    }
    let parent = options.parent.map_or(0, SubvolId::get);
    let sources: Vec<u64> = options
        .clone_sources
        .iter()
        .chain(&options.parent)
        .map(|id| id.get())
        .collect();
    let version = if flags & uapi::SEND_FLAG_VERSION == 0 {
        0
    } else {
        options.version.number()
    };
    let answer = uapi::send(snapshot, to.as_fd(), parent, &sources, flags, version);
    Request::Send.query(snapshot, answer)
}

impl SendStream {
    /// Writes the stream to `sink` until its end, and flushes it.
    ///
    /// # Errors
    ///
    /// Errors of the sink, which take precedence over the kernel's error about
    /// the closed socket; otherwise as [`Subvolume::send`].
    pub fn copy_to(mut self, sink: &mut impl Write) -> Result<Sent> {
        let op = Request::Send.op();
        let mut buffer = vec![0; 256 << 10];
        let mut total = 0;
        loop {
            let count = self.read_some(&mut buffer)?;
            if count == 0 {
                break;
            }
            sink.write_all(&buffer[..count])
                .map_err(|error| Error::io(op, format!("{} to its sink", self.target), error))?;
            total += count as u64;
        }
        sink.flush()
            .map_err(|error| Error::io(op, format!("{} to its sink", self.target), error))?;
        Ok(Sent {
            bytes: Bytes(total),
        })
    }

    /// Moves the stream into `to` until its end. Runs in a thread of its own.
    fn splice_to(&mut self, to: BorrowedFd<'_>) -> Result<()> {
        let failed = |errno| Error::ioctl(Request::Send, target(to), to, errno);
        without_sigpipe().map_err(failed)?;
        // `splice` needs a pipe at one end. It only moves the pages into it.
        let (out, into) = large_pipe().map_err(failed)?;
        let mut buffer = Vec::new();
        while self.wait()? {
            let Some(socket) = &self.socket else { break };
            let mut left = match splice(
                socket,
                None,
                &into,
                None,
                BUFFER_BYTES,
                SpliceFFlags::empty(),
            ) {
                Ok(0) => break,
                Err(Errno::EINTR) => continue,
                moved => moved.map_err(failed)?,
            };
            while left > 0 && !self.progress.is_cancelled() {
                let count = match splice(&out, None, to, None, left, SpliceFFlags::empty()) {
                    Ok(0) => Err(Errno::EIO),
                    Err(Errno::EINTR) => continue,
                    // It does not support `splice`: a file open for appending, a
                    // terminal.
                    Err(Errno::EINVAL) => copy_some(out.as_fd(), to, &mut buffer),
                    moved => moved,
                };
                let count = count.map_err(failed)?;
                self.progress.add_bytes(count as u64);
                left -= count;
            }
        }
        self.stop().unwrap_or(Ok(()))
    }

    fn read_some(&mut self, buffer: &mut [u8]) -> Result<usize> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let result = self.read_socket(buffer);
        self.failure = result.as_ref().err().cloned();
        result
    }

    fn read_socket(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let op = Request::Send.op();
        self.wait()?;
        let Some(socket) = &mut self.socket else {
            return Ok(0);
        };
        let count = loop {
            match socket.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => break other.map_err(|error| Error::io(op, &self.target, error))?,
            }
        };
        if count == 0 && !buffer.is_empty() {
            self.stop().unwrap_or(Ok(()))?;
        }
        self.progress.add_bytes(count as u64);
        Ok(count)
    }

    /// Waits until there is data or the end; false if the end was already read.
    fn wait(&mut self) -> Result<bool> {
        let op = Request::Send.op();
        loop {
            let Some(socket) = &self.socket else {
                return Ok(false);
            };
            if self.progress.is_cancelled() {
                self.stop();
                return Err(cancelled(&self.target));
            }
            let mut fds = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
            match poll(&mut fds, PollTimeout::from(100u8)) {
                Ok(0) | Err(Errno::EINTR) => {}
                Ok(_) => return Ok(true),
                Err(errno) => return Err(Error::os(op, &self.target, errno)),
            }
        }
    }

    /// Closes the socket and waits for the thread; returns the kernel's result.
    fn stop(&mut self) -> Option<Result<()>> {
        drop(self.socket.take());
        let thread = self.thread.take()?;
        let gone = || {
            Error::message(
                ErrorKind::Other,
                "send",
                &self.target,
                "its thread panicked",
            )
        };
        Some(thread.join().unwrap_or_else(|_| Err(gone())))
    }
}

impl Read for SendStream {
    /// See [`SendStream`]. The error contains an [`Error`] of this crate.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_some(buffer).map_err(io::Error::other)
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}
