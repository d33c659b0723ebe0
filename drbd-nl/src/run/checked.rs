//! The operations that the kernel accepts before they have taken effect, or although they have none.

use std::time::Duration;

use super::{Result, TEARDOWN_POLL, change, look};
use crate::dialect::Dialect;
use crate::dump::Depth;
use crate::error::ErrorKind;
use crate::exchange::{Answer, Exchange, Failure};
use crate::message::request::Request;
use crate::model::{
    Device, DiskState, MetaDisk, Minor, PeerDevice, PeerDeviceRef, ReplicationState, ResizeOptions,
    Resource, Sectors,
};
use crate::outcome::{Outcome, Report};
use crate::schema::{cmd, codes};
use crate::socket::{Deadline, Transport};

/// DRBD's default of `timeout`, in tenths of a second: the time in which a peer must answer.
const ANSWER_TENTHS: u32 = 60;

/// A refusal that the kernel gives in similar states, but not in this one.
fn refusal<T: Transport>(x: &Exchange<T>, ret_code: i32) -> Failure {
    let answer = Answer {
        ret_code,
        info: Vec::new(),
        timeout_type: None,
        status84: None,
    };
    x.refused(answer).into()
}

/// While connected, DRBD 8.4 makes an Inconsistent disk UpToDate instead. On the source of a resync, the kernel drops the
/// change and answers that there is nothing to do.
pub(super) fn outdate<T: Transport>(x: &mut Exchange<T>, minor: Minor) -> Result<Report> {
    let disk = |x: &mut Exchange<T>| {
        let state = look(x, Depth::Devices)?;
        Result::Ok(state.device(minor).map(|(_, device)| device.disk_state))
    };
    if x.dialect() == Dialect::V84 && disk(x)? == Some(DiskState::Inconsistent) {
        return Err(refusal(x, codes::SS_LOWER_THAN_OUTDATED));
    }
    let report = change(x, &Request::by_minor(x.dialect(), cmd::OUTDATE, minor))?;
    if report.outcome == Outcome::AlreadyThere
        && matches!(disk(x)?, Some(DiskState::UpToDate | DiskState::Consistent))
    {
        return Err(refusal(x, codes::SS_CONNECTED_OUTDATES));
    }
    Ok(report)
}

/// DRBD reports success if a disk is missing, and 8.4 makes two Inconsistent disks UpToDate.
pub(super) fn refuse_verify_without_data<T: Transport>(
    x: &mut Exchange<T>,
    of: &PeerDeviceRef,
) -> Result<()> {
    let state = look(x, Depth::Full)?;
    let Some(resource) = state.by_name(&of.resource) else {
        return Ok(());
    };
    let named = of.peer_node_id.filter(|_| x.dialect() == Dialect::V9);
    let mut connections = resource.connections.iter();
    let peer = connections.find(|it| named.is_none() || it.peer_node_id == named);
    let peer = peer.and_then(|peer| peer.peer_device(of.volume));
    let idle = peer.filter(|peer| peer.replication == ReplicationState::Established);
    let disks = (resource.device(of.volume).zip(idle))
        .map(|(device, peer)| [device.disk_state, peer.peer_disk_state]);
    if disks.is_some_and(|disks| disks != [DiskState::UpToDate; 2]) {
        return Err(refusal(x, codes::SS_NO_UP_TO_DATE_DISK));
    }
    Ok(())
}

