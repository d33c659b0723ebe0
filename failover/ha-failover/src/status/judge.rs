//! Derives one node's verdict from its facts.
//!
//! A node knows a peer's role only while DRBD is connected, so a verdict never claims that a
//! disconnected peer is active or inactive. Texts name their node, because peers show them too.

use std::path::Path;

use super::problem::{Problem, replication_problems};
use super::verdict::suspended_summary;
use super::verdict::{Verdict, VerdictKind};
use ha_core::exit;
use ha_core::finding::Code;
use ha_core::model::facts::{
    BackingDisk, ContainerFacts, ContainerState, Disk, Drbd, Facts, OpenOperation, PeerFacts,
    Replication, Role, StepOutcome,
};
use ha_core::model::records::lock::Working;
use ha_core::model::replica::{Behind, Doubt, Standing};
use ha_core::placement::{Resource, listed};
use ha_core::remedy::{Advice, Remedy, Subcommand as Run, advice};

const NONE_CURRENT: &str = "No disk is UpToDate, so no node can start it. If that persists, see \
    \"All replicas can be Outdated\" in docs/introduction/limits.md.";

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
pub(super) fn interrupted(open: &OpenOperation, resource: &str, node: &str) -> Advice {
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
    let (request, began) = (&open.request, &open.began);
    let options = match request.as_str() {
        "takeover" | "resolve-split-brain" => " with the same options",
        _ => "",
    };
    advice!(
        "`{request}` (started {began}) was interrupted {when}; run {} again{options}",
        Advice::repeat(&format!("{request} {resource}"), node)
    )
}

