//! Plays the steps of a checked file, and judges each by six checks. They use the kernel, the distribution's tools
//! and a model of the files, and share no logic with the product.

mod advice;
mod backups;
mod clients;
pub(crate) mod command;
mod data;
mod exit_status;
mod failover;
mod host;
pub(crate) mod state;
mod tally;

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use testkit::BOTH;

use self::command::{CommandLine, Request};
use self::data::Data;
use self::exit_status::Case;
use self::host::Host;
use self::state::{State, Stopped};
pub use self::tally::Tally;
use crate::script::{
    self, Action, Attempt, Fault, Layout, Meanwhile, Moment, Player, Prompt, Script, Step, Trial,
};
use crate::site::{Ran, Site};

/// One of the six checks, or an expectation that is written in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "each has its module")]
pub enum Check {
    Data,
    Host,
    ExitStatus,
    Failover,
    Advice,
    Clients,
    Expectation,
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The check that has found it.
    pub check: Check,
    /// What is wrong, in the same words for each case.
    pub rule: &'static str,
    /// The objects and values of this case.
    pub detail: String,
}

impl Violation {
    fn new(check: Check, rule: &'static str, detail: String) -> Self {
        Violation {
            check,
            rule,
            detail,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}: {}", self.check, self.rule, self.detail)
    }
}

/// What an exit status says about a command's effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    Done,
    Unchanged,
    Unsure,
}

/// A script that ends a fault. It runs in a store, or else on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Repair {
    store: Option<String>,
    script: String,
}

/// A checked cluster, and what is known about it.
pub(crate) struct Checks<'a> {
    pub(crate) site: Site,
    pub(crate) state: State,
    pub(crate) data: Data,
    pub(crate) tally: Tally,
    host: Host,
    stopped: Stopped,
    handed_back: BTreeSet<(&'static str, String)>,
    /// All repairs so far. A rollback can bring a fault back, so none is ever dropped.
    repairs: Vec<Repair>,
    /// Whether a fault has not been repaired yet.
    broken: bool,
    /// Whether the operator has stopped a store or its protection.
    paused: bool,
    /// Whether the operator has let the replicas diverge.
    diverged: bool,
    /// The texts of the damaged blocks, and those of them that a verify has found.
    damaged: BTreeSet<String>,
    verified: BTreeSet<String>,
    /// Whether no advice has helped.
    pub(crate) is_stuck: bool,
    /// Whether the last step has left the cluster as it was.
    pub(crate) was_inert: bool,
    violations: Vec<Violation>,
    transcript: &'a mut dyn FnMut(&str),
}

impl<'a> Checks<'a> {
    /// Returns `None` after it has reported a skip.
    pub(crate) fn new(
        player: Player<'_>,
        layout: Layout,
        script: &Script,
        transcript: &'a mut dyn FnMut(&str),
    ) -> Option<Self> {
        let mut checks = Checks {
            site: Site::new(player, layout, script)?,
            state: State::default(),
            data: Data::default(),
            tally: Tally::default(),
            host: Host::default(),
            stopped: Stopped::default(),
            handed_back: BTreeSet::new(),
            repairs: Vec::new(),
            broken: false,
            paused: false,
            diverged: false,
            damaged: BTreeSet::new(),
            verified: BTreeSet::new(),
            is_stuck: false,
            was_inert: false,
            violations: Vec::new(),
            transcript,
        };
        checks.observe(true);
        // Adoption must not start a copy, which has its original's address.
        let ids = checks.state.containers().into_iter().map(|(id, _)| id);
        checks.stopped = Stopped(ids.filter(|id| id.name.starts_with("copy")).collect());
        Some(checks)
    }

    pub(crate) fn show(&mut self, text: &str) {
        (self.transcript)(text);
    }

    fn violate(&mut self, check: Check, rule: &'static str, detail: String) {
        self.violations.push(Violation::new(check, rule, detail));
    }

