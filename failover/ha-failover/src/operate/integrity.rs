//! Integrity checks of an active store: DRBD's online verify and Btrfs's scrub.
//!
//! ```no_run
//! use ha_failover::Cluster;
//! use ha_failover::operate::integrity::{self, CheckKind, CheckOptions};
//!
//! let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
//! let plan = integrity::plan(&cluster, "r0", CheckOptions::new(CheckKind::Verify))??;
//! if let Some(result) = plan.run(&mut |job| println!("{} %", job.percent()))? {
//!     println!("{}", result.summary);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! An operation that unmounts the store cancels the check, and kills its process if that does not
//! react within ten seconds.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use super::reporter::OBSERVE_TIMEOUT;
use crate::control::cluster::Cluster;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::finding::{Code, Finding, Refusal};
use ha_core::human;
use ha_core::model::evidence::Attestation;
use ha_core::model::facts::Facts;
pub use ha_core::model::records::checks::{Affected, AffectedFile, CheckKind, CheckSummary};
use ha_node::child;
use ha_node::journal::OperationLog;
use ha_node::node::counters::{Job, JobKind};
use ha_node::node::{Node, checks};
use ha_node::state::checks::CheckRecord;
pub use ha_node::state::checks::{CheckResult, Integrity};

/// What to check, and how.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CheckOptions {
    /// The check.
    pub kind: CheckKind,
    /// The highest average rate, in bytes per second.
    pub rate: Option<NonZeroU64>,
    /// Lets a scrub rewrite damaged blocks of which Btrfs has a second copy.
    pub repair: bool,
}

impl CheckOptions {
    /// Selects a check without a rate limit, which changes no block of the active replica.
    #[must_use]
    pub fn new(kind: CheckKind) -> Self {
        CheckOptions {
            kind,
            rate: None,
            repair: false,
        }
    }
}

/// A check whose preconditions hold.
#[derive(Debug)]
pub struct CheckPlan<'a> {
    cluster: &'a Cluster,
    node: Node,
    options: CheckOptions,
}

/// Plans a check of a store that is active on this node. Changes nothing.
///
/// # Errors
///
/// If the facts cannot be gathered, or the caller is not root.
pub fn plan<'a>(
    cluster: &'a Cluster,
    resource: &str,
    options: CheckOptions,
) -> Result<Result<CheckPlan<'a>, Refusal>> {
    let (node, facts) = observe(cluster, resource, options.kind)?;
    let mut findings = Vec::from_iter(store_obstacle(&facts));
    if findings.is_empty() && options.kind == CheckKind::Verify {
        findings = verify_obstacles(&node, &facts)?;
    }
    findings.extend(node.records().running_check().map(|check| {
        Finding::error(
            Code::CheckRunning,
            resource,
            format!(
                "`failover {}` is running (process {})",
                check.command, check.pid
            ),
            format!(
                "wait for it, or end it with `failover {} {resource} --cancel`",
                check.command
            ),
        )
    }));
    if findings.is_empty() {
        return Ok(Ok(CheckPlan {
            cluster,
            node,
            options,
        }));
    }
    Ok(Err(Refusal {
        request: options.kind.to_string(),
        resource: resource.to_owned(),
        findings,
    }))
}

impl CheckPlan<'_> {
    /// Runs or resumes the check, and records its result in the store. Blocks, possibly for hours,
    /// and calls `observer` several times a second. Returns `None` if the check was cancelled.
    ///
    /// A verify that finds differences continues with a read-only scrub, to judge the active replica. If every
    /// differing block is unused or intact there, it resyncs the peers.
    ///
    /// # Errors
    ///
    /// If the kernel rejects or aborts the check. Differences and damage are results, not errors.
    pub fn run(self, observer: &mut dyn FnMut(&Job)) -> Result<Option<CheckResult>> {
        let (guard, CheckOptions { kind, rate, repair }) = (&self.cluster.guard, self.options);
        guard.ends_at_once();
        let mut observer = |job: &Job| {
            guard.begin(child::MAIN, &kind.to_string(), OBSERVE_TIMEOUT);
            observer(job);
        };
        let mut run = checks::Run::begin(&self.node, kind, rate, &mut observer)?;
        match kind {
            CheckKind::Verify => checks::verify(&mut run),
            CheckKind::Scrub => checks::scrub(&mut run, repair),
        }
    }
}

impl fmt::Display for CheckPlan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CheckOptions { kind, rate, repair } = self.options;
        write!(
            f,
            "plan: {kind} {} on {}",
            self.node.resource().name,
            self.cluster.name()
        )?;
        if let Some(rate) = rate {
            write!(f, " at up to {}/s", human::bytes(rate.get()))?;
        }
        f.write_str(if repair {
            ", and repair what has a second copy"
        } else {
            match kind {
                CheckKind::Verify => ", and resync what is unused or intact here",
                CheckKind::Scrub => ", without repairs",
            }
        })
    }
}

