//! Runs a DRBD online verify.
//!
//! DRBD limits a verify by the settings of a resync, and a lowered limit would outlive a crash of
//! this process. So the device is verified in segments, with pauses that keep the average rate.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use drbd_nl::{DiskState, Operation, PeerDeviceRef, ReplicationState, VerifyOptions};

use super::affected::Tally;
use super::kernel_log::{BLOCK, KernelLog, out_of_sync};
use super::run::{POLL, Run};
use super::scrub;
use crate::base::error::Result;
use crate::node::Node;
use crate::node::counters::JobKind;
use crate::node::drbd::at_the_end;
use crate::node::step::Retry;
use crate::state::checks::{Affected, CheckKind, CheckResult, CheckSummary, Integrity};

const SEGMENT_SECONDS: u64 = 5;
const MIB: u64 = 1 << 20;
const SECTOR: u64 = 512;

/// A volume here and its replica on one peer.
pub(crate) struct Pair {
    pub(crate) peer: String,
    pub(crate) has_algorithm: bool,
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
    pub(crate) fn is_comparable(&self) -> bool {
        use ReplicationState::{Established, VerifyS, VerifyT};
        self.up_to_date && matches!(self.replication, Established | VerifyS | VerifyT)
    }
}

impl Node {
    pub(crate) fn replica_pairs(&self) -> Result<Vec<Pair>> {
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
pub(crate) fn verify(run: &mut Run<'_>) -> Result<Option<CheckResult>> {
    let node = run.node;
    let pairs = node.replica_pairs()?;
    let store = pairs
        .iter()
        .find(|pair| pair.target.volume.0 == u32::from(node.resource.volume));
    let store = store.ok_or_else(|| run.error("no peer is connected"))?;
    let scope = scope(&node.name, &pairs);
    // Earlier differences are only located by passing over them again.
    let clean = pairs.iter().all(|pair| pair.marked_bytes == 0);
    let mut pass = Pass {
        done: if clean {
            run.resume_position(CheckKind::Verify, &scope)
        } else {
            0
        },
        total: pairs.iter().map(|pair| pair.size).sum(),
        log: KernelLog::follow(store.minor, out_of_sync),
        unjudged: Some(KernelLog::follow(store.minor, out_of_sync)),
        scope,
        run,
    };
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
    // The scrub may take hours.
    if tally.unreadable {
        node.record_damage()?;
    }
    let mut result = CheckResult {
        summary: CheckSummary::new(CheckKind::Verify, &node.name, peers.is_empty()),
        peers,
        differences: tally.finish(),
        damage: Affected::default(),
        repaired: 0,
        active_replica: Integrity::NotChecked,
        resynced: BTreeSet::new(),
    };
    run.record(&result)?;
    if result.peers.is_empty() {
        node.clear_damage();
    } else {
        settle(run, &mut result)?;
        run.record(&result)?;
    }
    Ok(Some(result))
}

/// Judges the active replica, and resyncs the peers from it if that loses nothing.
fn settle(run: &mut Run<'_>, result: &mut CheckResult) -> Result<()> {
    let node = run.node;
    if !result.differences.is_unused() {
        let Some(scrubbed) = scrub::scrub_from(run, 0, false)? else {
            return Ok(());
        };
        result.damage = scrubbed.damage;
        result.active_replica = match scrubbed.active_replica {
            Integrity::Intact if !result.differences.is_checksummed() => Integrity::Inconclusive,
            integrity => integrity,
        };
        if result.damage.may_overlap(&result.differences) {
            return node.record_damage();
        }
    }
    node.clear_damage();
    if !result.differences.is_checksummed() {
        return Ok(());
    }
    for peer in result.peers.clone() {
        if run.overwrite(&peer)? {
            result.resynced.insert(peer);
        }
    }
    result.summary.clean = result.differences.is_unused() && result.resynced == result.peers;
    Ok(())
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
    /// The differences since the last segment; `None` once this replica counts as damaged.
    unjudged: Option<KernelLog>,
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
            self.request(pair, start, end)?;
            let ended = self.await_idle(pair, Instant::now());
            self.protect_peers(ended.is_ok())?;
            if !ended? {
                return Ok(false);
            }
            self.done = base + end;
            self.run
                .checkpoint(CheckKind::Verify, &self.scope, self.done);
        }
        Ok(true)
    }

    /// Records damage unless the latest differences are unused or intact here, because the pass may not reach its end.
    /// Without a connection the store may be suspended, so it is not read.
    fn protect_peers(&mut self, connected: bool) -> Result<()> {
        let Some(log) = &mut self.unjudged else {
            return Ok(());
        };
        log.poll();
        let offsets = Vec::from_iter(log.take());
        let is_harmless = |run: &mut Run<'_>| {
            let bytes = offsets.len() as u64 * BLOCK;
            let mut tally = Tally::new(run, bytes);
            tally.add_differences(bytes, offsets.iter().copied());
            let (unreadable, found) = (tally.unreadable, tally.finish());
            !unreadable && found.metadata_bytes == 0 && found.is_checksummed()
        };
        if offsets.is_empty() || connected && is_harmless(self.run) {
            return Ok(());
        }
        self.unjudged = None;
        self.run.node.record_damage()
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
        let operation = Operation::Verify {
            peer_device: pair.target.clone(),
            options,
        };
        let node = self.run.node;
        let error = || {
            self.run
                .error(&format!("DRBD did not start the verify with {}", pair.peer))
        };
        match node.run("request", &operation, node.resource.deadlines.drbd) {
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
        self.unjudged.iter_mut().for_each(KernelLog::poll);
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
