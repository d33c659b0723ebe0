//! The local state that the agent reads and updates outside of operations.

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::control::cluster::Cluster;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::{Drbd, Role};
use ha_core::model::ownership;
use ha_core::model::records::ledger::Ledger;
use ha_node::node::Node;
use ha_node::state::arbiter::ARBITER_RECORD_FILE;
use ha_node::state::ledger::StateDir;

/// Switches a resource to manual failover on this node.
///
/// Manual commands do not read the ownership record, under which a peer may have acknowledged
/// writes alone. `has_all` says whether the last record listed this node as up to date, if known.
/// If it did not, a takeover is refused until a resync completes or an operator accepts the loss.
/// Unless it did, a standby that DRBD calls current first waits until DRBD would have noticed a lost link.
///
/// # Errors
///
/// [`ErrorKind::Locked`] while another command works on the resource, or [`ErrorKind::State`].
/// The record then stays in force.
pub fn enter_manual_mode(node: &Node, has_all: Option<bool>) -> Result<()> {
    if has_all != Some(true) {
        outwait_lost_link(node);
    }
    let _lock = node.records().lock("failover-agent enters manual mode")?;
    let drbd = node.drbd().ok().flatten();
    let is_current = drbd.as_ref().is_some_and(Drbd::is_current);
    let primary = drbd.is_some_and(|drbd| drbd.role == Role::Primary);
    match has_all {
        Some(false) if !is_current => node.note_outdated(Some("the record of failover-agent"))?,
        None if !is_current && !primary => node.note_outdated(None)?,
        _ => {}
    }
    let noted = node.records().state_path().join(ARBITER_RECORD_FILE);
    match ha_core::files::remove_mirrored(&noted) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            let message = format!("{} cannot be removed", noted.display());
            Err(Error::io(ErrorKind::State, message, e))
        }
        _ => Ok(()),
    }
}

/// The Primary can notice a lost link first, and continue alone while the standby still shows it as connected.
fn outwait_lost_link(node: &Node) {
    /// DRBD's defaults of `ping-int` and `ping-timeout`.
    const NOTICES_WITHIN: Duration = Duration::from_millis(10_500);
    let start = Instant::now();
    // DRBD sends no ping at the end of an interval in which data has arrived, so it can take two.
    let may_be_lost = |drbd: Drbd| {
        let limit = 2 * drbd.notices_within.unwrap_or(NOTICES_WITHIN);
        drbd.role != Role::Primary && drbd.is_current() && start.elapsed() < limit
    };
    while node.drbd().ok().flatten().is_some_and(may_be_lost) {
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Checks that the state directory of a resource is writable, as it must be before this node becomes Primary.
///
/// # Errors
///
/// [`ErrorKind::State`] or [`ErrorKind::Permission`], naming the file and the cause.
pub fn can_record(state_dir: &Path, resource: &str) -> Result<()> {
    let state = StateDir::open(state_dir, resource)?;
    ha_core::reserve::before_operation(state.path());
    let probe = state.path().join("write-test");
    let written = node_ops::files::open(&probe).map_err(io::Error::other);
    let written = written.and_then(|mut file| file.write_all(&[0; 4096]));
    // A file that is left behind is reused.
    let _ = std::fs::remove_file(probe);
    written.map_err(|e| {
        let text = format!("state directory {} is not writable", state.path().display());
        Error::io(ErrorKind::State, text, e).remedy("free space on its file system, or repair it")
    })
}

/// Records in the ledger of a standby that a connected peer is the owner now. The agent's switchovers and failovers run no
/// operation on the standby that would do so.
///
/// # Errors
///
/// [`ErrorKind::Locked`] while an operation runs; [`ErrorKind::State`]; [`ErrorKind::Observe`].
pub fn record_owner(cluster: &Cluster, resource: &str, owner: &str) -> Result<()> {
    let state = StateDir::at(&cluster.placement().local.state_dir, resource);
    let is_stale = |l: &Ledger| !l.handed_back && l.owner.as_deref().is_some_and(|o| o != owner);
    if !is_stale(&state.ledger()?) {
        return Ok(());
    }
    let node = cluster.node(resource)?;
    if node.drbd()?.as_ref().and_then(Drbd::primary_peer) != Some(owner) {
        return Ok(());
    }
    let _lock = node.records().lock("failover-agent records the owner")?;
    let mut ledger = state.ledger()?;
    ownership::record_peer_owns(&mut ledger, owner);
    state.write_ledger(&ledger)
}
