//! Asks over the replication link whether the peer waits to take over.
//!
//! `handover` waits until the peer releases the store. Meanwhile it answers one question: does a
//! process wait for this resource here? It answers on UDP, on the address and port that drbd.conf
//! gives the resource (DRBD itself uses TCP there). The socket closes when the process ends, and so
//! do the answers. They only decide whether `release` begins: a wrong "yes" interrupts the service
//! until it is started again, and loses no data.
//!
//! Question and answer are [signed](Channel), and the answer repeats the question's nonce. Without
//! a shared secret or an answer, the caller asks by ssh.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};

use ha_core::secret::{Channel, nonce};

/// How long to wait for an answer before the question is repeated.
const PATIENCE: Duration = Duration::from_millis(300);

/// How long to ask if nothing waits there: it may be about to.
const LIMIT: Duration = Duration::from_millis(1500);

/// How long to ask if there is no answer at all. A node that moves many services at once may need
/// seconds for one.
const SILENCE: Duration = Duration::from_secs(5);

/// Longer than any question or answer: names have at most 64 bytes.
const MESSAGE: usize = 512;

const QUESTION: &[u8] = b"armed? ";
const ANSWER: &[u8] = b"armed ";

/// The peers by address, each with its channel if the nodes share a secret.
pub(crate) type Peers = BTreeMap<IpAddr, Option<Channel>>;

/// The reply to a datagram from a peer, if it is a question.
fn reply(datagram: &[u8], resource: &str, channel: Option<&Channel>) -> Option<Vec<u8>> {
    // Release 0.2.3 asks without a signature, and could not hand a store over to an upgraded node
    // otherwise. The reply changes nothing here, and no later release believes it.
    let unsigned = format!("ha-failover 1 armed? {resource} ");
    if let Some(nonce) = datagram.strip_prefix(unsigned.as_bytes()) {
        return Some([format!("ha-failover 1 armed {resource} ").as_bytes(), nonce].concat());
    }
    let nonce = channel?.verify(datagram)?.strip_prefix(QUESTION)?;
    Some(channel?.sign(&[ANSWER, nonce].concat()))
}

/// Binds a non-blocking socket to a resource's port, which the confirmation may use at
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
    pub(crate) fn begin(at: SocketAddr, resource: &str, peers: Peers) -> io::Result<Self> {
        let socket = bind_shared(at)?;
        let (stopped, stop) = UnixStream::pair()?;
        let resource = resource.to_owned();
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
                    if let Some(channel) = peers.get(&from.ip())
                        && let Some(reply) = reply(&buffer[..n], &resource, channel.as_ref())
                    {
                        // The peer asks again.
                        let _ = socket.send_to(&reply, from);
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
pub(crate) fn ask(paths: &[(SocketAddr, SocketAddr, &Channel)]) -> Result<usize, String> {
    let begun = Instant::now();
    let nonce = nonce().map_err(|e| e.to_string())?.to_ne_bytes();
    let mut why = "drbd.conf has no address for the peer".to_owned();
    let mut limit = LIMIT;
    // One each, so that a late answer still counts.
    let mut sockets: Vec<_> = paths.iter().map(|_| None).collect();
    let mut last = paths.is_empty();
    while !last {
        // A process that was kept waiting beyond the limit still reads the answer that has come meanwhile.
        last = begun.elapsed() >= limit;
        for (at, (ours, theirs, channel)) in paths.iter().enumerate() {
            match once(&mut sockets[at], *ours, *theirs, channel, &nonce) {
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
    channel: &Channel,
    nonce: &[u8],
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
    socket.send(&channel.sign(&[QUESTION, nonce].concat()))?;
    let mut buffer = [0; MESSAGE];
    match socket.recv(&mut buffer) {
        Ok(n) => Ok(channel.verify(&buffer[..n]) == Some(&[ANSWER, nonce].concat())),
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

    const LOCAL: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn channel(subject: &str) -> Channel {
        Channel::new(b"hush", subject, LOCAL, LOCAL).unwrap()
    }

    fn ask_at(at: SocketAddr, subject: &str) -> Result<usize, String> {
        ask(&[((LOCAL, 1).into(), at, &channel(subject))])
    }

    #[test]
    fn peer_confirms_readiness_only_while_a_handover_of_that_resource_is_waiting() {
        let at = free();
        let no = ask_at(at, "r0");
        assert!(
            matches!(&no, Err(why) if why.contains("no handover is listening at UDP 127.0.0.1")),
            "{no:?}"
        );
        let answers = Answers::begin(at, "r0", [(LOCAL, Some(channel("r0")))].into()).unwrap();
        assert_eq!(ask_at(at, "r0"), Ok(0));
        assert!(ask_at(at, "r1").is_err());
        drop(answers);
        assert!(ask_at(at, "r0").is_err());
        assert!(matches!(ask(&[]), Err(why) if why.contains("no address")));
    }

    #[test]
    fn unsigned_and_recorded_answers_are_ignored_and_a_late_one_is_accepted() {
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        peer.set_read_timeout(Some(SILENCE)).unwrap();
        let at = peer.local_addr().unwrap();
        let asked = thread::spawn(move || ask_at(at, "r0"));
        let mut buffer = [0; MESSAGE];
        let mut heard = || {
            peer.recv_from(&mut buffer)
                .map(|(n, from)| (buffer[..n].to_vec(), from))
        };
        let (first, from) = heard().unwrap();
        let channel = channel("r0");
        let answer = reply(&first, "r0", Some(&channel)).unwrap();
        let unsigned = channel.verify(&answer).unwrap().to_vec();
        let recorded = channel.sign(&[ANSWER, &[7; 16]].concat());
        for wrong in [unsigned, recorded] {
            peer.send_to(&wrong, from).unwrap();
            // The question is repeated, so the answer was not believed.
            assert_eq!(heard().unwrap(), (first.clone(), from));
        }
        peer.send_to(&answer, from).unwrap();
        assert_eq!(asked.join().unwrap(), Ok(0));
    }

    #[test]
    fn unknown_senders_and_malformed_queries_get_no_answer() {
        let (at, channel) = (free(), channel("r0"));
        let peers = [([127, 0, 0, 2].into(), Some(channel.clone()))];
        let _answers = Answers::begin(at, "r0", peers.into()).unwrap();
        assert!(matches!(ask_at(at, "r0"), Err(why) if why.contains("no answer")));
        for datagram in [&b""[..], QUESTION, b"\xff", &channel.sign(ANSWER)] {
            assert_eq!(reply(datagram, "r0", Some(&channel)), None);
        }
        assert_eq!(reply(&channel.sign(QUESTION), "r0", None), None);
    }
}
