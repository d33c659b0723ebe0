//! `failover ocf ACTION`: the resource agent for Pacemaker, a promotable clone for each resource.
//!
//! Each action is an operation of [`ha_failover::operate`]; that Pacemaker asks for it decides nothing about the data. A
//! node is preferred for the promoted role only if the plan that `promote` would make there is not refused.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ha_failover::facts::{ContainerState, Disk, Drbd, Role};
use ha_failover::operate::{self, Guard};
use ha_failover::{
    Attestation, Cluster, Error, ErrorKind, Event, Facts, Outcome, Power, Request, Status,
    Takeover, status::status,
};
use nix::time::{ClockId, clock_gettime};
use node_ops::modules;
use tools::exit;
use tools::pacemaker::{self, Fencing, Managed, Restarts, Standing};

/// The exit statuses of a resource agent.
mod code {
    pub(super) const SUCCESS: u8 = 0;
    pub(super) const ERROR: u8 = 1;
    pub(super) const UNIMPLEMENTED: u8 = 3;
    pub(super) const PERMISSION: u8 = 4;
    /// Pacemaker tries another node.
    pub(super) const NOT_INSTALLED: u8 = 5;
    /// Wrong on all nodes.
    pub(super) const NOT_CONFIGURED: u8 = 6;
    pub(super) const NOT_RUNNING: u8 = 7;
    pub(super) const PROMOTED: u8 = 8;
    pub(super) const FAILED_PROMOTED: u8 = 9;
    /// They count as success, and are shown.
    pub(super) const DEGRADED: u8 = 190;
    pub(super) const DEGRADED_PROMOTED: u8 = 191;
}

/// The name of the link to this program in `/usr/lib/ocf/resource.d/ha-failover`.
const AGENT: &str = "store";

/// How much this node is preferred: it serves, or could take the service over from a node that runs.
const IN_SYNC: u32 = 10_000;

/// The same if it could only take over from a node that is off.
const ALONE: u32 = 1_000;

/// How long a promotion waits until the other nodes are connected or fenced.
const OTHERS: Duration = Duration::from_secs(60);

const PAUSE: Duration = Duration::from_millis(500);

/// An action that `monitor` calls, and the variable in which it names the containers, with `/` between them.
const RESTART: &str = "restart-ended";
const ENDED: &str = "FAILOVER_ENDED";

/// Why a node cannot be promoted although its disk is fine.
const OUTDATED: &str =
    "outdated: another node went on without this one, and has writes that are missing here";

const META_DATA: &str = r#"<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="store" version="1.0">
<version>1.0</version>
<longdesc lang="en">
Runs a store of ha-failover: LXC containers on a Btrfs that DRBD mirrors. To be used as a promotable clone with
notify=true. Started, a node has a copy of the data; promoted, it has mounted it and runs the containers.
The placement file on each node says what belongs to a store. Fencing must be enabled.
</longdesc>
<shortdesc lang="en">LXC containers on Btrfs on DRBD</shortdesc>
<parameters>
<parameter name="resource" unique="1" required="1">
<longdesc lang="en">The name of the resource in the placement file and in drbd.conf.</longdesc>
<shortdesc lang="en">resource</shortdesc>
<content type="string"/>
</parameter>
<parameter name="placement" unique="0" required="0">
<longdesc lang="en">The placement file.</longdesc>
<shortdesc lang="en">placement file</shortdesc>
<content type="string" default="/etc/ha-failover/placement.toml"/>
</parameter>
</parameters>
<actions>
<action name="start" timeout="120s"/>
<action name="stop" timeout="180s"/>
<action name="monitor" timeout="60s" interval="20s" role="Slave"/>
<action name="monitor" timeout="60s" interval="10s" role="Master"/>
<action name="promote" timeout="180s"/>
<action name="demote" timeout="180s"/>
<action name="notify" timeout="60s"/>
<action name="meta-data" timeout="5s"/>
<action name="validate-all" timeout="30s"/>
</actions>
</resource-agent>"#;

const USAGE: &str = "\
usage: failover ocf start|stop|promote|demote|monitor|notify|validate-all|meta-data

For Pacemaker, which calls it as ocf:ha-failover:store and gives the parameters in the environment:
OCF_RESKEY_resource and OCF_RESKEY_placement.";

/// How an action fails: its exit status, and the reason that Pacemaker shows.
struct Failed(u8, String);

