//! Derives a verdict from facts: which node serves, its problems, the command
//! to run.
//!
//! A node only knows what DRBD reports about its peer while they are connected.
//! So a verdict never says whether a peer that does not answer serves.

use std::borrow::Cow;
use std::path::Path;

use super::Working;
use crate::base::exit;
use crate::control::agent::Health;
use crate::model::facts::{
    BackingDisk, ContainerState, Disk, Drbd, Facts, OpenOperation, PeerFacts, Replication, Role,
};
use crate::placement::{Resource, does_not_answer, listed};

/// The conclusion of `status` about one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// Stable, for programs.
    pub word: Cow<'static, str>,
    /// The matching exit status: [`exit`].
    pub exit: u8,
    /// For people: the state, the reason, the command to run.
    pub says: String,
    /// Problems although a node serves.
    pub degraded: Vec<String>,
}

impl Verdict {
    pub(super) fn degrade(&mut self, problems: Vec<String>) {
        if !problems.is_empty() && self.exit == exit::DONE {
            self.exit = exit::DEGRADED;
            if let Some(says) = self.says.strip_suffix('.') {
                self.says = format!("{says}, DEGRADED.");
            }
        }
        self.degraded.extend(problems);
    }
}

pub(super) fn judge(facts: &Facts, resource: &Resource, working: Option<&Working>) -> Verdict {
    let mut verdict = judge_what_runs(facts, resource, working);
    let mut broken = Vec::new();
    // Reported once: if the resource is down, its verdict reports it.
    let said =
        |problem: &crate::model::facts::ConfProblem| verdict.says.contains(&problem.to_string());
    if let Some(problem) = facts.conf.problem.as_ref().filter(|p| !said(p)) {
        broken.push(format!(
            "drbd.conf cannot be used: {problem}. The state above is that of the kernel and the mount table. Stopping needs no drbd.conf, starting does"
        ));
    }
    broken.extend(facts.unseen.iter().map(|u| u.why.clone()));
    verdict.degrade(broken);
    verdict
}

/// What endangers a service that works now.
pub(super) fn warnings(facts: &Facts, resource: &Resource, agent: Option<&Health>) -> Vec<String> {
    if facts.ledger.handed_back {
        return Vec::new();
    }
    let mut all = agent.map(|a| a.troubles(&facts.node)).unwrap_or_default();
    let hazards = facts.hazards(resource);
    all.extend(
        hazards
            .iter()
            .map(|f| crate::preflight::line(&facts.node, f)),
    );
    let sizes = facts.mount.store.as_ref().and_then(|s| s.free.zip(s.size));
    if sizes.is_some_and(|(free, size)| free < size / 20) {
        all.push(format!(
            "less than 5 % of {} is free; `failover space {}` on {} shows what takes the space",
            resource.mount.display(),
            resource.name,
            facts.node
        ));
    }
    all
}

fn judge_what_runs(facts: &Facts, resource: &Resource, working: Option<&Working>) -> Verdict {
    let view = View {
        facts,
        resource,
        name: &resource.name,
        here: &facts.node,
        others: resource.others(&facts.node),
        working,
    };
    if facts.ledger.handed_back {
        return view.left_to_others();
    }
    if facts.split_brain.is_some() {
        return view.split_brain();
    }
    let Some(drbd) = &facts.drbd else {
        return view.down();
    };
    let serves = drbd.primary_peer();
    if let Some(other) = serves.filter(|_| drbd.role == Role::Primary) {
        return view.two_primaries(other);
    }
    if !facts.ledger_unseen() && !view.managed(serves) {
        return view.not_managed(drbd, serves);
    }
    let idle = |peer: &PeerFacts| peer.role == Role::Secondary;
    match (drbd.role, serves) {
        (Role::Primary, _) => view.primary(drbd),
        (_, Some(serves)) => view.peer_serves(drbd, serves),
        (Role::Secondary, _) if drbd.connected() && drbd.copies().all(|(_, p)| idle(p)) => {
            view.all_secondary(drbd)
        }
        _ => view.cannot_tell(drbd),
    }
}