/// Whether the store is mounted on this node, and has completed no such check within `interval`, or has a verdict of damage
/// that this check can decide.
///
/// # Errors
///
/// As [`plan`].
pub fn is_due(
    cluster: &Cluster,
    resource: &str,
    kind: CheckKind,
    interval: Duration,
) -> Result<bool> {
    let (_, facts) = observe(cluster, resource, kind)?;
    let recent = |check: &CheckSummary| check.kind == kind && check.age() < interval;
    let decides = facts.replica().damage.is_some_and(|verdict| match kind {
        CheckKind::Scrub => verdict.scrub_can_decide(),
        CheckKind::Verify => verdict.blocks.is_none() && facts.apart().is_empty(),
    });
    Ok(facts.mount.store.is_some() && (decides || !facts.checks.iter().any(recent)))
}

/// Returns the result of the last completed check.
///
/// # Errors
///
/// As [`plan`]; also if the store cannot be read on this node.
pub fn last(cluster: &Cluster, resource: &str, kind: CheckKind) -> Result<Option<CheckResult>> {
    let (node, facts) = observe(cluster, resource, kind)?;
    match store_obstacle(&facts) {
        Some(finding) => Err(Error::new(ErrorKind::Observe, finding.said()).remedy(finding.remedy)),
        None => Ok(CheckRecord::read(&node.resource().mount, kind).last),
    }
}

/// Cancels the store's running verify or scrub, if any, and waits for it to stop.
///
/// # Errors
///
/// As [`plan`].
pub fn cancel(cluster: &Cluster, resource: &str) -> Result<()> {
    observe(cluster, resource, CheckKind::Verify).map(|(node, _)| node.cancel_checks())
}

/// Overwrites the differing blocks on all peers with this node's, even if a check has found them damaged here, and
/// waits for the resync. Returns whether all replicas are in sync.
///
/// # Errors
///
/// As [`last`]; also if a check is running, or DRBD refuses.
pub fn overwrite_peers(cluster: &Cluster, resource: &str, consent: &Attestation) -> Result<bool> {
    let (node, facts) = observe(cluster, resource, CheckKind::Verify)?;
    // In a journal of its own: that of the resource has a writer under its lock.
    let begin_log = || {
        let dir = node.records().state_path().join("checks");
        OperationLog::begin(
            &dir,
            &("overwrite-peers", consent),
            cluster.reason.as_deref(),
        )
    };
    // The verdict may be what keeps the store from starting.
    if facts.mount.store.is_none() && facts.refused_as_source {
        let log = begin_log()?;
        node.operation()
            .refute_damage(|| node.records().lock_after_the_agent("reconnect").map(Some))?;
        log.end("done");
        return Ok(false);
    }
    if let Some(finding) = store_obstacle(&facts) {
        return Err(Error::new(ErrorKind::Observe, finding.said()).remedy(finding.remedy));
    }
    let mut alive = |_: &Job| cluster.guard.begin(child::MAIN, "resync", OBSERVE_TIMEOUT);
    let mut run = checks::Run::begin(&node, CheckKind::Verify, None, &mut alive)?;
    run.report(JobKind::Verify, 0, 0);
    let log = begin_log()?;
    run.refute_damage()?;
    let mut in_sync = true;
    for peer in node.resource().others(&facts.node) {
        in_sync &= run.overwrite(peer)?;
    }
    log.end(if in_sync { "done" } else { "failed" });
    Ok(in_sync)
}

fn observe(cluster: &Cluster, resource: &str, kind: CheckKind) -> Result<(Node, Facts)> {
    cluster
        .guard
        .begin(child::MAIN, "read the system state", OBSERVE_TIMEOUT);
    let mut node = cluster.node(resource)?;
    node.ask_holders(false);
    let facts = node.facts()?;
    facts.as_root(&kind.to_string())?;
    Ok((node, facts))
}

fn store_obstacle(facts: &Facts) -> Option<Finding> {
    let name = &facts.resource;
    if facts.mount.store.is_none() {
        return Some(Finding::error(
            Code::StoreNotMounted,
            name,
            "its store is not mounted here",
            "run it on the active node",
        ));
    }
    let cause = facts.drbd.as_ref()?.suspended.as_ref()?;
    Some(Finding::error(
        Code::IoSuspended,
        name,
        format!("its I/O is suspended ({cause})"),
        format!("see `failover status {name}`"),
    ))
}

fn verify_obstacles(node: &Node, facts: &Facts) -> Result<Vec<Finding>> {
    let (name, pairs) = (&facts.resource, node.replica_pairs()?);
    let mut findings = Vec::new();
    for peer in node.resource().others(&facts.node) {
        if facts.apart().contains(&peer) {
            findings.push(Finding::error(
                Code::NotConnected,
                name,
                format!("no connection to {peer}"),
                format!("bring {peer} and the replication link up"),
            ));
        } else if pairs
            .iter()
            .any(|pair| pair.peer == peer && !pair.is_comparable())
        {
            findings.push(Finding::error(
                Code::DiskNotUpToDate,
                name,
                format!("the disks here and on {peer} are not both UpToDate"),
                format!("`failover wait-sync {name}` waits for a resync"),
            ));
        }
    }
    if pairs.iter().any(|pair| !pair.has_algorithm) {
        findings.push(Finding::error(
            Code::NoVerifyAlg,
            name,
            "DRBD has no `verify-alg`",
            format!("add `verify-alg crc32c;` to the `net` section of drbd.conf and run `failover reload {name}`, on every node"),
        ));
    }
    Ok(findings)
}