type Result<T, E = Failed> = std::result::Result<T, E>;

impl From<String> for Failed {
    fn from(why: String) -> Self {
        Failed(code::ERROR, why)
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        let code = match error.kind() {
            ErrorKind::Permission => code::PERMISSION,
            ErrorKind::Placement | ErrorKind::UnknownResource | ErrorKind::DrbdConf => {
                code::NOT_INSTALLED
            }
            _ => code::ERROR,
        };
        let remedy = error.how_to_go_on().map(|how| format!("; {how}"));
        Failed(code, error.chain() + &remedy.unwrap_or_default())
    }
}

/// The action, if this program was called as a resource agent: by `failover ocf`, or by its link.
pub(crate) fn asked() -> Option<String> {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let linked = Path::new(&program).file_name() == Some(AGENT.as_ref());
    if !linked && arguments.next()? != "ocf" {
        return None;
    }
    let action = arguments.next().unwrap_or_default();
    Some(action.to_string_lossy().into_owned())
}

/// Does it. Returns the exit status for Pacemaker.
pub(crate) fn run(action: &str) -> u8 {
    match action {
        "meta-data" => return tools::answer("failover ocf", META_DATA, code::SUCCESS),
        // Most of what it is told of does not concern it, and there are four notes for each move.
        "notify" if !is_told_of_a_stop() => return code::SUCCESS,
        "start" | "stop" | "promote" | "demote" | "monitor" | "notify" | "validate-all" => {}
        RESTART => {}
        _ => {
            tools::complain(USAGE);
            return code::UNIMPLEMENTED;
        }
    }
    let mut left_behind = None;
    let mut told = |word: &operate::Word| {
        if let operate::Word::LeftBehind { message, .. } = word {
            left_behind = Some(message.clone());
        }
    };
    let ended = operate::in_child(&mut told, |guard| {
        match Agent::new(guard, action).and_then(|agent| agent.act(action)) {
            Ok(code) => code,
            Err(Failed(code, why)) => {
                explain(&why);
                code
            }
        }
    });
    match left_behind {
        Some(why) => {
            explain(&why);
            code::ERROR
        }
        None => ended,
    }
}

/// Pacemaker shows the first 128 characters of this beside the action.
fn explain(why: &str) {
    let prefix = std::env::var("OCF_EXIT_REASON_PREFIX");
    let prefix = prefix.unwrap_or_else(|_| "ocf-exit-reason:".into());
    let line: Vec<_> = why.lines().map(str::trim).collect();
    tools::complain(&format!("{prefix}{}", line.join("; ")));
}

fn parameter(name: &str) -> Option<String> {
    let value = std::env::var(format!("OCF_RESKEY_{name}")).ok();
    value.filter(|value| !value.is_empty())
}

/// Whether an instance of the resource was stopped, which a fenced node counts for.
fn is_told_of_a_stop() -> bool {
    let told = |name: &str| parameter(&format!("CRM_meta_notify_{name}")).unwrap_or_default();
    told("type") == "post" && told("operation") == "stop"
}

/// The resource on this node, as Pacemaker's action names it.
struct Agent {
    resource: String,
    placement: String,
    guard: Guard,
    /// Until when it waits for another operation. Pacemaker kills it later.
    until: Instant,
}

impl Agent {
    fn new(guard: &Guard, action: &str) -> Result<Self> {
        let Some(resource) = parameter("resource") else {
            let why = "the parameter `resource` is missing: the name in the placement file";
            return Err(Failed(code::NOT_CONFIGURED, why.into()));
        };
        let default = ha_failover::placement::DEFAULT_PATH;
        let timeout = parameter("CRM_meta_timeout").and_then(|ms| ms.parse().ok());
        let timeout = Duration::from_millis(timeout.unwrap_or(60_000));
        // `monitor` has all its work left after the wait, on a node that the other command keeps busy.
        let patience = match action {
            "monitor" => timeout / 2,
            _ => timeout * 4 / 5,
        };
        Ok(Agent {
            resource,
            placement: parameter("placement").unwrap_or_else(|| default.to_owned()),
            guard: guard.clone(),
            // The process that waits for this one gives it 120 s before it begins anything.
            until: Instant::now() + patience.min(OTHERS * 3 / 2),
        })
    }

