//! The actions of the resource agent.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{io, thread};

use ha_failover::ErrorKind::Locked;
use ha_failover::facts::{ContainerState, Disk, Drbd, Role};
use ha_failover::operate::{self, Guard};
use ha_failover::runtime::resolve;
use ha_failover::status::status;
use ha_failover::{Attestation, Cluster, Event, Facts, Outcome, Request, Status, Takeover};
use node_ops::modules;

use super::code;
use super::health::Health;
use super::invocation::{Action, EXITED, Parameters, RESTART, UNHEALTHY};
use super::policy::{
    degraded, impaired_score, monitor_result, promotion, role_mismatch, without_degradation,
};
use super::probes::{Probes, since_boot};
use crate::commands::{set_degraded, set_promotion_score};
use crate::error::{Error, ErrorKind, Result};
use crate::fencer::PacemakerFencer;
use crate::managed::{ManagedResource, RUNTIME_DIR};
use crate::restarts::RestartBackoff;
use crate::xml::NodeState;

/// How long a promotion waits until the other nodes are connected or fenced.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The program that embeds the resource agent.
pub trait Host: Sync {
    /// Reports the progress of an operation.
    fn event(&self, event: &Event);

    /// Reports a problem that does not fail the action.
    fn warning(&self, text: &str);

    /// Reports why `monitor` finds the resource degraded or failed, for Pacemaker's status.
    fn exit_reason(&self, text: &str);

    /// Returns a command that runs this resource agent when an action's name is appended.
    ///
    /// # Errors
    ///
    /// If the program cannot be located. Exited containers are then not restarted.
    fn own_command(&self) -> io::Result<Command>;

    /// Adjusts the cluster after the placement is loaded.
    fn configure(&self, cluster: Cluster) -> Cluster {
        cluster
    }
}

/// Executes an action and returns its [exit status](code). `guard` can interrupt its operations.
///
/// # Errors
///
/// If the action fails. [`code::for_error`] gives the exit status.
pub fn run(action: Action, parameters: &Parameters, guard: &Guard, host: &dyn Host) -> Result<u8> {
    if action.is_no_op(parameters) {
        return Ok(code::SUCCESS);
    }
    let Some(resource) = parameters.resource.clone() else {
        let why = "the parameter `resource` is missing: set it to the name in the placement file";
        return Err(Error::new(ErrorKind::NotConfigured, why));
    };
    // After the wait, `monitor` still has all its work to do, on a busy node.
    let wait = match action {
        Action::Monitor => parameters.timeout / 2,
        _ => parameters.timeout * 4 / 5,
    };
    // A supervising process allows 120 s before the first operation begins.
    let until = Instant::now() + wait.min(PEER_TIMEOUT * 3 / 2);
    Agent {
        resource,
        parameters,
        guard,
        host,
        until,
    }
    .execute(action)
}

struct Agent<'a> {
    resource: String,
    parameters: &'a Parameters,
    guard: &'a Guard,
    host: &'a dyn Host,
    /// The deadline for waiting on another operation, ahead of Pacemaker's timeout.
    until: Instant,
}