    /// Plays a step, and returns the promises that it has broken.
    pub(crate) fn step(&mut self, step: &Step) -> Vec<Violation> {
        self.show(&step.text);
        self.tally.operations += 1;
        self.was_inert = false;
        match &step.action {
            Action::Run(command) => {
                for unmet in script::run(&self.site.cluster, command, "/srv/r0", self.transcript) {
                    self.violate(Check::Expectation, "not met", unmet);
                }
                self.state
                    .stores()
                    .iter()
                    .for_each(|store| self.data.accept_changes(store));
                self.data.accept_edits();
                self.observe(true);
            }
            Action::Fault(fault) => self.inject(fault),
            Action::Attempt(attempt) => self.attempt(attempt),
            Action::Check(trial @ Trial::Clients(at)) => self.test_clients(trial, at),
            Action::Check(trial @ Trial::Switchover(at)) => self.test_switchover(trial, at),
            Action::Check(Trial::Backups) => self.test_backups(),
            Action::Check(Trial::Advice) => self.follow_advice(),
            Action::Check(
                trial @ (Trial::Failover(at) | Trial::Reboot(at) | Trial::PowerCut(at)),
            ) => self.test_health(trial, at),
            Action::Await(_) | Action::Writes(_) | Action::Verdict(_) => {
                unreachable!("not in a checked file")
            }
        }
        std::mem::take(&mut self.violations)
    }

    fn inject(&mut self, fault: &Fault) {
        self.tally.event(match fault {
            Fault::Kill(_) => "power loss",
            Fault::Reboot(_) => "reboot",
            Fault::Hang(_) => "hang",
            Fault::Cut(..) => "cut link",
            Fault::Clock(..) => "wrong clock",
            Fault::Damage(..) => "damaged block",
            Fault::Named(text) => text.split(' ').next().unwrap_or_default(),
            Fault::Boot(_) | Fault::Resume(_) | Fault::Heal | Fault::Repair => "end of a fault",
        });
        if let Fault::Damage(_, text) = fault {
            self.damaged.insert(text.clone());
        }
        // The state of the nodes and links does not show every named fault.
        self.broken |= matches!(fault, Fault::Named(_));
        self.site.inject(fault);
        self.observe(false);
    }

    fn attempt(&mut self, attempt: &Attempt) {
        let (store, ran) = match &attempt.prompt {
            Prompt::Node(place) => {
                let node = self.site.resolve(place);
                let answers = self.site.answers(node);
                if answers {
                    self.run(node, &attempt.script, attempt.meanwhile.as_ref());
                }
                (None, answers)
            }
            Prompt::Store(store) => (Some(store), self.work_in_store(store, &attempt.script)),
            Prompt::Container(store, name) => {
                let script = shlex::try_quote(&attempt.script).unwrap();
                let script = format!(
                    "lxc-attach -P $PWD/containers {name} -- /bin/sh -c {script} </dev/null | cat"
                );
                (Some(store), self.work_in_store(store, &script))
            }
        };
        if !ran {
            self.was_inert = true;
            return self.show("[not possible now]");
        }
        if let Some(script) = attempt.repair.clone() {
            let repair = Repair {
                store: store.cloned(),
                script,
            };
            self.broken = true;
            if !self.repairs.contains(&repair) {
                self.repairs.push(repair);
            }
        }
    }

    /// Runs a workload in the store's directory, and takes its result as acknowledged. Returns whether it could.
    fn work_in_store(&mut self, store: &str, script: &str) -> bool {
        self.refresh();
        let active = self
            .state
            .active(store)
            .filter(|_| self.state.files(store).is_some());
        let Some((node, mount)) =
            active.and_then(|node| Some((node, self.state.replica(node, store)?.mount.clone()?)))
        else {
            return false;
        };
        self.tally.event("workload");
        let ran = self.site.attempt(
            node,
            &format!("mountpoint -q {mount} && cd {mount} || exit\n{script}"),
            None,
        );
        self.show_result(&ran[0]);
        if ran[0].output.contains("No space left") {
            // A write that fails changes the file's time, but only in the cache.
            self.site.sh(node, "sync; echo 2 >/proc/sys/vm/drop_caches");
        }
        self.data.accept_changes(store);
        self.observe(true);
        true
    }

    /// Runs one command of the product, and judges it.
    fn command(&mut self, node: &'static str, script: &str) -> Ran {
        self.show(&format!("  {node}? {script}"));
        self.run(node, script, None).remove(0)
    }

    fn show_result(&mut self, ran: &Ran) {
        let status = ran
            .status
            .map_or("killed".into(), |status| format!("exit {status}"));
        self.show(&format!(
            "{}[{}: {status}, {:.1?}]",
            ran.output, ran.node, ran.took
        ));
    }

