//! A takeover may fence the working standby of other stores, which suspends their I/O. This resumes them.

use super::reporter::sink_to;
use super::takeover_all::{fence_and_take_over, with_common_fencer};
use crate::base::done::{Failure, FailureKind};
use crate::base::error::Result;
use crate::base::finding::Code;
use crate::control::cluster::Cluster;
use crate::event::{Event, EventKind, Observer, Report};
use crate::exec::Outcome;
use crate::model::facts::Role;
use crate::model::request::{Request, Takeover};
use crate::placement::Resource;

pub(super) struct Bystanders<'a> {
    cluster: &'a Cluster,
    /// The other stores that are active on this node, with each connected peer.
    stores: Vec<(&'a Resource, String)>,
    /// The peer among those that the plan powers off.
    victim: Option<String>,
    is_fenced: bool,
}

impl<'a> Bystanders<'a> {
    pub(super) fn of(cluster: &'a Cluster, resource: &str, request: &Request) -> Self {
        let may_fence = !cluster.for_agent
            && matches!(request, Request::Takeover(it) if it.attest.is_none() && it.fencer.is_none());
        let others = (cluster.placement.resources.iter())
            .filter(|it| may_fence && it.name != resource && it.automatic.is_none());
        let mut stores = Vec::new();
        for other in others {
            let drbd = cluster.node(&other.name).ok().and_then(|it| it.drbd().ok());
            let active = drbd.flatten().filter(|drbd| drbd.role == Role::Primary);
            let peers = active.into_iter().flat_map(|drbd| drbd.peers);
            let connected = peers.filter(|(_, peer)| peer.connected());
            stores.extend(connected.map(|(peer, _)| (other, peer)));
        }
        Bystanders {
            cluster,
            stores,
            victim: None,
            is_fenced: false,
        }
    }

    pub(super) fn observe(&mut self, event: &Event) {
        match &event.what {
            EventKind::Planned(plan) => {
                let is_standby = |node: &String| self.stores.iter().any(|(_, peer)| peer == node);
                let powered = (plan.findings().iter())
                    .find(|it| it.code == Code::PeerWasPowered && is_standby(&it.subject));
                if let Some(finding) = powered {
                    self.victim = Some(finding.subject.clone());
                }
            }
            EventKind::Proved { off, .. } => self.is_fenced |= self.victim.as_ref() == Some(off),
            _ => {}
        }
    }

    /// Completes the takeover's `result`.
    pub(super) fn resume(
        self,
        result: Result<Report>,
        observer: &mut dyn Observer,
    ) -> Result<Report> {
        let Some(victim) = &self.victim else {
            return result;
        };
        let affected = self.stores.iter().filter(|(_, peer)| peer == victim);
        let affected = Vec::from_iter(affected.map(|(store, _)| *store));
        let mut left = Vec::from_iter(affected.iter().map(|it| it.name.clone()));
        if self.is_fenced {
            let cluster = with_common_fencer(self.cluster, &affected);
            let sink = sink_to(observer);
            let resumed =
                fence_and_take_over(&cluster, &affected, victim, &Takeover::default(), &sink);
            for report in resumed.into_iter().flat_map(|group| group.reports) {
                left.retain(|name| *name != report.resource || report.outcome != Outcome::Done);
            }
        }
        if left.is_empty() {
            return result;
        }
        let advice = format!(
            "if {victim} is off, the I/O of {} is suspended: run `failover takeover-all {victim}`",
            left.join(", ")
        );
        match result {
            Ok(mut report) if self.is_fenced && report.outcome == Outcome::Done => {
                let failure = Failure::new(FailureKind::Failed, advice);
                report.outcome = Outcome::Incomplete {
                    failed: vec![("resume the other stores".to_owned(), failure)],
                };
                Ok(report)
            }
            Ok(report) => Ok(report),
            Err(error) => {
                let remedies = Vec::from_iter(error.hint().into_iter().chain([&*advice]));
                let remedy = remedies.join("; ");
                Err(error.remedy(remedy))
            }
        }
    }
}
