//! Converts DRBD's state to the input of the arbiter's state machine.
//!
//! The owner records the nodes in `clean` as current, which allows them to take over. A peer may
//! therefore be in `clean` only while it is connected and UpToDate, and DRBD has finished comparing
//! the data generations. Otherwise a failover to that peer could lose acknowledged writes.

use ha_arbiter::{Members, Node, Nodes};
use ha_failover::facts::{self, Disk, PeerFacts, Role};

/// Builds the state machine's view of `drbd`. `serving` says whether the service may be answering
/// clients on this node, and `losses` is the number of lost connections so far.
pub(super) fn arbiter_view(
    drbd: &facts::Drbd,
    members: &Members,
    me: Node,
    serving: bool,
    losses: u64,
) -> ha_arbiter::Drbd {
    let connected_peers_where = |predicate: &dyn Fn(&PeerFacts) -> bool| -> Nodes {
        let matching_peers = drbd
            .copies()
            .filter(|(_, peer)| peer.connected() && predicate(peer));
        matching_peers
            .filter_map(|(name, _)| members.node(name))
            .collect()
    };
    // A peer counts as in sync only while DRBD shows it as UpToDate, even if it has all data,
    // because DRBD suspends writes only when it loses an UpToDate peer. Differences that an online
    // verify has found are not missing writes, and do not count against the peer.
    let is_in_sync = |peer: &PeerFacts| peer.all_disks(Disk::UpToDate) && !peer.busy();
    let connected_peers = connected_peers_where(&|_| true);
    // A disk that is attached without its peers is only Consistent, because DRBD cannot know whether
    // its data is the newest. The record in etcd and the module `replica` decide that question, so
    // a Consistent disk counts as usable here while no peer is connected.
    let no_peer_is_connected = connected_peers.is_empty();
    let is_usable_disk =
        |disk: Disk| disk == Disk::UpToDate || (no_peer_is_connected && disk == Disk::Consistent);
    let mut clean_nodes = connected_peers_where(&is_in_sync);
    if !drbd.volumes.is_empty()
        && drbd
            .volumes
            .values()
            .all(|volume| is_usable_disk(volume.disk))
    {
        clean_nodes = clean_nodes.with(me);
    }
    ha_arbiter::Drbd {
        primary: drbd.role == Role::Primary,
        serving,
        frozen: drbd.suspended_for_fencing,
        connected: connected_peers,
        clean: clean_nodes,
        primaries: connected_peers_where(&|peer| peer.role == Role::Primary),
        losses,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use ha_failover::facts::{Link, PeerVolume, Replication, VolumeFacts};

    #[test]
    fn drbd_facts_map_to_the_connected_clean_and_primary_nodes() {
        let members = Members::new(["node1", "node2"]).unwrap();
        let [node1, node2] = ["node1", "node2"].map(|name| members.node(name).unwrap());
        let mut drbd = facts::Drbd::bare();
        drbd.volumes.insert(0, VolumeFacts::new(0, Disk::UpToDate));
        let mut peer = PeerFacts::unknown();
        peer.link = Some(Link::Connected);
        peer.role = Role::Primary;
        peer.volumes.insert(0, PeerVolume::new(Disk::UpToDate));
        drbd.peers.insert("node1".into(), peer);
        let see = |drbd: &facts::Drbd| arbiter_view(drbd, &members, node2, false, 0);

        let seen = see(&drbd);
        assert_eq!(seen.connected, Nodes::only(node1));
        assert_eq!(seen.clean, members.all());
        assert_eq!(seen.primaries, Nodes::only(node1));

        let with = |change: &dyn Fn(&mut facts::Drbd)| {
            let mut drbd = drbd.clone();
            change(&mut drbd);
            see(&drbd)
        };
        let peer = |drbd: &mut facts::Drbd, change: &dyn Fn(&mut PeerFacts)| {
            change(drbd.peers.get_mut("node1").unwrap());
        };
        let marked = with(&|drbd| {
            peer(drbd, &|p| {
                p.volumes.get_mut(&0).unwrap().out_of_sync_kib = Some(4);
            });
        });
        assert_eq!(marked.clean, members.all(), "a verify found something");
        let resync_end_unreported = with(&|drbd| {
            peer(drbd, &|p| {
                let volume = p.volumes.get_mut(&0).unwrap();
                (volume.disk, volume.replication) = (Disk::Inconsistent, Replication::SyncSource);
            });
        });
        assert_eq!(
            resync_end_unreported.clean,
            Nodes::only(node2),
            "all is sent"
        );
        let consistent = |drbd: &mut facts::Drbd| {
            drbd.volumes
                .insert(0, VolumeFacts::new(0, Disk::Consistent));
        };
        assert_eq!(with(&consistent).clean, Nodes::only(node1));
        let lost = with(&|drbd| {
            consistent(drbd);
            peer(drbd, &|p| p.link = Some(Link::Connecting));
        });
        assert_eq!(
            lost.clean,
            Nodes::only(node2),
            "the record knows more than DRBD"
        );
        assert!(lost.connected.is_empty() && lost.primaries.is_empty());
        let failed = with(&|drbd| {
            drbd.volumes.insert(0, VolumeFacts::new(0, Disk::Diskless));
        });
        assert_eq!(failed.clean, Nodes::only(node1));
    }
}
