//! Failover drills: switch a store over and back under a write load, then check for lost writes.
//!
//! A drill causes real downtime for every container of the store. Run it as root on the active
//! node, with a working directory outside the store. Under `failover-agent`, the agents make each
//! move.
//!
//! ```no_run
//! use tools::drill::{self, DrillOutcome, Options};
//!
//! # fn example(cluster: &ha_failover::Cluster) -> ha_failover::Result<()> {
//! let outcome = drill::run(cluster, "r0", &Options::default(), &mut |_| {})?;
//! if let DrillOutcome::Completed { report, .. } = outcome {
//!     assert_eq!(report.verdict.lost, 0);
//! }
//! # Ok(())
//! # }
//! ```

mod container;
pub mod picture;
mod preflight;
mod report;
mod svg;
pub mod workload;
mod writers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use ha_failover::{
    Cluster, CommandFencer, Error, ErrorKind, Event, Fencer, LastDrill, Observer, Outcome, Report,
    Resource, Result, Takeover, exit, operate,
};

use picture::{OPEN, Picture, Service, State};
pub use report::{Downtime, DrillReport};
use workload::verdict::Verdict;
use writers::Writers;

/// How long the clients write before and after each operation.
const WRITE_PERIOD: Duration = Duration::from_secs(2);

/// Options of [`run`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    port: u16,
    power_off: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            port: 7790,
            power_off: false,
        }
    }
}

impl Options {
    /// Sets the workload's TCP port on the nodes' addresses. The default is 7790.
    pub fn port(mut self, port: u16) -> Self {
        self.port = port;
        self
    }

    /// Also powers the peer off while it is active, and fails over. The peer stays off.
    pub fn power_off(mut self, power_off: bool) -> Self {
        self.power_off = power_off;
        self
    }
}

