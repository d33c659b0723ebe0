//! Derives one node's verdict from its facts.
//!
//! A node knows a peer's role only while DRBD is connected, so a verdict never claims that a
//! disconnected peer is active or inactive. Texts name their node, because peers show them too.

use std::path::Path;

use super::problem::{Problem, replication_problems};
use super::verdict::{Verdict, VerdictKind};
use crate::base::exit;
use crate::base::finding::Code;
use crate::compat::text::status::suspended_summary;
use crate::control::agent::Health;
use crate::model::facts::{
    BackingDisk, ContainerState, Disk, Drbd, Facts, OpenOperation, PeerFacts, Replication, Role,
    StepOutcome,
};
use crate::model::request::BEGINS_TO_SERVE;
use crate::placement::{Resource, listed};
use crate::state::checks::CheckKind;
use crate::state::lock::Working;

pub(super) fn judge(facts: &Facts, resource: &Resource, working: Option<&Working>) -> Verdict {
    let mut verdict = judge_state(facts, resource, working);
    let mut broken = Vec::new();
    // The verdict of a resource that is down includes this problem.
    let reported = verdict.kind() == VerdictKind::Down;
    if let Some(problem) = facts.conf.problem.as_ref().filter(|_| !reported) {
        let text = format!(
            "drbd.conf cannot be used: {problem}. The resource can be stopped, but not started"
        );
        broken.push(Problem::on(&facts.node, Code::DrbdConfUnusable, text));
    }
    broken.extend(
        facts
            .unseen
            .iter()
            .map(|u| Problem::on(&facts.node, Code::CannotBeRead, &u.why)),
    );
    verdict.degrade(broken);
    verdict
}

/// Risks to a service that currently works.
pub(super) fn warnings(
    facts: &Facts,
    resource: &Resource,
    agent: Option<&Health>,
    working: Option<&Working>,
) -> Vec<Problem> {
    if facts.ledger.handed_back {
        return Vec::new();
    }
    let (name, node) = (&resource.name, &facts.node);
    let active = facts
        .drbd
        .as_ref()
        .is_some_and(|drbd| drbd.role == Role::Primary);
    let troubles = agent
        .into_iter()
        .flat_map(|agent| agent.troubles_of(&resource.name, node, active));
    let mut all: Vec<_> = troubles
        .map(|text| Problem::on(node, Code::AgentRefuses, text))
        .collect();
    all.extend(
        facts
            .hazards(resource)
            .iter()
            .map(|f| Problem::found(node, f)),
    );
    let mut add = |code, text: String| all.push(Problem::on(node, code, text));
    if let Some((open, working)) = facts.open.as_ref().zip(working).filter(|_| active)
        && working.runs(open)
    {
        let state = if BEGINS_TO_SERVE.contains(&&*open.request) {
            "still starting"
        } else {
            "changing state"
        };
        add(Code::OperationOpen, format!("{name} is {state} on {node}"));
    }
    // Blocked recovery already names its cause, and a container that has exited is reported as such.
    for (container, ready) in agent
        .iter()
        .filter(|a| a.held.is_none())
        .flat_map(|a| &a.ready)
    {
        if !ready && facts.containers.get(container).is_some_and(|c| c.running()) {
            add(
                Code::ContainerState,
                format!("container {container} fails its health check on {node}"),
            );
        }
    }
    if let Some(failure) = &facts.hook_failure {
        add(
            Code::OperationOpen,
            format!(
                "{failure}. Clients may not reach {name}; `failover reload {name}` on {node} retries the hook"
            ),
        );
    }
    // DRBD itself keeps reporting the differences that a verify has found.
    if facts
        .checks
        .iter()
        .any(|c| c.kind == CheckKind::Scrub && !c.clean)
    {
        add(
            Code::StoreErrors,
            format!(
                "the last scrub found damaged data; `failover scrub {name} --last` lists the files. After their repair, run `failover scrub {name}` on {node}"
            ),
        );
    }
    let sizes = facts.mount.store.as_ref().and_then(|s| s.free.zip(s.size));
    if sizes.is_some_and(|(free, size)| free < size / 20) {
        let mount = resource.mount.display();
        add(
            Code::StoreFull,
            format!(
                "less than 5 % of {mount} is free; `failover space {name}` on {node} shows the usage"
            ),
        );
    }
    let backups = facts
        .backups
        .iter()
        .filter_map(|job| job.warning(name, &resource.mount));
    all.extend(backups.map(Problem::untyped));
    all
}

