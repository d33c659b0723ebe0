//! Derives a store's setup from its placement, the node's facts and what earlier agents have left.

use std::sync::Arc;
use std::time::Duration;

use ha_arbiter::etcd::Known;
use ha_arbiter::quorum::Counted;
use ha_core::model::quorum;
use ha_failover::facts::Role;
use ha_failover::{Facts, Resource, Severity};

use crate::config::{self, ArbiterConfig};
use crate::error::{Error, Result};
use crate::host::{EngineSetup, EtcdSetup, FenceSetup, FlapCounts, QuorumSetup, StoreSetup};

/// The agent's files for a store. See the fields of the same name in [`StoreSetup`] and its parts.
#[derive(Default)]
pub(crate) struct Saved {
    pub(crate) machine: Option<String>,
    pub(crate) store: Option<String>,
    pub(crate) renewed: Option<Duration>,
    pub(crate) known: Option<Known>,
    pub(crate) manual_marker: Option<String>,
    pub(crate) abandoned: bool,
    pub(crate) counted: Counted,
    pub(crate) flaps: FlapCounts,
}

/// An unusable configuration is no reason to leave an active store without its deadlines.
///
/// Returns the fault for [`StoreSetup::fault`], or fails if the store is not active.
pub(crate) fn tolerate(facts: &Facts, error: Error) -> Result<String> {
    let is_primary = facts
        .drbd
        .as_ref()
        .is_some_and(|drbd| drbd.role == Role::Primary);
    if !is_primary && facts.mount.store.is_none() {
        return Err(error);
    }
    Ok(format!(
        "{error}. Until that is corrected, the store is supervised by the kernel's settings"
    ))
}

pub(crate) fn store_setup(
    resource: &Arc<Resource>,
    facts: &Facts,
    session: usize,
    saved: Saved,
) -> Result<StoreSetup> {
    let ledger = &facts.ledger;
    let in_kernel = facts.drbd.as_ref().and_then(|drbd| drbd.notices_within);
    let mut fault = None;
    let engine = if resource.by_quorum() {
        if let Err(error) = check_quorum(resource, facts) {
            fault = Some(tolerate(facts, error)?);
        }
        EngineSetup::Quorum(QuorumSetup {
            boot_id: facts.boot_id.clone(),
            detection: facts.conf.notices_within.or(in_kernel).unwrap_or_default(),
            synchronous: facts.conf.protocol.as_deref().is_none_or(|p| p == "C"),
            last_active: ledger.owner.clone(),
            counted: saved.counted,
        })
    } else {
        let config = ArbiterConfig::new(resource, facts).or_else(|error| {
            fault = Some(tolerate(facts, error)?);
            ArbiterConfig::by_kernel(resource, &facts.node, in_kernel)
        })?;
        EngineSetup::Etcd(EtcdSetup {
            session,
            members: config.members,
            me: config.me,
            config: config.setup,
            machine: saved.machine,
            store: saved.store,
            renewed: saved.renewed,
            known: saved.known,
            manual_marker: saved.manual_marker,
            abandoned: saved.abandoned,
            fence: FenceSetup::new(resource, ledger, facts.conf.calls_helper),
        })
    };
    Ok(StoreSetup {
        resource: Arc::clone(resource),
        digest: resource.digest(),
        engine,
        claimed: ledger.serving
            && ledger.claimed_in.as_ref() == Some(&facts.boot_id)
            && facts.mount.store.is_some(),
        interrupted: facts
            .open
            .as_ref()
            .is_some_and(|open| open.request != "restart"),
        handed_back: ledger.handed_back,
        flaps: saved.flaps,
        fault,
    })
}

fn check_quorum(resource: &Resource, facts: &Facts) -> Result<()> {
    if let Some(problem) = &facts.conf.problem {
        return Err(config::unusable(&facts.conf.path, problem));
    }
    for finding in quorum::findings(&facts.conf, resource) {
        if finding.severity == Severity::Error {
            return Err(Error::config(finding));
        }
        tracing::warn!(resource = %resource.name, "{finding}");
    }
    Ok(())
}
