//! The signed UDP datagrams of the exchange, between the addresses and ports of a DRBD connection.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use drbd_nl::Connection;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::{Deserialize, Serialize};

use super::testimony::{Testimony, node_id};
use crate::node::armed::bind_shared;
use crate::node::drbd::shared_secret;
use ha_core::secret::Channel;

/// The most datagrams that one round takes from a socket.
const BATCH: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Message {
    Question(u128),
    Answer {
        /// The question's nonce, which shows that the answer is not a recorded one.
        nonce: u128,
        testimony: Testimony,
        /// The sender has no question left for the receiver.
        is_satisfied: bool,
    },
}

struct Path {
    node_id: u32,
    socket: UdpSocket,
    channel: Channel,
}

/// The sockets of a resource, by their local and remote address.
#[derive(Default)]
pub(super) struct Wire(BTreeMap<(SocketAddr, SocketAddr), Path>);

impl Wire {
    /// Opens the missing sockets of a connection, and takes its present secret. A connection
    /// without a secret gets none. After a failure, the next call tries again.
    pub(super) fn open(&mut self, resource: &str, connection: &Connection) {
        let subject = format!("confirmation {resource}");
        for (local, remote) in ends(connection) {
            let socket = self.0.remove(&(local, remote)).map(|path| path.socket);
            let bind = || {
                let socket = bind_shared(local).ok()?;
                socket.connect(remote).ok().map(|()| socket)
            };
            let secret = shared_secret(connection);
            if let Some(channel) = Channel::new(secret, &subject, local.ip(), remote.ip())
                && let Some(socket) = socket.or_else(bind)
            {
                let path = Path {
                    node_id: node_id(connection),
                    socket,
                    channel,
                };
                self.0.insert((local, remote), path);
            }
        }
    }

    pub(super) fn reaches(&self, node_id: u32) -> bool {
        self.0.values().any(|path| path.node_id == node_id)
    }

    pub(super) fn send(&self, node_id: u32, message: &Message) {
        let message = serde_json::to_vec(message).unwrap_or_default();
        for path in self.0.values().filter(|path| path.node_id == node_id) {
            let datagram = path.channel.sign(&message);
            // The first call may only report the ICMP error for an earlier datagram. Other errors
            // are ignored, because questions are repeated.
            let send = || path.socket.send(&datagram);
            let _ = send().or_else(|_| send());
        }
    }

    /// The authentic messages that have arrived, each with its sender's node ID.
    pub(super) fn receive(&self) -> Vec<(u32, Message)> {
        let mut all = Vec::new();
        let mut buffer = [0; 1024];
        for path in self.0.values() {
            for _ in 0..BATCH {
                match path.socket.recv(&mut buffer) {
                    Ok(n) => {
                        let signed = path.channel.verify(&buffer[..n]);
                        let message = signed.and_then(|it| serde_json::from_slice(it).ok());
                        all.extend(message.map(|message| (path.node_id, message)));
                    }
                    Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => break,
                    // The ICMP error for an earlier datagram.
                    Err(_) => {}
                }
            }
        }
        all
    }

    /// Waits until a datagram arrives, but at most for `pause`.
    pub(super) fn wait(&self, pause: Duration) {
        let begun = Instant::now();
        while let Some(left) = pause.checked_sub(begun.elapsed()) {
            let sockets = self.0.values().map(|path| path.socket.as_fd());
            let mut fds: Vec<_> = sockets
                .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
                .collect();
            let ready = poll(
                &mut fds,
                PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX),
            );
            let has_data = |fd: &PollFd<'_>| {
                fd.revents()
                    .is_some_and(|events| events.contains(PollFlags::POLLIN))
            };
            if ready == Ok(0) || fds.iter().any(has_data) {
                return;
            }
            // An ICMP error ends each poll at once, until it is taken.
            for path in self.0.values() {
                let _ = path.socket.take_error();
            }
        }
    }
}

/// The local and the remote end of each path of a connection.
pub(super) fn ends(connection: &Connection) -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
    let pairs = connection.paths.iter().map(|path| &path.addresses);
    pairs.filter_map(|pair| pair.local.socket_addr().zip(pair.remote.socket_addr()))
}
