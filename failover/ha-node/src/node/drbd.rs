//! DRBD on this node: requests, its state as facts, and its errors as failures.

use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use drbd_nl::{
    Connection, ConnectionRef, ConnectionState, Dialect, DiskState, ErrorKind, Family, OnNoData,
    Operation as DrbdOperation, Outcome, PeerDeviceFlags, Quorum, ReplicationState, ResourceName,
    VolumeNumber,
};

use super::Node;
use super::conf::{Other, detection_time};
use super::step::{Performed, error, failed};
use crate::node::Operation;
use crate::state::verify;
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::Result;
use ha_core::model::facts::{
    Disk, Drbd, Link, PeerFacts, PeerVolume, Protocol, QuorumFacts, Replication, Role, VolumeFacts,
};
use ha_core::model::records::ledger::ReceivedDataCounters;
use ha_core::placement::listed;
use ha_core::runtime;

/// How long the number of differing blocks must stay the same before it is used. It is updated
/// after the end of a resync, and DRBD 9 continues to clear marks between two nodes that were
/// resynced from a third one.
const AT_REST: Duration = Duration::from_secs(3);

/// What a standby has received from all its peers; `None` if the generation of a disk is unknown.
/// This counts the writes to its disks, because DRBD 9 resets a connection's counters when it is lost.
pub(super) fn received(
    resource: &drbd_nl::Resource,
    boot_id: &str,
) -> Option<ReceivedDataCounters> {
    let mut generations = Vec::new();
    for device in &resource.devices {
        let statistics = &device.statistics;
        let current = statistics.current_uuid?;
        let uuids = [&current].into_iter().chain(&statistics.history_uuids);
        // The lowest bit only shows the role.
        generations.extend(uuids.map(|uuid| uuid.0 & !1));
        // DRBD 9 can resync within one generation, but every resync rewrites a part of the bitmap.
        generations.push(statistics.bm_writes);
    }
    let volumes = resource.devices.iter();
    Some(ReceivedDataCounters {
        boot_id: boot_id.to_owned(),
        sectors: volumes.fold(0, |sum, v| sum.saturating_add(v.statistics.written.0)),
        generations,
        writes_seen: false,
    })
}

impl Node {
    pub(super) fn with_drbd<T>(
        &self,
        work: impl FnOnce(&drbd_nl::Drbd) -> drbd_nl::Result<T>,
    ) -> drbd_nl::Result<T> {
        let mut slot = self.drbd.borrow_mut();
        let drbd = match slot.take() {
            Some(drbd) => drbd,
            None => drbd_nl::Drbd::open()?,
        };
        let result = work(&drbd);
        // The family's number changes when the module is loaded again.
        if !matches!(&result, Err(e) if e.kind() == ErrorKind::ModuleNotLoaded) {
            *slot = Some(drbd);
        }
        result
    }

    pub(super) fn resource_name(&self) -> Performed<ResourceName> {
        ResourceName::new(&self.resource.name).map_err(|e| failed(e.to_string()))
    }

    /// The other nodes with a replica, for a sentence.
    pub(super) fn peer(&self) -> String {
        listed(&self.resource.others(&self.name))
    }

    /// DRBD's name of the connection to a node; `None` if there is none.
    pub(super) fn connection_to(&self, node: &str) -> Performed<Option<ConnectionRef>> {
        let resource = self.resource_name()?;
        if self.dialect()? == Dialect::V84 {
            return Ok(Some(ConnectionRef::only(resource)));
        }
        let state = self.state_of_drbd().map_err(|e| error(&e))?;
        let seen = state.resource(&self.resource.name);
        let connections: Vec<_> = seen.iter().flat_map(|r| &r.connections).collect();
        let found = at_the_end(&self.conf.others, &connections)
            .into_iter()
            .find_map(|(other, connection)| (other.name == node).then_some(connection));
        Ok(found.flatten().map(|c| c.reference(&resource)))
    }

    /// The resource in the kernel, read again while the differences between the copies change, but
    /// not longer than `limit`.
    pub(super) fn at_rest(&self, limit: Duration) -> Result<Option<Drbd>> {
        let begun = Instant::now();
        let mut since = begun;
        let mut seen = self.snapshot()?;
        let differs = |drbd: &Option<Drbd>| drbd.as_ref().and_then(Drbd::differs_here);
        while differs(&seen).is_some() && since.elapsed() < AT_REST && begun.elapsed() < limit {
            thread::sleep(Duration::from_millis(250));
            let next = self.snapshot()?;
            if differs(&next) != differs(&seen) {
                since = Instant::now();
            }
            seen = next;
        }
        Ok(seen)
    }