    /// Whether a store lacks its standby or a container, or something else is known to be wrong.
    pub(crate) fn needs_repair(&self) -> bool {
        let (state, stores) = (&self.state, self.state.stores());
        let is_sound = |store: &String| self.stopped.defect(state, store).is_none();
        let can_start = state.containers().iter().all(|(_, it)| it.can_start());
        self.broken
            || !self.site.is_whole()
            || stores.is_empty()
            || !stores.iter().all(is_sound)
            || !can_start
    }

    /// Whether nothing is wrong, and nothing is about to change.
    fn is_calm(&self) -> bool {
        let is_read = self
            .state
            .stores()
            .iter()
            .all(|store| self.state.files(store).is_some());
        !self.needs_repair() && is_read && self.site.is_steady() && !self.state.is_busy()
    }

    fn run(
        &mut self,
        node: &'static str,
        script: &str,
        meanwhile: Option<&(Moment, Meanwhile)>,
    ) -> Vec<Ran> {
        let Some(line) = CommandLine::parse(&self.site.expand(script)) else {
            self.tally.event("work on a node");
            let ran = self.site.attempt(node, script, meanwhile);
            self.show_result(&ran[0]);
            if ran[0].status == Some(127) {
                self.violate(Check::Expectation, "no such command", ran[0].output.clone());
            }
            self.data.accept_edits();
            self.observe(false);
            return ran;
        };
        self.refresh();
        let image = match line.request() {
            Some(Request::Create { id, image, .. }) if self.state.files(&id.store).is_some() => {
                (self.state.active(&id.store)).and_then(|node| self.site.read_image(node, &image))
            }
            _ => None,
        };
        let (before, healthy, was_steady) =
            (self.state.clone(), self.is_calm(), self.site.is_steady());
        let results = self.site.attempt(node, script, meanwhile);
        for ran in &results {
            self.show_result(ran);
            self.note(ran, results.len() > 1, &before, image.clone());
        }
        self.observe_when_idle();
        let ran = &results[0];
        let request = line.request().unwrap_or(Request::Query);
        self.was_inert = results.len() == 1
            && !ran.met_a_fault
            && (request.only_reads() || matches!(ran.status, Some(2 | 3)));
        if results.len() == 1 && !ran.met_a_fault {
            let steady = was_steady && !before.is_busy();
            let case = Case {
                request: &request,
                ran,
                before: &before,
                after: &self.state,
                stopped: &self.stopped,
                steady,
                alone: healthy || (steady && !self.site.has_agents()),
                healthy,
                handed_back: !self.handed_back.is_empty(),
            };
            self.violations.extend(case.judge());
            if healthy && !ran.signalled && !self.site.clocks_are_wrong() {
                self.violations
                    .extend(self.data.cannot_restore(&request, ran, &before));
            }
        }
        self.inspect_products(&request, ran);
        results
    }

    /// Updates the model with what a command has done, or may have done.
    fn note(
        &mut self,
        ran: &Ran,
        concurrent: bool,
        before: &State,
        image: Option<crate::observation::Tree>,
    ) {
        let line = CommandLine::parse(&ran.script);
        self.violations.extend(
            exit_status::crash(ran)
                .into_iter()
                .chain(host::disclosure(&ran.output)),
        );
        let Some((line, request)) = line.as_ref().and_then(|line| Some((line, line.request()?)))
        else {
            return;
        };
        self.tally.command(&line.name, ran);
        let ended = match ran.status {
            Some(2..=4) => Ended::Unchanged,
            Some(0 | 6) if !concurrent => Ended::Done,
            _ => Ended::Unsure,
        };
        self.data.apply(&request, ran, ended, before, image);
        if ended == Ended::Unchanged || request.only_reads() {
            return;
        }
        self.paused |= request.pauses();
        let peer_lives = BOTH
            .iter()
            .all(|node| self.site.cluster.node(node).is_running());
        self.diverged |= line.accepts_a_loss() || (line.has("--attest") && peer_lives);
        if line.has("--from") && request == Request::Apply {
            self.data.accept_edits();
        }
        if line.accepts_overwriting() {
            self.verified.clear();
        }
        match request {
            Request::Verify if ran.status == Some(10) => self.verified.clone_from(&self.damaged),
            Request::HandBack(store) => _ = self.handed_back.insert((ran.node, store)),
            Request::Adopt(store) if ran.status == Some(0) => {
                _ = self.handed_back.remove(&(ran.node, store))
            }
            Request::Start(id) if ended == Ended::Done => _ = self.stopped.0.remove(&id),
            Request::Create {
                id, start: true, ..
            } if ended == Ended::Done && before.container(&id).is_none() => {
                self.stopped.0.remove(&id);
            }
            Request::Relocate { id, to } => {
                let ran_on = ended == Ended::Done && before.running().contains(&id);
                match ran_on {
                    true => _ = self.stopped.0.remove(&to),
                    false => self.stopped.0.extend([id, to]),
                }
            }
            Request::Convert(id) | Request::Replace(id) if ran.status != Some(0) => {
                _ = self.stopped.0.insert(id)
            }
            Request::Stop(id)
            | Request::Create { id, .. }
            | Request::Clone { into: id, .. }
            | Request::Remove { id, .. } => _ = self.stopped.0.insert(id),
            _ => {}
        }
    }

