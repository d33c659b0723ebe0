//! Receives the messages of the monitors under one spelling of an lxcpath.
//!
//! Monitors write each change of state into a FIFO, from which a daemon (`lxc-monitord`) forwards
//! it. If the daemon runs, this listens to it. Otherwise this reads the FIFO and forwards the
//! messages itself, so that `lxc-monitor` continues to work.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};
use nix::sys::stat::Mode;

use super::record::{RECORD, Record};
use crate::monitors::fnv;
use crate::os::without_sigpipe;

/// The capacity of the FIFO in bytes, and the most that is read at once.
const CAPACITY: i32 = 1 << 20;

pub(super) struct Source {
    spelling: PathBuf,
    link: Option<Link>,
    /// The beginning of an incomplete message.
    buffer: Vec<u8>,
}

impl Source {
    pub(super) fn new(spelling: &Path) -> Self {
        Self {
            spelling: spelling.to_owned(),
            link: None,
            buffer: Vec::new(),
        }
    }

    pub(super) fn spelling(&self) -> &Path {
        &self.spelling
    }

    pub(super) fn join(&mut self, patience: Duration) -> io::Result<()> {
        self.link = Some(Place::of(&self.spelling).join(patience)?);
        self.buffer.clear();
        Ok(())
    }

    /// False until it is joined, and after the daemon has ended.
    pub(super) fn is_joined(&self) -> bool {
        self.link.is_some()
    }

    /// The descriptors that become readable when [`Source::read`] has work.
    pub(super) fn fds(&self) -> Vec<BorrowedFd<'_>> {
        match &self.link {
            None => Vec::new(),
            Some(Link::Daemon(stream)) => vec![stream.as_fd()],
            Some(Link::Fifo {
                fifo,
                listener,
                clients,
            }) => {
                let others = listener.iter().map(AsFd::as_fd);
                let others = others.chain(clients.iter().map(AsFd::as_fd));
                others.chain([fifo.as_fd()]).collect()
            }
        }
    }

    /// Returns the pending messages, and forwards them to the clients. Does not block.
    pub(super) fn read(&mut self) -> Vec<Record> {
        let reader: &mut dyn Read = match &mut self.link {
            None => return Vec::new(),
            Some(Link::Daemon(stream)) => stream,
            Some(Link::Fifo { fifo, .. }) => fifo,
        };
        let mut reader = reader.take(CAPACITY.unsigned_abs().into());
        let ended = match reader.read_to_end(&mut self.buffer) {
            Ok(_) => reader.limit() > 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        };
        let incomplete = self.buffer.split_off(self.buffer.len() / RECORD * RECORD);
        let messages = std::mem::replace(&mut self.buffer, incomplete);
        if let Some(Link::Fifo {
            listener, clients, ..
        }) = &mut self.link
        {
            serve(listener.as_ref(), clients);
            for message in messages.as_chunks::<RECORD>().0 {
                // A client that does not accept the message is disconnected.
                clients.retain_mut(|client| {
                    without_sigpipe(|| client.write(message)).is_ok_and(|written| written == RECORD)
                });
            }
        }
        if ended {
            self.link = None;
        }
        let messages = messages.as_chunks::<RECORD>().0.iter();
        messages
            .filter_map(|message| Record::parse(message))
            .collect()
    }
}

/// Where the monitors of an lxcpath write, and where the daemon listens.
struct Place {
    fifo: PathBuf,
    /// Abstract address; `None` if the lxcpath is too long for one.
    socket: Option<SocketAddr>,
}

/// Connects without waiting: the queue of a daemon that hangs is soon full.
fn connect(address: &SocketAddr) -> io::Result<UnixStream> {
    let name = UnixAddr::new_abstract(address.as_abstract_name().unwrap_or_default())?;
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let stream = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    socket::connect(stream.as_raw_fd(), &name)?;
    Ok(stream.into())
}

/// The FIFO or the daemon, opened without blocking.
enum Link {
    Fifo {
        fifo: File,
        listener: Option<UnixListener>,
        clients: Vec<UnixStream>,
    },
    Daemon(UnixStream),
}

