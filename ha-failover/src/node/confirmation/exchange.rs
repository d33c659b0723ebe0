//! The question and its answer, by UDP between the two addresses and ports of a DRBD connection.
//!
//! All state is in the markers, so it does not matter which of several processes receives a
//! datagram. The random nonce keeps anyone who cannot read the replication traffic from forging an
//! answer.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use drbd_nl::{Connection, ConnectionState, DiskState, ReplicationState};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::{is_authority, waits_for_peers};
use crate::base::runtime;
use crate::model::facts::{Disk, Role};
use crate::node::armed::bind_shared;
use crate::node::drbd::{facts, role};
use crate::node::timed_call::OPERATION_DUMP_TIMEOUT;
use crate::state::resync_markers::{Marker, ResyncSide, UNCONFIRMED_RESYNC_DIR, drbd_object_names};

/// The shortest and the longest time between two rounds.
const PAUSE: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];
/// A source stops listening after this time without a lost connection.
const LISTEN_FOR: Duration = Duration::from_secs(120);
/// The most datagrams that one round takes from a socket.
const BATCH: usize = 64;

/// The least pause after a dump of DRBD's state that `took` so long. Each dump covers all resources,
/// so many exchanges at once would otherwise starve DRBD's connections. With few resources, a slow
/// dump only means a busy node, and a long pause would prolong the time in which a takeover is refused.
fn backoff(took: Duration, resources: usize) -> Duration {
    let limit = Duration::from_millis(500 * resources.min(20) as u64);
    (took * 20).min(limit)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Message {
    /// Would you suspend I/O if you lost me now?
    Question(u128),
    Yes(u128),
    /// I have no open question.
    Finished,
}

impl Message {
    const PREFIX: &str = "ha-failover 1 resync ";

    fn encode(self) -> String {
        let prefix = Self::PREFIX;
        match self {
            Message::Question(nonce) => format!("{prefix}confirm? {nonce:032x}"),
            Message::Yes(nonce) => format!("{prefix}confirmed {nonce:032x}"),
            Message::Finished => format!("{prefix}finished"),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?.strip_prefix(Self::PREFIX)?;
        let nonce = |hex| u128::from_str_radix(hex, 16).ok();
        match text.split_once(' ') {
            Some(("confirm?", hex)) => nonce(hex).map(Message::Question),
            Some(("confirmed", hex)) => nonce(hex).map(Message::Yes),
            _ => (text == "finished").then_some(Message::Finished),
        }
    }
}

/// The local and the remote end of a path.
type Ends = (SocketAddr, SocketAddr);

pub(super) enum Progress {
    Done,
    Waiting,
    /// The resyncs of these markers have ended here, and the peer was asked about them.
    Unanswered(Vec<Marker>),
}

pub(super) struct Exchange {
    drbd: drbd_nl::Drbd,
    resource: String,
    objects: Vec<String>,
    /// The markers that existed at the start. Later ones get a process of their own.
    own: Vec<Marker>,
    sockets: BTreeMap<Ends, UdpSocket>,
    connected_since: Instant,
    pause: Duration,
}

impl Exchange {
    /// Prepares the exchange for a minor or resource; `None` if the kernel does not have it.
    pub(super) fn about(object: &str) -> drbd_nl::Result<Option<Self>> {
        let drbd = drbd_nl::Drbd::open()?;
        let state = drbd.snapshot(OPERATION_DUMP_TIMEOUT)?;
        let found = state.resources.iter().find_map(|resource| {
            let name = resource.name.to_string();
            let objects = drbd_object_names(&name, resource.devices.iter().map(|d| d.minor.0));
            objects
                .iter()
                .any(|o| o == object)
                .then_some((name, objects))
        });
        Ok(found.map(|(resource, objects)| Exchange {
            own: Marker::list(&runtime::resolve(UNCONFIRMED_RESYNC_DIR), &objects),
            drbd,
            resource,
            objects,
            sockets: BTreeMap::new(),
            connected_since: Instant::now(),
            pause: PAUSE[0],
        }))
    }

    pub(super) fn resource(&self) -> &str {
        &self.resource
    }

    pub(super) fn is_target(&self) -> bool {
        self.own.iter().any(|m| m.side == ResyncSide::Target)
    }

    /// Handles what has arrived, asks what is open, and waits a moment for more.
    pub(super) fn round(&mut self) -> drbd_nl::Result<Progress> {
        // In this order: the state must be newer than each question that is answered and each marker asked about.
        let received = self.receive();
        let markers = self.markers();
        let begun = Instant::now();
        let state = self.drbd.snapshot(OPERATION_DUMP_TIMEOUT)?;
        let backoff = backoff(begun.elapsed(), state.resources.len());
        let Some(resource) = state.resource(&self.resource) else {
            self.own.iter().for_each(Marker::remove);
            return Ok(Progress::Done);
        };
        let drbd = facts(resource, &[]);
        if !drbd.connected() {
            self.connected_since = Instant::now();
        }
        let obsolete = |marker: &&Marker| match marker.side {
            _ if drbd.fencing.is_some() && !drbd.freezes() => true,
            ResyncSide::Target => drbd.role == Role::Primary,
            ResyncSide::Source(_) => self.connected_since.elapsed() > LISTEN_FOR,
        };
        self.own.iter().filter(obsolete).for_each(Marker::remove);

        let mut open: Vec<_> = markers
            .iter()
            .filter(|m| m.side == ResyncSide::Target)
            .cloned()
            .collect();
        let mut asked = false;
        for connection in &resource.connections {
            let counts = is_authority(&drbd, role(connection.peer_role));
            let asks = counts && drbd.all_disks(Disk::UpToDate) && resync_is_over(connection);
            for ends in paths(connection) {
                for (_, message) in received.iter().filter(|(at, _)| *at == ends) {
                    match *message {
                        Message::Question(nonce)
                            if waits_for_peers(&drbd) && is_up_to_date(connection) =>
                        {
                            self.send(ends, Message::Yes(nonce));
                        }
                        // Only a peer whose answer counts was given the nonce.
                        Message::Yes(nonce) => {
                            open.extract_if(.., |m| m.nonce == nonce)
                                .for_each(|m| m.remove());
                        }
                        Message::Finished if is_up_to_date(connection) => {
                            markers
                                .iter()
                                .filter(|m| is_owed_to(m, connection))
                                .for_each(Marker::remove);
                        }
                        Message::Question(_) | Message::Finished => {}
                    }
                }
                self.listen(ends);
                for marker in open.iter().filter(|_| asks) {
                    self.send(ends, Message::Question(marker.nonce));
                    asked = true;
                }
            }
        }

        let left = self.markers();
        if self.is_target() && left.iter().all(|m| m.side != ResyncSide::Target) {
            self.sockets
                .keys()
                .for_each(|ends| self.send(*ends, Message::Finished));
            return Ok(Progress::Done);
        }
        if !left.iter().any(|m| self.own.contains(m)) {
            return Ok(Progress::Done);
        }
        self.wait(self.pause.max(backoff));
        Ok(if asked {
            Progress::Unanswered(open)
        } else {
            Progress::Waiting
        })
    }

    fn markers(&self) -> Vec<Marker> {
        Marker::list(&runtime::resolve(UNCONFIRMED_RESYNC_DIR), &self.objects)
    }

    /// Opens the socket of a path. After a failure, the next round tries again.
    fn listen(&mut self, (local, remote): Ends) {
        if !self.sockets.contains_key(&(local, remote))
            && let Ok(socket) = bind_shared(local)
            && socket.connect(remote).is_ok()
        {
            self.sockets.insert((local, remote), socket);
        }
    }

    fn send(&self, ends: Ends, message: Message) {
        if let Some(socket) = self.sockets.get(&ends) {
            // Questions are repeated.
            let _ = socket.send(message.encode().as_bytes());
        }
    }

    fn receive(&self) -> Vec<(Ends, Message)> {
        let mut all = Vec::new();
        let mut buffer = [0; 128];
        for (ends, socket) in &self.sockets {
            for _ in 0..BATCH {
                match socket.recv(&mut buffer) {
                    Ok(n) => all.extend(Message::decode(&buffer[..n]).map(|m| (*ends, m))),
                    Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => break,
                    // The ICMP error for an earlier datagram.
                    Err(_) => {}
                }
            }
        }
        all
    }

    fn wait(&mut self, pause: Duration) {
        let sockets = self.sockets.values();
        let mut fds: Vec<_> = sockets
            .map(|s| PollFd::new(s.as_fd(), PollFlags::POLLIN))
            .collect();
        let begun = Instant::now();
        let _ = poll(
            &mut fds,
            PollTimeout::try_from(pause).unwrap_or(PollTimeout::MAX),
        );
        // An ICMP error ends the poll at once.
        if !fds
            .iter()
            .any(|fd| fd.revents().is_some_and(|e| e.contains(PollFlags::POLLIN)))
        {
            std::thread::sleep(pause.saturating_sub(begun.elapsed()));
        }
        self.pause = (self.pause * 5 / 4).min(PAUSE[1]);
    }
}

fn paths(connection: &Connection) -> impl Iterator<Item = Ends> {
    let pairs = connection.paths.iter().map(|path| &path.addresses);
    pairs.filter_map(|pair| pair.local.socket_addr().zip(pair.remote.socket_addr()))
}

fn is_owed_to(marker: &Marker, connection: &Connection) -> bool {
    let is_peer = |ip| paths(connection).any(|(_, remote)| remote.ip() == ip);
    matches!(marker.side, ResyncSide::Source(peer) if peer.is_none_or(is_peer))
}

/// Whether this node's kernel takes all disks of a peer for UpToDate, and so would fence it.
fn is_up_to_date(connection: &Connection) -> bool {
    all_volumes(connection, |v| v.peer_disk_state == DiskState::UpToDate)
}

fn resync_is_over(connection: &Connection) -> bool {
    use ReplicationState::{Established, VerifyS, VerifyT};
    all_volumes(connection, |v| {
        matches!(v.replication, Established | VerifyS | VerifyT)
    })
}

fn all_volumes(connection: &Connection, holds: impl Fn(&drbd_nl::PeerDevice) -> bool) -> bool {
    let volumes = &connection.peer_devices;
    connection.state == ConnectionState::Connected
        && !volumes.is_empty()
        && volumes.iter().all(holds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_after_a_slow_dump_grows_with_the_number_of_stores() {
        let slow = Duration::from_secs(1);
        assert_eq!(backoff(slow, 1), Duration::from_millis(500));
        assert_eq!(backoff(slow, 100), Duration::from_secs(10));
        assert_eq!(backoff(slow / 100, 100), Duration::from_millis(200));
    }

    #[test]
    fn truncated_message_never_decodes_as_the_original() {
        for message in [
            Message::Question(u128::MAX),
            Message::Yes(7),
            Message::Finished,
        ] {
            let bytes = message.encode().into_bytes();
            assert_eq!(Message::decode(&bytes), Some(message));
            for cut in 0..bytes.len() {
                assert_ne!(Message::decode(&bytes[..cut]), Some(message));
            }
        }
        assert_eq!(
            Message::decode(b"ha-failover 1 resync confirmed \xff"),
            None
        );
    }
}
