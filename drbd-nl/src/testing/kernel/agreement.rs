//! What two nodes must agree on: their settings, and the size of each device.

use super::{Cluster, device_mut};
use crate::dialect::Dialect;
use crate::model::{DiskState, NetOptions, ResourceName, Sectors, Text, VolumeNumber};

/// The name of an algorithm, if one is set.
pub(super) fn algorithm(name: &Option<Text>) -> Option<&Text> {
    name.as_ref().filter(|name| !name.as_bytes().is_empty())
}

fn are_compatible(ours: &NetOptions, theirs: &NetOptions) -> bool {
    let same = |of: fn(&NetOptions) -> &Option<Text>| algorithm(of(ours)) == algorithm(of(theirs));
    let authenticated = algorithm(&ours.cram_hmac_alg).is_some();
    ours.protocol == theirs.protocol
        && ours.allow_two_primaries == theirs.allow_two_primaries
        && same(|options| &options.cram_hmac_alg)
        && same(|options| &options.data_integrity_alg)
        && same(|options| &options.verify_alg)
        && same(|options| &options.csums_alg)
        && (!authenticated || ours.shared_secret == theirs.shared_secret)
}

impl Cluster {
    /// Whether the settings match, and the data of each node fits on the disk of the other.
    pub(super) fn can_agree(&self, a: usize, b: usize, name: &ResourceName) -> bool {
        let ends = self.ends(a, b, name);
        let [ours, theirs] = ends.map(|(at, peer)| self.towards(at, name, peer)?.options.as_ref());
        let is_cut_short = |at, other, volume| {
            let has_data = !matches!(
                self.disk_state(at, name, volume),
                DiskState::Diskless | DiskState::Inconsistent
            );
            let room = self.disk(other, name, volume).map(|disk| disk.size);
            has_data && room.is_some_and(|room| room < self.size(at, name, volume))
        };
        let mut volumes = self.shared(a, b, name).into_iter();
        ours.zip(theirs)
            .is_none_or(|(ours, theirs)| are_compatible(ours, theirs))
            && !volumes.any(|volume| is_cut_short(a, b, volume) || is_cut_short(b, a, volume))
    }

    /// Gives the device of this node and its peers the size of their smallest disk, unless they have agreed on one.
    /// DRBD 9 forgets the size of a peer that connects without its disk.
    pub(super) fn agree_on_size(&mut self, at: usize, name: &ResourceName, volume: VolumeNumber) {
        let peers = self.peers(at, name);
        let differs = |peer: &usize| self.size(*peer, name, volume) != self.size(at, name, volume);
        let is_diskless = |node: &usize| self.disk(*node, name, volume).is_none();
        let forgets = self.nodes[at].voice.dialect == Dialect::V9
            && peers.iter().chain([&at]).any(is_diskless);
        if forgets || peers.iter().any(differs) {
            self.resize(at, name, volume, None);
        }
    }

    /// A device is no larger than its smallest disk, and does not grow without a peer's disk.
    pub(super) fn resize(
        &mut self,
        at: usize,
        name: &ResourceName,
        volume: VolumeNumber,
        wanted: Option<Sectors>,
    ) {
        let mut nodes = self.peers(at, name);
        let is_alone = nodes.is_empty();
        nodes.push(at);
        let disks = Vec::from_iter(
            nodes
                .iter()
                .filter_map(|node| self.disk(*node, name, volume)),
        );
        let is_84 = self.nodes[at].voice.dialect == Dialect::V84;
        let unchanged = match disks[..] {
            [only] if is_alone || is_84 => only.agreed,
            _ => None,
        };
        let disks = disks.into_iter().map(|disk| disk.size);
        if let Some(size) = disks.chain(unchanged).chain(wanted).min() {
            for node in nodes {
                self.set_size(node, name, volume, size);
            }
        }
    }

    fn size(&self, at: usize, name: &ResourceName, volume: VolumeNumber) -> Sectors {
        let device = self.nodes[at]
            .state
            .by_name(name)
            .and_then(|resource| resource.device(volume));
        device.map_or(Sectors(0), |device| device.statistics.size)
    }

    pub(super) fn set_size(
        &mut self,
        at: usize,
        name: &ResourceName,
        volume: VolumeNumber,
        size: Sectors,
    ) {
        if let Some(disk) = self.disk_mut(at, name, volume) {
            disk.agreed = Some(size);
        }
        self.step(at, |state| {
            if let Some(device) = device_mut(state, name, volume) {
                device.statistics.size = size;
            }
        });
    }
}