    fn act(&self, action: &str) -> Result<u8> {
        match action {
            "monitor" => self.monitor(),
            "start" => self.start(),
            "stop" => self.stop(),
            "promote" => self.promote(),
            "demote" => self.demote(),
            RESTART => self.restart_ended(),
            "notify" => {
                if let Err(Failed(_, why)) = self.notify() {
                    tools::complain(&why);
                }
                Ok(code::SUCCESS)
            }
            // Level 0 must not look at the machine.
            _ if std::env::var("OCF_CHECK_LEVEL").is_ok_and(|level| level == "0") => {
                Ok(code::SUCCESS)
            }
            _ => {
                let cluster = self.cluster()?;
                cluster
                    .placement()
                    .resource(&self.resource)?
                    .has(cluster.name())?;
                Ok(code::SUCCESS)
            }
        }
    }

    fn cluster(&self) -> Result<Cluster> {
        self.with(Cluster::load(&self.placement)?)
    }

    /// What only looks or stops works without a usable placement file.
    fn cluster_to_stop(&self) -> Result<Cluster> {
        self.with(Cluster::load_to_stop_resource(
            &self.placement,
            &self.resource,
        )?)
    }

    fn with(&self, cluster: Cluster) -> Result<Cluster> {
        let cluster = cluster
            .guarded(&self.guard)
            .because(Some("Pacemaker".into()));
        Ok(tools::with_own_helper(cluster).for_agent())
    }

    /// Whether the kernel has the resource, where no placement file says more.
    fn in_kernel(&self) -> Result<bool> {
        if !loaded()? {
            return Ok(false);
        }
        let state = drbd_nl::Drbd::open().and_then(|drbd| drbd.snapshot(PAUSE * 20));
        let state = state.map_err(|e| Failed(code::ERROR, e.to_string()))?;
        Ok(state.resource(&self.resource).is_some())
    }

    fn drbd(&self, cluster: &Cluster) -> Result<Option<Drbd>> {
        if !loaded()? {
            return Ok(None);
        }
        Ok(cluster.node(&self.resource)?.drbd()?)
    }

    fn monitor(&self) -> Result<u8> {
        let cluster = match self.cluster_to_stop() {
            Ok(cluster) => cluster,
            // It never ran here, unless others started it.
            Err(Failed(code, why)) if !self.in_kernel()? => return Err(Failed(code, why)),
            Err(Failed(_, why)) => return Err(why.into()),
        };
        let look = || -> Result<_> { Ok(status(&cluster, Some(&self.resource))?.remove(0)) };
        let mut seen = look()?;
        if seen.working.is_some() && judge(&seen).0 != code::PROMOTED {
            // A person restarts a container, for example.
            let turn = self.await_turn(&cluster);
            seen = look()?;
            // A slow command is no failure of the store. But it may be about to start what is stopped now.
            if seen.facts.drbd.is_none() {
                turn?;
            }
        }
        let (code, why) = judge(&seen);
        let role = seen.facts.drbd.as_ref().map(|drbd| drbd.role);
        let expected = parameter("CRM_meta_role");
        let unexpected = unexpected(role, expected.as_deref());
        let reasons: Vec<_> = unexpected.into_iter().chain(why.as_deref()).collect();
        if !reasons.is_empty() {
            explain(&reasons.join("; "));
        }
        if code != code::NOT_RUNNING && instance().is_some() {
            // Pacemaker may have found it running.
            let managed = match self.managed()? {
                Some(managed) => managed,
                None => self.note(&cluster)?,
            };
            self.prefer(&seen.facts, &cluster);
            let drbd = seen.facts.drbd.as_ref();
            if drbd.and_then(Drbd::primary_peer).is_none() {
                self.settle(&managed, &cluster, false);
            }
            if seen.facts.outdated.is_some()
                && let Err(e) = cluster.node(&self.resource)?.report_end_of_resync()
            {
                tools::complain(&format!("the end of the resync is not reported again: {e}"));
            }
            // A probe has no role, and changes nothing.
            let promoted = matches!(expected.as_deref(), Some("Promoted" | "Master"));
            if promoted
                && code == code::DEGRADED_PROMOTED
                && let Err(why) = self.have_restarted(&seen)
            {
                tools::complain(&format!("no container is started again: {why}"));
            }
        }
        Ok(code)
    }

