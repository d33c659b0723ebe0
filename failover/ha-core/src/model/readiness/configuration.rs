//! The checks that need only the placement and drbd.conf, whether installed or proposed.

use std::collections::BTreeSet;

use crate::base::finding::{Code, Finding};
use crate::model::facts::{Conf, ConfProblem};
use crate::placement::{Placement, Resource, listed};

/// Checks a resource in the drbd.conf of `node` against its placement, except for its [`addresses`].
#[must_use]
pub fn drbd_conf(conf: &Conf, resource: &Resource, node: &str) -> Vec<Finding> {
    let (name, path) = (&resource.name, &conf.path.display().to_string());
    if let Some(problem) = &conf.problem {
        let (code, remedy) = match problem {
            ConfProblem::Unusable(_) => (
                Code::DrbdConfUnusable,
                "correct the file at that position".into(),
            ),
            ConfProblem::NoResource(_) => (
                Code::DrbdConfNoResource,
                format!("add resource {name} to drbd.conf or correct the placement"),
            ),
            ConfProblem::NoSuchNode(_) => (
                Code::DrbdConfNoSuchNode,
                "the names after `on` must be what `uname -n` prints on each node".into(),
            ),
        };
        return vec![Finding::error(code, path, problem.to_string(), remedy)];
    }
    let mut all = Vec::from_iter(same_nodes(conf, resource, node));
    if !resource.has_data(node) {
        return all;
    }
    let Some(volume) = conf.volumes.get(&resource.volume) else {
        let has: Vec<_> = conf.volumes.keys().map(u16::to_string).collect();
        all.push(Finding::error(
            Code::PlacementDisagreesWithDrbdConf,
            path,
            format!(
                "{name} has no volume {}; it has {}",
                resource.volume,
                has.join(", ")
            ),
            "correct `volume` in the placement",
        ));
        return all;
    };
    let mut others = volume.peer_minors.iter();
    if let Some((peer, theirs)) = others.find(|(_, theirs)| **theirs != volume.minor) {
        all.push(Finding::warning(
            Code::DrbdConfAdvice,
            path,
            format!(
                "{name} is minor {} here and {theirs} on {peer}",
                volume.minor
            ),
            "use the same minor on all nodes, or never refer to the device by its number",
        ));
    }
    if conf.two_primaries {
        all.push(Finding::error(
            Code::DrbdConfPromotes,
            path,
            "allow-two-primaries is on",
            "remove it: mounting Btrfs on two nodes corrupts it",
        ));
    }
    if !conf.become_primary_on.is_empty() {
        all.push(Finding::warning(
            Code::DrbdConfPromotes,
            path,
            format!(
                "become-primary-on {}: DRBD's own boot script would promote without asking the peer",
                conf.become_primary_on.join(" ")
            ),
            "remove it and keep drbd.service off; this tool promotes",
        ));
    }
    // One line for all of them: remarks that matter for a plan have findings of their own.
    let remarks = conf.advice.len();
    if remarks > 0 {
        all.push(Finding::warning(
            Code::DrbdConfAdvice,
            path,
            format!("{remarks} remark{}", if remarks == 1 { "" } else { "s" }),
            "it works as it is; `doctor` lists them",
        ));
    }
    if let Some(protocol) = conf.protocol.as_ref().filter(|p| *p != "C") {
        all.push(Finding::warning(
            Code::WeakPromise,
            path,
            format!("protocol {protocol}: an acknowledged write may exist on this node only"),
            "use protocol C if no acknowledged write may be lost",
        ));
    }
    all
}