    /// The resource in the kernel, or a failure if it does not exist.
    pub fn observed(&self) -> Performed<Drbd> {
        let seen = self.snapshot().map_err(|e| error(&e))?;
        seen.ok_or_else(|| self.not_configured())
    }

    pub(super) fn not_configured(&self) -> Failure {
        let name = &self.resource.name;
        failed(format!("{name}: not configured in the kernel"))
            .remedy(format!("run `failover up {name}`"))
    }

    /// The facts about the resource, with the reports of the kernel's handler.
    pub(super) fn seen(&self, resource: &drbd_nl::Resource) -> Drbd {
        let mut drbd = facts(resource, &self.conf.others);
        // With two copies only a verify leaves marks.
        if drbd.copies().count() < 2 {
            return drbd;
        }
        for (node, addresses) in marked(resource, &self.conf.others) {
            if let Some(peer) = drbd.peers.get_mut(node) {
                peer.unconfirmed = self.handler_tells()
                    && !verify::may_have_found_difference(
                        &runtime::resolve(verify::DIR),
                        &self.resource.name,
                        &addresses,
                    );
            }
        }
        drbd
    }

    /// Whether the kernel calls the handler program that writes reports for this one.
    fn handler_tells(&self) -> bool {
        let helper = node_ops::modules::parameter("drbd", "usermode_helper");
        helper.is_ok_and(|helper| self.helper.as_os_str() == helper.as_str())
    }

    /// DRBD's netlink family in the kernel.
    pub(super) fn family(&self) -> Performed<Family> {
        self.with_drbd(|drbd| Ok(drbd.family().clone()))
            .map_err(|e| failure(&e))
    }

    pub(super) fn dialect(&self) -> Performed<Dialect> {
        self.family().map(|family| family.dialect)
    }
}

impl Operation<'_> {
    pub(super) fn run(
        &self,
        point: &'static str,
        operation: &DrbdOperation,
        deadline: Duration,
    ) -> Performed<Outcome> {
        self.try_run(point, operation, deadline)?
            .map_err(|e| failure(&e))
    }

    /// Like [`Node::run`], but returns the kernel's refusal unchanged.
    pub(super) fn try_run(
        &self,
        point: &'static str,
        operation: &DrbdOperation,
        deadline: Duration,
    ) -> Performed<drbd_nl::Result<Outcome>> {
        self.change(point, || {
            self.node.with_drbd(|drbd| drbd.run(operation, deadline))
        })
    }
}

/// The other nodes, each with its connection if the kernel has one.
pub(super) fn at_the_end<'a>(
    others: &'a [Other],
    connections: &[&'a Connection],
) -> Vec<(&'a Other, Option<&'a Connection>)> {
    // DRBD 8.4 reports no names, and needs none.
    if let ([other], [connection]) = (others, connections) {
        return vec![(other, Some(*connection))];
    }
    let find = |other: &Other| connections.iter().copied().find(|c| other.is_at(c));
    others.iter().map(|other| (other, find(other))).collect()
}

/// The nodes towards which blocks are marked as out of sync, and their addresses.
fn marked<'a>(resource: &'a drbd_nl::Resource, others: &'a [Other]) -> Vec<(&'a str, Vec<IpAddr>)> {
    let connections: Vec<_> = resource.connections.iter().collect();
    let known = at_the_end(others, &connections).into_iter();
    known
        .filter_map(|(other, connection)| {
            let connection = connection?;
            let mut volumes = connection.peer_devices.iter();
            volumes.find(|v| v.out_of_sync().0 > 0)?;
            let ends = connection.paths.iter().map(|p| &p.addresses.remote);
            let addresses = ends.filter_map(|end| Some(end.socket_addr()?.ip()));
            Some((other.name.as_str(), addresses.collect()))
        })
        .collect()
}