    /// Has containers started again that have ended. If that were reported as a failure, Pacemaker would restart all of
    /// them; and so it would if `monitor` waited for a start that hangs. So another process does it.
    fn have_restarted(&self, seen: &Status) -> Result<(), String> {
        let facts = &seen.facts;
        if seen.working.is_some()
            || facts.drbd.as_ref().is_none_or(|d| d.suspended.is_some())
            || ha_failover::pacemaker::is_paused(&self.resource, &facts.node)
        {
            return Ok(());
        }
        let is = |name: &String, state| {
            let seen = facts.containers.get(name);
            seen.is_some_and(|c| c.state == Some(state))
        };
        let restarts = Restarts::of(Path::new(pacemaker::DIR), &self.resource);
        let now = clock_gettime(ClockId::CLOCK_BOOTTIME).map_err(|e| e.to_string())?;
        let mut due = Vec::new();
        for container in &seen.resource.containers {
            if is(&container.name, ContainerState::Stopped)
                && (container.after.iter()).all(|name| is(name, ContainerState::Running))
                && restarts.begin(&container.name, now.into())?
            {
                due.push(container.name.as_str());
            }
        }
        if due.is_empty() {
            return Ok(());
        }
        let begun = Command::new(std::env::current_exe().map_err(|e| e.to_string())?)
            .args(["ocf", RESTART])
            .env(ENDED, due.join("/"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        begun.map(drop).map_err(|e| e.to_string())
    }

    /// The work of that process. What comes of each start is in the journal.
    fn restart_ended(&self) -> Result<u8> {
        let cluster = self.cluster_to_stop()?;
        let names = std::env::var(ENDED).unwrap_or_default();
        // Pacemaker's next action may wait for its turn.
        let in_time = |_: &&str| Instant::now() < self.until;
        let all = names.split_terminator('/').take_while(in_time);
        let results = all.map(|name| self.perform(&cluster, &Request::restart_if_ended(name)));
        results.fold(Ok(()), Result::and).map(|()| code::SUCCESS)
    }

    fn managed(&self) -> Result<Option<Managed>> {
        Ok(Managed::noted(Path::new(pacemaker::DIR), &self.resource)?)
    }

    /// Tells Pacemaker how much this node is preferred for the promoted role.
    fn prefer(&self, facts: &Facts, cluster: &Cluster) {
        let score = cluster.placement().resource(&self.resource).ok();
        let score = score.and_then(|resource| {
            let drbd = facts.drbd.as_ref()?;
            // Pacemaker fences a lost node before it promotes another one.
            let apart: Vec<_> = drbd.apart().into_iter().map(str::to_owned).collect();
            let ours = facts.ledger.owner.as_deref() == Some(&facts.node);
            let (request, score) = would_promote(drbd, ours, &apart);
            ha_failover::plan(facts, resource, &request)
                .ok()
                .map(|_| score)
        });
        // The next look tells it again.
        if let Err(why) = pacemaker::prefer(score) {
            tools::complain(&why);
        }
    }

    /// Keeps a record of each node that DRBD here goes on without, until it has heard that the node has all data: that node
    /// is UpToDate earlier, and may be lost in between. The records are read before the kernel is asked: what is lost later
    /// has a record of its own. `promotes`: this node is about to serve.
    fn settle(&self, managed: &Managed, cluster: &Cluster, promotes: bool) {
        let settle = || -> Result<()> {
            let outdated = managed.outdated()?;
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
                        records.try_for_each(|(record, _)| Managed::is_current(record))?;
                    }
                } else if (serves || promotes) && records.next().is_none() {
                    managed.is_behind(name)?;
                }
            }
            Ok(())
        };
        if let Err(Failed(_, why)) = settle() {
            tools::complain(&why);
        }
    }

    /// Lets `drbd-helper` know that Pacemaker manages the resource.
    fn note(&self, cluster: &Cluster) -> Result<Managed> {
        let resource = cluster.placement().resource(&self.resource)?;
        resource.has(cluster.name())?;
        let others = resource.others(cluster.name()).into_iter();
        let others = others.filter_map(|n| Some((n.to_owned(), resource.nodes.get(n)?.address)));
        let managed = Managed {
            id: instance().unwrap_or_else(|| self.resource.clone()),
            others: others.collect(),
        };
        managed.note(Path::new(pacemaker::DIR), &self.resource)?;
        Ok(managed)
    }

    /// In the kernel, with a connection, as Secondary.
    fn start(&self) -> Result<u8> {
        let cluster = self.cluster()?;
        if let Some(drbd) = self.drbd(&cluster)?
            && drbd.role == Role::Primary
        {
            let why = "this node is Primary already, and Pacemaker does not know it";
            return Err(why.to_owned().into());
        }
        self.note(&cluster)?;
        self.perform(&cluster, &Request::Up)?;
        self.prefer(&cluster.node(&self.resource)?.facts()?, &cluster);
        Ok(code::SUCCESS)
    }

    fn stop(&self) -> Result<u8> {
        let cluster = match self.cluster_to_stop() {
            Ok(cluster) => cluster,
            Err(_) if !self.in_kernel()? => return Ok(code::SUCCESS),
            Err(Failed(_, why)) => return Err(why.into()),
        };
        self.let_go(&cluster)?;
        if self.drbd(&cluster)?.is_some() {
            self.perform(&cluster, &Request::Down)?;
        }
        if self.drbd(&cluster)?.is_some() {
            return Err(format!("{} is still in the kernel", self.resource).into());
        }
        Managed::forget(Path::new(pacemaker::DIR), &self.resource)?;
        if let Err(why) = pacemaker::prefer(None) {
            tools::complain(&why);
        }
        Ok(code::SUCCESS)
    }

    fn demote(&self) -> Result<u8> {
        let cluster = self.cluster_to_stop()?;
        if self.drbd(&cluster)?.is_none() {
            return Err(Failed(code::NOT_RUNNING, "it is not started here".into()));
        }
        self.let_go(&cluster)?;
        // It may be stopped next, and the other node may have caught up since the last look.
        if let Ok(Some(managed)) = self.managed() {
            self.settle(&managed, &cluster, false);
        }
        // Where held writes had to fail, it has left the kernel.
        if self.drbd(&cluster)?.is_none() {
            self.perform(&cluster, &Request::Up)?;
        }
        Ok(code::SUCCESS)
    }

    /// Stops the containers, unmounts, and becomes Secondary.
    fn let_go(&self, cluster: &Cluster) -> Result<()> {
        self.await_turn(cluster)?;
        // A device that is mounted keeps the node Primary.
        let Some(drbd) = self.drbd(cluster)?.filter(|d| d.role == Role::Primary) else {
            return Ok(());
        };
        let request = if drbd.cannot_write() {
            let accept = Attestation::new("Pacemaker: another node may serve")?;
            Request::stop_failing_writes(accept)
        } else {
            Request::Stop
        };
        self.perform(cluster, &request)?;
        match self.drbd(cluster)? {
            Some(drbd) if drbd.role == Role::Primary => {
                Err(format!("{} is still Primary here", self.resource).into())
            }
            _ => Ok(()),
        }
    }

    fn promote(&self) -> Result<u8> {
        let cluster = self.cluster()?;
        let Some(managed) = self.managed()? else {
            return Err(Failed(code::NOT_RUNNING, "it is not started here".into()));
        };
        self.await_turn(&cluster)?;
        let (drbd, off) = self.settled(&cluster, &managed)?;
        let ledger = cluster.node(&self.resource)?.ledger()?;
        let ours = ledger.owner.as_deref() == Some(cluster.name());
        let (request, _) = would_promote(&drbd, ours, &off);
        if matches!(request, Request::Takeover(_))
            && let Some(record) = managed.is_outdated(None)?
        {
            let why = format!(
                "the data here is outdated: another node went on without this one (constraint {record})"
            );
            return Err(why.into());
        }
        self.settle(&managed, &cluster, true);
        let fencing = Fencing {
            managed: managed.clone(),
            off,
        };
        self.perform(&cluster.clone().fenced_by(fencing), &request)?;
        if drbd.role == Role::Primary && request != Request::Start {
            // What did not run of it.
            self.perform(&cluster, &Request::Start)?;
        }
        self.settle(&managed, &cluster, false);
        Ok(code::SUCCESS)
    }

    /// Waits until each of the other nodes is connected or off. Returns what is seen then, and the nodes that are off;
    /// DRBD may not have noticed that yet.
    fn settled(&self, cluster: &Cluster, managed: &Managed) -> Result<(Drbd, Vec<String>)> {
        let until = self.until.min(Instant::now() + OTHERS);
        loop {
            let Some(drbd) = self.drbd(cluster)? else {
                return Err(Failed(code::NOT_RUNNING, "it is not started here".into()));
            };
            let (mut off, mut why) = (Vec::new(), None);
            for node in managed.others.keys() {
                match managed.standing(node) {
                    Ok(Standing::Off) => off.push(node.clone()),
                    Ok(Standing::Member) if drbd.connected_to(node) => {}
                    Ok(Standing::Member) => {
                        why = Some(format!(
                            "{node} is a member of the cluster, and DRBD has no connection to it"
                        ));
                    }
                    Ok(Standing::Lost(lost)) | Err(lost) => why = Some(lost),
                }
            }
            match why {
                None => return Ok((drbd, off)),
                Some(why) if Instant::now() > until => {
                    let why = format!("not promoted, because another node may serve: {why}");
                    return Err(why.into());
                }
                Some(_) => thread::sleep(PAUSE),
            }
        }
    }

    /// The cluster has fenced a node, or stopped the resource there. Writes that DRBD still holds because of it go on.
    fn notify(&self) -> Result<()> {
        let (cluster, managed) = (self.cluster()?, self.managed()?);
        let held = |d: &Drbd| d.role == Role::Primary && d.suspended_for_fencing && !d.connected();
        let Some(managed) = managed else {
            return Ok(());
        };
        if self.drbd(&cluster)?.as_ref().is_some_and(held) {
            let request = Request::Takeover(Takeover::default());
            let fencing = Fencing {
                managed: managed.clone(),
                off: Vec::new(),
            };
            self.perform(&cluster.clone().fenced_by(fencing), &request)?;
        }
        self.settle(&managed, &cluster, false);
        Ok(())
    }

    /// Waits for the end of an operation that an earlier action, or a person, has begun.
    fn await_turn(&self, cluster: &Cluster) -> Result<()> {
        loop {
            match cluster.node(&self.resource)?.lock("ocf") {
                Ok(_) => return Ok(()),
                Err(e) if e.kind() == ErrorKind::Locked && Instant::now() < self.until => {
                    thread::sleep(PAUSE);
                }
                Err(e) => return Err(e.into()),
            }
        }
    }

    fn perform(&self, cluster: &Cluster, request: &Request) -> Result<()> {
        let mut tell = |event: &Event| {
            if !event.is_beginning() {
                let _ = tools::answer("failover ocf", &event.to_string(), code::SUCCESS);
            }
        };
        loop {
            match operate::run(cluster, &self.resource, request, &mut tell) {
                Err(e) if e.kind() == ErrorKind::Locked && Instant::now() < self.until => {
                    thread::sleep(PAUSE);
                }
                Err(e) => return Err(e.into()),
                Ok(report) => {
                    return match report.outcome {
                        Outcome::Done | Outcome::Incomplete { .. } => Ok(()),
                        _ => Err(report.complaint().unwrap_or_default().into()),
                    };
                }
            }
        }
    }
}