fn same_nodes(conf: &Conf, resource: &Resource, node: &str) -> Option<Finding> {
    let placed: Vec<&String> = resource.nodes.keys().filter(|n| *n != node).collect();
    let connected: Vec<&String> = conf.peers.keys().collect();
    let evidence = match (&connected[..], &placed[..]) {
        _ if connected.is_empty() || connected == placed => return None,
        ([theirs], [peer]) => {
            format!("the peer of {node} is `{theirs}` in drbd.conf and `{peer}` in the placement")
        }
        _ => format!(
            "{node} is connected to {} in drbd.conf, and the placement has {}",
            listed(&connected),
            listed(&placed)
        ),
    };
    Some(Finding::error(
        Code::PlacementDisagreesWithDrbdConf,
        conf.path.display().to_string(),
        evidence,
        "use the same names in both files",
    ))
}

/// Checks that the drbd.conf of `node` and the placement give each node the same address.
#[must_use]
pub fn addresses(conf: &Conf, resource: &Resource, node: &str) -> Vec<Finding> {
    if conf.problem.is_some() {
        return Vec::new();
    }
    let address = |node: &str| resource.nodes.get(node).map(|n| n.address.to_string());
    let ours: BTreeSet<_> = conf
        .peers
        .values()
        .filter_map(|p| p.address.as_ref())
        .collect();
    let mut differ = Vec::new();
    if let (Some(placed), Some(first)) = (address(node), ours.first())
        && !ours.contains(&placed)
    {
        differ.push((node, *first, placed));
    }
    // A node with a separate link to each other node has several addresses.
    if ours.len() == 1 {
        let theirs = (conf.peers.iter())
            .filter_map(|(n, p)| Some((&**n, p.peer_address.as_ref()?, address(n)?)));
        differ.extend(theirs.filter(|(_, address, placed)| *address != placed));
    }
    let finding = |(node, address, placed)| {
        Finding::error(
            Code::PlacementDisagreesWithDrbdConf,
            conf.path.display().to_string(),
            format!("{node} has the address {address} in drbd.conf and {placed} in the placement"),
            "use the same address in both files",
        )
    };
    differ.into_iter().map(finding).collect()
}

/// Each container of the placement with each bridge of its addresses.
pub fn placed_bridges(resource: &Resource) -> impl Iterator<Item = (&str, &str)> {
    let all = resource.containers.iter();
    all.flat_map(|c| c.addresses.iter().map(|a| (&*c.name, &*a.bridge)))
}

/// Checks that a host has the bridges in `needs`, which are pairs of container and bridge.
pub fn bridges<'a>(
    needs: impl IntoIterator<Item = (&'a str, &'a str)>,
    exists: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    let missing: BTreeSet<_> = needs
        .into_iter()
        .filter(|(_, bridge)| !exists(bridge))
        .collect();
    let finding = |(container, bridge)| {
        Finding::error(
            Code::BridgeMissing,
            format!("container {container}"),
            format!("bridge {bridge} does not exist"),
            "create it on every node, with the interface of the service network as its port",
        )
    };
    missing.into_iter().map(finding).collect()
}

/// Checks that no other store is mounted inside this one. It would keep this one from being mounted or unmounted.
#[must_use]
pub fn nested_stores(placement: &Placement, resource: &Resource) -> Vec<Finding> {
    let others = placement
        .resources
        .iter()
        .filter(|r| r.name != resource.name);
    let finding = |inner: &Resource| {
        Finding::error(
            Code::MountPointNotEmpty,
            inner.written_mount.display().to_string(),
            format!(
                "the mount point of {} is inside the store {}, which could then not move",
                inner.name, resource.name
            ),
            "give each store a mount point outside the others",
        )
    };
    others
        .filter(|r| r.mount.starts_with(&resource.mount))
        .map(finding)
        .collect()
}

/// The finding for a container of the placement that the store lacks.
pub fn missing_container(resource: &Resource, name: &str) -> Finding {
    Finding::error(
        Code::ContainerMissing,
        format!("container {name}"),
        format!(
            "it has no configuration below {}",
            resource.lxcpath.display()
        ),
        format!(
            "`failover create-container {} {name} ...`, or take it out of the placement",
            resource.name
        ),
    )
}
