//! Runs a Btrfs scrub.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread;

use bounded_read::Limit;
use btrfs_ops::{Bytes, ScrubCounters};

use super::affected::Tally;
use super::kernel_log::{BLOCK, KernelLog, metadata_error, scrub_error};
use super::run::{POLL, Run};
use crate::node::Node;
use crate::node::counters::JobKind;
use crate::node::figures;
use crate::state::checks::{CheckRecord, CheckResult, Integrity};
use ha_core::error::Result;
use ha_core::model::records::checks::{Affected, CheckKind, CheckSummary};
use ha_core::model::records::damage::{Damage, DamageReason};

/// Scrubs the store from its checkpoint, and records the result. Returns `None` if it was cancelled.
pub fn scrub(run: &mut Run<'_>, repair: bool) -> Result<Option<CheckResult>> {
    let node = run.node;
    let position = run.resume_position(CheckKind::Scrub, &scope(node));
    let Some(result) = scrub_from(run, position, repair)? else {
        return Ok(None);
    };
    let known =
        || CheckRecord::read(&node.resource.mount, CheckKind::Verify).unresolved_differences();
    let verdict = node.records.damage().map(|verdict| match verdict.reason {
        // Release 0.2.2 left the blocks in the store's record.
        DamageReason::Unknown => Damage {
            blocks: known(),
            ..verdict
        },
        _ => verdict,
    });
    let pairs = node.replica_pairs()?;
    let differs = pairs.iter().any(|pair| pair.marked_bytes > 0)
        || node.records.ledger()?.differs_kib.is_some();
    let found = |blocks| node.record_damage(&Damage::new(DamageReason::FoundDamaged, blocks));
    match (verdict, result.summary.clean) {
        (Some(verdict), true) if verdict.scrub_can_decide() => run.refute_damage()?,
        (Some(verdict), false) => found(verdict.blocks)?,
        // Without a verify's findings, the marks are this node's own writes, and only the scrub's findings count.
        (None, false) if differs => found(Some(known().unwrap_or_default()))?,
        _ => {}
    }
    Ok(Some(result))
}

/// Identifies the work. A scrub that began before a verdict is no evidence against it, and is not resumed.
fn scope(node: &Node) -> String {
    match node.records.damage() {
        Some(verdict) => format!("{} {}", node.name, verdict.since),
        None => node.name.clone(),
    }
}

pub(super) fn scrub_from(
    run: &mut Run<'_>,
    position: u64,
    repair: bool,
) -> Result<Option<CheckResult>> {
    let node = run.node;
    let drbd = node.drbd()?;
    let volume = drbd
        .as_ref()
        .and_then(|drbd| drbd.volumes.get(&node.resource.volume));
    let minor = volume
        .ok_or_else(|| run.error("the resource is down"))?
        .minor;
    let devices = btrfs_ops::devices(&run.store)
        .map_err(|e| run.error("cannot list the store's devices").caused_by(e))?;
    let [device] = &devices[..] else {
        return Err(run.error("the store has devices besides DRBD's"));
    };
    let _limit = SpeedLimit::set(run, device.id).map_err(|e| {
        run.error("cannot limit the rate of the scrub")
            .caused_by(e)
            .remedy("this needs Linux 5.14; otherwise set the rate to 0, which is unlimited")
    })?;
    let mut logs = [scrub_error, metadata_error].map(|parse| KernelLog::follow(minor, parse));
    let store = run
        .store
        .try_clone()
        .map_err(|e| run.error("cannot open the store").caused_by(e))?;
    let ended = thread::scope(|scope| {
        let worker =
            scope.spawn(|| btrfs_ops::scrub_from(&store, device.id, Bytes(position), !repair));
        while !worker.is_finished() {
            thread::sleep(POLL);
            logs.iter_mut().for_each(KernelLog::poll);
            supervise(run, device.id);
        }
        worker.join()
    });
    logs.iter_mut().for_each(KernelLog::poll);
    let counters = match ended.map_err(|_| run.error("the scrub's thread panicked"))? {
        Ok(counters) => counters,
        Err(e) if e.kind() == btrfs_ops::ErrorKind::Cancelled || run.cancelled() => {
            return Ok(None);
        }
        Err(e) => return Err(run.error("the scrub failed").caused_by(e)),
    };
    let damaged = damaged_blocks(&counters, repair);
    let mut tally = Tally::new(run, damaged.saturating_mul(BLOCK));
    tally.add_damage(logs[0].take(), &logs[1].take().collect());
    let result = CheckResult {
        summary: CheckSummary::new(CheckKind::Scrub, &node.name, damaged == 0),
        peers: [].into(),
        differences: Affected::default(),
        damage: tally.finish(),
        resynced: [].into(),
        repaired: if repair { counters.corrected_errors } else { 0 },
        active_replica: if damaged == 0 {
            Integrity::Intact
        } else {
            Integrity::Damaged
        },
    };
    run.record(&result)?;
    Ok(Some(result))
}