fn loaded() -> Result<bool> {
    modules::is_loaded("drbd").map_err(|e| Failed(code::ERROR, e.to_string()))
}

/// The resource's name in Pacemaker, if that has called.
fn instance() -> Option<String> {
    let name = std::env::var("OCF_RESOURCE_INSTANCE").ok()?;
    // Instances of a clone may have numbers.
    Some(name.split(':').next().unwrap_or_default().to_owned())
}

/// What `promote` asks for, and how much a node that can do that is preferred. `ours` says that this node owned the
/// store last, and `off` which nodes are proved to be off.
fn would_promote(drbd: &Drbd, ours: bool, off: &[String]) -> (Request, u32) {
    if !off.is_empty() || !drbd.apart().is_empty() {
        let mut takeover = Takeover::default();
        let off = off.iter().map(|node| (node.clone(), Power::Off));
        takeover.power = off.collect();
        takeover.fencer = Some("Pacemaker".into());
        let score = if drbd.role == Role::Primary {
            IN_SYNC
        } else {
            ALONE
        };
        return (Request::Takeover(takeover), score);
    }
    let request = if ours && drbd.primary_peer().is_none() {
        Request::Start
    } else {
        Request::handover(None)
    };
    (request, IN_SYNC)
}

/// Says if DRBD's role is not the one that Pacemaker expects, by the `role` of a recurring `monitor`.
fn unexpected(role: Option<Role>, expected: Option<&str>) -> Option<&'static str> {
    match (role?, expected?) {
        (Role::Primary, "Unpromoted" | "Slave") => {
            Some("this node is Primary, and Pacemaker has not promoted it")
        }
        (Role::Secondary, "Promoted" | "Master") => {
            Some("this node is Secondary, and Pacemaker has not demoted it")
        }
        _ => None,
    }
}

