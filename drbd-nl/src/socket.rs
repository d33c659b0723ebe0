//! The only file that talks to the kernel.
//!
//! This crate has its own receive path. It keeps the sender's port, notices
//! truncated datagrams, distinguishes an overrun from other errors, and never
//! waits longer than the deadline. Tests replace the kernel through the trait
//! in front of it.

#![allow(
    unsafe_code,
    reason = "setsockopt of SOL_NETLINK, and recvmmsg into memory that stays as it is: nix covers neither"
)]

use crate::dialect::Release;
use crate::model::Sectors;
pub use crate::source::Endpoint;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname,
    send, setsockopt, socket, sockopt,
};
use std::fmt::{self, Debug};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::ptr;
use std::time::{Duration, Instant};

/// A datagram that was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// Port id of the sender; 0 is the kernel.
    pub sender: u32,
    /// The datagram was longer than the buffer.
    pub truncated: bool,
}

/// The result of a receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// A datagram is in the buffer.
    Datagram(Datagram),
    /// `ENOBUFS`: at least one message was lost; the socket stays usable.
    Overrun,
    /// Nothing came before the deadline.
    TimedOut,
}

/// The moment until which to wait.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Limit);

#[derive(Clone, Copy, Debug)]
enum Limit {
    /// In the past. This case needs no look at the clock, which is a system
    /// call without a vDSO.
    Passed,
    At(Instant),
    Never,
}

impl Deadline {
    /// A deadline in the past: do not wait, only read what is there.
    pub const PASSED: Self = Self(Limit::Passed);

    /// This long from now. A time too far ahead to be represented means no
    /// limit.
    #[must_use]
    pub fn after(timeout: Duration) -> Self {
        if timeout.is_zero() {
            return Self::PASSED;
        }
        Self(
            Instant::now()
                .checked_add(timeout)
                .map_or(Limit::Never, Limit::At),
        )
    }

    /// The time left; zero when it has passed.
    #[must_use]
    pub fn left(&self) -> Duration {
        match self.0 {
            Limit::Passed => Duration::ZERO,
            Limit::At(at) => at.saturating_duration_since(Instant::now()),
            Limit::Never => Duration::MAX,
        }
    }

    /// Whether it never passes.
    #[must_use]
    pub fn never(&self) -> bool {
        matches!(self.0, Limit::Never)
    }

    /// Whether it has passed.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.left().is_zero()
    }

    /// When it passes, if that is in the future and not never.
    #[cfg(feature = "tokio")]
    pub(crate) fn instant(self) -> Option<Instant> {
        match self.0 {
            Limit::At(at) => Some(at),
            Limit::Passed | Limit::Never => None,
        }
    }

    /// This much later.
    pub(crate) fn later(self, time: Duration) -> Self {
        Self(match self.0 {
            Limit::Passed => return Self::after(time),
            Limit::At(at) => at.checked_add(time).map_or(Limit::Never, Limit::At),
            Limit::Never => Limit::Never,
        })
    }

    /// The earlier of this and `timeout` from now.
    #[must_use]
    pub fn or_after(&self, timeout: Duration) -> Self {
        Self::after(self.left().min(timeout))
    }
}

/// A netlink socket, or its replacement in a test.
///
/// Public only for trait bounds; its methods are not part of the interface.
pub trait Transport: Debug {
    /// Sends one datagram to the kernel.
    ///
    /// # Errors
    /// The error of the system call.
    fn send(&mut self, datagram: &[u8]) -> io::Result<()>;

    /// Receives one datagram into `buffer`, which is resized to it.
    ///
    /// # Errors
    /// The error of the system call; never `EINTR`, `EAGAIN` or `ENOBUFS`.
    fn receive(&mut self, buffer: &mut Vec<u8>, deadline: Deadline) -> io::Result<Received>;

    /// Joins a multicast group.
    ///
    /// # Errors
    /// The error of the system call.
    fn join(&mut self, group: u32) -> io::Result<()>;