/// Says where an operation was interrupted, and how to continue it.
pub(super) fn interrupted(open: &OpenOperation, resource: &str) -> String {
    let when = match &open.last {
        None => "before its first step".to_owned(),
        Some(last) => {
            let (step, outcome) = last.split_once(" (").unwrap_or((last, ""));
            let (step, back) = match step.strip_prefix("undo ") {
                Some(step) => (step, ", while it took its changes back"),
                None => (step, ""),
            };
            match outcome.trim_end_matches(')') {
                "done" | "already" => format!("after {step}{back}"),
                "failed" => format!("after {step} had failed{back}"),
                _ => format!("during {step}{back}"),
            }
        }
    };
    format!(
        "{} of {} was interrupted {when}; run {}",
        open.request,
        open.began,
        again(open, resource)
    )
}

fn again(open: &OpenOperation, resource: &str) -> String {
    let request = &open.request;
    match request.as_str() {
        "takeover" | "resolve-split-brain" => {
            format!("`failover {request} {resource}` again with the same options")
        }
        _ => format!("`failover {request} {resource}` again"),
    }
}

struct View<'a> {
    facts: &'a Facts,
    resource: &'a Resource,
    name: &'a str,
    here: &'a str,
    /// The other nodes with a copy of the data.
    others: Vec<&'a str>,
    working: Option<&'a Working>,
}

fn verdict(word: &'static str, exit: u8, says: String) -> Verdict {
    Verdict {
        word: word.into(),
        exit,
        says,
        degraded: Vec::new(),
    }
}

