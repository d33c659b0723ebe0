//! The items of 0.1 that 0.2.0 lacked, used as a program for 0.1 uses them.

use std::time::Duration;

use drbd_nl::{codec::decode, schema::cmd, socket::Socket, wire::GENL_HDRLEN};
use ha_failover::evidence::{Attestation, CommandFencer, FenceEvidence, Fencer, Power};
use ha_failover::exec::{Control, Event, Executor, Outcome, Progress, close};
use ha_failover::facts::{Disk, Drbd, Link, Role};
use ha_failover::finding::{Code, Finding, Refusal, Severity};
use ha_failover::group::{GroupPlan, GroupRequest, plan_group};
use ha_failover::journal::{Journal, Record};
use ha_failover::lock::Lock;
use ha_failover::plan::{Action, EvidenceNeed, Plan, Request, Runnable, Step, Takeover, Undo};
use ha_failover::planner::plan;
use ha_failover::world::{Done, Failure, FailureKind, World};
use ha_failover::{Control as _, Executor as _, Progress as _, Runnable as _, World as _};
use ha_failover::{Facts, Resource, Result};

const _: fn(&Journal) -> Result<Vec<Record>> = Journal::records;
const _: for<'a> fn(&'a Resource, &str) -> Result<&'a str> = Resource::peer_of;

fn peer(drbd: &Drbd) -> (Option<Link>, Role, bool) {
    (
        drbd.link,
        drbd.peer_role,
        drbd.all_peer_disks(Disk::UpToDate),
    )
}

fn balance(facts: &Facts, resource: &Resource) -> Option<GroupPlan> {
    ha_failover::plan_group(&[(facts, resource)], &GroupRequest::Balance, &|_| None).ok()
}

fn step() -> Step {
    Step::new(Action::Demote, Duration::ZERO)
        .in_gap()
        .optional()
}

fn prove(plan: Plan, evidence: FenceEvidence, used: &FenceEvidence) -> Option<Runnable> {
    (evidence != *used).then(|| plan.with_evidence(evidence).ok())?
}