    /// Leaves the groups again, so their announcements no longer arrive.
    ///
    /// # Errors
    /// The error of the system call.
    fn leave(&mut self, group: u32) -> io::Result<()> {
        let _ = group;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether nothing was waiting behind the last datagram that was returned.
    /// Only such a transport is reused for the next snapshot.
    fn is_drained(&self) -> bool {
        false
    }

    /// The release of the DRBD core at the other end, where it is known.
    fn core_release(&self) -> Option<Release> {
        None
    }

    /// The size of a disk of the machine at the other end, where it is known.
    fn disk_size(&self, path: &Path) -> Option<Sectors> {
        let _ = path;
        None
    }

    /// The port id of this end.
    fn port(&self) -> u32;

    /// Asks for a receive buffer of this size; a smaller one is not an error.
    fn set_receive_buffer(&mut self, bytes: usize) {
        let _ = bytes;
    }

    /// A second handle of the same socket, with which another thread can read a
    /// dump. Without one, dumps are read on the caller's thread.
    fn share(&self) -> Option<Box<dyn Transport + Send>> {
        None
    }
}

/// Opens transports: one for each change.
///
/// Public only for trait bounds, as in `fn status<C: Connector>(drbd:
/// &Drbd<C>)`, where a test passes a node of the feature `testing`.
pub trait Connector: Debug {
    /// The type of socket that it opens.
    type Transport: Transport;

    /// Opens a transport.
    ///
    /// # Errors
    /// The error of the system call.
    fn open(&self) -> io::Result<Self::Transport>;

    /// Opens a transport for reading that has joined these groups. Errors on it
    /// need no extended text.
    ///
    /// # Errors
    /// The error of the system call.
    fn open_member(&self, groups: &[u32]) -> io::Result<Self::Transport> {
        let mut transport = self.open()?;
        for &group in groups {
            transport.join(group)?;
        }
        Ok(transport)
    }

    /// The release of the DRBD module, where it is known.
    fn release(&self) -> Option<Release> {
        None
    }
}

/// The kernel of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kernel;

impl Connector for Kernel {
    type Transport = Endpoint;

    fn open(&self) -> io::Result<Endpoint> {
        let socket = Socket::open(0)?;
        // Error texts, and errors without a copy of the request. Kernels before
        // 4.12 have neither option and work without.
        let _ = socket.set(libc::NETLINK_EXT_ACK, 1);
        let _ = socket.set(libc::NETLINK_CAP_ACK, 1);
        Ok(Endpoint::Kernel(socket))
    }

    fn open_member(&self, groups: &[u32]) -> io::Result<Endpoint> {
        // The call that binds the socket also joins groups 1 to 32.
        let bit = |group: u32| 1u32.checked_shl(group.wrapping_sub(1)).unwrap_or(0);
        let mut socket = Socket::open(groups.iter().fold(0, |bits, &group| bits | bit(group)))?;
        for &group in groups.iter().filter(|&&group| bit(group) == 0) {
            socket.join(group)?;
        }
        Ok(Endpoint::Kernel(socket))
    }

    fn release(&self) -> Option<Release> {
        Release::parse(&std::fs::read_to_string("/sys/module/drbd/version").ok()?)
    }
}

/// A generic netlink socket. Close-on-exec, non-blocking.
#[derive(Debug)]
pub struct Socket {
    fd: OwnedFd,
    port: u32,
    batch: Batch,
}

/// Datagrams received by one system call: a dump of DRBD has a datagram for
/// each object.
struct Batch {
    /// `ROOM` bytes for each datagram. Allocated once, and not cleared.
    space: Box<[MaybeUninit<u8>]>,
    // Invariant that `take` relies on: for each of the first `count` datagrams,
    // the kernel has written that many bytes of its room, or all of the room.
    /// Sender and length of each.
    arrived: [(u32, usize); BATCH],
    /// The next one to return.
    next: usize,
    count: usize,
    /// The last call received everything that was waiting.
    emptied: bool,
}

impl Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} of {})", self.next, self.count)
    }
}

