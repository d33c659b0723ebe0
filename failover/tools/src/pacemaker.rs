//! The interface of version 0.2.0, forwarded to [`ha_pacemaker`].
#![deprecated(note = "use the crate `ha-pacemaker`")]
#![allow(
    deprecated,
    missing_docs,
    reason = "forwards, documented at their targets"
)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use ha_failover::{Fencer, Power};
use ha_pacemaker::{ManagedResource, NodeState, PacemakerFencer, RestartBackoff};
use serde::{Deserialize, Serialize};

pub const DIR: &str = ha_pacemaker::RUNTIME_DIR;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Managed {
    pub id: String,
    pub others: BTreeMap<String, IpAddr>,
}

#[derive(Clone, Debug)]
pub struct Restarts {
    backoff: RestartBackoff,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    Member,
    Off,
    Lost(String),
}

#[derive(Debug)]
pub struct Fencing {
    pub managed: Managed,
    pub off: Vec<String>,
}

fn untyped<T>(result: ha_pacemaker::Result<T>) -> Result<T, String> {
    result.map_err(|e| e.to_string())
}

impl Restarts {
    #[must_use]
    pub fn of(dir: &Path, resource: &str) -> Self {
        Restarts {
            backoff: RestartBackoff::new(dir, resource),
        }
    }

    pub fn begin(&self, container: &str, now: Duration) -> Result<bool, String> {
        untyped(self.backoff.try_begin(container, now))
    }
}

impl Managed {
    fn forward(&self) -> ManagedResource {
        let Managed { id, others } = self.clone();
        ManagedResource { id, others }
    }

    pub fn note(&self, dir: &Path, resource: &str) -> Result<(), String> {
        untyped(self.forward().register(dir, resource))
    }

    pub fn noted(dir: &Path, resource: &str) -> Result<Option<Self>, String> {
        let loaded = untyped(ManagedResource::load(dir, resource))?;
        Ok(loaded.map(|ManagedResource { id, others }| Managed { id, others }))
    }

    pub fn forget(dir: &Path, resource: &str) -> Result<(), String> {
        untyped(ManagedResource::unregister(dir, resource))
    }

    pub fn standing(&self, node: &str) -> Result<Standing, String> {
        Ok(match untyped(self.forward().node_state(node))? {
            NodeState::Member => Standing::Member,
            NodeState::Off => Standing::Off,
            NodeState::Unconfirmed(why) => Standing::Lost(why),
        })
    }

    #[must_use]
    pub fn fence(&self, peer: Option<IpAddr>) -> (u8, String) {
        let decision = self.forward().fence_peer(peer);
        (decision.exit_status(), decision.reason().to_owned())
    }

    pub fn is_behind(&self, node: &str) -> Result<(), String> {
        untyped(self.forward().mark_outdated(node))
    }

    pub fn is_outdated(&self, before: Option<&str>) -> Result<Option<String>, String> {
        untyped(self.forward().own_constraint(before))
    }

    pub fn outdated(&self) -> Result<Vec<(String, String)>, String> {
        untyped(self.forward().constraints())
    }

    pub fn is_current(record: &str) -> Result<(), String> {
        untyped(ManagedResource::remove_constraint(record))
    }
}

#[must_use]
pub fn failures(resource: &str) -> Option<Result<Vec<String>, String>> {
    ha_pacemaker::failures(resource).map(untyped)
}

pub fn prefer(score: Option<u32>) -> Result<(), String> {
    untyped(ha_pacemaker::set_promotion_score(score))
}

impl Fencing {
    fn forward(&self) -> PacemakerFencer {
        PacemakerFencer {
            managed: self.managed.forward(),
            off: self.off.clone(),
        }
    }
}

impl Fencer for Fencing {
    fn status(&mut self, node: &str) -> ha_failover::Result<Power> {
        self.forward().status(node)
    }

    fn off(&mut self, node: &str) -> ha_failover::Result<()> {
        self.forward().off(node)
    }

    fn describe(&self) -> String {
        self.forward().describe()
    }
}