/// The exit status of `monitor`, and what is wrong.
fn judge(seen: &Status) -> (u8, Option<String>) {
    let (facts, verdict) = (&seen.facts, &seen.verdict);
    let Some(drbd) = &facts.drbd else {
        return match &facts.mount.store {
            None => (code::NOT_RUNNING, None),
            Some(_) => (code::ERROR, Some(verdict.says.clone())),
        };
    };
    let says = || {
        let degraded = verdict.degraded.iter().map(String::as_str);
        let all: Vec<_> = [verdict.says.as_str()]
            .into_iter()
            .chain(degraded)
            .collect();
        Some(all.join(" "))
    };
    if drbd.role != Role::Primary {
        if facts.outdated.is_some() {
            return (code::DEGRADED, Some(OUTDATED.into()));
        }
        let lacks = facts.split_brain.is_some() || !drbd.attached();
        return if lacks && seen.resource.has_data(&facts.node) {
            (code::DEGRADED, says())
        } else {
            (code::SUCCESS, None)
        };
    }
    let store = facts.mount.store.as_ref();
    if store.is_none_or(|s| s.read_only) || verdict.exit == exit::NOBODY_SERVES {
        return (code::FAILED_PROMOTED, says());
    }
    match verdict.exit {
        exit::DONE => (code::PROMOTED, None),
        _ => (code::DEGRADED_PROMOTED, says()),
    }
}

