//! Asks over the replication link whether the peer waits to take over.
//!
//! `handover` waits until the peer releases the store. Meanwhile it answers one question: does a
//! process wait for this resource here? It answers on UDP, on the address and port that drbd.conf
//! gives the resource (DRBD itself uses TCP there). The socket closes when the process ends, and so
//! do the answers. They only decide whether `release` begins: a wrong "yes" interrupts the service
//! until it is started again, and loses no data.

use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};

/// How long to wait for an answer before the question is repeated.
const PATIENCE: Duration = Duration::from_millis(300);

/// How long to ask if nothing waits there: it may be about to.
const LIMIT: Duration = Duration::from_millis(1500);

/// How long to ask if there is no answer at all. A node that moves many services at once may need
/// seconds for one.
const SILENCE: Duration = Duration::from_secs(5);

/// Longer than any question or answer: names have at most 64 bytes.
const MESSAGE: usize = 512;

fn question(resource: &str, nonce: u64) -> String {
    format!("ha-failover 1 armed? {resource} {nonce:016x}")
}

fn answer(resource: &str, nonce: u64) -> String {
    format!("ha-failover 1 armed {resource} {nonce:016x}")
}

/// Binds a non-blocking socket to a resource's port, which the confirmation of a resync may use at
/// the same time. Its sockets are connected to the peer's port, so each datagram reaches the right
/// one.
pub(crate) fn bind_shared(at: SocketAddr) -> io::Result<UdpSocket> {
    let family = if at.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket::socket(family, SockType::Datagram, flags, None)?;
    // Unlike SO_REUSEADDR, this admits no other user.
    socket::setsockopt(&fd, sockopt::ReusePort, &true)?;
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(at))?;
    Ok(fd.into())
}