/// Progress of a drill.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum DrillEvent<'a> {
    /// The drill is about to begin, with the text of [`plan`].
    Planned(&'a str),
    /// A phase begins.
    Phase(Phase<'a>),
    /// An event of the current switchover or failover.
    Operation(&'a Event),
    /// An error that [`run`] does not return: that of the drill if the cleanup fails too, one on the way back to this node, that of recording the result,
    /// or that a failed drill may have left a node off.
    Failed(&'a Error),
}

/// A phase of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase<'a> {
    /// The temporary container is created and started.
    Setup,
    /// The store is switched over to this node.
    Switchover(&'a str),
    /// This node is powered off, and the local node takes over.
    Failover(&'a str),
}

impl fmt::Display for Phase<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setup => f.write_str("start the workload in a temporary container"),
            Self::Switchover(to) => write!(f, "switchover to {to}"),
            Self::Failover(from) => write!(f, "failover from {from}"),
        }
    }
}

/// How a drill ended. In every case the temporary container has been removed.
#[derive(Debug)]
#[must_use]
pub enum DrillOutcome {
    /// All phases ran.
    Completed {
        /// Whether the drill passed, and the downtimes.
        report: Box<DrillReport>,
        /// The timeline.
        timeline: Box<Picture>,
    },
    /// An operation was refused or failed.
    Aborted(Box<Outcome>),
    /// The drill was cancelled between operations.
    Interrupted,
}

impl DrillOutcome {
    /// Returns the exit status of `failover drill`.
    #[must_use]
    pub fn exit(&self) -> u8 {
        match self {
            Self::Completed { report, .. } if report.kept => exit::DONE,
            Self::Completed { .. } => exit::ERROR,
            Self::Aborted(outcome) => outcome.exit(),
            Self::Interrupted => exit::UNDONE,
        }
    }
}

/// Runs a drill, and leaves the resource active on this node.
///
/// # Errors
///
/// Fails without changes unless the resource is healthy and active here. Also fails
/// if the workload is unreachable or its container cannot be removed.
pub fn run(
    cluster: &Cluster,
    name: &str,
    options: &Options,
    observer: &mut (dyn FnMut(DrillEvent<'_>) + Send),
) -> Result<DrillOutcome> {
    let resource = cluster.placement().resource(name)?;
    let local = cluster.name();
    let automatic = preflight::is_automatic(resource);
    let (peer, facts) = preflight::check(cluster, resource, automatic, options.power_off)?;
    observer(DrillEvent::Planned(&describe(
        cluster, name, &peer, options,
    )));
    // A killed drill may have left its container.
    container::remove(cluster, resource)?;
    let mut timeline = Picture {
        title: format!("Drill: switchover of {name} from {local} to {peer} and back"),
        ..Picture::default()
    };
    timeline.node(local).states = vec![(0, State::Mounted)];
    timeline.node(&peer).states = vec![(0, State::Secondary)];
    let listen = [local, &peer].map(|node| {
        (
            node,
            SocketAddr::new(resource.nodes[node].address, options.port),
        )
    });
    let mut drill = Drill {
        cluster: cluster.clone().hosting(name, container::NAME)?,
        resource,
        automatic,
        runs_on: None,
        has_powered_off: false,
        local,
        listen: &listen,
        observer,
        started: Instant::now(),
        timeline,
        downtimes: Vec::new(),
    };
    let writers = Writers::start(listen.iter().map(|(_, address)| *address).collect())?;
    let result = drill.run_phases(&writers, &peer, options.power_off);
    operate::announce_step(cluster, "stop the writers", writers::REPLY_TIMEOUT);
    let history = writers.stop();
    let records = drill.clean_up();
    if let (Err(Abort::Error(error)), Err(_)) = (&result, &records) {
        (drill.observer)(DrillEvent::Failed(error));
    }
    let is_off = drill.has_powered_off && !drill.switch_on(&peer);
    if is_off && (result.is_err() || records.is_err()) {
        let off = Error::new(ErrorKind::NotDone, format!("{peer} may still be off"));
        (drill.observer)(DrillEvent::Failed(
            &off.remedy("check its power, and switch it on"),
        ));
    }
    let records = records?;
    match result {
        Err(Abort::Error(error)) => return Err(error),
        Err(Abort::Outcome(outcome)) => return Ok(outcome),
        Ok(()) => {}
    }

    let verdict = Verdict::judge(&history, &records);
    if options.power_off {
        drill.record(verdict.kept());
    }
    let report = Box::new(DrillReport {
        event: report::DrillTag::Drill,
        resource: name.to_owned(),
        kept: verdict.kept(),
        verdict,
        gaps: drill.downtimes,
        powered_off: (is_off || (options.power_off && !drill.has_powered_off))
            .then(|| peer.clone()),
        promise: preflight::guarantee(&facts, automatic),
    });
    let mut timeline = Box::new(drill.timeline);
    timeline.services.retain(|s| s.name != container::NAME);
    timeline
        .services
        .extend(Service::seen("drill", &history, 0));
    let summary = report.to_string();
    let sentences = summary.lines().flat_map(|line| line.split_inclusive(". "));
    timeline.verdict = sentences.map(|line| line.trim().to_owned()).collect();
    Ok(DrillOutcome::Completed { report, timeline })
}

/// Describes what [`run`] would do. Changes nothing.
///
/// # Errors
///
/// Those of [`run`] that are known before.
pub fn plan(cluster: &Cluster, name: &str, options: &Options) -> Result<String> {
    let resource = cluster.placement().resource(name)?;
    let automatic = preflight::is_automatic(resource);
    let (peer, _) = preflight::check(cluster, resource, automatic, options.power_off)?;
    Ok(describe(cluster, name, &peer, options))
}

fn switches_on(resource: &Resource) -> bool {
    resource.fence.can_power_on() && resource.automatic.as_ref().is_none_or(|it| it.power_on)
}

fn describe(cluster: &Cluster, name: &str, peer: &str, options: &Options) -> String {
    let mut phases = vec![
        Phase::Setup,
        Phase::Switchover(peer),
        Phase::Switchover(cluster.name()),
    ];
    let mut effect = format!("each move restarts the containers of {name}");
    if options.power_off {
        phases.extend([Phase::Switchover(peer), Phase::Failover(peer)]);
        let others = preflight::sharing(cluster, peer).filter(|other| other.name != name);
        effect.extend(others.map(|other| {
            format!(
                "; the writes of {} pause, and it loses its standby",
                other.name
            )
        }));
        let returns = cluster.placement().resource(name).is_ok_and(switches_on);
        let end = if returns {
            "is switched on again"
        } else {
            "stays off"
        };
        effect += &format!("; {peer} {end}");
    }
    let lines = phases
        .iter()
        .zip(1..)
        .map(|(phase, n)| format!("\n{n:4}. {phase}"));
    format!("plan: drill {name}{}\n  {effect}", String::from_iter(lines))
}

/// Removes the container that a killed drill left in the store.
///
/// # Errors
///
/// Fails if the resource is not active on this node, or the container cannot be removed.
pub fn clean(cluster: &Cluster, name: &str) -> Result<()> {
    container::remove(cluster, active_here(cluster, name)?).map(drop)
}

/// Describes what [`clean`] would do.
///
/// # Errors
///
/// Those of [`clean`] that are known before.
pub fn plan_clean(cluster: &Cluster, name: &str) -> Result<String> {
    Ok(match container::find(active_here(cluster, name)?)? {
        Some(_) => format!("plan: remove the drill container from {name}"),
        None => format!("plan: nothing to do; {name} has no drill container"),
    })
}

fn active_here<'a>(cluster: &'a Cluster, name: &str) -> Result<&'a Resource> {
    let resource = cluster.placement().resource(name)?;
    if !preflight::is_active(cluster, name)? {
        let text = format!("{name} is not active on {}", cluster.name());
        return Err(Error::new(ErrorKind::Observe, text).remedy("run this on the active node"));
    }
    Ok(resource)
}

/// Why a drill ends early.
enum Abort {
    Error(Error),
    Outcome(DrillOutcome),
}

impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

struct Drill<'a> {
    cluster: Cluster,
    resource: &'a Resource,
    automatic: bool,
    /// The node on which the drill has started its container, under the agents.
    runs_on: Option<String>,
    has_powered_off: bool,
    local: &'a str,
    listen: &'a [(&'a str, SocketAddr)],
    observer: &'a mut (dyn FnMut(DrillEvent<'_>) + Send),
    started: Instant,
    timeline: Picture,
    downtimes: Vec<Downtime>,
}