/// The facts about a resource. `others` are the other nodes that it should have.
pub(super) fn facts(resource: &drbd_nl::Resource, others: &[Other]) -> Drbd {
    let mut drbd = Drbd::bare();
    drbd.role = role(resource.role);
    drbd.auto_promote = resource.options.as_ref().and_then(|o| o.auto_promote);
    let suspended = &resource.suspended;
    if suspended.any() {
        let reasons: Vec<_> = [
            (suspended.user, "by an operator"),
            (suspended.no_data, "no data"),
            (suspended.fencing, Drbd::FENCING),
            (suspended.quorum == Some(true), "no quorum"),
        ]
        .into_iter()
        .filter_map(|(is, reason)| is.then_some(reason))
        .collect();
        drbd.suspended = Some(reasons.join(", "));
        drbd.suspended_for_fencing = suspended.fencing;
    }
    drbd.fencing = fencing(resource);
    drbd.quorum = quorum(resource);
    let net = || {
        resource
            .connections
            .iter()
            .filter_map(|c| c.options.as_ref())
    };
    drbd.protocol = net().filter_map(|o| o.protocol).map(protocol).min();
    drbd.two_primaries = net().any(|o| o.allow_two_primaries == Some(true));
    drbd.notices_within = net()
        .filter_map(|o| Some(detection_time(o.ping_int?.into(), o.ping_timeout?.into())))
        .max();
    for device in &resource.devices {
        let Some(number) = number(device) else {
            continue;
        };
        let mut volume = VolumeFacts::new(device.minor.0, disk(device.disk_state));
        volume.current_uuid = device.statistics.current_uuid.map(|u| u.0);
        volume.size = device.statistics.size.to_bytes();
        drbd.volumes.insert(number, volume);
    }
    let connections: Vec<_> = resource.connections.iter().collect();
    let known = at_the_end(others, &connections);
    for connection in &resource.connections {
        let is_known =
            |(_, c): &(&Other, Option<&Connection>)| c.is_some_and(|c| std::ptr::eq(c, connection));
        if !known.iter().any(is_known) {
            // A node that is not in the placement: it may serve, too.
            let name = connection.name.as_ref().map(ToString::to_string);
            let id = || {
                connection
                    .peer_node_id
                    .map(|id| format!("node id {}", id.0))
            };
            let name = name.or_else(id).unwrap_or_else(|| "the peer".into());
            drbd.peers.insert(name, peer(resource, Some(connection)));
        }
    }
    for (other, connection) in known {
        let mut seen = peer(resource, connection);
        seen.diskless = other.diskless;
        let mut devices = connection.iter().flat_map(|c| &c.peer_devices);
        let listed =
            |p: &drbd_nl::PeerDevice| p.statistics.flags.contains(PeerDeviceFlags::NODE_EXISTS);
        seen.uncounted = other.diskless
            && seen.settled()
            && drbd.quorum.is_some()
            && drbd.all_disks(Disk::UpToDate)
            && !devices.all(listed);
        drbd.peers.insert(other.name.clone(), seen);
    }
    drbd
}

/// The `shared-secret` that is in effect for a connection. It is empty if there is none.
pub(super) fn shared_secret(connection: &Connection) -> &[u8] {
    let secret = connection.options.as_ref();
    let secret = secret.and_then(|options| options.shared_secret.as_ref());
    secret.map_or(&[], |secret| secret.reveal().as_bytes())
}

fn number(device: &drbd_nl::Device) -> Option<u16> {
    let VolumeNumber(number) = device.volume;
    u16::try_from(number).ok()
}

fn peer(resource: &drbd_nl::Resource, connection: Option<&Connection>) -> PeerFacts {
    let mut peer = PeerFacts::unknown();
    if let Some(connection) = connection {
        peer.link = Some(link(connection.state, connection.peer_role));
        peer.role = role(connection.peer_role);
    }
    for device in &resource.devices {
        let Some(number) = number(device) else {
            continue;
        };
        let seen = connection.and_then(|c| c.peer_device(device.volume));
        let mut volume = PeerVolume::new(seen.map_or(Disk::Unknown, |p| disk(p.peer_disk_state)));
        volume.replication = seen.map_or(Replication::Idle, |p| replication(p.replication));
        volume.verifying = seen.is_some_and(|p| {
            matches!(
                p.replication,
                ReplicationState::VerifyS | ReplicationState::VerifyT
            )
        });
        volume.exchanging_bitmaps = seen.is_some_and(|p| {
            matches!(
                p.replication,
                ReplicationState::WFBitMapS | ReplicationState::WFBitMapT
            )
        });
        let bitmap_uuid = seen.map_or(device.bitmap_uuid, |p| p.statistics.bitmap_uuid);
        // The lowest bit only shows the role.
        volume.lacks_generation = bitmap_uuid.is_some_and(|uuid| uuid.0 & !1 != 0);
        let out_of_sync = seen.map(drbd_nl::PeerDevice::out_of_sync);
        // Rounded up, so that a single sector is not shown as 0.
        volume.out_of_sync_kib = out_of_sync
            .or(device.out_of_sync)
            .map(|sectors| sectors.0.div_ceil(2));
        peer.volumes.insert(number, volume);
    }
    peer
}

