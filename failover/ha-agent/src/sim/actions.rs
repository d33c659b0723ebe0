//! The steps of a plan on a simulated node. They take time, and can block or fail.

use ha_failover::Action;

use super::scenario::{Kind, Kinds, Millis, NODES, SECOND};
use super::world::{At, World, node_index};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    Done,
    Failed,
    /// It only waits, and can be given up.
    Waits,
    /// Killed processes are still there.
    Survives,
    /// It is blocked in the kernel.
    Hangs,
}

impl World {
    pub(super) fn duration(&mut self, at: At, action: &Action) -> Millis {
        let longest = match action {
            Action::StopContainer { .. } if !self[at].volatile.populated => 2,
            Action::StartContainer { .. }
            | Action::AwaitReady { .. }
            | Action::StopContainer { .. } => 2 * SECOND,
            Action::Mount { .. } | Action::Unmount { .. } | Action::Promote => 300,
            Action::PromoteQuorate | Action::Claim { .. } | Action::Demote => 30,
            _ => return 0,
        };
        self.rng.u64(1..longest)
    }

    pub(super) fn attempt_action(&mut self, at: At, action: &Action) -> Attempt {
        if self.hangs(at, action) {
            return Attempt::Hangs;
        }
        let attempt = self.apply(at, action);
        if attempt != Attempt::Waits {
            self.settle(at.store);
        }
        attempt
    }

    fn hangs(&self, at: At, action: &Action) -> bool {
        use Action::*;
        let volatile = &self[at].volatile;
        let store_hangs = self.writes_block(at) || self.has_at(at, Kind::StoreFrozen);
        match action {
            Attach
            | Connect
            | Disconnect { .. }
            | TakeDown
            | Promote
            | PromoteQuorate
            | Demote
            | FailHeldWrites { .. }
            | CutOff { .. } => self.has(at.node, Kind::NetlinkHung),
            Mount { .. } => !volatile.mounted && self.writes_block(at),
            Unmount { .. } => volatile.mounted && store_hangs,
            StartContainer { .. } => volatile.mounted && !volatile.populated && store_hangs,
            Claim { .. } => self.writes_block(at) || self.has(at.node, Kind::StateDirHung),
            RecordSeen | RecordReleased | RecordPeerOwns { .. } => {
                self.has(at.node, Kind::StateDirHung)
            }
            _ => false,
        }
    }

    fn apply(&mut self, at: At, action: &Action) -> Attempt {
        use Action::*;
        let done_if = |holds: bool, otherwise| if holds { Attempt::Done } else { otherwise };
        let (drbd, volatile) = (self[at].drbd, &self[at].volatile);
        let primary_peer = drbd.peers.iter().position(|peer| peer.primary);
        match action {
            Attach => return done_if(self.attach(at), Attempt::Failed),
            Connect => self[at]
                .drbd
                .peers
                .iter_mut()
                .for_each(|peer| peer.standalone = false),
            Disconnect { from, .. } => from
                .iter()
                .for_each(|peer| self.stand_alone(at, node_index(peer))),
            Settle => {
                let all = self.live_peers(at).count() + 1 == self.cluster.nodes();
                return done_if(all, Attempt::Waits);
            }
            TakeDown if drbd.primary || volatile.mounted => return Attempt::Failed,
            TakeDown => self.take_down(at),
            Promote | PromoteQuorate => return done_if(self.promote(at), Attempt::Failed),
            Demote if volatile.mounted => return Attempt::Failed,
            Demote => {
                self.resume_io(at);
                self[at].drbd.primary = false;
            }
            FailHeldWrites { .. } | CutOff { .. } => {
                self.fail_io(at);
                self.kill(at);
                return done_if(!self[at].volatile.populated, Attempt::Survives);
            }
            AwaitPeerSecondary { .. } => return done_if(primary_peer.is_none(), Attempt::Waits),
            AwaitPeerPrimary { .. } => return done_if(primary_peer.is_some(), Attempt::Waits),
            Mount { .. } if !drbd.primary || !drbd.quorum || self.source(at).is_none() => {
                return Attempt::Failed;
            }
            Mount { .. } => self[at].volatile.mounted = true,
            Unmount { .. } if volatile.shell || volatile.populated => return Attempt::Failed,
            Unmount { .. } => {
                let volatile = &mut self[at].volatile;
                (volatile.mounted, volatile.read_only) = (false, false);
            }
            VerifyStore => return done_if(self.is_writable(at), Attempt::Failed),
            Claim { .. } => return done_if(self.claim(at), Attempt::Failed),
            StartContainer { .. } if volatile.populated => {}
            StartContainer { .. } => return done_if(self.start_container(at), Attempt::Failed),
            AwaitReady { .. } if !volatile.populated => return Attempt::Failed,
            AwaitReady { .. } => {
                return done_if(self.container_trouble(at).is_none(), Attempt::Waits);
            }
            StopContainer { .. } | VerifyGone { .. } => {
                self.end_container(at);
                return done_if(!self[at].volatile.populated, Attempt::Survives);
            }
            RecordReleased => self.record_release(at, None),
            RecordPeerOwns { node, .. } => self.record_release(at, Some(node)),
            RecordSeen => primary_peer
                .into_iter()
                .for_each(|peer| self.record_release(at, Some(NODES[peer]))),
            CheckContainers => {}
            other => unreachable!("{other} is not simulated"),
        }
        Attempt::Done
    }

    fn claim(&mut self, at: At) -> bool {
        if !self.is_writable(at) || self.has(at.node, Kind::StateDirFull) {
            return false;
        }
        self.stores[at.store].epoch += 1;
        self.record_claim(at);
        true
    }

    pub(super) fn record_claim(&mut self, at: At) {
        let (epoch, boot) = (self.stores[at.store].epoch, self.boot_id(at.node));
        let ledger = &mut self[at].files.ledger;
        (ledger.epoch, ledger.owner) = (epoch, Some(NODES[at.node].to_owned()));
        (ledger.serving, ledger.claimed_in) = (true, Some(boot));
    }

    pub(super) fn record_release(&mut self, at: At, owner: Option<&str>) {
        if !self.has(at.node, Kind::StateDirFull) {
            let ledger = &mut self[at].files.ledger;
            (ledger.serving, ledger.claimed_in) = (false, None);
            ledger.owner = owner.map(str::to_owned).or(ledger.owner.take());
        }
    }

    fn start_container(&mut self, at: At) -> bool {
        if !self.is_writable(at) || self.has(at.node, Kind::DependencyAway) {
            return false;
        }
        let now = self.now;
        let volatile = &mut self[at].volatile;
        (volatile.answering, volatile.populated, volatile.killed) = (Some(now), true, false);
        self.counts.starts += 1;
        true
    }

    /// The processes exit as soon as they can.
    pub(super) fn end_container(&mut self, at: At) {
        const UNKILLABLE: Kinds = Kinds::of(&[Kind::Unkillable, Kind::StoreFrozen]);
        let survives = self.has_at(at, UNKILLABLE) || self.writes_block(at);
        let volatile = &mut self[at].volatile;
        volatile.populated &= survives;
        (volatile.answering, volatile.killed) = (None, volatile.populated);
    }

    pub(super) fn kill_holders(&mut self, at: At) {
        if self.kill(at) {
            self[at].volatile.shell = false;
        }
    }
}