/// How many datagrams one system call receives at most.
const BATCH: usize = 32;
/// The largest datagram of the kernel: `NLMSG_GOODSIZE` is less than 8 KiB on
/// every machine, and a dump uses that size or the reader's buffer size.
const ROOM: usize = 8192;

impl Batch {
    fn new() -> Self {
        Self {
            space: Box::new_uninit_slice(BATCH * ROOM),
            arrived: [(0, 0); BATCH],
            next: 0,
            count: 0,
            emptied: false,
        }
    }

    /// Puts the next datagram into `buffer`, if there is one.
    fn take(&mut self, buffer: &mut Vec<u8>) -> Option<Datagram> {
        let &(sender, length) = self.arrived.get(..self.count)?.get(self.next)?;
        let from = self.next * ROOM;
        let kept = length.min(ROOM);
        self.next += 1;
        let bytes = &raw const self.space[from..from + kept];
        buffer.clear();
        // SAFETY: the slice is within `space`, and its bytes were written, by
        // the invariant on `arrived`.
        buffer.extend_from_slice(unsafe { &*(bytes as *const [u8]) });
        let truncated = length > ROOM;
        Some(Datagram { sender, truncated })
    }

    /// Receives what is waiting. Does not block on a non-blocking socket.
    fn receive(&mut self, fd: &OwnedFd) -> nix::Result<()> {
        (self.next, self.count) = (0, 0);
        // SAFETY: zeroes are a valid address.
        let mut from: [libc::sockaddr_nl; BATCH] = unsafe { std::mem::zeroed() };
        let mut parts = [libc::iovec {
            iov_base: ptr::null_mut(),
            iov_len: ROOM,
        }; BATCH];
        // SAFETY: zeroes are a valid `mmsghdr`: null pointers and no lengths.
        let mut headers: [libc::mmsghdr; BATCH] = unsafe { std::mem::zeroed() };
        let rooms = self.space.as_chunks_mut::<ROOM>().0;
        for (((header, part), from), room) in
            headers.iter_mut().zip(&mut parts).zip(&mut from).zip(rooms)
        {
            part.iov_base = room.as_mut_ptr().cast();
            header.msg_hdr.msg_iov = part;
            header.msg_hdr.msg_iovlen = 1;
            header.msg_hdr.msg_name = (&raw mut *from).cast();
            header.msg_hdr.msg_namelen = size_of::<libc::sockaddr_nl>() as libc::socklen_t;
        }
        // SAFETY: each of the `BATCH` headers points to its own address and
        // to its own part, which points to `ROOM` bytes of `space`; all of
        // them outlive the call, and nothing else refers to them meanwhile.
        let count = unsafe {
            libc::recvmmsg(
                fd.as_raw_fd(),
                headers.as_mut_ptr(),
                BATCH as libc::c_uint,
                libc::MSG_TRUNC as _,
                ptr::null_mut(),
            )
        };
        let count = nix::errno::Errno::result(count)?;
        self.count = usize::try_from(count).unwrap_or(0).min(BATCH);
        self.emptied = self.count < BATCH;
        for ((arrived, header), from) in self.arrived.iter_mut().zip(&headers).zip(&from) {
            let whole = header.msg_hdr.msg_namelen as usize >= size_of::<libc::sockaddr_nl>();
            let sender = if whole { from.nl_pid } else { u32::MAX };
            *arrived = (sender, header.msg_len as usize);
        }
        Ok(())
    }
}

impl Socket {
    fn open(groups: u32) -> io::Result<Self> {
        let fd = socket(
            AddressFamily::Netlink,
            SockType::Datagram,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            SockProtocol::NetlinkGeneric,
        )?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        let port = getsockname::<NetlinkAddr>(fd.as_raw_fd())?.pid();
        let batch = Batch::new();
        Ok(Self { fd, port, batch })
    }