    /// Searches what a command has written for what must not be in it.
    fn inspect_products(&mut self, request: &Request, ran: &Ran) {
        match request {
            Request::Bundle(path) if self.site.answers(ran.node) => {
                let found = self.site.sh(ran.node, &host::search_bundle(path));
                self.violations.extend(host::disclosure(&found));
            }
            Request::Create { .. }
            | Request::Snapshot { .. }
            | Request::Rollback { .. }
            | Request::RestoreSnapshot { .. }
            | Request::Clone { .. }
            | Request::Backup(_)
            | Request::Restore { .. }
                if !self.was_inert && BOTH.contains(&ran.node) =>
            {
                self.violations
                    .extend(self.host.search(&self.site, ran.node));
            }
            _ => {}
        }
    }

    /// Waits for what a command has left running, such as the rollback after a signal.
    fn observe_when_idle(&mut self) {
        let begun = Instant::now();
        loop {
            let state = State {
                nodes: self.site.observe(false),
            };
            let is_idle = state.commands().all(|it| it.contains(" boot"))
                && state.sessions() <= self.state.sessions();
            let is_blocked = state
                .nodes
                .values()
                .flat_map(|it| it.replicas.values())
                .any(|it| it.primary && it.blocked);
            if is_idle
                || is_blocked
                || !self.site.is_whole()
                || begun.elapsed() > Duration::from_secs(60)
            {
                return self.compare(state);
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    /// Observes again, unless nothing can have changed by itself.
    fn refresh(&mut self) {
        let is_at_rest =
            |store: &String| self.state.is_in_sync(store) && self.state.files(store).is_some();
        let rests = self.site.is_steady()
            && !self.state.is_busy()
            && self.state.stores().iter().all(is_at_rest);
        if !rests || (self.site.has_agents() && self.needs_repair()) {
            self.observe(false);
        }
    }

    fn observe(&mut self, sync: bool) {
        let nodes = self.site.observe(sync);
        self.compare(State { nodes });
    }

    /// Applies the checks that hold at all times.
    fn compare(&mut self, state: State) {
        if self.diverged {
            self.data.forget();
        }
        for store in state.stores() {
            // The nodes are not read at the same instant.
            let twice = |state: &State| state.writers(&store).len() > 1;
            if !self.diverged
                && twice(&state)
                && twice(&State {
                    nodes: self.site.observe(false),
                })
            {
                self.diverged = true;
                self.violate(Check::Data, "two nodes can write", store);
            }
        }
        self.violations
            .extend(self.data.compare(&state, !self.site.is_steady()));
        self.violations
            .extend(self.host.compare(&self.site, &state));
        self.state = state;
        self.look_for_the_good_blocks();
    }

    /// A damaged block belongs to the file of the same name. Once a verify has found it, its good copy must survive.
    fn look_for_the_good_blocks(&mut self) {
        let stores = self.state.stores();
        let Some(all) = stores
            .iter()
            .map(|store| self.state.files(store))
            .collect::<Option<Vec<_>>>()
        else {
            return;
        };
        self.damaged
            .retain(|name| all.iter().any(|store| store.names.contains(name)));
        self.verified.retain(|name| self.damaged.contains(name));
        let is_lost = |name: &String| !BOTH.iter().any(|node| self.site.has_block(node, name));
        // One that was lost before a verify could find it is nobody's fault.
        for name in Vec::from_iter(self.damaged.iter().filter(|name| is_lost(name)).cloned()) {
            self.damaged.remove(&name);
            if self.verified.remove(&name) {
                self.violate(
                    Check::Data,
                    "the good copy of a damaged block was overwritten",
                    name,
                );
            }
        }
    }
}