impl Place {
    fn of(lxcpath: &Path) -> Self {
        let relative = lxcpath.strip_prefix("/").unwrap_or(lxcpath);
        let text = lxcpath.as_os_str().as_bytes();
        let hashed = [b"lxc/", text, b"/monitor-sock"].concat();
        let hash = format!("lxc/{:016x}/", fnv(&hashed));
        let socket = [hash.as_bytes(), text].concat();
        Self {
            fifo: Path::new("/run/lxc").join(relative).join("monitor-fifo"),
            // liblxc uses one byte less than would fit.
            socket: (socket.len() <= 104)
                .then(|| SocketAddr::from_abstract_name(socket).ok())
                .flatten(),
        }
    }

    /// The FIFO if no process reads it, otherwise the daemon that does. Waits
    /// for a daemon that is just ending.
    fn join(&self, patience: Duration) -> io::Result<Link> {
        let until = Instant::now() + patience;
        loop {
            if let Some(source) = self.read_fifo()? {
                return Ok(source);
            }
            let refused = match &self.socket {
                None => io::Error::other(
                    "another process reads the FIFO, and the lxcpath is too long for a socket",
                ),
                Some(socket) => match connect(socket) {
                    Ok(stream) => return Ok(Link::Daemon(stream)),
                    Err(error) => error,
                },
            };
            if Instant::now() >= until {
                return Err(refused);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Opens and locks the FIFO as the daemon does; `None` if it is locked.
    fn read_fifo(&self) -> io::Result<Option<Link>> {
        if let Some(dir) = self.fifo.parent() {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(dir)?;
        }
        match nix::unistd::mkfifo(&self.fifo, Mode::S_IRUSR | Mode::S_IWUSR) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
        // Opened for reading and writing, so that it never reports an end.
        let fifo = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(&self.fifo)?;
        let lock = libc::flock {
            l_type: libc::F_WRLCK as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        match fcntl(&fifo, FcntlArg::F_OFD_SETLK(&lock)) {
            Ok(_) => {}
            Err(Errno::EAGAIN | Errno::EACCES) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        // A daemon that ended meanwhile has removed the file.
        let is_same = |meta: fs::Metadata| Ok(meta.ino() == fifo.metadata()?.ino());
        if !fs::metadata(&self.fifo).and_then(is_same).unwrap_or(false) {
            return Ok(None);
        }
        // A larger buffer than usual; if that fails, the usual size is used.
        let _ = fcntl(&fifo, FcntlArg::F_SETPIPE_SZ(CAPACITY));
        let listener = self.socket.as_ref().and_then(|socket| {
            let listener = UnixListener::bind_addr(socket).ok()?;
            listener.set_nonblocking(true).ok()?;
            Some(listener)
        });
        Ok(Some(Link::Fifo {
            fifo,
            listener,
            clients: Vec::new(),
        }))
    }
}

/// Accepts new clients, and removes those that have disconnected.
fn serve(listener: Option<&UnixListener>, clients: &mut Vec<UnixStream>) {
    while let Some(Ok((client, _))) = listener.map(UnixListener::accept) {
        // Only root may connect, as with the daemon.
        let root = socket::getsockopt(&client, socket::sockopt::PeerCredentials)
            .is_ok_and(|peer| peer.uid() == 0);
        if root && client.set_nonblocking(true).is_ok() {
            clients.push(client);
        }
    }
    clients.retain_mut(|client| {
        let mut word = [0; 16];
        match client.read(&mut word) {
            Ok(length) => length > 0,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        }
    });
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn the_monitor_fifo_and_socket_have_the_names_that_liblxc_uses() {
        let place = Place::of(Path::new("/srv/a"));
        assert_eq!(place.fifo, Path::new("/run/lxc/srv/a/monitor-fifo"));
        let name = place.socket.unwrap();
        let name = name.as_abstract_name().unwrap();
        assert!(
            name.starts_with(b"lxc/") && name.ends_with(b"//srv/a"),
            "{name:?}"
        );
        let long = format!("/{}", "x".repeat(100));
        assert!(Place::of(Path::new(&long)).socket.is_none());
    }

    #[test]
    fn connecting_to_a_hung_monitor_daemon_does_not_block() {
        let name = format!("lxc-rs/hangs/{}", std::process::id());
        let address = SocketAddr::from_abstract_name(name).unwrap();
        let hangs = UnixListener::bind_addr(&address).unwrap();
        socket::listen(&hangs, socket::Backlog::new(0).unwrap()).unwrap();
        let _first = connect(&address).unwrap();
        let second = connect(&address).unwrap_err();
        assert_eq!(second.kind(), io::ErrorKind::WouldBlock);
    }
}