/// Answers for a resource until it is dropped.
#[derive(Debug)]
#[must_use = "dropping this ends the answers"]
pub(crate) struct Answers {
    /// Ends the thread at once: the promotion waits for that.
    stop: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Answers {
    /// Starts to answer on `at`, and only to these peers.
    pub(crate) fn begin(at: SocketAddr, resource: &str, peers: &[IpAddr]) -> io::Result<Self> {
        let socket = bind_shared(at)?;
        let (stopped, stop) = UnixStream::pair()?;
        let (resource, peers) = (resource.to_owned(), peers.to_owned());
        let thread = thread::Builder::new()
            .name("ha-armed".into())
            .spawn(move || {
                let mut buffer = [0; MESSAGE];
                loop {
                    let mut ready = [stopped.as_fd(), socket.as_fd()]
                        .map(|fd| PollFd::new(fd, PollFlags::POLLIN));
                    let polled = poll(&mut ready, PollTimeout::NONE);
                    if polled.is_err_and(|e| e != Errno::EINTR) || ready[0].any() != Some(false) {
                        return;
                    }
                    // Nothing, or the ICMP error for an earlier answer that found no receiver.
                    let Ok((n, from)) = socket.recv_from(&mut buffer) else {
                        continue;
                    };
                    if !peers.contains(&from.ip()) {
                        continue;
                    }
                    let text = String::from_utf8_lossy(&buffer[..n]);
                    let nonce = text
                        .rsplit_once(' ')
                        .and_then(|(_, nonce)| u64::from_str_radix(nonce, 16).ok());
                    if let Some(nonce) = nonce.filter(|n| question(&resource, *n) == text) {
                        // The peer connects again.
                        let _ = socket.send_to(answer(&resource, nonce).as_bytes(), from);
                    }
                }
            })?;
        Ok(Answers {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        // A socket of a pair can always be shut down.
        let _ = self.stop.shutdown(Shutdown::Both);
        if let Some(thread) = self.thread.take() {
            // The thread cannot fail.
            let _ = thread.join();
        }
    }
}

/// Asks at these pairs of addresses, ours first; blocks for about six seconds at most. Returns the
/// number of the pair at which a process waits, or how it was asked.
pub(crate) fn ask(paths: &[(SocketAddr, SocketAddr)], resource: &str) -> Result<usize, String> {
    static ASKED: AtomicU64 = AtomicU64::new(0);
    let begun = Instant::now();
    let nonce = ASKED.fetch_add(1, Ordering::Relaxed) ^ (u64::from(std::process::id()) << 32);
    let mut why = "drbd.conf has no address for the peer".to_owned();
    let mut limit = LIMIT;
    // One each, so that a late answer still counts.
    let mut sockets: Vec<_> = paths.iter().map(|_| None).collect();
    let mut last = paths.is_empty();
    while !last {
        // A process that was kept waiting beyond the limit still reads the answer that has come meanwhile.
        last = begun.elapsed() >= limit;
        for (at, (ours, theirs)) in paths.iter().enumerate() {
            match once(&mut sockets[at], *ours, *theirs, resource, nonce) {
                Ok(true) => return Ok(at),
                Ok(false) => {
                    why = format!("no answer from UDP {theirs}");
                    limit = SILENCE;
                }
                Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
                    why = format!("no handover is listening at UDP {theirs}");
                }
                Err(e) => why = format!("UDP {theirs}: {e}"),
            }
        }
        thread::sleep(Duration::from_millis(50));
    }
    Err(why)
}

fn once(
    socket: &mut Option<UdpSocket>,
    ours: SocketAddr,
    theirs: SocketAddr,
    resource: &str,
    nonce: u64,
) -> io::Result<bool> {
    let socket = match socket {
        Some(socket) => socket,
        None => {
            let new = UdpSocket::bind(SocketAddr::new(ours.ip(), 0))?;
            new.connect(theirs)?;
            new.set_read_timeout(Some(PATIENCE))?;
            socket.insert(new)
        }
    };
    socket.send(question(resource, nonce).as_bytes())?;
    let mut buffer = [0; MESSAGE];
    match socket.recv(&mut buffer) {
        Ok(n) => Ok(buffer[..n] == *answer(resource, nonce).as_bytes()),
        Err(e)
            if matches!(
                e.kind(),
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
            ) =>
        {
            Ok(false)
        }
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn free() -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.local_addr().unwrap()
    }

    #[test]
    fn peer_confirms_readiness_only_while_a_handover_of_that_resource_is_waiting() {
        let at = free();
        let here: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let paths = [(here, at)];
        let no = ask(&paths, "r0");
        assert!(
            matches!(&no, Err(why) if why.contains("no handover is listening at UDP 127.0.0.1")),
            "{no:?}"
        );
        let answers = Answers::begin(at, "r0", &[here.ip()]).unwrap();
        assert_eq!(ask(&paths, "r0"), Ok(0));
        // A question about another resource has another answer.
        assert!(ask(&paths, "r1").is_err());
        drop(answers);
        assert!(ask(&paths, "r0").is_err());
        assert!(matches!(ask(&[], "r0"), Err(why) if why.contains("no address")));
    }

    #[test]
    fn answer_to_the_first_armed_query_is_accepted_after_retransmissions() {
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        peer.set_read_timeout(Some(SILENCE)).unwrap();
        let paths = [("127.0.0.1:1".parse().unwrap(), peer.local_addr().unwrap())];
        let asked = thread::spawn(move || ask(&paths, "r0"));
        let mut buffer = [0; MESSAGE];
        // It is answered when it has been asked for the third time.
        let mut heard = || {
            peer.recv_from(&mut buffer)
                .map(|(n, from)| (buffer[..n].to_vec(), from))
        };
        let (first, from) = heard().unwrap();
        for _ in 0..2 {
            assert_eq!(heard().unwrap(), (first.clone(), from));
        }
        let text = String::from_utf8(first).unwrap().replace("armed?", "armed");
        peer.send_to(text.as_bytes(), from).unwrap();
        assert_eq!(asked.join().unwrap(), Ok(0));
    }

    #[test]
    fn unknown_senders_and_malformed_queries_get_no_answer() {
        let at = free();
        let _answers = Answers::begin(at, "r0", &["127.0.0.2".parse().unwrap()]).unwrap();
        let here: SocketAddr = "127.0.0.1:1".parse().unwrap();
        assert!(matches!(ask(&[(here, at)], "r0"), Err(why) if why.contains("no answer")));
        // Neither does anything that is not a question.
        let peer = UdpSocket::bind("127.0.0.2:0").unwrap();
        peer.set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        for text in [
            "",
            " ",
            "ha-failover 1 armed? r0",
            "ha-failover 1 armed? r0 xyz",
            "\u{ff}",
        ] {
            peer.send_to(text.as_bytes(), at).unwrap();
        }
        assert!(peer.recv(&mut [0; 16]).is_err());
        peer.send_to(question("r0", 7).as_bytes(), at).unwrap();
        let mut buffer = [0; 64];
        let n = peer.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..n], answer("r0", 7).as_bytes());
    }
}
