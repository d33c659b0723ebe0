//! A node fails as a whole. The evidence that a takeover has obtained also resumes the other stores that wait for that
//! node. They come first, because a suspended Btrfs can block the mount of another.

use super::attestation::ActivePeers;
use super::driver;
use super::parallel::in_parallel;
use super::perform::perform_fenced;
use super::reporter::{OBSERVE_TIMEOUT, Reporter};
use crate::control::authority;
use crate::control::cluster::Cluster;
use ha_core::done::{Failure, FailureKind};
use ha_core::error::Result;
use ha_core::event::Report;
use ha_core::exec::Outcome;
use ha_core::finding::{Code, Finding};
use ha_core::model::evidence::FenceEvidence;
use ha_core::model::facts::{Drbd, Role};
use ha_core::model::plan::EvidenceNeed;
use ha_core::model::request::{Request, Takeover};
use ha_core::placement::{Resource, listed};

pub(super) struct Bystanders<'a> {
    /// The other stores that are active on this node, and whose writes wait for a lost node, or will once it is fenced.
    stores: Vec<&'a Resource>,
    lost: Vec<String>,
    takeover: Takeover,
}

impl<'a> Bystanders<'a> {
    pub(super) fn of(
        cluster: &'a Cluster,
        resource: &str,
        request: &Request,
        needs: &[EvidenceNeed],
    ) -> Self {
        let lost = Vec::from_iter(needs.iter().map(|need| need.node.clone()));
        let mut takeover = Takeover::default();
        let mut stores = Vec::new();
        if let Request::Takeover(asked) = request
            && !cluster.for_agent
        {
            takeover.attest.clone_from(&asked.attest);
            takeover.fencer.clone_from(&asked.fencer);
            // A connection contradicts an attestation, but outlives a fenced node for some seconds.
            let waits = |drbd: &Drbd| {
                let is_lost = |peer: &&str| lost.iter().any(|it| it == peer);
                let will_wait = || asked.attest.is_none() && drbd.freezes();
                drbd.role == Role::Primary
                    && drbd.apart().iter().all(is_lost)
                    && drbd.copies().any(|(peer, _)| is_lost(&peer))
                    && (drbd.suspended_for_fencing || drbd.connected() && will_wait())
            };
            let is_bystander = |other: &&Resource| {
                let drbd = || cluster.backend(&other.name).ok()?.drbd();
                other.name != resource
                    && drbd().is_some_and(|drbd| waits(&drbd))
                    && authority::refuse(cluster, other, request).is_none()
            };
            stores.extend(cluster.placement.resources.iter().filter(is_bystander));
        }
        Bystanders {
            stores,
            lost,
            takeover,
        }
    }

    /// Names them in a dry run.
    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        let evidence = format!("its writes wait for {} too", listed(&self.lost));
        let remedy = "the takeover resumes them first, with the same proof of fencing";
        (self.stores.iter())
            .map(move |store| Finding::warning(Code::IoSuspended, &store.name, &evidence, remedy))
    }

    /// Resumes them even if the takeover has been interrupted, because the fencing cannot be undone.
    pub(super) fn resume(
        &mut self,
        cluster: &Cluster,
        evidence: &[FenceEvidence],
        reporter: &Reporter<'_>,
    ) {
        if self.stores.is_empty() {
            return;
        }
        let (cluster, _) = &cluster.cancellable();
        let request = &Request::Takeover(self.takeover.clone()).knowing(evidence, &[]);
        reporter.set_deadline("query the peers", OBSERVE_TIMEOUT);
        let active = &ActivePeers::query(cluster, &self.stores, request);
        reporter.guard.over(&reporter.task);
        let sink = reporter.sink;
        let reports = in_parallel(self.stores.iter().map(|store| {
            let evidence = evidence.iter().map(FenceEvidence::duplicate).collect();
            let work = move || {
                let mut reporter = Reporter::new(cluster, &store.name, sink).per_resource();
                let result = resume(cluster, request, evidence, active, &mut reporter);
                reporter.finish_task(result)
            };
            (store.name.clone(), work)
        }));
        let is_resumed = |name: &str| {
            (reports.iter()).any(|it| it.resource == name && it.outcome == Outcome::Done)
        };
        self.stores.retain(|store| !is_resumed(&store.name));
    }

    /// Adds the stores that were not resumed to the takeover's `result`.
    pub(super) fn report(self, result: Result<Report>) -> Result<Report> {
        if self.stores.is_empty() {
            return result;
        }
        let names = Vec::from_iter(self.stores.iter().map(|store| &store.name));
        let lost = listed(&self.lost);
        let advice = format!(
            "if {lost} is off, the I/O of {} is suspended: run `failover takeover-all {lost}`",
            listed(&names)
        );
        let with_advice =
            |before: Option<&str>| Vec::from_iter(before.into_iter().chain([&*advice])).join("; ");
        match result {
            Ok(mut report) if report.outcome == Outcome::Done => {
                let failure = Failure::new(FailureKind::Failed, advice);
                let failed = vec![("resume the other stores".to_owned(), failure)];
                report.outcome = Outcome::Incomplete { failed };
                Ok(report)
            }
            Ok(mut report) => {
                report.advice = Some(with_advice(report.advice.as_deref()));
                Ok(report)
            }
            Err(error) => {
                let remedy = with_advice(error.hint());
                Err(error.remedy(remedy))
            }
        }
    }
}

fn resume(
    cluster: &Cluster,
    request: &Request,
    evidence: Vec<FenceEvidence>,
    active: &ActivePeers,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
    let mut node = cluster.backend(&reporter.resource)?;
    node.gather_for(request);
    let _lock = node.lock(&format!("takeover {}", reporter.resource))?;
    let mut facts = node.facts()?;
    match driver::plan(cluster, &mut *node, &mut facts, request, active, reporter) {
        Ok(plan) => reporter.planned(&plan),
        Err(refusal) => return Ok(reporter.refuse(refusal)),
    }
    let report = perform_fenced(cluster, &mut *node, evidence, &facts, request, reporter)?;
    Ok(reporter.finish(report))
}