/// Returns when the device has its new size, and the resync of the new part has begun.
///
/// DRBD 8.4 changes the size only after the peer has answered with its own, and reports nothing if that is the same.
pub(super) fn resize<T: Transport>(
    x: &mut Exchange<T>,
    minor: Minor,
    options: &ResizeOptions,
) -> Result<Report> {
    let (dialect, before) = (x.dialect(), look(x, Depth::Full)?);
    let wanted = options.size.filter(|size| *size > 0).map(Sectors);
    let keeps_log = options.al_stripes.or(options.al_stripe_size).is_none();
    // Alone, DRBD 8.4 takes the size that a peer last reported, even one that it refused as too small.
    let is_alone = before.device(minor).is_some_and(|(resource, device)| {
        !resource.is_connected() && device.disk_state != DiskState::Diskless
    });
    let is_plain = wanted.is_none() && keeps_log && options.assume_peer_has_space != Some(true);
    if dialect == Dialect::V84 && is_alone && is_plain {
        return Ok(super::already_there());
    }
    let request = Request::by_minor(dialect, cmd::RESIZE, minor)
        .parameters(ResizeOptions::TLA, |nest| options.encode(dialect, nest));
    let report = change(x, &request)?;
    let Some((resource, device)) = before.device(minor) else {
        return Ok(report);
    };
    let old = device.statistics.size;
    let net = resource
        .connections
        .iter()
        .filter_map(|connection| connection.options.as_ref()?.timeout);
    let answered = Deadline::after(Duration::from_millis(100) * net.max().unwrap_or(ANSWER_TENTHS));
    let may_change = wanted.map_or_else(|| has_room(x, device), |wanted| wanted != old);
    let waits_for_peer = dialect == Dialect::V84 && resource.is_connected() && may_change;
    let size = loop {
        let state = look(x, Depth::Full)?;
        let Some((now, device)) = state.device(minor) else {
            return Ok(report);
        };
        let size = device.statistics.size;
        let is_pending = match size == old {
            true => waits_for_peer && now.is_connected(),
            false => size > old && options.assume_clean != Some(true) && awaits_resync(now, device),
        };
        if !is_pending || answered.passed() {
            break size;
        }
        if x.deadline.left() <= 2 * TEARDOWN_POLL {
            return Err(Failure::NoAnswer);
        }
        std::thread::sleep(TEARDOWN_POLL);
    };
    match wanted {
        // Sizes are rounded to the 4 KiB of a bit in the bitmap.
        Some(wanted) if wanted.0.abs_diff(size.0) >= 8 => {
            let text = format!(
                "it has {} sectors, and not {}; is a peer's disk too small?",
                size.0, wanted.0
            );
            Err(x.local(ErrorKind::InvalidInput, text).into())
        }
        None if size < old => {
            let text = format!(
                "it has shrunk from {} to {} sectors, the size that a peer last reported; enlarge that peer's disk, connect, and resize again",
                old.0, size.0
            );
            Err(x.local(ErrorKind::InvalidInput, text).into())
        }
        _ if size == old && keeps_log => Ok(Report {
            outcome: Outcome::AlreadyThere,
            ..report
        }),
        _ => Ok(report),
    }
}

/// Whether the local disk has space that the device does not use.
fn has_room<T: Transport>(x: &Exchange<T>, device: &Device) -> bool {
    /// The superblock and the usual activity log, and the rounding of these and of the bitmap.
    const FIXED: u64 = 96;
    let disk = device
        .backing_dev
        .as_ref()
        .and_then(|path| x.transport.disk_size(path));
    disk.is_some_and(|Sectors(disk)| {
        let metadata = match device.meta_disk {
            Some(MetaDisk::Internal) => disk / 32_768 + FIXED,
            _ => 8,
        };
        disk.saturating_sub(metadata) > device.statistics.size.0
    })
}

/// Whether a peer lacks the new part, and no resync has begun.
fn awaits_resync(resource: &Resource, device: &Device) -> bool {
    let waits = |peer: &PeerDevice| {
        peer.replication == ReplicationState::Established
            && peer.peer_disk_state == DiskState::UpToDate
            && peer.out_of_sync().0 > 0
    };
    let mut peers = resource
        .connections
        .iter()
        .filter_map(|it| it.peer_device(device.volume));
    device.disk_state == DiskState::UpToDate && peers.any(waits)
}
