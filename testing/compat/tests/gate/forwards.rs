//! The forwards for 0.1 that compute something.

use ha_failover::facts::{Disk, Link, PeerFacts, Role};
use ha_failover::{Facts, Placement};

use crate::build::{frozen, read_json};

#[test]
#[allow(deprecated, reason = "the subject of the test")]
fn single_peer_api_of_0_1_works_only_with_exactly_one_peer() {
    let placement = Placement::load(frozen("0.2/stored/placement.toml")).unwrap();
    let resource = placement.resource("r0").unwrap();
    let mut recording = read_json(frozen("0.2/stored/watch.json"));
    let facts: Facts = serde_json::from_value(recording["stores"][0]["facts"].take()).unwrap();
    let mut drbd = facts.drbd.unwrap();
    assert_eq!(
        (drbd.link, drbd.peer_role),
        (Some(Link::Connected), Role::Secondary)
    );
    assert!(drbd.all_peer_disks(Disk::UpToDate));
    assert_eq!(resource.peer_of("node1").unwrap(), "node2");
    assert!(resource.peer_of("node3").is_err());

    drbd.peers.insert("node3".into(), PeerFacts::unknown());
    assert_eq!((drbd.link, drbd.peer_role), (None, Role::Unknown));
    assert!(!drbd.all_peer_disks(Disk::UpToDate));
    let nodes = [1, 2, 3]
        .map(|n| format!("[[resource.node]]\nname = 'node{n}'\naddress = '10.0.254.{n}'\n"));
    let text = "version = 2\n[[resource]]\nname = 'r0'\nmount = '/srv/a'\nlxcpath = '/srv/a/lxc'\n";
    let three = Placement::parse(&(text.to_owned() + &nodes.concat()), "three nodes").unwrap();
    assert!(three.resources[0].peer_of("node1").is_err());
}
