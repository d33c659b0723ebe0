//! Finishes a boot whose peer, address, bridge or disk appeared too late.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node_ops::files;

use super::{is_primary, stays_secondary, up_and_start};
use crate::base::error::{ErrorKind, Result};
use crate::model::facts::Facts;
use crate::model::request::Request;
use crate::node::Node;
use crate::operate::{Cluster, LOOK, Report, Tell};
use crate::planner;

/// Has a file for each resource with an unfinished boot. Its content is [`last_intervention`] at that boot.
const PENDING: &str = runtime_path!("boot-pending");

const POLL: Duration = Duration::from_secs(2);

/// How many plans are executed. Waiting for a plan to become possible has no limit.
const ATTEMPTS: usize = 5;

fn marker(name: &str) -> PathBuf {
    Path::new(PENDING).join(name)
}

/// Identifies the last operation by which an operator took charge of the resource.
fn last_intervention(node: &Node) -> String {
    let harmless = [Request::Boot, Request::Up, Request::Start, Request::Reload].map(|r| r.name());
    let history = node.history().unwrap_or_default();
    let last = history
        .iter()
        .rfind(|op| !harmless.contains(&op.request.as_str()));
    last.map_or_else(String::new, |op| format!("{} {}", op.request, op.began))
}

/// Notes that a boot has begun. Without the note it is only not retried.
pub(super) fn arm(node: &Node) {
    let (marker, text) = (marker(&node.resource().name), last_intervention(node));
    let _ = files::make_dirs(Path::new(PENDING), files::PRIVATE_DIR)
        .and_then(|()| files::replace(&marker, text.as_bytes()));
}

pub(super) fn cancel(name: &str) {
    // It may not exist.
    let _ = fs::remove_file(marker(name));
}

/// What the boot still has to do.
fn missing(facts: &Facts) -> Option<Request> {
    if facts.ledger.handed_back || is_primary(facts) || facts.split_brain.is_some() {
        return None;
    }
    let Some(drbd) = facts.drbd.as_ref().filter(|d| !d.given_up()) else {
        return Some(Request::Boot);
    };
    let owns = stays_secondary(&facts.node, facts.ledger.owner.as_deref()).is_none();
    (owns && drbd.primary_peer().is_none()).then_some(Request::Start)
}

pub(super) fn until_done(cluster: &Cluster, name: &str, tell: &mut Tell<'_>) -> Result<Report> {
    let mut cluster = cluster.clone();
    let mut attempts = 0;
    let mut last = None;
    // The lock is free between attempts, so a takeover is always possible.
    while let Ok(armed_at) = fs::read_to_string(marker(name)) {
        if cluster.guard.is_interrupted() {
            return Ok(tell.stays("no longer waiting to finish the boot".into()));
        }
        tell.begins("look at the system", LOOK);
        cluster.reload(Some(name));
        let mut node = cluster.node(name)?;
        node.ask_holders(false);
        let member = node.resource().has(&cluster.name).is_ok();
        if !member || attempts == ATTEMPTS || last_intervention(&node) != armed_at {
            break;
        }
        // On a booting node a reading may time out.
        if let Ok(facts) = node.facts() {
            let Some(request) = missing(&facts) else {
                break;
            };
            if planner::plan(&facts, node.resource(), &request).is_ok() {
                match up_and_start(&cluster, name, tell) {
                    Err(e) if e.kind() == ErrorKind::Locked => {}
                    result => (last, attempts) = (Some(result), attempts + 1),
                }
            }
        }
        std::thread::sleep(POLL);
    }
    cancel(name);
    last.unwrap_or_else(|| Ok(tell.stays("nothing to do: no boot is waiting".into())))
}
