//! Runs a DRBD online verify.
//!
//! DRBD limits a verify by the settings of a resync, and a lowered limit would outlive a crash of
//! this process. So the device is verified in segments, with pauses that keep the average rate.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use drbd_nl::{
    DiskState, Operation as DrbdOperation, PeerDeviceRef, ReplicationState, VerifyOptions,
};

use super::affected::Tally;
use super::kernel_log::{BLOCK, KernelLog, out_of_sync};
use super::run::{POLL, Run};
use super::scrub;
use crate::node::Node;
use crate::node::counters::JobKind;
use crate::node::drbd::at_the_end;
use crate::node::step::Retry;
use crate::state::checks::{CheckResult, Integrity};
use crate::state::guards::Segment;
use ha_core::error::Result;
use ha_core::model::records::checks::{Affected, CheckKind, CheckSummary};
use ha_core::model::records::damage::{Damage, DamageReason};

const SEGMENT_SECONDS: u64 = 5;
/// A cancelled check is killed after ten seconds.
const STOP_POLLS: u32 = 10;
/// The record of a segment is rewritten several times a second, so it has to stay small.
const MAX_STORED_RANGES: usize = 4096;
const MIB: u64 = 1 << 20;
const SECTOR: u64 = 512;

/// A volume here and its replica on one peer.
#[derive(Debug)]
pub struct Pair {
    pub peer: String,
    pub has_algorithm: bool,
    target: PeerDeviceRef,
    minor: u32,
    size: u64,
    pub(crate) marked_bytes: u64,
    replication: ReplicationState,
    up_to_date: bool,
    /// Changes when the Primary writes without its peer.
    generation: Option<drbd_nl::Uuid>,
}

impl Pair {
    pub fn is_comparable(&self) -> bool {
        use ReplicationState::{Established, VerifyS, VerifyT};
        self.up_to_date && matches!(self.replication, Established | VerifyS | VerifyT)
    }
}

impl Node {
    /// Each volume with each peer's replica that a verify can compare it with.
    pub fn replica_pairs(&self) -> Result<Vec<Pair>> {
        let state = self.state_of_drbd()?;
        let mut pairs = Vec::new();
        let Some(resource) = state.resource(&self.resource.name) else {
            return Ok(pairs);
        };
        let connections: Vec<_> = resource.connections.iter().collect();
        for (peer, connection) in at_the_end(&self.conf.others, &connections) {
            let Some(connection) = connection.filter(|_| !peer.diskless) else {
                continue;
            };
            let algorithm = connection
                .options
                .as_ref()
                .and_then(|o| o.verify_alg.as_ref());
            pairs.extend(resource.devices.iter().filter_map(|device| {
                let replica = connection.peer_device(device.volume)?;
                let mut target = PeerDeviceRef::only(resource.name.clone(), device.volume);
                target.peer_node_id = connection.peer_node_id;
                Some(Pair {
                    peer: peer.name.clone(),
                    has_algorithm: algorithm.is_some_and(|name| !name.is_empty()),
                    target,
                    minor: device.minor.0,
                    size: device.statistics.size.0.saturating_mul(SECTOR),
                    marked_bytes: replica.out_of_sync().0.saturating_mul(SECTOR),
                    replication: replica.replication,
                    up_to_date: device.disk_state == DiskState::UpToDate
                        && replica.peer_disk_state == DiskState::UpToDate,
                    generation: device.statistics.current_uuid,
                })
            }));
        }
        Ok(pairs)
    }
}

/// Verifies all volumes with all peers, and records the result. Returns `None` if it was cancelled.
pub fn verify(run: &mut Run<'_>) -> Result<Option<CheckResult>> {
    let node = run.node;
    let pairs = node.replica_pairs()?;
    let store = pairs
        .iter()
        .find(|pair| pair.target.volume.0 == u32::from(node.resource.volume));
    let store = store.ok_or_else(|| run.error("no peer is connected"))?;
    let scope = scope(&node.name, &pairs);
    // Earlier differences are only located by passing over them again.
    let clean = pairs.iter().all(|pair| pair.marked_bytes == 0) && node.records.damage().is_none();
    let mut pass = Pass {
        done: if clean {
            run.resume_position(CheckKind::Verify, &scope)
        } else {
            0
        },
        total: pairs.iter().map(|pair| pair.size).sum(),
        log: KernelLog::follow(store.minor, out_of_sync),
        unjudged: KernelLog::follow(store.minor, out_of_sync),
        judged: clean.then(Affected::default),
        segment: None,
        scope,
        run,
    };
    pass.run.announce(CheckKind::Verify, &pass.scope, pass.done);
    let (mut base, mut found) = (0, Vec::new());
    for pair in &pairs {
        if !pass.compare(pair, base)? {
            return Ok(None);
        }
        base += pair.size;
        found.push((pair, pass.settled_marks(pair)?, pass.log.take()));
    }
    found.retain(|(_, marked, _)| *marked > 0);
    let peers: BTreeSet<_> = found.iter().map(|(pair, ..)| pair.peer.clone()).collect();
    let mut tally = Tally::new(run, found.iter().map(|(_, marked, _)| marked).sum());
    for (_, marked, offsets) in found {
        tally.add_differences(marked, offsets);
    }
    let (unreadable, differences) = (tally.unreadable, tally.finish());
    // The scrub may take hours.
    if unreadable {
        suspect(node, DamageReason::FoundDamaged, &differences)?;
    } else if node.records.damage().is_some() {
        suspect(node, DamageReason::VerifyUnfinished, &differences)?;
    }
    let mut result = CheckResult {
        summary: CheckSummary::new(CheckKind::Verify, &node.name, peers.is_empty()),
        peers,
        differences,
        damage: Affected::default(),
        repaired: 0,
        active_replica: Integrity::NotChecked,
        resynced: BTreeSet::new(),
    };
    run.record(&result)?;
    if result.peers.is_empty() {
        run.refute_damage()?;
    } else {
        settle(run, &mut result)?;
        run.record(&result)?;
    }
    Ok(Some(result))
}