    fn set(&self, option: i32, value: u32) -> io::Result<()> {
        // SAFETY: the descriptor is open as long as `self` lives, and the
        // option reads exactly the four bytes of `value`, which outlives the call.
        let result = unsafe {
            libc::setsockopt(
                self.fd.as_raw_fd(),
                libc::SOL_NETLINK,
                option,
                (&raw const value).cast(),
                size_of::<u32>() as libc::socklen_t,
            )
        };
        if result == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    }

    /// Waits until there is something to read.
    fn wait(&self, deadline: Deadline) -> io::Result<bool> {
        loop {
            let left = deadline.left();
            // Rounded up, so that the wait does not end just before the
            // deadline.
            let millis = u64::try_from(left.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
            let timeout = i32::try_from(millis)
                .ok()
                .and_then(|millis| PollTimeout::try_from(millis).ok())
                .unwrap_or(PollTimeout::MAX);
            let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
            match poll(&mut fds, timeout) {
                Ok(0) if deadline.passed() => return Ok(false),
                Ok(0) | Err(nix::Error::EINTR) => {}
                Ok(_) => return Ok(true),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Transport for Socket {
    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        // The answer is already there when `send` returns.
        self.batch.emptied = false;
        loop {
            // Never blocks on the socket: the kernel handles the request inside
            // this call, and DRBD also carries it out there.
            match send(self.fd.as_raw_fd(), datagram, MsgFlags::empty()) {
                Ok(_) => return Ok(()),
                Err(nix::Error::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn receive(&mut self, buffer: &mut Vec<u8>, deadline: Deadline) -> io::Result<Received> {
        loop {
            if let Some(datagram) = self.batch.take(buffer) {
                return Ok(Received::Datagram(datagram));
            }
            // The last call received everything that was waiting, so there is
            // probably nothing now. A caller that may wait skips this read.
            let look = matches!(deadline.0, Limit::Passed);
            if std::mem::take(&mut self.batch.emptied) && !look && !self.wait(deadline)? {
                return Ok(Received::TimedOut);
            }
            match self.batch.receive(&self.fd) {
                Ok(()) | Err(nix::Error::EINTR) => {}
                Err(nix::Error::ENOBUFS) => return Ok(Received::Overrun),
                Err(nix::Error::EAGAIN) => {
                    if deadline.passed() || !self.wait(deadline)? {
                        self.batch.emptied = true;
                        return Ok(Received::TimedOut);
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn join(&mut self, group: u32) -> io::Result<()> {
        self.set(libc::NETLINK_ADD_MEMBERSHIP, group)
    }

    fn leave(&mut self, group: u32) -> io::Result<()> {
        self.set(libc::NETLINK_DROP_MEMBERSHIP, group)
    }

    fn core_release(&self) -> Option<Release> {
        // Enough for the first line.
        let mut start = [0; 256];
        let len = File::open("/proc/drbd").ok()?.read(&mut start).ok()?;
        Release::from_proc(&String::from_utf8_lossy(&start[..len]))
    }

    fn disk_size(&self, path: &Path) -> Option<Sectors> {
        let bytes = File::open(path).ok()?.seek(SeekFrom::End(0)).ok()?;
        Some(Sectors(bytes / 512))
    }

    fn is_drained(&self) -> bool {
        self.batch.emptied && self.batch.next == self.batch.count
    }

    fn port(&self) -> u32 {
        self.port
    }

    fn set_receive_buffer(&mut self, bytes: usize) {
        // The second is capped by net.core.rmem_max, the first needs CAP_NET_ADMIN.
        if setsockopt(&self.fd, sockopt::RcvBufForce, &bytes).is_err() {
            let _ = setsockopt(&self.fd, sockopt::RcvBuf, &bytes);
        }
    }

    fn share(&self) -> Option<Box<dyn Transport + Send>> {
        Some(Box::new(Self {
            fd: self.fd.try_clone().ok()?,
            port: self.port,
            batch: Batch::new(),
        }))
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