impl View<'_> {
    /// The interrupted operation, unless it is still being worked on.
    fn open(&self) -> Option<&OpenOperation> {
        let open = self.facts.open.as_ref()?;
        let at_work = self.working.is_some_and(|w| w.runs(open));
        (!at_work).then_some(open)
    }

    /// The other nodes: "the peer" if there are only two.
    fn peer(&self) -> String {
        listed(&self.others)
    }

    /// The nodes that do not answer, or all others if that is not known.
    fn silent(&self, drbd: &Drbd) -> Vec<String> {
        let apart = drbd.apart();
        let silent = if apart.is_empty() {
            &self.others
        } else {
            &apart
        };
        silent.iter().map(|n| (*n).to_owned()).collect()
    }

    fn both(&self) -> &'static str {
        if self.others.len() > 1 { "all" } else { "both" }
    }

    fn owner(&self) -> Option<&str> {
        self.facts.ledger.owner.as_deref()
    }

    /// Whether this tool manages the resource, according to this node's
    /// records.
    fn managed(&self, serves: Option<&str>) -> bool {
        let module = &self.facts.module;
        let own_helper = module
            .helper
            .as_deref()
            .is_some_and(|helper| Path::new(helper) == module.wanted_helper);
        self.owner().is_some()
            || self.facts.open.is_some()
            // The peer has initialized it, and this node has not recorded that
            // yet.
            || (serves.is_some() && own_helper)
    }

    fn left_to_others(&self) -> Verdict {
        let name = self.name;
        let since = match &self.facts.ledger.handed_back_at {
            Some(at) => format!(" since {at}"),
            None => String::new(),
        };
        verdict(
            "left-to-others",
            exit::DONE,
            format!("{name}: left to other tools{since}. `failover adopt {name}` takes it back."),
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
                format!(
                    "It is not in the kernel of {here} now: run `failover up {name}` here first."
                )
            }
        };
        verdict(
            "split-brain",
            exit::SPLIT_BRAIN,
            format!(
                "SPLIT BRAIN of {name}: {here} and {peer} have both written since they lost each other. {role} Decide whose changes are given up. Then run `failover resolve-split-brain {name} --victim NODE --keep DIR --accept \"who: why\"` on that node, and the same on the other one."
            ),
        )
    }

    fn two_primaries(&self, other: &str) -> Verdict {
        let (name, here) = (self.name, self.here);
        verdict(
            "two-primaries",
            exit::SPLIT_BRAIN,
            format!(
                "TWO NODES ARE PRIMARY for {name}. A Btrfs that is mounted on {here} and on {other} destroys itself. Stop it on one of them at once: `failover stop {name}`, or with the tools that started it. Then remove allow-two-primaries from drbd.conf."
            ),
        )
    }

    fn not_managed(&self, drbd: &Drbd, serves: Option<&str>) -> Verdict {
        let (name, here, both) = (self.name, self.here, self.both());
        let peer = listed(&self.silent(drbd));
        let first = serves.or((drbd.role == Role::Primary).then_some(here));
        if let Some(first) = first {
            let nodes = self.others.iter().copied().chain([here]);
            let second = listed(&nodes.filter(|n| *n != first).collect::<Vec<_>>());
            return verdict(
                "not-managed",
                exit::DEGRADED,
                format!(
                    "{name}: not managed yet: run `failover adopt {name}` on {first}, then on {second}. {first} is Primary, and `failover` did not start it."
                ),
            );
        }
        let fresh = drbd.all_disks(Disk::Inconsistent) || !drbd.attached();
        let silent = if drbd.given_up() {
            format!(
                "DRBD does not try to reach {peer} (StandAlone; `failover up {name}` tries, and tells why not)"
            )
        } else {
            does_not_answer(&self.silent(drbd))
        };
        let new = |(_, peer): (&str, &PeerFacts)| peer.all_disks(Disk::Inconsistent);
        match (drbd.connected(), fresh) {
            (true, true) if drbd.copies().all(new) => verdict(
                "not-set-up",
                exit::NOBODY_SERVES,
                format!(
                    "NOBODY SERVES {name}. It is not set up yet: {both} disks are new. Run `failover initialize {name}` on one node."
                ),
            ),
            (true, _) => verdict(
                "not-managed",
                exit::NOBODY_SERVES,
                format!(
                    "NOBODY SERVES {name}. {all} nodes are Secondary, and it is not managed yet. Start it as before and run `failover adopt {name}` on {both} nodes; or run `failover start {name}` on the node that should serve it.",
                    all = sentence(both)
                ),
            ),
            (false, true) => verdict(
                "not-set-up",
                exit::CANNOT_TELL,
                format!(
                    "{name}: not set up yet on {here}: its disk has no data. {silent}; whether it serves is not known. If {peer} is new too, run `failover prepare {name}` there."
                ),
            ),
            (false, false) => verdict(
                "not-managed",
                exit::CANNOT_TELL,
                format!(
                    "{name}: not managed yet. {here} is Secondary, and {silent}; whether it serves is not known. Connect the nodes, then run `failover adopt {name}` on {both}."
                ),
            ),
        }
    }

    /// The resource is not in the kernel.
    fn down(&self) -> Verdict {
        let (name, here, peer) = (self.name, self.here, self.peer());
        let facts = self.facts;
        let down = if facts.module.loaded {
            format!("it is not in the kernel of {here}")
        } else {
            format!("the module drbd is not loaded on {here}")
        };
        let unknown = format!("Whether {} serves it is not known.", one_of(&self.others));
        if let Some(problem) = self.conf_problem() {
            return verdict(
                "down",
                exit::CANNOT_TELL,
                format!(
                    "DOWN: {name}: {down}, and {problem}. {unknown} Correct the file, then run `failover up {name}`."
                ),
            );
        }
        if self.owner().is_some() || facts.open.is_some() {
            let next = if self.owner() == Some(here) {
                format!(
                    "`failover boot {name}`: it asks {peer} and serves if {here} is still the owner"
                )
            } else {
                format!("`failover up {name}`")
            };
            return verdict(
                "down",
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
            format!("Its disk is new. Run `failover prepare {name}`.")
        } else {
            return verdict(
                "not-managed",
                exit::CANNOT_TELL,
                format!(
                    "{name}: not managed yet, and {down}. {unknown} If other tools ran it so far, start it with them and run `failover adopt {name}`; else run `failover up {name}`."
                ),
            );
        };
        verdict(
            "not-set-up",
            exit::CANNOT_TELL,
            format!("{name}: not set up yet on {here}. {next} {unknown}"),
        )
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
            return self.nobody(&why, &self.go_on_here(drbd));
        }
        let idle: Vec<String> = facts
            .containers
            .iter()
            .filter(|(_, c)| !c.running())
            .filter_map(|(name, c)| Some(format!("{name} is {}", c.state.as_ref()?)))
            .collect();
        if !idle.is_empty() && idle.len() == facts.containers.len() {
            let why = format!(
                "Its store is mounted on {here}, but no container runs: {}.",
                idle.join(", ")
            );
            let mut missing = facts.containers.iter().filter_map(|(name, c)| {
                (c.state == Some(ContainerState::Missing)).then_some(name.as_str())
            });
            let mut containers = facts.containers.iter();
            let frozen = containers.find(|(_, c)| c.state == Some(ContainerState::Frozen));
            let next = match (missing.next(), frozen) {
                (Some(container), _) if self.open().is_none() => format!(
                    "Make {container} by `failover create-container {name} {container} ...`, then run `failover start {name}` on {here}."
                ),
                (_, Some((container, _))) if self.open().is_none() => format!(
                    "Thaw {container} by `{}`, then run `failover start {name}` on {here}.",
                    self.thaw(container)
                ),
                _ => self.go_on_here(drbd),
            };
            return self.nobody(&why, &next);
        }
        let mut degraded = Vec::new();
        if let Some(by) = &drbd.suspended {
            let next = if drbd.suspended_for_fencing {
                let silent = self.silent(drbd);
                let (peer, is) = (listed(&silent), if silent.len() > 1 { "are" } else { "is" });
                format!(
                    ", until {peer} or the link is back; if {peer} {is} off, `failover takeover {name}` on {here} proves it and lets them go on; if {} serves by now, `failover stop {name} --fail-held-writes \"who: why\"` on {here} gives them up: nobody was told that they were done",
                    one_of(&silent)
                )
            } else {
                String::new()
            };
            degraded.push(format!(
                "I/O is suspended ({by}): the containers wait at their next write{next}"
            ));
        }
        self.copies(drbd, &mut degraded);
        self.store(&mut degraded);
        if let Some(record) = facts.store.as_ref().filter(|r| r.owner == here) {
            let ours = self.resource.canonical();
            let differ = crate::placement::differences(&ours, &record.placement);
            if !differ.is_empty() {
                degraded.push(format!(
                    "{name} was last started with another placement ({}): run `failover reload {name}`",
                    differ.join("; ")
                ));
            }
        }
        for (container, seen) in &facts.containers {
            match (&seen.state, &seen.problem) {
                _ if seen.running() => {}
                (Some(ContainerState::Frozen), _) => degraded.push(format!(
                    "container {container} is FROZEN; `{}` thaws it",
                    self.thaw(container)
                )),
                (Some(ContainerState::Missing), _) => {
                    degraded.push(format!("container {container} is missing in the store"));
                }
                (Some(state), _) => degraded.push(format!(
                    "container {container} is {state}; `failover restart {name} {container}` starts it"
                )),
                (None, Some(problem)) => {
                    degraded.push(format!("container {container}: {problem}"));
                }
                (None, None) => {
                    degraded.push(format!("whether container {container} runs cannot be seen"))
                }
            }
        }
        if let Some(owner) = self.owner().filter(|o| *o != here) {
            degraded.push(format!(
                "{owner} is the owner by this node's record (epoch {}), so something else promoted {here}; if that is right, run `failover adopt {name}`",
                facts.ledger.epoch
            ));
        }
        self.unfinished(&mut degraded);
        let recorded = facts.store.as_ref().map_or(0, |s| s.epoch);
        let epoch = facts.ledger.epoch.max(recorded);
        if drbd.lacks_quorum() {
            let apart = drbd.peers.iter().filter(|(_, p)| !p.connected());
            let apart: Vec<_> = apart.map(|(name, _)| name).collect();
            let says = format!(
                "NO QUORUM for {name} on {here}, which served it in epoch {epoch} and has lost {}: DRBD lets it write nothing. Whether another node serves it now is not known: run `failover status {name}` there.",
                listed(&apart)
            );
            let held = verdict("writes-held", exit::CANNOT_TELL, says);
            return Verdict { degraded, ..held };
        }
        if drbd.suspended_for_fencing {
            let silent = self.silent(drbd);
            let (lost, perhaps) = (listed(&silent), one_of(&silent));
            let says = format!(
                "WRITES TO {name} ARE HELD on {here}, which served it in epoch {epoch} and has lost {lost}. Whether {perhaps} serves it now is not known: run `failover status {name}` there."
            );
            let held = verdict("writes-held", exit::CANNOT_TELL, says);
            return Verdict { degraded, ..held };
        }
        let says = format!("{name}: serving here ({here}) in epoch {epoch}");
        serves("serving", says, degraded)
    }

    fn thaw(&self, container: &str) -> String {
        let lxcpath = self.resource.lxcpath.display();
        format!("lxc-unfreeze -P {lxcpath} -n {container}")
    }

    fn peer_serves(&self, drbd: &Drbd, peer: &str) -> Verdict {
        let name = self.name;
        let mut degraded = Vec::new();
        self.copies(drbd, &mut degraded);
        self.unfinished(&mut degraded);
        let says = format!(
            "{name}: served by {peer}, which is Primary (`failover status {name}` there tells of its containers)"
        );
        serves("peer-serves", says, degraded)
    }

    fn all_secondary(&self, drbd: &Drbd) -> Verdict {
        let (name, here) = (self.name, self.here);
        let why = format!("{} nodes are Secondary.", sentence(self.both()));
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
                    "The resync to {owner} must end first: `failover wait-sync {name}`. Then run `failover start {name}` on {owner}."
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
        let next = match (self.at_work(), self.open(), self.owner()) {
            (Some(at_work), ..) => at_work,
            (None, Some(open), _) if open.request == "handover" => format!(
                "{}, or `failover start {name}` on {other}.",
                sentence(&interrupted(open, name))
            ),
            (None, Some(open), _)
                if ["release", "start", "initialize"].contains(&open.request.as_str()) =>
            {
                format!("{} on {here}.", sentence(&interrupted(open, name)))
            }
            (None, _, Some(_)) if none_current => {
                "No disk is UpToDate, so no node can start it. If that lasts, see \"All copies are Outdated\" in \
                 docs/introduction/limits.md."
                    .to_owned()
            }
            (None, _, Some(owner)) => start(owner),
            (None, _, None) => {
                format!("Run `failover start {name}` on the node that should serve it.")
            }
        };
        self.nobody(&why, &next)
    }

    fn cannot_tell(&self, drbd: &Drbd) -> Verdict {
        let (name, here, silent) = (self.name, self.here, self.silent(drbd));
        let (peer, one) = (listed(&silent), one_of(&silent));
        let ledger = &self.facts.ledger;
        let record = match self.owner() {
            Some(owner) => format!(
                " By the record of {here}, {owner} is the owner since epoch {}.",
                ledger.epoch
            ),
            None => String::new(),
        };
        let (link, next) = if drbd.given_up() {
            (
                format!("and has no connection to {peer} (StandAlone)"),
                format!(
                    "Run `failover status {name}` on {peer}. If no node has written alone, `failover up {name}` on {} connects them.",
                    self.both()
                ),
            )
        } else if drbd.connected() {
            (
                format!("and does not know the role of {peer} yet"),
                "Look again in a moment.".to_owned(),
            )
        } else {
            let last = match &self.facts.outdated {
                None if self.facts.record_unseen => format!(
                    "{here} has not read the record of failover-agent, and may lack writes that were acknowledged since."
                ),
                None => format!(
                    "Only if {peer} {} off for longer: `failover takeover {name}` here.",
                    if silent.len() > 1 { "are" } else { "is" }
                ),
                Some(record) => format!(
                    "{here} lacks writes that were acknowledged since (by {record}), and can serve when it is in sync again."
                ),
            };
            (
                format!("and {}", does_not_answer(&silent)),
                format!(
                    "Run `failover status {name}` on {peer}, or look whether {peer} and the replication link are up. {last}"
                ),
            )
        };
        let next = match self.at_work() {
            Some(at_work) => at_work,
            None => next,
        };
        let mut verdict = verdict(
            "cannot-tell",
            exit::CANNOT_TELL,
            format!(
                "CANNOT TELL whether {name} is served. {here} does not serve it, {link}; whether {one} serves it is not known.{record} {next}"
            ),
        );
        self.unfinished(&mut verdict.degraded);
        verdict
    }

    fn nobody(&self, why: &str, next: &str) -> Verdict {
        verdict(
            "nobody-serves",
            exit::NOBODY_SERVES,
            format!("NOBODY SERVES {}. {why} {next}", self.name),
        )
    }

    /// How this node, which is Primary, can start to serve.
    fn go_on_here(&self, drbd: &Drbd) -> String {
        let (name, here) = (self.name, self.here);
        if let Some(at_work) = self.at_work() {
            return at_work;
        }
        if let Some(open) = self.open() {
            return format!("{} on {here}.", sentence(&interrupted(open, name)));
        }
        if self.owner() == Some(here) {
            return format!("Run `failover start {name}` on {here}.");
        }
        let alone = if drbd.connected() {
            String::new()
        } else {
            let silent = self.silent(drbd);
            let (silent, one) = (does_not_answer(&silent), one_of(&silent));
            format!(" {silent}; whether {one} serves is not known.")
        };
        let owner = self.owner().or(self.others.first().copied());
        let peer = owner.unwrap_or_default();
        format!(
            "{peer} is the owner by this node's record, so something else promoted {here}.{alone} Make {here} Secondary with the tool that promoted it, then run `failover start {name}` on {peer}."
        )
    }

    fn at_work(&self) -> Option<String> {
        let working = self.working?;
        // Another process is working: the interrupted operation is not
        // finished.
        if self.open().is_some() {
            return None;
        }
        Some(format!(
            "`failover {}` is at work here (process {}): look again when it has ended.",
            working.command, working.pid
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

    /// Adds problems of the copies of the data, and of the nodes that only
    /// vote.
    fn copies(&self, drbd: &Drbd, degraded: &mut Vec<String>) {
        let (name, here) = (self.name, self.here);
        let left = drbd.copies().filter(|(_, p)| p.connected()).count();
        for (peer, facts) in drbd.peers.iter().filter(|(_, p)| !p.connected()) {
            let writes = match left {
                _ if facts.diskless => ": it only votes, and has no vote now".to_owned(),
                _ if drbd.role != Role::Primary => String::new(),
                _ if drbd.suspended.is_some() => ": new writes wait".to_owned(),
                0 => format!(": new writes are on {here} alone"),
                _ => ": new writes are not on it".to_owned(),
            };
            if facts.given_up() {
                degraded.push(format!(
                    "the connection to {peer} was given up (StandAlone){writes}. Look at `failover status {name}` on {peer}; if only one of the two has written, `failover up {name}` connects them"
                ));
            } else {
                degraded.push(format!("{peer} is not connected{writes}"));
            }
        }
        for (number, volume) in &drbd.volumes {
            let of = if drbd.volumes.len() > 1 {
                format!("volume {number}: ")
            } else {
                String::new()
            };
            let copies = || {
                let connected = drbd.copies().filter(|(_, p)| p.connected());
                connected.filter_map(|(n, p)| Some((n, p.volumes.get(number)?)))
            };
            // This describes both disks sufficiently.
            let resync = copies().any(|(_, v)| v.replication == Replication::SyncTarget);
            if volume.disk != Disk::UpToDate && !resync && self.resource.has_data(here) {
                degraded.push(format!("{of}the disk of {here} is {}", volume.disk));
            }
            for (peer, copy) in copies() {
                let left = match copy.out_of_sync_kib {
                    Some(kib) => format!(", {kib} KiB left"),
                    None => String::new(),
                };
                match copy.replication {
                    // It has all data: DRBD only waits for the peer's report.
                    Replication::SyncSource if copy.has_all() => continue,
                    Replication::SyncSource => {
                        degraded.push(format!("{of}a resync from {here} to {peer} runs{left}"));
                        continue;
                    }
                    Replication::SyncTarget => {
                        degraded.push(format!("{of}a resync from {peer} to {here} runs{left}"));
                        continue;
                    }
                    _ => {}
                }
                if copy.disk != Disk::UpToDate {
                    degraded.push(format!("{of}the disk of {peer} is {}", copy.disk));
                } else if let Some(kib) = copy.out_of_sync_kib.filter(|kib| *kib > 0)
                    && volume.disk == Disk::UpToDate
                    && drbd.unconfirmed_by(peer).is_none()
                {
                    let copies = if self.others.len() > 1 {
                        format!("the copies of {here} and {peer}")
                    } else {
                        "the two copies".to_owned()
                    };
                    degraded.push(format!(
                        "{of}{kib} KiB differ between {copies}, and no resync runs: find out which copy is right, then run `failover resync {name} --accept \"who: why\"` on the node with the wrong one"
                    ));
                }
            }
        }
    }

    fn store(&self, degraded: &mut Vec<String>) {
        if let Some(store) = &self.facts.mount.store {
            let at = self.resource.mount.display();
            if store.read_only {
                degraded.push(format!(
                    "{at} is mounted READ-ONLY, perhaps after I/O errors; the kernel log says why"
                ));
            }
            if !store.device_errors.is_empty() {
                degraded.push(format!(
                    "the device of {at} has had errors: {} (`btrfs device stats --reset` sets the counters back)",
                    store.device_errors.join(", ")
                ));
            }
        }
    }

    fn unfinished(&self, degraded: &mut Vec<String>) {
        if let Some(open) = self.open() {
            degraded.push(interrupted(open, self.name));
        }
    }
}

fn serves(word: &'static str, says: String, degraded: Vec<String>) -> Verdict {
    let (exit, end) = if degraded.is_empty() {
        (exit::DONE, ".")
    } else {
        (exit::DEGRADED, ", DEGRADED.")
    };
    Verdict {
        word: word.into(),
        exit,
        says: says + end,
        degraded,
    }
}

/// The same text with a capital letter at the beginning.
fn sentence(text: &str) -> String {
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