/// For packages: whether the resource agent may go. Without it Pacemaker cannot stop what it runs, and fences this node.
pub(crate) fn may_be_removed(placement: &Path) -> u8 {
    let cluster = Cluster::load_to_stop(placement, None);
    let mut resources = cluster.iter().flat_map(|c| &c.placement().resources);
    let Some(run) = resources.find_map(|r| ha_failover::pacemaker::instance(&r.name)) else {
        return exit::DONE;
    };
    tools::complain(&format!(
        "Pacemaker runs {run} on this node, and would fence it without the resource agent. Delete that from the cluster first, or stop Pacemaker here."
    ));
    exit::REFUSED
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Two nodes; this one has the role, the other one the link and role.
    fn drbd(role: &str, link: &str, peer: &str) -> Drbd {
        let text = format!(
            r#"{{"role":"{role}","suspended":null,"volumes":{{}},"peers":{{
                "node2":{{"link":"{link}","role":"{peer}","volumes":{{}}}}}}}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn a_promotion_is_what_the_situation_needs() {
        let ask = |drbd: &Drbd, ours: bool, off: &[&str]| {
            let off: Vec<_> = off.iter().map(|node| (*node).to_owned()).collect();
            let (request, score) = would_promote(drbd, ours, &off);
            (request, score)
        };
        let both = drbd("Secondary", "Connected", "Secondary");
        assert_eq!(ask(&both, true, &[]), (Request::Start, IN_SYNC));
        assert_eq!(ask(&both, false, &[]), (Request::handover(None), IN_SYNC));
        let standby = drbd("Secondary", "Connected", "Primary");
        assert_eq!(ask(&standby, true, &[]), (Request::handover(None), IN_SYNC));
        // Whoever is off or not connected needs evidence, and a node that serves stays preferred.
        let alone = drbd("Secondary", "Connecting", "Unknown");
        for (drbd, off, expected) in [
            (&alone, &[][..], ALONE),
            (&both, &["node2"], ALONE),
            (&drbd("Primary", "Connecting", "Unknown"), &[], IN_SYNC),
        ] {
            let (request, score) = ask(drbd, true, off);
            assert!(matches!(request, Request::Takeover(_)), "{request:?}");
            assert_eq!(score, expected, "{drbd:?}");
        }
    }

    #[test]
    fn an_unexpected_role_is_told() {
        assert!(unexpected(Some(Role::Primary), Some("Unpromoted")).is_some());
        assert!(unexpected(Some(Role::Primary), Some("Slave")).is_some());
        assert!(unexpected(Some(Role::Secondary), Some("Promoted")).is_some());
        assert_eq!(unexpected(Some(Role::Primary), Some("Promoted")), None);
        assert_eq!(unexpected(Some(Role::Secondary), Some("Unpromoted")), None);
        assert_eq!(unexpected(Some(Role::Primary), None), None);
    }
}