fn judge_state(facts: &Facts, resource: &Resource, working: Option<&Working>) -> Verdict {
    let judge = Judge {
        facts,
        resource,
        name: &resource.name,
        here: &facts.node,
        others: resource.others(&facts.node),
        working,
    };
    if facts.ledger.handed_back {
        return judge.handed_back();
    }
    if facts.split_brain.is_some() {
        return judge.split_brain();
    }
    let Some(drbd) = &facts.drbd else {
        return judge.down();
    };
    let active = drbd.primary_peer();
    if let Some(other) = active.filter(|_| drbd.role == Role::Primary) {
        return judge.two_primaries(other);
    }
    if !facts.ledger_unseen() && !judge.managed(active) {
        return judge.not_managed(drbd, active);
    }
    let idle = |peer: &PeerFacts| peer.role == Role::Secondary;
    match (drbd.role, active) {
        (Role::Primary, _) if drbd.fails_all_io() => judge.evicted(),
        (Role::Primary, _) => judge.primary(drbd),
        (_, Some(active)) => judge.peer_active(drbd, active),
        (Role::Secondary, _) if drbd.connected() && drbd.copies().all(|(_, p)| idle(p)) => {
            judge.all_secondary(drbd)
        }
        _ => judge.unknown(drbd),
    }
}

/// Describes where an operation was interrupted, and how to resume it.
pub(super) fn interrupted(open: &OpenOperation, resource: &str) -> String {
    let when = match open.last_step() {
        None => "before its first step".to_owned(),
        Some(last) => {
            let step = &last.step;
            let rollback = if last.undo { " (rollback)" } else { "" };
            match last.outcome {
                Some(StepOutcome::Done | StepOutcome::Already) => format!("after {step}{rollback}"),
                Some(StepOutcome::Failed) => format!("after {step} failed{rollback}"),
                _ => format!("during {step}{rollback}"),
            }
        }
    };
    format!(
        "`{}` (started {}) was interrupted {when}; run {}",
        open.request,
        open.began,
        rerun_command(open, resource)
    )
}

/// Describes a command that is in progress.
pub(super) fn in_progress(working: &Working, node: &str) -> String {
    format!(
        "`failover {}` is running on {node} (process {})",
        working.command, working.pid
    )
}

impl Working {
    /// Whether this command is running the operation, which is then not interrupted.
    pub(super) fn runs(&self, operation: &OpenOperation) -> bool {
        operation.pid.to_string() == self.pid
    }
}

fn rerun_command(open: &OpenOperation, resource: &str) -> String {
    let request = &open.request;
    match request.as_str() {
        "takeover" | "resolve-split-brain" => {
            format!("`failover {request} {resource}` again with the same options")
        }
        _ => format!("`failover {request} {resource}` again"),
    }
}

struct Judge<'a> {
    facts: &'a Facts,
    resource: &'a Resource,
    name: &'a str,
    here: &'a str,
    /// The peers that have a replica.
    others: Vec<&'a str>,
    working: Option<&'a Working>,
}

