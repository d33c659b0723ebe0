//! Detects DRBD authentication settings that differ between the active node and a peer.
//!
//! DRBD authenticates only when it connects, so a mismatch would stay hidden until the next reboot.
//! The nodes compare a 16-bit checksum over the peer protocol. That is too short to identify a
//! strong secret, at the price of missing one mismatch in 65 536.

use std::collections::BTreeMap;

use ha_core::finding::{Code, Finding, Severity};
use ha_core::model::facts::{ConfPeer, Facts};
use ha_core::model::preflight::Published;
use ha_core::placement::fnv1a;
use ha_core::remedy::{Subcommand as Run, advice};
use ha_core::secret::Secret;

/// The checksum of each of this node's connections, by peer.
pub(super) fn checksums(facts: &Facts) -> BTreeMap<String, u16> {
    let peers = facts.conf.peers.iter();
    peers
        .map(|(name, peer)| (name.clone(), checksum(peer)))
        .collect()
}

/// Compares this node's settings with those that the active node has just published.
pub(super) fn check(facts: &Facts, published: &Published) -> Option<Finding> {
    let active = facts.drbd.as_ref()?.primary_peer()?;
    let theirs = published
        .get(&facts.resource)?
        .authentication
        .get(&facts.node)?;
    (checksum(facts.conf.peers.get(active)?) != *theirs).then(|| {
        Finding::new(
            Severity::Error,
            Code::SharedSecretDiffers,
            facts.conf.path.display().to_string(),
            format!("shared-secret or cram-hmac-alg differs from {active}: a reconnect would fail"),
            advice!(
                "run {} on the node that has the right values",
                Run::Apply.alone()
            ),
        )
    })
}

fn checksum(peer: &ConfPeer) -> u16 {
    let hash = fnv1a(peer.authentication.as_ref().map_or("", Secret::expose));
    (hash ^ (hash >> 16) ^ (hash >> 32) ^ (hash >> 48)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use ha_core::model::facts::{Drbd, Link, PeerFacts, Role};
    use ha_core::model::preflight::Requirements;

    fn facts(node: &str, peer: &str, secret: Option<&str>) -> Facts {
        let mut facts = Facts {
            node: node.into(),
            resource: "r0".into(),
            ..Facts::default()
        };
        facts
            .conf
            .peers
            .entry(peer.into())
            .or_default()
            .authentication = secret.map(Secret::new);
        let primary = PeerFacts {
            link: Some(Link::Connected),
            role: Role::Primary,
            ..PeerFacts::unknown()
        };
        facts
            .drbd
            .insert(Drbd::bare())
            .peers
            .insert(peer.into(), primary);
        facts
    }

    #[test]
    fn a_different_or_missing_secret_is_reported_without_its_value() {
        let authentication = checksums(&facts("node1", "node2", Some("hush1")));
        let published = Published::from([(
            "r0".into(),
            Requirements {
                authentication,
                ..Requirements::default()
            },
        )]);
        for (secret, differs) in [(Some("hush1"), false), (Some("hush2"), true), (None, true)] {
            let standby = facts("node2", "node1", secret);
            let finding = check(&standby, &published);
            assert_eq!(finding.is_some(), differs);
            assert_eq!(check(&standby, &Published::new()), None);
            let sent = serde_json::to_string(&(&standby, &published, &finding)).expect("JSON");
            assert!(!format!("{sent}{standby:?}").contains("hush"));
        }
    }
}
