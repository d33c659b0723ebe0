//! The transitions of the two records by which a node refuses a resync. DRBD's usermode helper and
//! the commands share them, and `model::replica::exploration` checks them exhaustively.
//!
//! A replica with unreplicated writes must not become the target of a resync, because it has the
//! only copy of some acknowledged writes. That record ends only when a resync to the peer starts,
//! both replicas are in sync, an operator discards those writes, or the replica is replaced.
//!
//! A replica with a verdict of damage must not become the source of a resync, because it would copy
//! bad blocks over the peer's good blocks. The verdict ends only when it is refuted or overruled,
//! or the replica is overwritten or replaced. Being in sync does not end it.

/// The record that this replica has writes that its peer lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum UnreplicatedWrites {
    /// The replica has no such writes.
    #[default]
    None,
    /// This replica has writes that its peer lacks.
    Ahead,
    /// Both this replica and the peer have writes that the other lacks.
    Diverged,
}

/// The record that this replica may be bad in blocks that its peer has intact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DamageSuspicion {
    /// The replica is not suspected.
    #[default]
    None,
    /// The verdict of damage is recorded.
    Recorded,
    /// The verdict of damage is recorded, and because of it this node has refused, in this boot, to
    /// be the source of a resync. DRBD's handshake had already outdated the peer by then.
    RefusedAsSource,
}

/// The two records that can make a node refuse a resync: that its replica is ahead of the peer's,
/// and that it may be damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Guards {
    /// Keeps the replica from becoming the target of a resync.
    pub unreplicated_writes: UnreplicatedWrites,
    /// Keeps the replica from becoming the source of a resync.
    pub damage: DamageSuspicion,
}

/// An observation or decision that may change whether a replica is recorded as ahead or damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardEvent {
    /// DRBD's metadata has a generation and writes that the disconnected peer lacks.
    UnreplicatedWrites,
    /// DRBD has reported a split brain.
    SplitBrain,
    /// DRBD is about to resync the peer from this replica.
    BecomesSource,
    /// This replica is in a split brain with one peer, and DRBD is about to resync a different peer
    /// from it. The record of the split brain must remain.
    BecomesSourceForThirdNode,
    /// DRBD is about to overwrite this replica.
    BecomesTarget,
    /// The nodes are connected, and both have all writes.
    InSync,
    /// A check has covered every block of the verdict and found none damaged, or an operator has
    /// given up the peer's version of the blocks.
    DamageRefuted,
    /// An operator has given up the writes that only this replica has.
    WritesDiscarded,
    /// The replica was wiped or replaced.
    Replaced,
}

/// The effect of an event: the replica's new records, and whether a resync is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The records after the event.
    pub new_guards: Guards,
    /// The resync that DRBD has announced must not start.
    pub refuses_resync: bool,
}

impl Guards {
    /// Returns the records of unreplicated writes and of damage after `event`, and whether the
    /// resync that DRBD is about to start is refused.
    pub fn transition_on(self, event: GuardEvent) -> Transition {
        use DamageSuspicion as S;
        use GuardEvent as E;
        let (writes, damage, refuses_resync) = match (event, self.unreplicated_writes, self.damage)
        {
            (E::UnreplicatedWrites, UnreplicatedWrites::None, damage) => {
                (UnreplicatedWrites::Ahead, damage, false)
            }
            (E::SplitBrain, UnreplicatedWrites::Ahead, damage) => {
                (UnreplicatedWrites::Diverged, damage, false)
            }
            (E::UnreplicatedWrites | E::SplitBrain, writes, damage) => (writes, damage, false),

            (E::BecomesSource, _, S::None) => (UnreplicatedWrites::None, S::None, false),
            (E::BecomesSourceForThirdNode, writes, S::None) => (writes, S::None, false),
            (E::BecomesSource | E::BecomesSourceForThirdNode, writes, _) => {
                (writes, S::RefusedAsSource, true)
            }
            (E::BecomesTarget, UnreplicatedWrites::None, _) => {
                (UnreplicatedWrites::None, S::None, false)
            }
            (E::BecomesTarget, _, damage) => (UnreplicatedWrites::Diverged, damage, true),

            (E::InSync | E::WritesDiscarded, _, S::None) => {
                (UnreplicatedWrites::None, S::None, false)
            }
            (E::InSync | E::WritesDiscarded, ..) => (UnreplicatedWrites::None, S::Recorded, false),
            (E::DamageRefuted, writes, _) => (writes, S::None, false),
            (E::Replaced, ..) => (UnreplicatedWrites::None, S::None, false),
        };
        Transition {
            new_guards: Guards {
                unreplicated_writes: writes,
                damage,
            },
            refuses_resync,
        }
    }
}
