//! Finishes a boot whose peer, address, bridge or disk appeared too late.

use std::time::Duration;

use bounded_read::Limit;

use super::pending;
use super::slots::Slots;
use super::startup::{is_primary, stays_secondary, up_and_start};
use crate::control::cluster::Cluster;
use crate::operate::driver;
use crate::operate::reporter::{OBSERVE_TIMEOUT, Reporter};
use ha_core::error::{ErrorKind, Result};
use ha_core::event::Report;
use ha_core::model::facts::Facts;
use ha_core::model::request::Request;
use ha_core::planner;

const POLL: Duration = Duration::from_secs(2);

/// How many plans are executed. Waiting for a plan to become possible has no limit.
const ATTEMPTS: usize = 5;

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

pub(super) fn until_done(
    cluster: &Cluster,
    name: &str,
    slots: &Slots,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    cluster.require_host("retry_boot")?;
    let mut cluster = cluster.clone();
    let mut attempts = 0;
    let mut last = None;
    // The lock is free between attempts, so a takeover is always possible.
    while let Ok(armed_at) = bounded_read::read_to_string(pending::marker(name), Limit::STATE) {
        if cluster.guard.is_interrupted() {
            return Ok(reporter.skip("no longer waiting to finish the boot".into()));
        }
        reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
        cluster.reload(Some(name));
        let mut node = cluster.node(name)?;
        node.ask_holders(false);
        let member = node.resource().has(&cluster.name).is_ok();
        if !member || attempts == ATTEMPTS || pending::last_intervention(&node) != armed_at {
            break;
        }
        driver::select_conf(&cluster, &mut node, &Request::Boot);
        // On a booting node a reading may time out.
        if let Ok(facts) = node.facts() {
            let Some(request) = missing(&facts) else {
                break;
            };
            if planner::plan(&facts, node.resource(), &request).is_ok() {
                match up_and_start(&cluster, name, slots, reporter) {
                    Err(e) if e.kind() == ErrorKind::Locked => {}
                    result => (last, attempts) = (Some(result), attempts + 1),
                }
            }
        }
        std::thread::sleep(POLL);
    }
    pending::cancel(name);
    last.unwrap_or_else(|| Ok(reporter.skip("nothing to do: no boot is waiting".into())))
}
