//! Sends to and receives from tokio's writers and readers. The blocking call runs on a worker, behind a socket.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream as BlockingStream;
use std::sync::LazyLock;
use std::time::Duration;

use bounded_workers::{Claim, Workers};
use nix::sys::stat::fstat;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy_buf};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::descriptor::target;
use crate::error::{Error, ErrorKind, Request, Result};
use crate::receive::{ReceiveOptions, Received, partial, receive};
use crate::send::{SendOptions, Sent, cancelled, interruptible_sockets};
use crate::subvolume::Subvolume;
use crate::types::Bytes;
use crate::uapi;

const BUFFER_BYTES: usize = 256 << 10;
/// How often a send that has nothing to write asks whether its `Progress` is cancelled.
const CANCEL_POLL: Duration = Duration::from_millis(100);

pub(crate) static SENDS: LazyLock<Workers> = LazyLock::new(|| Workers::new(64));
/// They have workers of their own, because a send may wait for a receive.
static RECEIVES: LazyLock<Workers<Directory>> = LazyLock::new(|| Workers::new(64));

/// A device and an inode.
#[derive(PartialEq)]
struct Directory(u64, u64);

impl Claim for Directory {
    fn waits_for(&self, earlier: &Self, is_dropped: bool) -> bool {
        is_dropped && self == earlier
    }
}

fn register(socket: BlockingStream) -> io::Result<UnixStream> {
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

fn not_started(op: &'static str, fd: BorrowedFd<'_>) -> Error {
    Error::message(
        ErrorKind::Cancelled,
        op,
        target(fd),
        "the runtime is shutting down",
    )
}

impl Subvolume {
    /// Sends this snapshot to `sink`, and flushes that. At most 64 sends run at once; others wait.
    ///
    /// Dropping the future stops the send. The sink then has the beginning of a stream, which no receiver accepts.
    /// A deletion of the snapshot can follow at once.
    ///
    /// # Errors
    ///
    /// As [`Subvolume::send_to`], and those of the sink.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use btrfs_ops::{ReceiveOptions, SendOptions, Subvolume};
    ///
    /// # async fn example() -> Result<(), btrfs_ops::Error> {
    /// let (snapshot, backups) = (Subvolume::open("/srv/store1/data.1")?, Subvolume::open("/srv/backups")?);
    /// let (writer, reader) = tokio::io::duplex(1 << 20);
    /// let (send, receive) = (SendOptions::new(), ReceiveOptions::new());
    /// tokio::try_join!(snapshot.send_async(writer, &send), btrfs_ops::receive_async(&backups, reader, &receive))?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send_async(
        &self,
        mut sink: impl AsyncWrite + Unpin,
        options: &SendOptions,
    ) -> Result<Sent> {
        let op = Request::Send.op();
        let failed = |error| Error::io(op, target(self.as_fd()), error);
        let to_sink = |error| Error::io(op, format!("{} to its sink", target(self.as_fd())), error);
        let (own, kernels) = interruptible_sockets().map_err(failed)?;
        let mut own = register(own).map_err(failed)?;
        let (snapshot, request) = (self.try_clone()?, options.clone());
        let send = SENDS.run((), Duration::MAX, move |_| {
            snapshot.send_to_socket(kernels, &request)
        });
        // The socket is closed when the copy ends, which stops a send whose sink has failed.
        let copy = async move {
            let (mut buffer, mut bytes) = (Vec::with_capacity(BUFFER_BYTES), Bytes(0));
            while !options.progress.is_cancelled() {
                let Ok(read) = timeout(CANCEL_POLL, own.read_buf(&mut buffer)).await else {
                    continue;
                };
                if read.map_err(failed)? == 0 {
                    return sink.flush().await.map(|()| bytes).map_err(to_sink);
                }
                sink.write_all(&buffer).await.map_err(to_sink)?;
                options.progress.add_bytes(buffer.len() as u64);
                bytes.0 += buffer.len() as u64;
                buffer.clear();
            }
            Err(cancelled(&target(self.as_fd())))
        };
        let (sent, copied) = tokio::join!(send, copy);
        let bytes = copied?;
        sent.ok_or_else(|| not_started(op, self.as_fd()))??;
        Ok(Sent { bytes })
    }
}

/// As [`receive`], from an async reader, which it reads to its end. At most 64 receives run at once; others wait.
///
/// Dropping the future ends the stream there. So the partial result is deleted, or kept for
/// [`resume`](ReceiveOptions::resume); a subvolume whose whole stream had been read is completed. The next receive into
/// the same directory waits for that, and so can follow at once. If the first was completed, it fails with
/// [`ErrorKind::AlreadyExists`], and [`incremental`](crate::incremental) finds the subvolume.
///
/// # Errors
///
/// As [`receive`], and those of the reader.
pub async fn receive_async(
    into: impl AsFd,
    stream: impl AsyncRead + Unpin,
    options: &ReceiveOptions,
) -> Result<Received> {
    let (into, options) = (into.as_fd(), options.clone());
    let failed = |error| Error::io(partial::OP, target(into), error);
    let (own, workers) = BlockingStream::pair().map_err(failed)?;
    uapi::enlarge_send_buffer(own.as_fd(), 4 * BUFFER_BYTES as libc::c_int);
    let mut own = register(own).map_err(failed)?;
    let dir = into.try_clone_to_owned().map_err(failed)?;
    let identity = fstat(into).map_err(|errno| failed(errno.into()))?;
    let work = move |_| receive(dir, workers, &options);
    let mut received = std::pin::pin!(RECEIVES.run(
        Directory(identity.st_dev, identity.st_ino),
        Duration::MAX,
        work
    ));
    let copy = async {
        let copied = copy_buf(
            &mut BufReader::with_capacity(BUFFER_BYTES, stream),
            &mut own,
        )
        .await;
        // The worker may have closed its end, and then has the error.
        let _ = own.shutdown().await;
        copied
    };
    let (received, copied) = tokio::select! {
        received = &mut received => (received, Ok(0)),
        copied = copy => (received.await, copied),
    };
    match (
        received.ok_or_else(|| not_started(partial::OP, into))?,
        copied,
    ) {
        (Err(error), Err(_)) if !error.is_early_end() => Err(error),
        (received, Err(cause)) => {
            let has_changed = received.map_or_else(
                |it| it.may_have_taken_effect(),
                |it| !it.subvolumes.is_empty(),
            );
            Err(Error::from_reader(target(into), cause).after_change_if(has_changed))
        }
        (received, Ok(_)) => received,
    }
}
