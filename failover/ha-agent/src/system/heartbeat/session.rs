//! Signs the heartbeats for one peer, and recognizes that peer's heartbeats.
//!
//! Each end draws a nonce when it starts. A heartbeat carries the sender's nonce, a counter, and the
//! receiver's nonce as far as the sender knows it. It is believed only if it has the receiver's
//! present nonce and a higher counter than any before it, so a recorded heartbeat is never believed
//! again, and no clocks are compared.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ha_core::secret::{Channel, Secret, nonce};

/// What a heartbeat says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beat {
    /// The receiver must expect no further heartbeats.
    pub(super) is_goodbye: bool,
    pub(super) lacks_etcd: bool,
}

pub(super) struct Session {
    /// One channel for each secret. The first one signs, and each is accepted, so that the nodes
    /// keep hearing each other while one of them already has a store more or less.
    channels: Vec<Channel>,
    nonce: u128,
    sent: u64,
    /// The nonce of the peer's present run.
    peer_nonce: u128,
    /// The highest counter of each run of the peer.
    counters: BTreeMap<u128, u64>,
    /// Until this time the peer's run counts as alive, and a recorded run cannot displace it.
    alive_until: Duration,
    timeout: Duration,
}

impl Session {
    pub(super) fn new(
        secrets: &[Secret],
        local: IpAddr,
        peer: IpAddr,
        timeout: Duration,
    ) -> io::Result<Self> {
        let channel = |it: &Secret| Channel::new(it.expose().as_bytes(), "heartbeat", local, peer);
        Ok(Session {
            channels: secrets.iter().filter_map(channel).collect(),
            nonce: nonce()?,
            sent: 0,
            peer_nonce: 0,
            counters: BTreeMap::new(),
            alive_until: Duration::ZERO,
            timeout,
        })
    }

    /// Returns the next datagram, or `None` without a secret.
    pub(super) fn sign(&mut self, beat: Beat) -> Option<Vec<u8>> {
        self.sent += 1;
        let message = [
            &self.nonce.to_be_bytes()[..],
            &self.peer_nonce.to_be_bytes(),
            &self.sent.to_be_bytes(),
            &[beat.is_goodbye.into(), beat.lacks_etcd.into()],
        ];
        Some(self.channels.first()?.sign(&message.concat()))
    }

    /// Returns what `datagram` says, if the peer has sent it to this run and it is new.
    pub(super) fn accept(&mut self, datagram: &[u8], now: Duration) -> Option<Beat> {
        let message = self.channels.iter().find_map(|it| it.verify(datagram))?;
        let (sender, rest) = message.split_first_chunk()?;
        let (receiver, rest) = rest.split_first_chunk()?;
        let (counter, flags) = rest.split_first_chunk()?;
        let [is_goodbye, lacks_etcd] = flags.first_chunk()?.map(|flag| flag != 0);
        let (sender, counter) = (u128::from_be_bytes(*sender), u64::from_be_bytes(*counter));
        let highest = self.counters.entry(sender).or_default();
        if counter <= *highest {
            return None;
        }
        *highest = counter;
        let is_for_this_run = u128::from_be_bytes(*receiver) == self.nonce;
        if is_for_this_run || now >= self.alive_until {
            self.peer_nonce = sender;
        }
        is_for_this_run.then(|| {
            self.alive_until = now + self.timeout;
            Beat {
                is_goodbye,
                lacks_etcd,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_a_new_heartbeat_of_the_peer_for_this_run_is_believed() {
        let [one, two] = [1, 2].map(|n| IpAddr::from([10, 0, 0, n]));
        let start = |secret, local, peer| {
            Session::new(&[Secret::new(secret)], local, peer, Duration::from_secs(1)).unwrap()
        };
        let beat = Beat {
            is_goodbye: false,
            lacks_etcd: true,
        };
        let now = Duration::ZERO;
        let (mut sender, mut receiver) = (start("hush", one, two), start("hush", two, one));
        assert_eq!(sender.accept(&receiver.sign(beat).unwrap(), now), None);
        let [first, second] = [(); 2].map(|()| sender.sign(beat).unwrap());
        assert_eq!(receiver.accept(&second, now), Some(beat));
        let earlier_run = start("hush", one, two).sign(beat).unwrap();
        let stranger = start("guess", one, two).sign(beat).unwrap();
        let own = receiver.sign(beat).unwrap();
        let unsigned = b"ha-failover alive".to_vec();
        for datagram in [&first, &second, &earlier_run, &stranger, &own, &unsigned] {
            assert_eq!(receiver.accept(datagram, now), None);
        }
        assert_eq!(
            sender.accept(&receiver.sign(beat).unwrap(), now),
            Some(beat)
        );
        assert_eq!(start("hush", two, one).accept(&second, now), None);
    }
}
