//! What DRBD 8.4 does in the model: generations, the handshake, resyncs and lost connections.

use super::{GuardEvent, Link, ModelledRelease, Node, World};
use crate::model::facts::Disk;
use crate::model::records::guards::DamageSuspicion;

/// A node's generation UUIDs: the current UUID, the bitmap UUID, and two history UUIDs. The value 0
/// means that there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Generations([u8; 4]);

const CURRENT_UUID_INDEX: usize = 0;
const BITMAP_UUID_INDEX: usize = 1;
/// The UUID of a new generation. It is above every number that [`World::with_renumbered_uuids`]
/// assigns, so it differs from all existing UUIDs.
const FRESH_UUID: u8 = 100;

impl Generations {
    /// The UUIDs of two nodes that are in sync.
    pub(super) const IN_SYNC: Self = Generations([1, 0, 2, 0]);

    /// Whether the node has begun a generation that its peer lacks.
    pub(super) fn has_own_generation(self) -> bool {
        self.0[BITMAP_UUID_INDEX] != 0
    }

    /// Replaces the bitmap UUID, and moves the former one into the history.
    fn set_bitmap_uuid(&mut self, uuid: u8) {
        let [current, bitmap, newest_history, _] = self.0;
        if bitmap != 0 {
            self.0 = [current, 0, bitmap, newest_history];
        }
        self.0[BITMAP_UUID_INDEX] = uuid;
    }

    /// Begins a generation, unless the peer already lacks the current one.
    pub(super) fn begin_generation_unless_ahead(&mut self) {
        if !self.has_own_generation() {
            self.begin_generation();
        }
    }

    /// Begins a new generation, as `drbdsetup new-current-uuid` does.
    pub(super) fn begin_generation(&mut self) {
        self.set_bitmap_uuid(self.0[CURRENT_UUID_INDEX]);
        self.0[CURRENT_UUID_INDEX] = FRESH_UUID;
    }
}

/// The result of comparing the generation UUIDs of both nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UuidComparison {
    SameData,
    NewerNode(usize),
    SplitBrain,
}

impl Node {
    pub(super) fn has_refused_to_be_sync_source(&self) -> bool {
        self.guards.damage == DamageSuspicion::RefusedAsSource
    }
}

impl World {
    /// Numbers the UUIDs in the order of their appearance, which keeps the set of worlds finite.
    pub(super) fn with_renumbered_uuids(mut self) -> Self {
        let mut distinct_uuids = vec![0];
        for uuid in self
            .nodes
            .iter_mut()
            .flat_map(|node| &mut node.generations.0)
        {
            let known_index = distinct_uuids.iter().position(|it| it == uuid);
            let number = known_index.unwrap_or_else(|| {
                distinct_uuids.push(*uuid);
                distinct_uuids.len() - 1
            });
            *uuid = u8::try_from(number).expect("eight UUIDs");
        }
        self
    }

    /// Decides which node has the newer data, as the kernel's `drbd_uuid_compare` does. The
    /// comments below give the numbers of its rules.
    pub(super) fn compare_generations(&self) -> UuidComparison {
        let uuids = self.nodes.map(|node| node.generations.0);
        let find_node = |predicate: &dyn Fn(usize) -> bool| (0..2).find(|&n| predicate(n));
        if uuids[0][CURRENT_UUID_INDEX] == uuids[1][CURRENT_UUID_INDEX] {
            // With equal current UUIDs, the newer node is the one that has missed the end of a
            // resync (DRBD's rules 34 to 37), or else the one that lost power as Primary (rule 40).
            let node_that_missed_resync_end =
                find_node(&|n| self.nodes[n].generations.has_own_generation());
            let newer_node =
                node_that_missed_resync_end.or(find_node(&|n| self.nodes[n].crashed_as_primary));
            return newer_node.map_or(UuidComparison::SameData, UuidComparison::NewerNode);
        }
        // A node is newer if it has its peer's current UUID as its bitmap UUID or in its history
        // (DRBD's rules 50 to 80). If neither node does, it is a split brain (rules 90 and 100).
        let newer_node = find_node(&|n| {
            uuids[n][BITMAP_UUID_INDEX..].contains(&uuids[1 - n][CURRENT_UUID_INDEX])
        });
        newer_node.map_or(UuidComparison::SplitBrain, UuidComparison::NewerNode)
    }