fn quorum(resource: &drbd_nl::Resource) -> Option<QuorumFacts> {
    let options = resource.options.as_ref()?;
    let needs = match options.quorum? {
        Quorum::Off => return None,
        Quorum::Majority => "majority".to_owned(),
        Quorum::All => "all".to_owned(),
        Quorum::Nodes(nodes) => nodes.to_string(),
    };
    let mut devices = resource.devices.iter();
    let held = devices.all(|device| device.quorum != Some(false));
    let mut quorum = QuorumFacts::new(&needs, held);
    quorum.suspends = options.on_no_quorum != Some(OnNoData::IoError);
    Some(quorum)
}

/// The policy of the connection (DRBD 9) or of the disks (8.4); the weakest where they differ.
fn fencing(resource: &drbd_nl::Resource) -> Option<String> {
    let of_links = resource
        .connections
        .iter()
        .filter_map(|c| c.options.as_ref()?.fencing);
    let of_disks = resource
        .devices
        .iter()
        .filter_map(|d| d.options.as_ref()?.fencing);
    let weakest = of_links.chain(of_disks).min_by_key(|p| u32::from(*p))?;
    Some(weakest.to_string())
}

/// DRBD 8.4 reports a connection already before the two nodes have told each other their states.
fn link(state: ConnectionState, peer: drbd_nl::Role) -> Link {
    match state {
        ConnectionState::StandAlone => Link::StandAlone,
        ConnectionState::Connected if peer != drbd_nl::Role::Unknown => Link::Connected,
        _ => Link::Connecting,
    }
}

fn protocol(protocol: drbd_nl::Protocol) -> Protocol {
    match protocol {
        drbd_nl::Protocol::A => Protocol::A,
        drbd_nl::Protocol::B => Protocol::B,
        drbd_nl::Protocol::C => Protocol::C,
        other => Protocol::Other(other.into()),
    }
}

pub(super) fn role(role: drbd_nl::Role) -> Role {
    match role {
        drbd_nl::Role::Primary => Role::Primary,
        drbd_nl::Role::Secondary => Role::Secondary,
        drbd_nl::Role::Unknown => Role::Unknown,
        other => Role::Other(other.into()),
    }
}

fn disk(disk: DiskState) -> Disk {
    match disk {
        DiskState::Diskless => Disk::Diskless,
        DiskState::Attaching => Disk::Attaching,
        DiskState::Detaching => Disk::Detaching,
        DiskState::Failed => Disk::Failed,
        DiskState::Negotiating => Disk::Negotiating,
        DiskState::Inconsistent => Disk::Inconsistent,
        DiskState::Outdated => Disk::Outdated,
        DiskState::DUnknown => Disk::Unknown,
        DiskState::Consistent => Disk::Consistent,
        DiskState::UpToDate => Disk::UpToDate,
        DiskState::Other(n) => Disk::Other(n),
        _ => Disk::Other(u32::MAX),
    }
}

fn replication(state: ReplicationState) -> Replication {
    match state {
        ReplicationState::Off | ReplicationState::Established => Replication::Idle,
        ReplicationState::SyncSource => Replication::SyncSource,
        ReplicationState::SyncTarget => Replication::SyncTarget,
        _ => Replication::Busy,
    }
}

/// The failure of a step for a refused request.
pub(super) fn failure(error: &drbd_nl::Error) -> Failure {
    let kind = match error.kind() {
        ErrorKind::PeerIsPrimary => FailureKind::PeerPrimary,
        _ => FailureKind::Failed,
    };
    let failure = Failure::new(kind, ha_core::error::chain(error));
    match error.kind() {
        ErrorKind::ModuleNotLoaded => {
            failure.remedy("run `failover up` for the resource; it loads the module")
        }
        ErrorKind::Permission => failure.remedy("run it as root"),
        ErrorKind::MetadataUnclean => {
            failure.remedy("the activity log must be applied first; run `failover up` again")
        }
        ErrorKind::NoCurrentData => {
            failure.remedy("the local data is not current; connect to the node that has it")
        }
        ErrorKind::PeerIsPrimary => failure.remedy("the peer is active; use a switchover"),
        _ => failure,
    }
}

pub(super) fn outcome(outcome: Outcome, what: &str) -> Performed {
    match outcome {
        Outcome::Done => Ok(Done::now()),
        Outcome::AlreadyThere => Ok(Done::already()),
        Outcome::Unknown => Err(Failure::new(
            FailureKind::Unknown,
            format!("{what}: the kernel did not answer in time; the request may still take effect"),
        )
        .remedy("run the same command again; it checks the state first")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connected_peer_with_an_unknown_role_counts_as_connecting() {
        let connected = ConnectionState::Connected;
        assert_eq!(link(connected, drbd_nl::Role::Secondary), Link::Connected);
        assert_eq!(link(connected, drbd_nl::Role::Unknown), Link::Connecting);
    }
}