fn damaged_blocks(counters: &ScrubCounters, repair: bool) -> u64 {
    if repair {
        return counters.uncorrectable_errors;
    }
    // A read-only scrub may count errors as corrected without writing the correction.
    let found = counters.read_errors
        + counters.csum_errors
        + counters.verify_errors
        + counters.super_errors;
    found.max(counters.uncorrectable_errors + counters.corrected_errors)
}

/// Reports and saves the progress, and passes a cancellation on to the kernel.
fn supervise(run: &mut Run<'_>, device: u64) {
    if run.cancelled() {
        cancel(&run.store);
        return;
    }
    if let Ok(Some(counters)) = btrfs_ops::scrub_status(&run.store, device)
        && !counters.any()
        && counters.position.0 > 0
    {
        run.checkpoint(CheckKind::Scrub, &scope(run.node), counters.position.0);
    }
    if let Some(job) = btrfs_ops::space(&run.store)
        .ok()
        .and_then(|space| figures::scrub(&run.store, &space))
    {
        run.report(
            JobKind::Scrub,
            (job.total - job.left) << 10,
            job.total << 10,
        );
    }
}

/// Cancels any scrub of the store, and waits until it has stopped.
pub(super) fn cancel(store: &File) {
    for device in btrfs_ops::devices(store).unwrap_or_default() {
        if let Ok(Some(_)) = btrfs_ops::scrub_status(store, device.id) {
            // A throttled scrub would be slow to notice. It may also have ended by now.
            let _ = limit_file(store, device.id).and_then(|path| write(&path, "0"));
            let _ = btrfs_ops::scrub_cancel(store);
        }
    }
}

/// The device's `scrub_speed_max`. Dropping it restores the previous value, and so does an unmount.
struct SpeedLimit {
    path: PathBuf,
    previous: String,
}

impl SpeedLimit {
    fn set(run: &Run<'_>, device: u64) -> io::Result<Option<Self>> {
        let path = limit_file(&run.store, device)?;
        if run.rate.is_none() && !path.exists() {
            return Ok(None);
        }
        let previous = bounded_read::read_to_string(&path, Limit::KERNEL)?;
        write(&path, &run.rate.map_or(0, u64::from).to_string())?;
        Ok(Some(SpeedLimit { path, previous }))
    }
}

impl Drop for SpeedLimit {
    fn drop(&mut self) {
        let _ = write(&self.path, &self.previous);
    }
}

fn limit_file(store: &File, device: u64) -> io::Result<PathBuf> {
    let fsid = btrfs_ops::filesystem_info(store)
        .map_err(io::Error::other)?
        .fsid;
    Ok(format!("/sys/fs/btrfs/{fsid}/devinfo/{device}/scrub_speed_max").into())
}

fn write(path: &Path, value: &str) -> io::Result<()> {
    File::options()
        .write(true)
        .open(path)?
        .write_all(value.as_bytes())
}
