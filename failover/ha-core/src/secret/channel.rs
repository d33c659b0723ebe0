//! Authenticates the UDP datagrams between two nodes, with DRBD's `shared-secret`.
//!
//! A datagram is its message, followed by the message's HMAC-SHA256. Each subject and each
//! direction has a key of its own, so a datagram is worthless for another resource, another
//! protocol or its own sender. A recorded datagram stays valid, so each protocol must believe only
//! messages that repeat a [`nonce`] of the receiver.

use std::io;
use std::net::IpAddr;

use ring::rand::SystemRandom;
use ring::{hkdf, hmac};

const TAG_LENGTH: usize = 32;

/// The keys for the datagrams to and from one peer.
#[derive(Clone, Debug)]
pub struct Channel {
    outgoing: hmac::Key,
    incoming: hmac::Key,
}

impl Channel {
    /// Derives the keys for `subject`, which names the protocol and the resource. Returns `None`
    /// for an empty secret, which anyone could guess.
    #[must_use]
    pub fn new(secret: &[u8], subject: &str, local: IpAddr, remote: IpAddr) -> Option<Self> {
        if secret.is_empty() {
            return None;
        }
        // The secret must not be the key itself: DRBD's handshake returns the secret's HMAC of any
        // challenge to whoever connects.
        let root = hkdf::Salt::new(hkdf::HKDF_SHA256, b"ha-failover datagrams").extract(secret);
        let key = |from: IpAddr, to: IpAddr| {
            let context = format!("{from} {to} {subject}");
            let context = [context.as_bytes()];
            root.expand(&context, hmac::HMAC_SHA256)
                .ok()
                .map(hmac::Key::from)
        };
        Some(Channel {
            outgoing: key(local, remote)?,
            incoming: key(remote, local)?,
        })
    }

    /// Returns the datagram that carries `message` to the peer.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        [message, hmac::sign(&self.outgoing, message).as_ref()].concat()
    }

    /// Returns the message of `datagram`, if the peer has signed it.
    #[must_use]
    pub fn verify<'a>(&self, datagram: &'a [u8]) -> Option<&'a [u8]> {
        let (message, tag) = datagram.split_last_chunk::<TAG_LENGTH>()?;
        hmac::verify(&self.incoming, message, tag).ok()?;
        Some(message)
    }
}

/// Returns a random number, by which a node recognizes the answers to its own question.
///
/// # Errors
///
/// If the kernel gives no random numbers.
pub fn nonce() -> io::Result<u128> {
    let bytes = ring::rand::generate(&SystemRandom::new())
        .map_err(|_| io::Error::other("the kernel gives no random numbers"))?;
    Ok(u128::from_ne_bytes(bytes.expose()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn datagram_is_accepted_only_unchanged_and_with_its_secret_subject_and_direction() {
        let [one, two, three] = [1, 2, 3].map(|n| IpAddr::from([10, 0, 0, n]));
        let channel = |secret: &str, subject, local, remote| {
            Channel::new(secret.as_bytes(), subject, local, remote).unwrap()
        };
        let sender = channel("hush", "armed r0", one, two);
        let receiver = channel("hush", "armed r0", two, one);
        let datagram = sender.sign(b"yes");
        assert_eq!(receiver.verify(&datagram), Some(&b"yes"[..]));
        for other in [
            channel("guess", "armed r0", two, one),
            channel("hush", "armed r1", two, one),
            channel("hush", "armed r0", three, one),
            channel("hush", "armed r0", two, three),
            sender,
        ] {
            assert_eq!(other.verify(&datagram), None);
        }
        for at in 0..datagram.len() {
            let mut changed = datagram.clone();
            changed[at] ^= 1;
            assert_eq!(receiver.verify(&changed), None);
            assert_eq!(receiver.verify(&datagram[..at]), None);
        }
        assert!(Channel::new(b"", "armed r0", one, two).is_none());
    }
}