    /// Connects the nodes, and starts the resync that DRBD and the guards allow. The node `victim`
    /// connects with `--discard-my-data`.
    pub(super) fn connect_with_handshake(
        &mut self,
        victim: Option<usize>,
        release: ModelledRelease,
    ) {
        let inconsistent_node = (0..2).find(|&n| self.nodes[n].disk == Disk::Inconsistent);
        let source = match (inconsistent_node, self.compare_generations(), victim) {
            (Some(n), ..) | (_, UuidComparison::SplitBrain, Some(n)) => 1 - n,
            (_, UuidComparison::NewerNode(n), _) => n,
            (_, UuidComparison::SameData, _) => return self.become_in_sync(release),
            (_, UuidComparison::SplitBrain, None) => {
                for n in 0..2 {
                    self.update_resync_guards(n, GuardEvent::SplitBrain, release);
                    (self.nodes[n].split_brain, self.nodes[n].is_standalone) = (true, true);
                }
                return;
            }
        };
        let target = 1 - source;
        if self.nodes[target].is_primary {
            self.nodes[target].is_standalone = true;
            return;
        }
        self.nodes[target].disk = self.nodes[target].disk.min(Disk::Outdated);
        self.nodes[source].disk = Disk::UpToDate;
        self.nodes[source].is_suspended = false;
        if self.update_resync_guards(source, GuardEvent::BecomesSource, release) {
            self.nodes[source].is_standalone = true;
            if self.nodes[source].is_primary {
                self.continue_alone(source);
            }
            return;
        }
        // DRBD gives both nodes the resync's UUID before it calls `before-resync-target`, so the
        // UUIDs change even if the target then refuses the resync.
        self.nodes[source].generations.set_bitmap_uuid(FRESH_UUID);
        self.nodes[target].generations.0[..=BITMAP_UUID_INDEX].copy_from_slice(&[FRESH_UUID, 0]);
        (
            self.nodes[source].peer_is_outdated,
            self.nodes[source].split_brain,
        ) = (true, false);
        let target_refuses_resync =
            self.update_resync_guards(target, GuardEvent::BecomesTarget, release);
        let node = &mut self.nodes[target];
        (node.split_brain, node.is_standalone) = (target_refuses_resync, target_refuses_resync);
        if !target_refuses_resync {
            (node.disk, node.was_current, node.resync_unconfirmed) =
                (Disk::Inconsistent, false, true);
            node.peer_is_outdated = false;
            self.link = Link::Resync { source };
        }
    }

    pub(super) fn finish_resync_on_target(&mut self, source: usize) {
        let source_node = self.nodes[source];
        let target = &mut self.nodes[1 - source];
        let [current, resync, history, _] = source_node.generations.0;
        target.generations = Generations([current, 0, resync, history]);
        (target.disk, target.crashed_as_primary, target.was_current) =
            (Disk::UpToDate, false, true);
        self.has_lost_writes |= target.has_unreplicated_writes;
        if std::mem::take(&mut self.bad_block_is_marked_out_of_sync) {
            target.has_bad_block = source_node.has_bad_block;
        }
        self.nodes[source].has_unreplicated_writes = false;
    }

    pub(super) fn finish_resync_on_source(&mut self, source: usize, release: ModelledRelease) {
        self.nodes[source].generations.set_bitmap_uuid(0);
        self.become_in_sync(release);
    }

    /// Makes both nodes connected and UpToDate, and updates their records as if a `failover`
    /// command on each node had seen that state.
    fn become_in_sync(&mut self, release: ModelledRelease) {
        self.link = Link::InSync;
        for n in 0..2 {
            self.update_resync_guards(n, GuardEvent::InSync, release);
            let peer_serves = self.nodes[1 - n].is_primary;
            let node = &mut self.nodes[n];
            node.is_owner &= !peer_serves;
            (node.disk, node.was_current, node.resync_unconfirmed) = (Disk::UpToDate, true, false);
            (
                node.is_suspended,
                node.crashed_as_primary,
                node.peer_is_outdated,
            ) = (false, false, false);
        }
    }

    /// Breaks the link. A Primary suspends its I/O unless it knows that its peer is outdated.
    pub(super) fn break_link(&mut self) {
        if std::mem::replace(&mut self.link, Link::Disconnected) != Link::Disconnected {
            for node in self.nodes.iter_mut().filter(|node| node.is_primary) {
                node.is_suspended = !node.peer_is_outdated;
            }
        }
    }

    /// Lets node `n` write as Primary, after the `fence-peer` handler has answered that the peer is
    /// off or outdated.
    pub(super) fn continue_alone(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        (node.is_primary, node.is_suspended, node.disk) = (true, false, Disk::UpToDate);
        node.peer_is_outdated = true;
        node.generations.begin_generation_unless_ahead();
    }

    /// Cuts the power of node `n`, which forgets everything that is not on its disks.
    pub(super) fn power_off(&mut self, n: usize) {
        self.break_link();
        let node = &mut self.nodes[n];
        node.crashed_as_primary |= node.is_primary;
        if node.disk == Disk::UpToDate && !node.peer_is_outdated {
            node.disk = Disk::Consistent;
        }
        if node.has_refused_to_be_sync_source() {
            node.guards.damage = DamageSuspicion::Recorded;
        }
        (
            node.is_on,
            node.is_primary,
            node.is_suspended,
            node.is_standalone,
        ) = (false, false, false, false);
        (node.was_current, node.resync_unconfirmed, node.split_brain) = (false, false, false);
    }
}