/// Describes a command that is in progress.
pub(super) fn in_progress(working: &Working, node: &str) -> String {
    format!(
        "`failover {}` is running on {node} (process {})",
        working.command, working.pid
    )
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

    /// The remedy of running a subcommand for this resource on this node.
    fn here(&self, request: Run) -> Remedy {
        request.of(self.name).on(self.here)
    }

    /// The same on this node and on its peers with a replica.
    fn everywhere(&self, request: Run) -> Remedy {
        self.here(request).on_each(&self.others)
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
            advice!(
                "{name} was handed back to other tools{since}. To manage it again, run {}.",
                self.here(Run::Adopt)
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
        let resolve = self.everywhere(Run::ResolveSplitBrain);
        let resolve = resolve
            .with("--victim")
            .with("NODE")
            .with("--keep")
            .with("DIR");
        let role = match &self.facts.drbd {
            Some(drbd) => format!("{here} is {}.", drbd.role).into(),
            None => {
                advice!(
                    "The resource is down on {here}: run {} there first.",
                    self.here(Run::Up)
                )
            }
        };
        Verdict::new(
            VerdictKind::SplitBrain,
            exit::SPLIT_BRAIN,
            advice!(
                "SPLIT BRAIN of {name}: {here} and {peer} have both written while disconnected. {} Decide whose changes to discard. Then run {} on that node, and on its peer.",
                role,
                resolve.with_consent("--accept")
            ),
        )
    }

    fn two_primaries(&self, other: &str) -> Verdict {
        let (name, here) = (self.name, self.here);
        Verdict::new(
            VerdictKind::TwoPrimaries,
            exit::SPLIT_BRAIN,
            advice!(
                "TWO NODES ARE PRIMARY for {name}. Mounting Btrfs on both {here} and {other} corrupts it. Stop the resource on one node immediately: {}, or with the tools that started it. Then remove allow-two-primaries from drbd.conf.",
                Run::Stop.of(name)
            ),
        )
    }

    fn not_managed(&self, drbd: &Drbd, active: Option<&str>) -> Verdict {
        let (name, here, both) = (self.name, self.here, self.both());
        let peer = listed(&self.disconnected(drbd));
        let first = active.or((drbd.role == Role::Primary).then_some(here));
        if let Some(first) = first {
            let nodes = self.others.iter().copied().chain([here]);
            let later = Vec::from_iter(nodes.filter(|n| *n != first));
            let second = listed(&later);
            return Verdict::new(
                VerdictKind::NotManaged,
                exit::DEGRADED,
                advice!(
                    "{name}: not managed yet: run {} on {first}, then on {second}. {first} is Primary, and `failover` did not start it.",
                    Run::Adopt.of(name).on(first).on_each(later)
                ),
            );
        }
        let fresh = drbd.all_disks(Disk::Inconsistent) || !drbd.attached();
        let disconnected = if drbd.given_up() {
            advice!(
                "{peer} is not connected (StandAlone; {} retries)",
                self.here(Run::Up)
            )
        } else {
            not_connected(&self.disconnected(drbd)).into()
        };
        let new = |(_, peer): (&str, &PeerFacts)| peer.all_disks(Disk::Inconsistent);
        match (drbd.connected(), fresh) {
            (true, true) if drbd.copies().all(new) => Verdict::new(
                VerdictKind::NotSetUp,
                exit::NOBODY_SERVES,
                advice!(
                    "NO ACTIVE NODE for {name}. It is not set up yet: {both} disks are new. Run {} on one node.",
                    Run::Initialize.of(name)
                ),
            ),
            (true, _) => Verdict::new(
                VerdictKind::NotManaged,
                exit::NOBODY_SERVES,
                advice!(
                    "NO ACTIVE NODE for {name}. {} nodes are Secondary, and it is not managed yet. Start it as before and run {} on {both} nodes; or run {} on the node that should be active.",
                    capitalized(both),
                    self.everywhere(Run::Adopt),
                    Run::Start.of(name)
                ),
            ),
            (false, true) => Verdict::new(
                VerdictKind::NotSetUp,
                exit::CANNOT_TELL,
                advice!(
                    "{name}: not set up yet on {here}: its disk has no data. {}; its role is unknown. If {peer} is new too, run {} there.",
                    disconnected,
                    Run::Prepare.of(name).on_each(self.disconnected(drbd))
                ),
            ),
            (false, false) => Verdict::new(
                VerdictKind::NotManaged,
                exit::CANNOT_TELL,
                advice!(
                    "{name}: not managed yet. {here} is Secondary, and {}; its role is unknown. Connect the nodes, then run {} on {both}.",
                    disconnected,
                    self.everywhere(Run::Adopt)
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
                advice!(
                    "DOWN: {name}: {down}, and {problem}. {unknown} Correct the file, then run {}.",
                    self.here(Run::Up)
                ),
            );
        }
        if self.owner().is_some() || facts.open.is_some() {
            let next = if self.owner() == Some(here) {
                advice!(
                    "{}, which starts it if {peer} confirms that {here} is still the owner",
                    self.here(Run::Boot)
                )
            } else {
                self.here(Run::Up).into()
            };
            return Verdict::new(
                VerdictKind::Down,
                exit::CANNOT_TELL,
                advice!("DOWN: {name}: {down}. {unknown} Run {}.", next),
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
            advice!(
                "{} does not exist. Run {}, then {}.",
                whole.partition.display().to_string(),
                self.here(Run::Partition),
                self.here(Run::Prepare)
            )
        } else if !facts.disks.is_empty() && facts.disks.values().all(unused) {
            advice!("Its disk has no replica. Run {}.", self.here(Run::Prepare))
        } else {
            return Verdict::new(
                VerdictKind::NotManaged,
                exit::CANNOT_TELL,
                advice!(
                    "{name}: not managed yet, and {down}. {unknown} If other tools manage it, start it with them and run `failover adopt {name}`; otherwise run {}.",
                    self.here(Run::Up)
                ),
            );
        };
        Verdict::new(
            VerdictKind::NotSetUp,
            exit::CANNOT_TELL,
            advice!("{name}: not set up yet on {here}. {} {unknown}", next),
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
            return self.no_active_node(&why, self.how_to_activate(drbd));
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
                (Some(container), _) if self.open().is_none() => advice!(
                    "Create {container} with `failover create-container {name} {container} ...`, then run {} on {here}.",
                    self.here(Run::Start)
                ),
                (_, Some((container, _))) if self.open().is_none() => advice!(
                    "Thaw {container} with `{}`, then run {} on {here}.",
                    self.thaw(container),
                    self.here(Run::Start)
                ),
                _ => self.how_to_activate(drbd),
            };
            return self.no_active_node(&why, next);
        }
        let mut degraded = Vec::new();
        degraded.extend(
            self.suspension(drbd)
                .map(|text| Problem::on(here, Code::IoSuspended, text)),
        );
        self.store(&mut degraded);
        if let Some(record) = facts.store.as_ref().filter(|r| r.owner == here) {
            let ours = self.resource.canonical();
            let differ = ha_core::placement::differences(&ours, &record.placement);
            if !differ.is_empty() {
                let text = advice!(
                    "{name} was last started with a different placement ({}): run {} or {}, or repeat an interrupted command",
                    differ.join("; "),
                    Run::Apply.alone().on(here),
                    self.here(Run::Reload)
                );
                degraded.push(Problem::on(here, Code::PlacementDiffers, text));
            }
        }
        degraded.extend(
            facts
                .containers
                .iter()
                .filter_map(|(name, seen)| self.container(name, seen)),
        );
        if let Some(owner) = self.owner().filter(|o| *o != here) {
            let epoch = facts.ledger.epoch;
            let text = advice!(
                "the recorded owner is {owner} (epoch {epoch}), so another tool promoted {here}; if that was intended, run {}",
                self.here(Run::Adopt)
            );
            degraded.push(Problem::on(here, Code::PrimaryWithoutRecord, text));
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
        if self.resource.engine() == Some(ha_core::placement::EngineKind::Etcd) {
            return Some(format!(
                "I/O resumes when DRBD reconnects to {peer}, or when failover-agent has recorded the loss in etcd; until then the agent keeps the containers off the network, or stops them. If `failover-agent status` shows that neither can happen, `failover takeover {name}` on {here} says how to continue"
            ));
        }
        Some(format!(
            "I/O resumes when DRBD reconnects. If {peer} is off, `failover takeover {name}` on {here} confirms fencing and resumes I/O. If {peer} has taken over, `failover stop {name} --fail-held-writes \"who: why\"` on {here} fails the pending writes, which were never acknowledged"
        ))
    }

    fn container(&self, name: &str, seen: &ContainerFacts) -> Option<Problem> {
        let problem = |code, text: Advice| {
            Some(Problem::on(
                self.here,
                code,
                advice!("container {name}{}", text),
            ))
        };
        let state = |text| problem(Code::ContainerState, text);
        match (&seen.state, &seen.problem) {
            _ if seen.running() && seen.kept_stopped => state(advice!(
                " is running but recorded as stopped, so a failover would not start it; run {} or `stop-container`",
                self.here(Run::StartContainer).with(name)
            )),
            _ if seen.isolated => state(
                " is off the network, because the client lease has ended; it returns when failover-agent \
                 runs and reaches the peer or etcd"
                    .into(),
            ),
            _ if !seen.interface_faults.is_empty() => {
                let text = advice!(
                    " is cut off: {}; {} connects it again",
                    seen.interface_faults.join(", "),
                    self.here(Run::Restart).with(name)
                );
                problem(Code::InterfaceDetached, text)
            }
            (_, Some(why)) if seen.running() => {
                problem(Code::ContainerConfig, advice!(": {}", why))
            }
            _ if !seen.is_down() => None,
            (Some(ContainerState::Frozen), _) => {
                state(advice!(" is FROZEN; `{}` thaws it", self.thaw(name)))
            }
            (Some(ContainerState::Missing), _) => {
                problem(Code::ContainerMissing, " is missing from the store".into())
            }
            (Some(now), _) => state(advice!(
                " is {now}; {} starts it",
                self.here(Run::Restart).with(name)
            )),
            (None, Some(why)) => problem(Code::ContainerConfig, advice!(": {}", why)),
            (None, None) => {
                let text = format!("the state of container {name} is unknown");
                Some(Problem::on(self.here, Code::ContainerState, text))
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
                advice!(
                    "The resync to {owner} must finish first: {}. Then run {} on {owner}.",
                    self.here(Run::WaitSync),
                    Run::Start.of(name).on(owner)
                )
            } else {
                advice!("Run {} on {owner}.", Run::Start.of(name).on(owner))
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
            (None, Some(open), _) if open.request == "handover" => advice!(
                "{}, or {} on {other}.",
                interrupted(open, name, here),
                Run::Start.of(name).on(other)
            ),
            (None, Some(open), _)
                if ["release", "start", "initialize"].contains(&open.request.as_str()) =>
            {
                advice!("{} on {here}.", interrupted(open, name, here))
            }
            (None, _, Some(_)) if none_current => NONE_CURRENT.into(),
            (None, _, Some(owner)) => start(owner),
            (None, _, None) => {
                advice!(
                    "Run {} on the node that should be active.",
                    Run::Start.of(name)
                )
            }
        };
        self.no_active_node(&why, next)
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
                advice!(
                    "Run `failover status {name}` on {peer}. Unless the replicas have diverged, {} on {both} nodes reconnects them.",
                    self.everywhere(Run::Up)
                ),
            )
        } else if drbd.connected() {
            (
                format!("does not know the role of {peer} yet"),
                "Check again in a moment.".into(),
            )
        } else {
            let takeover = match self.facts.replica().standing {
                Standing::Unknown(Doubt::RecordUnseen) => format!(
                    "{here} has not read the record of failover-agent, and may lack acknowledged writes."
                ),
                Standing::Behind(Behind::Recorded(record)) => format!(
                    "{here} lacks acknowledged writes according to {record}, and cannot take over before a resync."
                ),
                Standing::Ahead { epoch } => format!(
                    "{here} has been ahead of {peer} since epoch {epoch}: if {one} stays down, `failover takeover {name}` on {here} loses nothing, unless {peer} has taken over with `--declare-data-current`."
                ),
                _ if self.resource.has_record() => format!(
                    "If {one} stays down and failover-agent does not take over, `failover takeover {name}` on {here} does that or names what it lacks."
                ),
                _ => {
                    format!("Only if {one} stays down, run `failover takeover {name}` on {here}.")
                }
            };
            (
                format!("has no connection to {peer}"),
                format!(
                    "Run `failover status {name}` on {peer}, and check the replication link. {takeover}"
                ).into(),
            )
        };
        let next = match self.running_command() {
            Some(running_command) => running_command,
            None => next,
        };
        let mut verdict = Verdict::new(
            VerdictKind::Unknown,
            exit::CANNOT_TELL,
            advice!(
                "STATE UNKNOWN for {name}. {here} is not active and {link}.{record} {}",
                next
            ),
        );
        let mut degraded = Vec::new();
        self.unfinished(&mut degraded);
        verdict.degrade(degraded);
        verdict
    }

    fn no_active_node(&self, why: &str, next: Advice) -> Verdict {
        Verdict::new(
            VerdictKind::NoActiveNode,
            exit::NOBODY_SERVES,
            advice!("NO ACTIVE NODE for {}. {why} {}", self.name, next),
        )
    }

    /// How this node, which is Primary, can become active.
    fn how_to_activate(&self, drbd: &Drbd) -> Advice {
        let (name, here) = (self.name, self.here);
        if let Some(running_command) = self.running_command() {
            return running_command;
        }
        if let Some(open) = self.open() {
            return advice!("{} on {here}.", interrupted(open, name, here));
        }
        if self.owner() == Some(here) {
            return advice!("Run {} on {here}.", self.here(Run::Start));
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
        advice!(
            "The recorded owner is {peer}, so another tool promoted {here}.{alone} Demote {here} with that tool, then run {} on {peer}.",
            Run::Start.of(name).on(peer)
        )
    }

    fn running_command(&self) -> Option<Advice> {
        let working = self.working?;
        // Another process is working: the interrupted operation is not
        // finished.
        if self.open().is_some() {
            return None;
        }
        Some(advice!(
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
                let (here, errors) = (self.here, store.device_errors.join(", "));
                let reset = Run::BtrfsDevice
                    .of("stats")
                    .with("--reset")
                    .with(&at.to_string());
                let text = advice!(
                    "the device of {at} has had errors: {errors} ({} on {here} clears the counters)",
                    reset.on(here)
                );
                degraded.push(Problem::on(here, Code::StoreErrors, text));
            }
        }
    }

    fn unfinished(&self, degraded: &mut Vec<Problem>) {
        if let Some(open) = self.open() {
            degraded.push(Problem::on(
                self.here,
                Code::OperationOpen,
                interrupted(open, self.name, self.here),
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