impl Agent<'_> {
    fn execute(&self, action: Action) -> Result<u8> {
        match action {
            Action::Monitor => self.monitor(),
            Action::Start => self.start(),
            Action::Stop => self.stop(),
            Action::Promote => self.promote(),
            Action::Demote => self.demote(),
            Action::RestartExited => self.restart_exited(),
            Action::Notify => {
                self.warn_on_error(self.notify());
                Ok(code::SUCCESS)
            }
            Action::ValidateAll if self.parameters.syntax_only => Ok(code::SUCCESS),
            Action::ValidateAll => {
                let cluster = self.cluster()?;
                cluster
                    .placement()
                    .resource(&self.resource)?
                    .has(cluster.name())?;
                Ok(code::SUCCESS)
            }
        }
    }

    fn warn_on_error(&self, result: Result<()>) {
        if let Err(e) = result {
            self.host.warning(&e.to_string());
        }
    }

    fn not_running(&self) -> Error {
        Error::new(
            ErrorKind::NotRunning,
            format_args!("{} is not started here", self.resource),
        )
    }

    fn cluster(&self) -> Result<Cluster> {
        self.with(Cluster::load(&self.parameters.placement)?)
    }

    /// Monitoring and stopping work without a usable placement file.
    fn cluster_to_stop(&self) -> Result<Cluster> {
        self.with(Cluster::load_to_stop_resource(
            &self.parameters.placement,
            &self.resource,
        )?)
    }

    fn with(&self, cluster: Cluster) -> Result<Cluster> {
        let cluster = cluster
            .guarded(self.guard)
            .with_reason(Some("Pacemaker".into()));
        Ok(self.host.configure(cluster).for_agent())
    }

    /// Whether the kernel has the resource, where no placement file says more.
    fn in_kernel(&self) -> Result<bool> {
        if !loaded()? {
            return Ok(false);
        }
        let state = drbd_nl::Drbd::open().and_then(|drbd| drbd.snapshot(POLL_INTERVAL * 20));
        let state = state.map_err(Error::system)?;
        Ok(state.resource(&self.resource).is_some())
    }

    fn drbd(&self, cluster: &Cluster) -> Result<Option<Drbd>> {
        if !loaded()? {
            return Ok(None);
        }
        Ok(cluster.node(&self.resource)?.drbd()?)
    }

    /// Pacemaker records a degraded result like a failure, and then loses track of the recurring
    /// monitor: cancelling it for a promotion times out if the DC has changed, and it is not
    /// restarted after maintenance. So the cluster gets success, and the reason as a node attribute.
    fn monitor(&self) -> Result<u8> {
        let (code, reason) = self.examine()?;
        if !reason.is_empty() {
            self.host.exit_reason(&reason);
        }
        if !self.parameters.scheduled {
            return Ok(code);
        }
        let plain = without_degradation(code);
        self.warn_on_error(self.publish_degradation((plain != code).then_some(&reason)));
        Ok(plain)
    }

    fn publish_degradation(&self, reason: Option<&str>) -> Result<()> {
        let mut health = Health::load(&self.resource);
        let Some(instance) = &self.parameters.instance else {
            return Ok(());
        };
        if reason.is_none() && health.reported_healthy {
            return Ok(());
        }
        set_degraded(instance, reason)?;
        health.reported_healthy = reason.is_none();
        health.save(&self.resource)
    }

    /// Returns the exit status of `monitor`, and what is wrong.
    fn examine(&self) -> Result<(u8, String)> {
        let cluster = match self.cluster_to_stop() {
            Ok(cluster) => cluster,
            // It never ran here, unless others started it.
            Err(e) if !self.in_kernel()? => return Err(e),
            Err(e) => return Err(Error::failed(e)),
        };
        let expected = self.parameters.expected_role;
        let mut probes = Probes::new(&cluster, &self.resource, self.parameters.timeout)?;
        if expected.is_some()
            && let Some(drbd) = self.drbd(&cluster)?
            && probes.disk_hangs(&cluster.node(&self.resource)?, &drbd)
        {
            self.warn_on_error(probes.save());
            let reason = probes.faults.join("; ");
            if drbd.role == Role::Primary {
                return Ok((code::DEGRADED_PROMOTED, reason));
            }
            self.warn_on_error(set_promotion_score(None));
            return Ok((code::DEGRADED, reason));
        }
        let look = || -> Result<_> { Ok(status(&cluster, Some(&self.resource))?.remove(0)) };
        let mut seen = look()?;
        if seen.working.is_some() && monitor_result(&seen).0 != code::PROMOTED {
            // An operator restarts a container, for example.
            let turn = self.await_lock(&cluster);
            seen = look()?;
            // A slow command is no failure of the store. But it may be about to start what is
            // stopped now.
            if seen.facts.drbd.is_none() {
                turn?;
            }
        }
        let (mut code, why) = monitor_result(&seen);
        if expected.is_some() {
            probes.run(&seen);
            self.warn_on_error(probes.save());
        }
        if !probes.faults.is_empty() {
            code = degraded(code);
        }
        let role = seen.facts.drbd.as_ref().map(|drbd| drbd.role);
        let faults = probes.faults.iter().map(String::as_str);
        let role_mismatch = role_mismatch(role, expected);
        let reasons: Vec<_> = role_mismatch
            .into_iter()
            .chain(faults)
            .chain(why.as_deref())
            .collect();
        if code != code::NOT_RUNNING && self.parameters.instance.is_some() {
            // Pacemaker may have found it running.
            let managed = match self.managed()? {
                Some(managed) => managed,
                None => self.register(&cluster)?,
            };
            self.update_score(&seen.facts, &cluster, probes.is_impaired());
            let drbd = seen.facts.drbd.as_ref();
            if drbd.and_then(Drbd::primary_peer).is_none() {
                self.update_constraints(&managed, &cluster, false);
            }
            if seen.facts.replica().is_recorded_behind()
                && let Err(e) = cluster.node(&self.resource)?.report_end_of_resync()
            {
                self.host
                    .warning(&format!("cannot report the end of the resync again: {e}"));
            }
            // A probe has no role, and changes nothing.
            let promoted = expected == Some(Role::Primary);
            if promoted
                && code == code::DEGRADED_PROMOTED
                && let Err(why) = self.spawn_restarts(&seen, &probes.unhealthy)
            {
                self.host
                    .warning(&format!("cannot restart the containers: {why}"));
            }
        }
        Ok((code, reasons.join("; ")))
    }

    /// Restarts exited and `unhealthy` containers in a detached process. If `monitor` failed, or waited for a hung
    /// start, Pacemaker would restart all of them.
    fn spawn_restarts(&self, seen: &Status, unhealthy: &[String]) -> Result<()> {
        let facts = &seen.facts;
        if seen.working.is_some()
            || facts.drbd.as_ref().is_none_or(|d| d.suspended.is_some())
            || ha_failover::pacemaker::is_paused(&self.resource, &facts.node)
        {
            return Ok(());
        }
        let kept_stopped =
            |name: &String| facts.containers.get(name).is_some_and(|c| c.kept_stopped);
        let is = |name: &String, state| {
            let seen = facts.containers.get(name);
            seen.is_some_and(|c| c.state == Some(state))
        };
        let restarts = RestartBackoff::new(&resolve(RUNTIME_DIR), &self.resource);
        let now = since_boot()?;
        let mut due = Vec::new();
        for container in &seen.resource.containers {
            if is(&container.name, ContainerState::Stopped)
                && !kept_stopped(&container.name)
                && (container.after.iter())
                    .all(|name| is(name, ContainerState::Running) || kept_stopped(name))
                && restarts.try_begin(&container.name, now)?
            {
                due.push(container.name.as_str());
            }
        }
        if due.is_empty() && unhealthy.is_empty() {
            return Ok(());
        }
        let begun = self
            .host
            .own_command()
            .map_err(Error::system)?
            .arg(RESTART)
            .env(EXITED, due.join("/"))
            .env(UNHEALTHY, unhealthy.join("/"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        begun.map(drop).map_err(Error::system)
    }

    /// Runs in the detached process. The results are in the operation journal.
    fn restart_exited(&self) -> Result<u8> {
        let cluster = self.cluster_to_stop()?;
        let exited = self
            .parameters
            .exited
            .iter()
            .map(|name| (Request::restart_if_ended(name), name, "has exited"));
        let unhealthy = self
            .parameters
            .unhealthy
            .iter()
            .map(|name| (Request::restart(name), name, "fails its health check"));
        // Pacemaker's next action may wait for its turn.
        let all = exited
            .chain(unhealthy)
            .take_while(|_| Instant::now() < self.until);
        let results = all.map(|(request, name, fault)| {
            let reason = format!("Pacemaker: container {name} {fault}");
            self.perform(&cluster.clone().with_reason(Some(reason)), &request)
        });
        results.fold(Ok(()), Result::and).map(|()| code::SUCCESS)
    }

    fn managed(&self) -> Result<Option<ManagedResource>> {
        ManagedResource::load(&resolve(RUNTIME_DIR), &self.resource)
    }

    /// Tells Pacemaker how much this node is preferred for the promoted role.
    fn update_score(&self, facts: &Facts, cluster: &Cluster, impaired: bool) {
        let score = cluster.placement().resource(&self.resource).ok();
        let score = score.and_then(|resource| {
            let drbd = facts.drbd.as_ref()?;
            // Pacemaker fences a lost node before it promotes another one.
            let apart: Vec<_> = drbd.apart().into_iter().map(str::to_owned).collect();
            let ours = facts.ledger.owner.as_deref() == Some(&facts.node);
            let (request, score) = promotion(drbd, ours, &apart);
            ha_failover::plan(facts, resource, &request).ok().map(|_| {
                if impaired {
                    score.min(impaired_score(drbd.role))
                } else {
                    score
                }
            })
        });
        // The next monitor retries.
        self.warn_on_error(set_promotion_score(score));
    }

    /// Keeps a constraint on each peer that misses writes until the local DRBD sees it in sync: the
    /// peer is UpToDate earlier, and may fail in between. Constraints are read before DRBD, so a
    /// later disconnection keeps its own. `promotes`: this node is about to become active.
    fn update_constraints(&self, managed: &ManagedResource, cluster: &Cluster, promotes: bool) {
        let update = || -> Result<()> {
            let outdated = managed.constraints()?;
            let Some(drbd) = self.drbd(cluster)? else {
                return Ok(());
            };
            let serves = drbd.role == Role::Primary;
            let decides = serves || (drbd.primary_peer().is_none() && drbd.in_sync());
            for (name, peer) in drbd.copies() {
                let mut records = outdated
                    .iter()
                    .filter(|(_, node)| drbd_conf::same_host(name, node));
                if !peer.counted_out() {
                    // A Primary whose own disk has failed serves from that one.
                    let used = serves
                        && !drbd.all_disks(Disk::UpToDate)
                        && peer.connected()
                        && peer.all_disks(Disk::UpToDate);
                    if used || (decides && drbd.in_sync_with(name)) {
                        records.try_for_each(|(record, _)| {
                            ManagedResource::remove_constraint(record)
                        })?;
                    }
                } else if (serves || promotes) && records.next().is_none() {
                    managed.mark_outdated(name)?;
                }
            }
            Ok(())
        };
        self.warn_on_error(update());
    }

    /// Lets `drbd-helper` know that Pacemaker manages the resource.
    fn register(&self, cluster: &Cluster) -> Result<ManagedResource> {
        let resource = cluster.placement().resource(&self.resource)?;
        resource.has(cluster.name())?;
        let others = resource.others(cluster.name()).into_iter();
        let others = others.filter_map(|n| Some((n.to_owned(), resource.nodes.get(n)?.address)));
        let managed = ManagedResource {
            id: self
                .parameters
                .instance
                .clone()
                .unwrap_or_else(|| self.resource.clone()),
            others: others.collect(),
        };
        managed.register(&resolve(RUNTIME_DIR), &self.resource)?;
        Ok(managed)
    }

    /// In the kernel, with a connection, as Secondary.
    fn start(&self) -> Result<u8> {
        let cluster = self.cluster()?;
        if let Some(drbd) = self.drbd(&cluster)?
            && drbd.role == Role::Primary
        {
            let why = "this node is already Primary, but Pacemaker has not promoted it";
            return Err(Error::failed(why));
        }
        self.register(&cluster)?;
        self.perform(&cluster, &Request::Up)?;
        let impaired = Health::load(&self.resource).is_impaired(since_boot()?);
        self.update_score(&cluster.node(&self.resource)?.facts()?, &cluster, impaired);
        Ok(code::SUCCESS)
    }

    fn stop(&self) -> Result<u8> {
        let cluster = match self.cluster_to_stop() {
            Ok(cluster) => cluster,
            Err(_) if !self.in_kernel()? => return Ok(code::SUCCESS),
            Err(e) => return Err(Error::failed(e)),
        };
        self.step_down(&cluster)?;
        if self.drbd(&cluster)?.is_some() {
            self.perform(&cluster, &Request::Down)?;
        }
        if self.drbd(&cluster)?.is_some() {
            return Err(Error::failed(format!(
                "{} is still up in DRBD",
                self.resource
            )));
        }
        ManagedResource::unregister(&resolve(RUNTIME_DIR), &self.resource)?;
        self.warn_on_error(set_promotion_score(None));
        if self.parameters.scheduled {
            self.warn_on_error(self.publish_degradation(None));
        }
        Ok(code::SUCCESS)
    }

    fn demote(&self) -> Result<u8> {
        let cluster = self.cluster_to_stop()?;
        if self.drbd(&cluster)?.is_none() {
            return Err(self.not_running());
        }
        self.step_down(&cluster)?;
        // It may be stopped next, and the other node may have caught up since the last look.
        if let Ok(Some(managed)) = self.managed() {
            self.update_constraints(&managed, &cluster, false);
        }
        // Failing suspended I/O takes the resource down.
        if self.drbd(&cluster)?.is_none() {
            self.perform(&cluster, &Request::Up)?;
        }
        Ok(code::SUCCESS)
    }

    /// Stops the containers, unmounts, and becomes Secondary.
    fn step_down(&self, cluster: &Cluster) -> Result<()> {
        self.await_lock(cluster)?;
        // A device that is mounted keeps the node Primary.
        let Some(drbd) = self.drbd(cluster)?.filter(|d| d.role == Role::Primary) else {
            return Ok(());
        };
        let request = if drbd.cannot_write() {
            let accept = Attestation::new("Pacemaker: a peer may be active")?;
            Request::stop_failing_writes(accept)
        } else {
            Request::Stop
        };
        self.perform(cluster, &request)?;
        match self.drbd(cluster)? {
            Some(drbd) if drbd.role == Role::Primary => Err(Error::failed(format!(
                "{} is still Primary here",
                self.resource
            ))),
            _ => Ok(()),
        }
    }

    fn promote(&self) -> Result<u8> {
        let cluster = self.cluster()?;
        let Some(managed) = self.managed()? else {
            return Err(self.not_running());
        };
        self.await_lock(&cluster)?;
        let (drbd, off) = self.await_peers(&cluster, &managed)?;
        let ledger = cluster.node(&self.resource)?.records().ledger()?;
        let ours = ledger.owner.as_deref() == Some(cluster.name());
        let (request, _) = promotion(&drbd, ours, &off);
        if matches!(request, Request::Takeover(_))
            && let Some(record) = managed.own_constraint(None)?
        {
            let why =
                format!("this replica is outdated: a peer has newer writes (constraint {record})");
            return Err(Error::failed(why));
        }
        self.update_constraints(&managed, &cluster, true);
        let fencing = PacemakerFencer {
            managed: managed.clone(),
            off,
        };
        self.perform(&cluster.clone().with_fencer(fencing), &request)?;
        if drbd.role == Role::Primary && request != Request::Start {
            // Start whatever is not running.
            self.perform(&cluster, &Request::Start)?;
        }
        self.update_constraints(&managed, &cluster, false);
        Ok(code::SUCCESS)
    }

    /// Waits until each of the other nodes is connected or off. Returns what is seen then, and the
    /// nodes that are off; DRBD may not have noticed that yet.
    fn await_peers(
        &self,
        cluster: &Cluster,
        managed: &ManagedResource,
    ) -> Result<(Drbd, Vec<String>)> {
        let until = self.until.min(Instant::now() + PEER_TIMEOUT);
        loop {
            let Some(drbd) = self.drbd(cluster)? else {
                return Err(self.not_running());
            };
            let (mut off, mut why) = (Vec::new(), None);
            for node in managed.others.keys() {
                match managed.node_state(node) {
                    Ok(NodeState::Off) => off.push(node.clone()),
                    Ok(NodeState::Member) if drbd.connected_to(node) => {}
                    Ok(NodeState::Member) => {
                        why = Some(format!(
                            "{node} is a member of the cluster, but DRBD has no connection to it"
                        ));
                    }
                    Ok(NodeState::Unconfirmed(reason)) => why = Some(reason),
                    Err(e) => why = Some(e.to_string()),
                }
            }
            match why {
                None => return Ok((drbd, off)),
                Some(why) if Instant::now() > until => {
                    let why = format!("not promoted, because a peer may be active: {why}");
                    return Err(Error::failed(why));
                }
                Some(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// The cluster has fenced a node, or stopped the resource there. Resumes I/O that is still
    /// suspended for that peer.
    fn notify(&self) -> Result<()> {
        let (cluster, managed) = (self.cluster()?, self.managed()?);
        let held = |d: &Drbd| d.role == Role::Primary && d.suspended_for_fencing && !d.connected();
        let Some(managed) = managed else {
            return Ok(());
        };
        if self.drbd(&cluster)?.as_ref().is_some_and(held) {
            let request = Request::Takeover(Takeover::default());
            let fencing = PacemakerFencer {
                managed: managed.clone(),
                off: Vec::new(),
            };
            self.perform(&cluster.clone().with_fencer(fencing), &request)?;
        }
        self.update_constraints(&managed, &cluster, false);
        Ok(())
    }

    /// Waits for the end of an operation that an earlier action, or a person, has begun.
    fn await_lock(&self, cluster: &Cluster) -> Result<()> {
        loop {
            match cluster.node(&self.resource)?.records().lock("ocf") {
                Ok(_) => return Ok(()),
                Err(e) if e.kind() == Locked && Instant::now() < self.until => {
                    thread::sleep(POLL_INTERVAL);
                }
                Err(e) => return Err(e.into()),
            }
        }
    }

    fn perform(&self, cluster: &Cluster, request: &Request) -> Result<()> {
        let mut observer = |event: &Event| self.host.event(event);
        loop {
            match operate::run(cluster, &self.resource, request, &mut observer) {
                Err(e) if e.kind() == Locked && Instant::now() < self.until => {
                    thread::sleep(POLL_INTERVAL);
                }
                Err(e) => return Err(e.into()),
                Ok(report) => {
                    return match report.outcome {
                        Outcome::Done | Outcome::Incomplete { .. } => Ok(()),
                        _ => Err(Error::failed(report.error_message().unwrap_or_default())),
                    };
                }
            }
        }
    }
}

fn loaded() -> Result<bool> {
    modules::is_loaded("drbd").map_err(Error::system)
}