/// Judges the active replica, and resyncs the peers from it if that loses nothing.
fn settle(run: &mut Run<'_>, result: &mut CheckResult) -> Result<()> {
    let node = run.node;
    if !result.differences.are_all_blocks_unused() {
        let Some(scrubbed) = scrub::scrub_from(run, 0, false)? else {
            return Ok(());
        };
        result.damage = scrubbed.damage;
        result.active_replica = match scrubbed.active_replica {
            Integrity::Intact if !result.differences.is_checksummed() => Integrity::Inconclusive,
            integrity => integrity,
        };
        if result.damage.may_overlap(&result.differences) {
            return suspect(node, DamageReason::FoundDamaged, &result.differences);
        }
    }
    if !result.differences.is_checksummed() {
        // A reconnect would decide for this replica.
        return suspect(node, DamageReason::Inconclusive, &result.differences);
    }
    run.refute_damage()?;
    for peer in result.peers.clone() {
        if run.overwrite(&peer)? {
            result.resynced.insert(peer);
        }
    }
    result.summary.clean =
        result.differences.are_all_blocks_unused() && result.resynced == result.peers;
    Ok(())
}

fn suspect(node: &Node, reason: DamageReason, blocks: &Affected) -> Result<()> {
    node.record_damage(&Damage::new(reason, Some(blocks.clone())))
}

/// Identifies the work. With two nodes it is the same from both sides, so the peer can resume it.
fn scope(here: &str, pairs: &[Pair]) -> String {
    let describe = |pair: &Pair| {
        let peer = pair.peer.as_str();
        format!("{} {} {};", here.min(peer), here.max(peer), pair.size)
    };
    pairs.iter().map(describe).collect()
}

/// One pass over all pairs. Positions count bytes, as if the pairs were concatenated.
struct Pass<'a, 'b> {
    run: &'a mut Run<'b>,
    scope: String,
    done: u64,
    total: u64,
    log: KernelLog,
    /// The differences since the last segment.
    unjudged: KernelLog,
    /// The differences before that; `None` if there may be others.
    judged: Option<Affected>,
    /// The segment that DRBD is comparing.
    segment: Option<Segment>,
}

impl Pass<'_, '_> {
    /// Verifies the rest of the pair that starts at `base`. Returns `false` if it was cancelled.
    fn compare(&mut self, pair: &Pair, base: u64) -> Result<bool> {
        let rate = self.run.rate.map_or(u64::MAX, u64::from);
        let segment = (rate.saturating_mul(SEGMENT_SECONDS) / MIB).clamp(1, 4096) * MIB;
        let mut due = Instant::now();
        while self.done < base + pair.size {
            // The segment of a killed run may still be in progress.
            if !self.await_idle(pair, due)? {
                return Ok(false);
            }
            let start = self.done - base;
            let end = pair.size.min(start + segment);
            due = Instant::now() + Duration::from_secs_f64((end - start) as f64 / rate as f64);
            // This segment can add blocks to a verdict, and the process may not live to record them.
            if let Some(verdict) = self
                .run
                .node
                .records
                .damage()
                .filter(|it| it.blocks.is_some())
            {
                let blocks = None;
                self.run.node.record_damage(&Damage { blocks, ..verdict })?;
            }
            self.run.node.guard_segment(self.segment.insert(Segment {
                volume: pair.target.volume.0,
                bytes: start..end,
                differences: Some(Vec::new()),
            }))?;
            self.request(pair, start, end)?;
            let ended = self.await_idle(pair, Instant::now());
            self.protect_peers(pair, ended.is_ok())?;
            self.segment = None;
            self.run.node.end_segment();
            if !ended? {
                return Ok(false);
            }
            self.done = base + end;
            self.run
                .checkpoint(CheckKind::Verify, &self.scope, self.done);
        }
        Ok(true)
    }