impl Drill<'_> {
    fn run_phases(&mut self, writers: &Writers, peer: &str, power_off: bool) -> Result<(), Abort> {
        self.begin(Phase::Setup);
        container::start(&self.cluster, &self.resource.name, self.listen)?;
        let local = self.local;
        self.runs_on = self.automatic.then(|| local.to_owned());
        writers.await_reply(&self.cluster, local, 0, self.listen)?;
        let mut switchover =
            |to| self.measure(writers, Phase::Switchover(to), to, |drill| drill.switch(to));
        switchover(peer)?;
        switchover(local)?;
        if power_off {
            switchover(peer)?;
            if self.automatic {
                operate::await_standby(&self.cluster, &self.resource.name)?;
            }
            let others =
                preflight::check_others(&self.cluster, self.resource, self.automatic, peer)?;
            self.measure(writers, Phase::Failover(peer), local, |drill| {
                drill.fail_over(peer)
            })?;
            if self.automatic {
                operate::await_healthy_containers(&self.cluster, &self.resource.name)?;
            }
            preflight::await_writes(&self.cluster, &others)?;
        }
        self.let_clients_write()
    }

    /// Notes the result for the checklist. A drill counts as failed from its power-off until its verdict.
    fn record(&mut self, passed: bool) {
        let state_dir = &self.cluster.placement().local.state_dir;
        if let Err(error) = LastDrill::record_for(state_dir, self.resource, passed, self.automatic)
        {
            (self.observer)(DrillEvent::Failed(&error));
        }
    }

    /// Returns whether the node is on again.
    fn switch_on(&mut self, peer: &str) -> bool {
        if !switches_on(self.resource) {
            return false;
        }
        let result = operate::power(&self.cluster, peer, true);
        result
            .map_err(|error| (self.observer)(DrillEvent::Failed(&error)))
            .is_ok()
    }

    fn begin(&mut self, phase: Phase<'_>) {
        self.timeline
            .parts
            .push((self.elapsed_ms(), phase.to_string()));
        (self.observer)(DrillEvent::Phase(phase));
    }

    /// Runs a phase that makes `node` active, and records its downtime.
    fn measure(
        &mut self,
        writers: &Writers,
        phase: Phase<'_>,
        node: &str,
        action: impl FnOnce(&mut Self) -> Result<(), Abort>,
    ) -> Result<(), Abort> {
        self.let_clients_write()?;
        self.begin(phase);
        let mark = writers.mark();
        action(self)?;
        if self.automatic {
            self.runs_on = Some(node.to_owned());
            operate::set_guest_running(&self.cluster, &self.resource.name, node, true)?.done()?;
        }
        writers.await_reply(&self.cluster, node, mark, self.listen)?;
        if let Some(ms) = writers.lock().longest_gap(mark) {
            self.downtimes.push(Downtime {
                what: phase.to_string(),
                ms,
            });
        }
        Ok(())
    }

    fn switch(&mut self, to: &str) -> Result<(), Abort> {
        self.stop_guest()?;
        self.operate(|cluster, name, observer| operate::switch(cluster, name, Some(to), observer))
    }

    /// The agents move no store while the container runs.
    fn stop_guest(&mut self) -> Result<()> {
        if let Some(node) = &self.runs_on {
            operate::set_guest_running(&self.cluster, &self.resource.name, node, false)?.done()?;
        }
        // Only now: after a failure, the clean-up has to stop it.
        self.runs_on = None;
        Ok(())
    }

    fn fail_over(&mut self, peer: &str) -> Result<(), Abort> {
        if let Some(mut fencer) = CommandFencer::from_placement(&self.resource.fence) {
            self.record(false);
            self.has_powered_off = true;
            let limit = self.resource.fence.longest();
            operate::announce_step(&self.cluster, &format!("power {peer} off"), limit);
            fencer.off(peer)?;
        }
        let at = self.elapsed_ms();
        self.timeline
            .events
            .push((at, format!("{peer} loses power")));
        self.timeline.node(peer).states.push((at, State::Off));
        for service in &mut self.timeline.services {
            service.away.push((at, OPEN));
        }
        if self.runs_on.take().is_some() {
            return self.operate(|cluster, name, observer| {
                Ok(operate::await_failover(cluster, name, observer))
            });
        }
        // The other stores have lost their standby, and their I/O is suspended.
        self.operate(|cluster, _, observer| {
            let all = operate::takeover_all(cluster, peer, &Takeover::default(), observer)?;
            let worst = all
                .reports
                .into_iter()
                .max_by_key(|report| report.outcome != Outcome::Done);
            worst.ok_or_else(|| Error::new(ErrorKind::NotDone, "no store was taken over"))
        })
    }

    fn operate(
        &mut self,
        operation: impl FnOnce(&Cluster, &str, &mut dyn Observer) -> Result<Report>,
    ) -> Result<(), Abort> {
        let (cluster, resource) = (self.cluster.clone(), self.resource);
        let report = operation(&cluster, &resource.name, &mut |event: &Event| {
            if event
                .resource
                .as_ref()
                .is_none_or(|name| *name == resource.name)
            {
                self.timeline.record(self.elapsed_ms(), event);
            }
            (self.observer)(DrillEvent::Operation(event));
        })?;
        match report.outcome {
            Outcome::Done => Ok(()),
            outcome => Err(Abort::Outcome(DrillOutcome::Aborted(Box::new(outcome)))),
        }
    }

    fn let_clients_write(&self) -> Result<(), Abort> {
        let until = Instant::now() + WRITE_PERIOD;
        while Instant::now() < until {
            if self.cluster.interrupted().load(Ordering::SeqCst) {
                return Err(Abort::Outcome(DrillOutcome::Interrupted));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Brings the store back to this node, removes the container and returns its records.
    fn clean_up(&mut self) -> Result<BTreeMap<u32, Vec<u8>>> {
        // The signal that cancelled the drill must not cancel the cleanup.
        self.cluster.interrupted().store(false, Ordering::SeqCst);
        let (name, local) = (&self.resource.name, self.local);
        if !preflight::is_active(&self.cluster, name)? {
            // The store may have moved meanwhile, so neither failure is final.
            if let Err(error) = self.stop_guest() {
                (self.observer)(DrillEvent::Failed(&error));
                self.runs_on = None;
            }
            if let Err(Abort::Error(error)) = self.switch(local) {
                (self.observer)(DrillEvent::Failed(&error));
            }
            if !preflight::is_active(&self.cluster, name)? {
                let text = format!(
                    "{name} is no longer active on {local} and still holds container {}",
                    container::NAME
                );
                let remedy = format!("run `failover drill {name} --clean` on the active node");
                return Err(Error::new(ErrorKind::NotDone, text).remedy(remedy));
            }
        }
        container::remove(&self.cluster, self.resource)
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