impl Judge<'_> {
    /// The interrupted operation, unless it is still being worked on.
    fn open(&self) -> Option<&OpenOperation> {
        let open = self.facts.open.as_ref()?;
        let running_command = self.working.is_some_and(|w| w.runs(open));
        (!running_command).then_some(open)
    }

    /// The names of all peers with a replica.
    fn peer(&self) -> String {
        listed(&self.others)
    }

    /// The disconnected peers, or all peers if none is.
    fn disconnected(&self, drbd: &Drbd) -> Vec<String> {
        let apart = drbd.apart();
        let disconnected = if apart.is_empty() {
            &self.others
        } else {
            &apart
        };
        disconnected.iter().map(|n| (*n).to_owned()).collect()
    }

    fn both(&self) -> &'static str {
        if self.others.len() > 1 { "all" } else { "both" }
    }

    fn owner(&self) -> Option<&str> {
        self.facts.ledger.owner.as_deref()
    }

    /// Whether this tool manages the resource, according to this node's
    /// records.
    fn managed(&self, active: Option<&str>) -> bool {
        let module = &self.facts.module;
        let own_helper = module
            .helper
            .as_deref()
            .is_some_and(|helper| Path::new(helper) == module.wanted_helper);
        self.owner().is_some()
            || self.facts.open.is_some()
            // The peer has initialized it, and this node has not recorded that
            // yet.
            || (active.is_some() && own_helper)
    }

    fn handed_back(&self) -> Verdict {
        let name = self.name;
        let since = match &self.facts.ledger.handed_back_at {
            Some(at) => format!(" at {at}"),
            None => String::new(),
        };
        Verdict::new(
            VerdictKind::HandedBack,
            exit::DONE,
            format!(
                "{name} was handed back to other tools{since}. To manage it again, run `failover adopt {name}`."
            ),
        )
    }

    fn split_brain(&self) -> Verdict {
        let (name, here) = (self.name, self.here);
        let drbd = self.facts.drbd.as_ref();
        let given_up = drbd.into_iter().flat_map(Drbd::copies);
        let given_up: Vec<_> = given_up.filter(|(_, p)| p.given_up()).collect();
        let given_up: Vec<_> = given_up.into_iter().map(|(name, _)| name).collect();
        let peer = if given_up.is_empty() {
            self.peer()
        } else {
            listed(&given_up)
        };
        let role = match &self.facts.drbd {
            Some(drbd) => format!("{here} is {}.", drbd.role),
            None => {
                format!("The resource is down on {here}: run `failover up {name}` there first.")
            }
        };
        Verdict::new(
            VerdictKind::SplitBrain,
            exit::SPLIT_BRAIN,
            format!(
                "SPLIT BRAIN of {name}: {here} and {peer} have both written while disconnected. {role} Decide whose changes to discard. Then run `failover resolve-split-brain {name} --victim NODE --keep DIR --accept \"who: why\"` on that node, and on its peer."
            ),
        )
    }

    fn two_primaries(&self, other: &str) -> Verdict {
        let (name, here) = (self.name, self.here);
        Verdict::new(
            VerdictKind::TwoPrimaries,
            exit::SPLIT_BRAIN,
            format!(
                "TWO NODES ARE PRIMARY for {name}. Mounting Btrfs on both {here} and {other} corrupts it. Stop the resource on one node immediately: `failover stop {name}`, or with the tools that started it. Then remove allow-two-primaries from drbd.conf."
            ),
        )
    }

    fn not_managed(&self, drbd: &Drbd, active: Option<&str>) -> Verdict {
        let (name, here, both) = (self.name, self.here, self.both());
        let peer = listed(&self.disconnected(drbd));
        let first = active.or((drbd.role == Role::Primary).then_some(here));
        if let Some(first) = first {
            let nodes = self.others.iter().copied().chain([here]);
            let second = listed(&nodes.filter(|n| *n != first).collect::<Vec<_>>());
            return Verdict::new(
                VerdictKind::NotManaged,
                exit::DEGRADED,
                format!(
                    "{name}: not managed yet: run `failover adopt {name}` on {first}, then on {second}. {first} is Primary, and `failover` did not start it."
                ),
            );
        }
        let fresh = drbd.all_disks(Disk::Inconsistent) || !drbd.attached();
        let disconnected = if drbd.given_up() {
            format!("{peer} is not connected (StandAlone; `failover up {name}` retries)")
        } else {
            not_connected(&self.disconnected(drbd))
        };
        let new = |(_, peer): (&str, &PeerFacts)| peer.all_disks(Disk::Inconsistent);
        match (drbd.connected(), fresh) {
            (true, true) if drbd.copies().all(new) => Verdict::new(
                VerdictKind::NotSetUp,
                exit::NOBODY_SERVES,
                format!(
                    "NO ACTIVE NODE for {name}. It is not set up yet: {both} disks are new. Run `failover initialize {name}` on one node."
                ),
            ),
            (true, _) => Verdict::new(
                VerdictKind::NotManaged,
                exit::NOBODY_SERVES,
                format!(
                    "NO ACTIVE NODE for {name}. {all} nodes are Secondary, and it is not managed yet. Start it as before and run `failover adopt {name}` on {both} nodes; or run `failover start {name}` on the node that should be active.",
                    all = capitalized(both)
                ),
            ),
            (false, true) => Verdict::new(
                VerdictKind::NotSetUp,
                exit::CANNOT_TELL,
                format!(
                    "{name}: not set up yet on {here}: its disk has no data. {disconnected}; its role is unknown. If {peer} is new too, run `failover prepare {name}` there."
                ),
            ),
            (false, false) => Verdict::new(
                VerdictKind::NotManaged,
                exit::CANNOT_TELL,
                format!(
                    "{name}: not managed yet. {here} is Secondary, and {disconnected}; its role is unknown. Connect the nodes, then run `failover adopt {name}` on {both}."
                ),
            ),
        }
    }

    /// The resource is not in the kernel.
    fn down(&self) -> Verdict {
        let (name, here, peer) = (self.name, self.here, self.peer());
        let facts = self.facts;
        let down = if facts.module.loaded {
            format!("it is not configured in the kernel of {here}")
        } else {
            format!("the DRBD module is not loaded on {here}")
        };
        let unknown = format!("It may be active on {}.", one_of(&self.others));
        if let Some(problem) = self.conf_problem() {
            return Verdict::new(
                VerdictKind::Down,
                exit::CANNOT_TELL,
                format!(
                    "DOWN: {name}: {down}, and {problem}. {unknown} Correct the file, then run `failover up {name}`."
                ),
            );
        }
        if self.owner().is_some() || facts.open.is_some() {
            let next = if self.owner() == Some(here) {
                format!(
                    "`failover boot {name}`, which starts it if {peer} confirms that {here} is still the owner"
                )
            } else {
                format!("`failover up {name}`")
            };
            return Verdict::new(
                VerdictKind::Down,
                exit::CANNOT_TELL,
                format!("DOWN: {name}: {down}. {unknown} Run {next}."),
            );
        }
        let unmade = facts.whole_disks.values().find(|w| !w.exists);
        let unused = |disk: &BackingDisk| {
            matches!(
                disk,
                BackingDisk::Blank
                    | BackingDisk::Metadata {
                        just_created: true,
                        ..
                    }
            )
        };
        let next = if let Some(whole) = unmade {
            format!(
                "{} does not exist. Run `failover partition {name}`, then `failover prepare {name}`.",
                whole.partition.display()
            )
        } else if !facts.disks.is_empty() && facts.disks.values().all(unused) {
            format!("Its disk has no replica. Run `failover prepare {name}`.")
        } else {
            return Verdict::new(
                VerdictKind::NotManaged,
                exit::CANNOT_TELL,
                format!(
                    "{name}: not managed yet, and {down}. {unknown} If other tools manage it, start it with them and run `failover adopt {name}`; otherwise run `failover up {name}`."
                ),
            );
        };
        Verdict::new(
            VerdictKind::NotSetUp,
            exit::CANNOT_TELL,
            format!("{name}: not set up yet on {here}. {next} {unknown}"),
        )
    }

    fn evicted(&self) -> Verdict {
        let (name, here, peer) = (self.name, self.here, listed(&self.others));
        let mount = self.resource.mount.display();
        let text = format!(
            "STATE UNKNOWN for {name}. {here} is still Primary, but not active: it has neither a disk nor a connection, and all its I/O fails. Run `failover status {name}` on {peer}. {here} can rejoin once {mount} is unmounted: end the processes that use it (`fsfreeze -u` thaws a frozen store), or reboot."
        );
        Verdict::new(VerdictKind::Unknown, exit::CANNOT_TELL, text)
    }

    /// This node is Primary, and as far as it knows the only one.
    fn primary(&self, drbd: &Drbd) -> Verdict {
        let (name, here) = (self.name, self.here);
        let facts = self.facts;
        if !self.mounted(drbd) {
            let mut why = format!(
                "{here} is Primary, but its store is not mounted at {}.",
                self.resource.mount.display()
            );
            if let Some(other) = facts.mount.elsewhere.first() {
                why.push_str(&format!(" It is mounted at {}.", other.display()));
            }
            return self.no_active_node(&why, &self.how_to_activate(drbd));
        }
        let idle: Vec<String> = facts
            .containers
            .iter()
            .filter(|(_, c)| c.is_down())
            .filter_map(|(name, c)| Some(format!("{name} is {}", c.state.as_ref()?)))
            .collect();
        let wanted = facts.containers.values().filter(|c| !c.kept_stopped);
        if !idle.is_empty() && idle.len() == wanted.count() {
            let why = format!(
                "Its store is mounted on {here}, but no container is running: {}.",
                idle.join(", ")
            );
            let mut missing = facts.containers.iter().filter_map(|(name, c)| {
                (c.state == Some(ContainerState::Missing)).then_some(name.as_str())
            });
            let mut containers = facts.containers.iter();
            let frozen = containers.find(|(_, c)| c.state == Some(ContainerState::Frozen));
            let next = match (missing.next(), frozen) {
                (Some(container), _) if self.open().is_none() => format!(
                    "Create {container} with `failover create-container {name} {container} ...`, then run `failover start {name}` on {here}."
                ),
                (_, Some((container, _))) if self.open().is_none() => format!(
                    "Thaw {container} with `{}`, then run `failover start {name}` on {here}.",
                    self.thaw(container)
                ),
                _ => self.how_to_activate(drbd),
            };
            return self.no_active_node(&why, &next);
        }
        let mut degraded = Vec::new();
        degraded.extend(
            self.suspension(drbd)
                .map(|text| Problem::on(here, Code::IoSuspended, text)),
        );
        self.store(&mut degraded);
        if let Some(record) = facts.store.as_ref().filter(|r| r.owner == here) {
            let ours = self.resource.canonical();
            let differ = crate::placement::differences(&ours, &record.placement);
            if !differ.is_empty() {
                degraded.push(Problem::on(self.here, Code::PlacementDiffers, format!(
                    "{name} was last started with a different placement ({}): run `failover apply` or `failover reload {name}`, or repeat an interrupted command",
                    differ.join("; ")
                )));
            }
        }
        self.containers(&mut degraded);
        if let Some(owner) = self.owner().filter(|o| *o != here) {
            degraded.push(Problem::on(self.here, Code::PrimaryWithoutRecord, format!(
                "the recorded owner is {owner} (epoch {}), so another tool promoted {here}; if that was intended, run `failover adopt {name}`",
                facts.ledger.epoch
            )));
        }
        self.unfinished(&mut degraded);
        let recorded = facts.store.as_ref().map_or(0, |s| s.epoch);
        let epoch = facts.ledger.epoch.max(recorded);
        let suspended = |state: String| {
            let peer = one_of(&self.disconnected(drbd));
            let summary = format!(
                "{state} (active in epoch {epoch}). {peer} may have taken over: run `failover status {name}` there."
            );
            Verdict::new(VerdictKind::IoSuspended, exit::CANNOT_TELL, summary)
        };
        let verdict = if drbd.lacks_quorum() {
            suspended(format!(
                "NO QUORUM for {name}: DRBD blocks writes on {here}"
            ))
        } else if drbd.suspended_for_fencing {
            suspended(suspended_summary(name, here))
        } else {
            let summary = format!("{name} is active on {here} (this node) in epoch {epoch}.");
            Verdict::new(VerdictKind::Active, exit::DONE, summary)
        };
        verdict.with_problems(replication_problems(self.resource, here, drbd), degraded)
    }

    /// What the summary does not say about suspended I/O.
    fn suspension(&self, drbd: &Drbd) -> Option<String> {
        let cause = drbd.suspended.as_ref()?;
        if !drbd.suspended_for_fencing {
            let text = format!("I/O is suspended ({cause}): containers block at their next write");
            return (!drbd.lacks_quorum()).then_some(text);
        }
        let (name, here, peer) = (self.name, self.here, one_of(&self.disconnected(drbd)));
        Some(format!(
            "I/O resumes when DRBD reconnects. If {peer} is off, `failover takeover {name}` on {here} confirms fencing and resumes I/O. If {peer} has taken over, `failover stop {name} --fail-held-writes \"who: why\"` on {here} fails the pending writes, which were never acknowledged"
        ))
    }

    fn containers(&self, degraded: &mut Vec<Problem>) {
        let (name, facts) = (self.name, self.facts);
        for (container, seen) in &facts.containers {
            match (&seen.state, &seen.problem) {
                _ if seen.running() && seen.kept_stopped => degraded.push(Problem::on(self.here, Code::ContainerState, format!(
 "container {container} is running but recorded as stopped, so a failover would not start it; run `failover start-container {name} {container}` or `stop-container`"
))),
_ if !seen.is_down() => {}
                (Some(ContainerState::Frozen), _) => degraded.push(Problem::on(self.here, Code::ContainerState, format!(
                    "container {container} is FROZEN; `{}` thaws it",
                    self.thaw(container)
                ))),
                (Some(ContainerState::Missing), _) => {
                    degraded.push(Problem::on(self.here, Code::ContainerMissing, format!("container {container} is missing from the store")));
                }
                (Some(state), _) => degraded.push(Problem::on(self.here, Code::ContainerState, format!(
                    "container {container} is {state}; `failover restart {name} {container}` starts it"
                ))),
                (None, Some(problem)) => {
                    degraded.push(Problem::on(self.here, Code::ContainerConfig, format!("container {container}: {problem}")));
                }
                (None, None) => {
                    degraded.push(Problem::on(self.here, Code::ContainerState, format!("the state of container {container} is unknown")))
                }
            }
        }
    }

    fn thaw(&self, container: &str) -> String {
        let lxcpath = self.resource.lxcpath.display();
        format!("lxc-unfreeze -P {lxcpath} -n {container}")
    }

    fn peer_active(&self, drbd: &Drbd, peer: &str) -> Verdict {
        let name = self.name;
        let mut degraded = Vec::new();

        self.unfinished(&mut degraded);
        let summary = format!(
            "{name} is active on {peer} (`failover status {name}` there shows its containers)."
        );
        Verdict::new(VerdictKind::PeerActive, exit::DONE, summary).with_problems(
            replication_problems(self.resource, self.here, drbd),
            degraded,
        )
    }

    fn all_secondary(&self, drbd: &Drbd) -> Verdict {
        let (name, here) = (self.name, self.here);
        let why = format!("{} nodes are Secondary.", capitalized(self.both()));
        let behind = |owner: &str| {
            let mut copies = drbd.copies();
            if owner == here {
                !drbd.all_disks(Disk::UpToDate)
                    && copies.any(|(_, p)| p.runs(Replication::SyncTarget))
            } else {
                let source = |p: &PeerFacts| p.runs(Replication::SyncSource);
                copies.any(|(n, p)| n == owner && !p.all_disks(Disk::UpToDate) && source(p))
            }
        };
        let start = |owner: &str| {
            if behind(owner) {
                format!(
                    "The resync to {owner} must finish first: `failover wait-sync {name}`. Then run `failover start {name}` on {owner}."
                )
            } else {
                format!("Run `failover start {name}` on {owner}.")
            }
        };
        let other = self.owner().filter(|o| *o != here);
        let other = other.or(self.others.first().copied()).unwrap_or_default();
        let old = |p: &PeerFacts| {
            let worse = p.all_disks(Disk::Inconsistent) && !p.runs(Replication::SyncSource);
            worse || p.all_disks(Disk::Outdated)
        };
        let none_current = drbd.all_disks(Disk::Outdated) && drbd.copies().all(|(_, p)| old(p));
        let next = match (self.running_command(), self.open(), self.owner()) {
            (Some(running_command), ..) => running_command,
            (None, Some(open), _) if open.request == "handover" => format!(
                "{}, or `failover start {name}` on {other}.",
                interrupted(open, name)
            ),
            (None, Some(open), _)
                if ["release", "start", "initialize"].contains(&open.request.as_str()) =>
            {
                format!("{} on {here}.", interrupted(open, name))
            }
            (None, _, Some(_)) if none_current => {
                "No disk is UpToDate, so no node can start it. If that persists, see \"All replicas can be Outdated\" in \
                 docs/introduction/limits.md."
                    .to_owned()
            }
            (None, _, Some(owner)) => start(owner),
            (None, _, None) => {
                format!("Run `failover start {name}` on the node that should be active.")
            }
        };
        self.no_active_node(&why, &next)
    }

    fn unknown(&self, drbd: &Drbd) -> Verdict {
        let (name, here, disconnected) = (self.name, self.here, self.disconnected(drbd));
        let (peer, one) = (listed(&disconnected), one_of(&disconnected));
        let ledger = &self.facts.ledger;
        let record = match self.owner() {
            Some(owner) => format!(" The recorded owner is {owner} (epoch {}).", ledger.epoch),
            None => String::new(),
        };
        let (link, next) = if drbd.given_up() {
            let both = self.both();
            (
                format!("has no connection to {peer} (StandAlone)"),
                format!(
                    "Run `failover status {name}` on {peer}. Unless the replicas have diverged, `failover up {name}` on {both} nodes reconnects them."
                ),
            )
        } else if drbd.connected() {
            (
                format!("does not know the role of {peer} yet"),
                "Check again in a moment.".to_owned(),
            )
        } else {
            let takeover = match &self.facts.outdated {
                None if self.facts.record_unseen => format!(
                    "{here} has not read the record of failover-agent, and may lack acknowledged writes."
                ),
                None => {
                    format!("Only if {one} stays down, run `failover takeover {name}` on {here}.")
                }
                Some(record) => format!(
                    "{here} lacks acknowledged writes according to {record}, and cannot take over before a resync."
                ),
            };
            (
                format!("has no connection to {peer}"),
                format!(
                    "Run `failover status {name}` on {peer}, and check the replication link. {takeover}"
                ),
            )
        };
        let next = match self.running_command() {
            Some(running_command) => running_command,
            None => next,
        };
        let mut verdict = Verdict::new(
            VerdictKind::Unknown,
            exit::CANNOT_TELL,
            format!("STATE UNKNOWN for {name}. {here} is not active and {link}.{record} {next}"),
        );
        let mut degraded = Vec::new();
        self.unfinished(&mut degraded);
        verdict.degrade(degraded);
        verdict
    }

    fn no_active_node(&self, why: &str, next: &str) -> Verdict {
        Verdict::new(
            VerdictKind::NoActiveNode,
            exit::NOBODY_SERVES,
            format!("NO ACTIVE NODE for {}. {why} {next}", self.name),
        )
    }

    /// How this node, which is Primary, can become active.
    fn how_to_activate(&self, drbd: &Drbd) -> String {
        let (name, here) = (self.name, self.here);
        if let Some(running_command) = self.running_command() {
            return running_command;
        }
        if let Some(open) = self.open() {
            return format!("{} on {here}.", interrupted(open, name));
        }
        if self.owner() == Some(here) {
            return format!("Run `failover start {name}` on {here}.");
        }
        let alone = if drbd.connected() {
            String::new()
        } else {
            let disconnected = self.disconnected(drbd);
            let (disconnected, one) = (not_connected(&disconnected), one_of(&disconnected));
            format!(" {disconnected}, so {one} may be active.")
        };
        let owner = self.owner().or(self.others.first().copied());
        let peer = owner.unwrap_or_default();
        format!(
            "The recorded owner is {peer}, so another tool promoted {here}.{alone} Demote {here} with that tool, then run `failover start {name}` on {peer}."
        )
    }

    fn running_command(&self) -> Option<String> {
        let working = self.working?;
        // Another process is working: the interrupted operation is not
        // finished.
        if self.open().is_some() {
            return None;
        }
        Some(format!(
            "{}: check again when it has finished.",
            in_progress(working, self.here)
        ))
    }

    /// The store is mounted where it should be. Without a usable drbd.conf the
    /// device is only known by its minor.
    fn mounted(&self, drbd: &Drbd) -> bool {
        let mount = &self.facts.mount;
        let device = drbd
            .volumes
            .get(&self.resource.volume)
            .map(|v| format!("/dev/drbd{}", v.minor));
        mount.store.is_some() || (mount.occupied_by.is_some() && mount.occupied_by == device)
    }

    fn conf_problem(&self) -> Option<String> {
        let problem = self.facts.conf.problem.as_ref()?;
        Some(format!("drbd.conf cannot be used: {problem}"))
    }

    fn store(&self, degraded: &mut Vec<Problem>) {
        if let Some(store) = &self.facts.mount.store {
            let at = self.resource.mount.display();
            if store.read_only {
                degraded.push(Problem::on(
                    self.here,
                    Code::StoreReadOnly,
                    format!(
                        "{at} is mounted READ-ONLY, perhaps after I/O errors; see the kernel log"
                    ),
                ));
            }
            if !store.device_errors.is_empty() {
                degraded.push(Problem::on(self.here, Code::StoreErrors, format!(
                    "the device of {at} has had errors: {} (`btrfs device stats --reset {at}` on {} clears the counters)",
                    store.device_errors.join(", "),
                    self.here
                )));
            }
        }
    }

    fn unfinished(&self, degraded: &mut Vec<Problem>) {
        if let Some(open) = self.open() {
            degraded.push(Problem::on(
                self.here,
                Code::OperationOpen,
                interrupted(open, self.name),
            ));
        }
    }
}

/// `node2 is not connected`, for one or more nodes.
fn not_connected(nodes: &[String]) -> String {
    let verb = if nodes.len() > 1 { "are" } else { "is" };
    format!("{} {verb} not connected", listed(nodes))
}

/// Capitalizes the first letter.
fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters
        .next()
        .map(|first| first.to_uppercase().chain(letters).collect())
        .unwrap_or_default()
}

/// `node2`, or `one of node2 and node3`.
fn one_of(nodes: &[impl AsRef<str>]) -> String {
    match nodes {
        [_, _, ..] => format!("one of {}", listed(nodes)),
        _ => listed(nodes),
    }
}