    /// Records a verdict unless the differences so far are unused or intact here, because the pass may not reach its end.
    /// Without a connection the store may be suspended, so it is not read.
    fn protect_peers(&mut self, pair: &Pair, connected: bool) -> Result<()> {
        let node = self.run.node;
        // After a cancellation, DRBD may still be finding differences.
        let is_idle = connected && self.has_stopped(pair);
        self.unjudged.poll();
        let offsets = Vec::from_iter(self.unjudged.take());
        let mut reason = node.records.damage().map(|verdict| verdict.reason);
        if !offsets.is_empty() && connected {
            let bytes = offsets.len() as u64 * BLOCK;
            let mut tally = Tally::new(self.run, bytes);
            tally.add_differences(bytes, offsets.into_iter());
            let (unreadable, found) = (tally.unreadable, tally.finish());
            if unreadable {
                reason = Some(DamageReason::FoundDamaged);
            } else if found.metadata_bytes > 0 || !found.is_checksummed() {
                reason.get_or_insert(DamageReason::VerifyUnfinished);
            }
            if let Some(judged) = &mut self.judged {
                judged.add(found);
            }
        } else if !offsets.is_empty() {
            reason.get_or_insert(DamageReason::VerifyUnfinished);
        }
        let Some(reason) = reason else {
            return Ok(());
        };
        // The kernel's log drops messages when there are many.
        let marked = node.replica_pairs()?.into_iter().map(|it| it.marked_bytes);
        let marked: u64 = marked.sum();
        let blocks = self
            .judged
            .clone()
            .filter(|it| is_idle && it.bytes >= marked);
        node.record_damage(&Damage::new(reason, blocks))
    }

    /// Waits briefly until DRBD verifies no more.
    fn has_stopped(&mut self, pair: &Pair) -> bool {
        (0..STOP_POLLS).any(|n| {
            if n > 0 {
                thread::sleep(POLL);
            }
            let now = self.refresh(pair);
            now.is_ok_and(|now| now.replication == ReplicationState::Established)
        })
    }

    /// Waits until DRBD is idle and `due` has passed. Returns `false` if the check was cancelled.
    fn await_idle(&mut self, pair: &Pair, due: Instant) -> Result<bool> {
        loop {
            self.run.report(JobKind::Verify, self.done, self.total);
            let replication = self.refresh(pair)?.replication;
            if self.run.cancelled() {
                if replication == ReplicationState::VerifyS {
                    // Lowering the stop sector ends a verify without a disconnect. If DRBD does not
                    // accept it, the segment runs to its end.
                    let _ = self.send(pair, 0, 0);
                }
                return Ok(false);
            }
            if replication == ReplicationState::Established && Instant::now() >= due {
                return Ok(true);
            }
            thread::sleep(POLL);
        }
    }

    /// Retries, because the peer refuses until it has finished the previous segment.
    fn request(&self, pair: &Pair, start: u64, end: u64) -> Result<()> {
        let mut retry = Retry::within(self.run.node.resource.deadlines.drbd);
        loop {
            match self.send(pair, start, end) {
                Err(_) if self.run.cancelled() => return Ok(()),
                Err(_) if retry.again(self.run.node) => {}
                result => return result,
            }
        }
    }

    fn send(&self, pair: &Pair, start: u64, end: u64) -> Result<()> {
        let mut options = VerifyOptions::new();
        (options.start, options.stop) = (Some(start / SECTOR), Some(end / SECTOR));
        let operation = DrbdOperation::Verify {
            peer_device: pair.target.clone(),
            options,
        };
        let node = self.run.node;
        let error = || {
            self.run
                .error(&format!("DRBD did not start the verify with {}", pair.peer))
        };
        match node
            .operation()
            .run("request", &operation, node.resource.deadlines.drbd)
        {
            Ok(drbd_nl::Outcome::Done) => Ok(()),
            Ok(_) => Err(error()),
            Err(failure) => Err(error().caused_by(failure)),
        }
    }

    /// The bytes that stay marked as out of sync. DRBD 9 also marks writes in flight for a moment.
    fn settled_marks(&mut self, pair: &Pair) -> Result<u64> {
        let mut marked = u64::MAX;
        for _ in 0..5 {
            thread::sleep(POLL);
            marked = marked.min(self.refresh(pair)?.marked_bytes);
            if marked == 0 {
                break;
            }
        }
        Ok(marked)
    }

    fn refresh(&mut self, pair: &Pair) -> Result<Pair> {
        let mut all = self.run.node.replica_pairs()?.into_iter();
        self.log.poll();
        self.unjudged.poll();
        let reported = self.unjudged.ranges();
        if let Some(segment) = &mut self.segment
            && (segment.differences.as_ref()).is_some_and(|it| it.len() < reported.len())
        {
            segment.differences = (reported.len() <= MAX_STORED_RANGES).then(|| reported.to_vec());
            self.run.node.guard_segment(segment)?;
        }
        all.find(|now| {
            now.target == pair.target && now.is_comparable() && now.generation == pair.generation
        })
        .ok_or_else(|| {
            self.run
                .error(&format!(
                    "the verify was aborted, because replication to {} was interrupted",
                    pair.peer
                ))
                .remedy("run it again once the replicas are in sync; it resumes where it stopped")
        })
    }
}
