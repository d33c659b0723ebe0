//! What the other programs of a node ask `failover-agent`, which decides takeovers by itself.
//!
//! One line of JSON each way, over a Unix socket that only root may open.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::error::{Error, ErrorKind, Result};
use crate::base::finding::{Code, Finding, Refusal};
use crate::control::cluster::Cluster;
use crate::control::disarmed::{self, Disarmed, Mode};
use crate::model::evidence::Attestation;
use crate::model::facts::{Drbd, Role};
use crate::model::ownership;
use crate::model::request::Request;
use crate::node::Node;
use crate::placement::{EngineKind, Resource, Watchdog};
use crate::state::ledger::{Ledger, StateDir};

/// Where the agent answers.
pub const SOCKET: &str = runtime_path!("agent.sock");

/// The reason in the journal for what the agent does while no node is lost.
pub const ROUTINE: &str = "failover-agent";

/// The file of [`noted`].
const NOTED: &str = "arbiter.json";

/// Where a node notes that an arbiter keeps a record of a resource.
#[must_use]
pub fn noted(state_dir: &Path, resource: &str) -> PathBuf {
    state_dir.join(resource).join(NOTED)
}

/// Where a node notes that people decide about a resource, although its placement names an arbiter.
#[must_use]
pub fn by_hand(state_dir: &Path, resource: &str) -> PathBuf {
    state_dir.join(resource).join("by-hand")
}

/// [`Facts::record_unseen`](crate::Facts::record_unseen).
pub(crate) fn record_unseen(state_dir: &Path, resource: &Resource) -> bool {
    let name = &resource.name;
    resource.has_record() && !noted(state_dir, name).exists() && !by_hand(state_dir, name).exists()
}

/// Ends an arbiter's decisions about a resource on this node: from now on people decide here, with the commands by hand.
///
/// These know nothing of the arbiter's record, and it may have let another node acknowledge writes without this one.
/// `has_all`: whether this node had every acknowledged write by the last record, if that is known. If not, a takeover is
/// refused until the data is current again, or somebody accepts the loss.
///
/// # Errors
///
/// [`ErrorKind::Locked`] while another command works on the resource; [`ErrorKind::State`]. Then the arbiter still counts.
pub fn leave_to_people(node: &Node, has_all: Option<bool>) -> Result<()> {
    let _lock = node.lock("failover-agent leaves it to people")?;
    let drbd = node.drbd().ok().flatten();
    let is_current = drbd.as_ref().is_some_and(Drbd::is_current);
    let serves = drbd.is_some_and(|drbd| drbd.role == Role::Primary);
    match has_all {
        Some(false) if !is_current => node.note_outdated(Some("the record of failover-agent"))?,
        None if !is_current && !serves => node.note_outdated(None)?,
        _ => {}
    }
    let noted = node.state_path().join(NOTED);
    match std::fs::remove_file(&noted) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            let message = format!("{} cannot be removed", noted.display());
            Err(Error::io(ErrorKind::State, message, e))
        }
        _ => Ok(()),
    }
}

/// Checks that the state directory of a resource takes a write, as it must before this node becomes Primary.
///
/// # Errors
///
/// [`ErrorKind::State`] or [`ErrorKind::Permission`], naming the file and the cause.
pub fn can_record(state_dir: &Path, resource: &str) -> Result<()> {
    let state = StateDir::open(state_dir, resource)?;
    crate::preflight::reserve::before_operation(state.path());
    let probe = state.path().join("write-test");
    let written = node_ops::files::open(&probe).map_err(io::Error::other);
    let written = written.and_then(|mut file| file.write_all(&[0; 4096]));
    // A file that is left behind is reused.
    let _ = std::fs::remove_file(probe);
    written.map_err(|e| {
        let text = format!("state directory {} is not writable", state.path().display());
        Error::io(ErrorKind::State, text, e).remedy("free space on its file system, or repair it")
    })
}

/// Records in the ledger of a standby that a connected peer is the owner now. The agent's switchovers and failovers run no
/// operation on the standby that would do so.
///
/// # Errors
///
/// [`ErrorKind::Locked`] while an operation runs; [`ErrorKind::State`]; [`ErrorKind::Observe`].
pub fn record_owner(cluster: &Cluster, resource: &str, owner: &str) -> Result<()> {
    let state = StateDir::at(&cluster.placement().local.state_dir, resource);
    let is_stale = |l: &Ledger| !l.handed_back && l.owner.as_deref().is_some_and(|o| o != owner);
    if !is_stale(&state.ledger()?) {
        return Ok(());
    }
    let node = cluster.node(resource)?;
    if node.drbd()?.as_ref().and_then(Drbd::primary_peer) != Some(owner) {
        return Ok(());
    }
    let _lock = node.lock("failover-agent records the owner")?;
    let mut ledger = state.ledger()?;
    ownership::owned_by(&mut ledger, owner);
    state.write_ledger(&ledger)
}

/// A resource of the placement for which DRBD is connected to `peer`, which shows that the peer is running.
#[must_use]
pub fn connected_for(cluster: &Cluster, peer: &str) -> Option<String> {
    let placement = cluster.placement();
    let names: Vec<_> = placement
        .resources
        .iter()
        .map(|r| r.name.as_str())
        .collect();
    let since = std::time::Instant::now();
    let nodes = cluster.nodes(&names).ok()?;
    let connected =
        |node: &&Node| matches!(node.drbd_since(since), Ok(Some(drbd)) if drbd.connected_to(peer));
    nodes
        .iter()
        .find(connected)
        .map(|node| node.resource().name.clone())
}

/// A warning if the agent of this node was started with another placement of `resource`. Waits up to 2 s for the agent.
#[must_use]
pub fn stale_placement(resource: &Resource) -> Option<Finding> {
    let shown = shown(&resource.name)?;
    (shown["placement"].as_str()? != resource.digest()).then(|| {
        Finding::warning(
            Code::AgentPlacementStale,
            &resource.name,
            "failover-agent still uses the placement that it was started with, so a failover would ignore the change",
            "run `systemctl restart failover-agent` on every node; the containers keep running",
        )
    })
}

/// Puts a question to the agent at `socket`, and waits so long for its answer.
///
/// # Errors
///
/// Without an agent there, or without an answer in time.
pub fn ask(socket: &Path, question: &Value, within: Duration) -> io::Result<Value> {
    let (family, flags) = (AddressFamily::Unix, SockFlag::SOCK_CLOEXEC);
    let mut stream = UnixStream::from(socket::socket(family, SockType::Stream, flags, None)?);
    stream.set_read_timeout(Some(within))?;
    // This one limits `connect` as well, which waits while the queue of an agent that hangs is full.
    stream.set_write_timeout(Some(within))?;
    socket::connect(stream.as_raw_fd(), &UnixAddr::new(socket)?)?;
    stream.write_all(format!("{question}\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let mut told: Value = serde_json::from_str(&line).map_err(io::Error::other)?;
    // An agent of version 0.2.0, which reports no placement, quotes the fence command with its password.
    let all = told.get_mut("resources").and_then(Value::as_array_mut);
    for shown in all
        .into_iter()
        .flatten()
        .filter(|shown| shown.get("placement").is_none())
    {
        crate::secret::scrub(shown);
    }
    Ok(told)
}

/// What the agent of this node knows about a resource, does and waits for; `None` without an agent that has it.
#[must_use]
pub fn shown(resource: &str) -> Option<Value> {
    let question = json!({"ask": "status", "resource": resource});
    let told = ask(Path::new(SOCKET), &question, Duration::from_secs(2)).ok()?;
    let shown = &told["resources"][0];
    shown.is_object().then(|| shown.clone())
}

/// Whether the agent of a node is able to decide about a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Health {
    /// It answers, and has the resource. If not, nothing else is known of it.
    pub runs: bool,
    /// Why etcd has not answered.
    pub engine: Option<String>,
    /// Why somebody has disarmed it.
    pub disarmed: Option<String>,
    /// What it waits for, while etcd answers and has no record of the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_record: Option<String>,
    /// Whether it has a watchdog; `None` before it has needed one.
    pub watchdog: Option<bool>,
    /// The node does not begin to serve without a watchdog.
    pub needs_watchdog: bool,
    /// For how many more seconds this node may serve without a renewal; only where it serves and etcd decides.
    pub lease_left_s: Option<u64>,
    /// Why it has stopped trying to start the service, or to make a container ready.
    pub held: Option<String>,
    /// Why a lost node could not be switched off; until that node is back.
    pub fencing_failed: Option<String>,
    /// Whether each container was ready when it last looked; only where it serves.
    pub ready: BTreeMap<String, bool>,
    /// The [digest](Resource::digest) of the placement that it was started with; `None` from version 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
    /// Which DRBD setting in the kernel prevents a safe automatic failover, and the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unprotected: Option<String>,
}

impl Health {
    /// Asks the agent of this node about all resources at once, and waits up to 2 s. The result has the resources that
    /// [need an agent](Resource::needs_agent) here.
    #[must_use]
    pub fn ask(cluster: &Cluster) -> BTreeMap<String, Health> {
        let told = std::cell::LazyCell::new(|| {
            let question = json!({"ask": "status"});
            ask(Path::new(SOCKET), &question, Duration::from_secs(2)).unwrap_or_default()
        });
        let resources = cluster.placement().resources.iter();
        resources
            .filter(|r| r.needs_agent(cluster.name()))
            .map(|r| (r.name.clone(), Health::of(r, &told)))
            .collect()
    }

    /// `auto`, `held` or `disarmed`.
    #[must_use]
    pub fn mode(&self) -> &'static str {
        match (&self.disarmed, &self.held) {
            (Some(_), _) => "disarmed",
            (None, Some(_)) => "held",
            (None, None) => "auto",
        }
    }

    /// What keeps `node` from taking the resource over by itself.
    #[must_use]
    pub fn troubles(&self, node: &str) -> Vec<String> {
        let mut all = Vec::new();
        if !self.runs {
            all.push(format!(
                "failover-agent does not answer on {node}: that node takes nothing over by itself. Run `systemctl status failover-agent` there"
            ));
        }
        if let Some(why) = self.engine.as_ref().or(self.no_record.as_ref()) {
            all.push(format!(
                "failover-agent on {node} takes nothing over: {why}"
            ));
        }
        if let Some(reason) = &self.disarmed {
            all.push(format!(
                "failover-agent is disarmed: {reason}. `failover arm` ends that"
            ));
        }
        if let Some(why) = &self.held {
            all.push(format!(
                "failover-agent on {node} holds it: {why}. `failover resume` there tries again"
            ));
        }
        if let Some(why) = &self.unprotected {
            all.push(format!("failover-agent on {node}: {why}"));
        }
        all.extend(self.fencing_failed.clone());
        if self.needs_watchdog && self.watchdog == Some(false) {
            all.push(format!(
                "{node} has no watchdog, and the placement requires one. `failover-agent status` there says why"
            ));
        }
        all
    }

    pub(crate) fn of(resource: &Resource, told: &Value) -> Self {
        let mut all = told["resources"].as_array().into_iter().flatten();
        let Some(shown) = all.find(|shown| shown["resource"] == resource.name.as_str()) else {
            return Health::default();
        };
        let automatic = resource.automatic.as_ref();
        let waits =
            shown["decides"] == false && shown["disarmed"].is_null() && shown["engine"].is_null();
        Health {
            runs: true,
            placement: shown["placement"].as_str().map(str::to_owned),
            unprotected: shown["unprotected"].as_str().map(str::to_owned),
            lease_left_s: shown["lease_left_s"].as_u64(),
            held: shown["held"].as_str().map(str::to_owned),
            fencing_failed: shown["fencing_failed"].as_str().map(str::to_owned),
            ready: BTreeMap::deserialize(&shown["ready"]).unwrap_or_default(),
            no_record: shown["text"].as_str().filter(|_| waits).map(str::to_owned),
            engine: shown["engine"].as_str().map(str::to_owned),
            disarmed: shown["disarmed"]["reason"].as_str().map(str::to_owned),
            watchdog: shown["watchdog"].as_str().map(|w| !w.starts_with("none:")),
            needs_watchdog: automatic.is_some_and(|a| a.watchdog == Watchdog::Required),
        }
    }
}

/// Switches the agents' decisions about all resources off for a while, on all nodes, for this reason; or on again, without
/// one.
///
/// # Errors
///
/// [`ErrorKind::Usage`] when this node's agent does not answer, or cannot tell the others through etcd. Where DRBD's quorum
/// decides, the other nodes are told directly: [`ErrorKind::Peer`] when one was not reached.
pub fn disarm(cluster: &Cluster, disarmed: Option<(Mode, &Attestation)>) -> Result<()> {
    let reason = |text: &Attestation| String::from(text.clone());
    let engines = cluster.placement().resources.iter();
    let engines = engines.filter_map(Resource::engine);
    let (by_quorum, others): (Vec<_>, Vec<_>) =
        engines.partition(|engine| *engine == EngineKind::Quorum);
    let mut said = Ok(());
    if !by_quorum.is_empty() {
        let new = |(mode, text)| Disarmed::new(mode, &reason(text), cluster.name());
        said = disarmed::say(cluster, disarmed.map(new));
        if others.is_empty() {
            return said;
        }
    }
    let question = match disarmed {
        Some((mode, text)) => json!({
            "ask": "disarm", "mode": mode, "reason": reason(text), "on": cluster.name(),
        }),
        None => json!({"ask": "arm"}),
    };
    let remedy =
        "while etcd does not answer, no node takes anything over. Run it again when it does";
    tell(&question, remedy).and(said)
}

/// Has the agent of this node try again at once: a start that has failed, and containers that have failed too often.
///
/// # Errors
///
/// [`ErrorKind::Usage`] when the agent does not answer, or does not decide about this resource.
pub fn resume(resource: &str) -> Result<()> {
    let question = json!({"ask": "resume", "resource": resource});
    tell(&question, "`failover-agent status` lists its resources")
}

/// Tells this node's agent to do something. `remedy` is for its refusal.
fn tell(question: &Value, remedy: &str) -> Result<()> {
    let told = ask(Path::new(SOCKET), question, Duration::from_secs(60)).map_err(|e| {
        let text = "failover-agent does not answer on this node";
        Error::new(ErrorKind::Usage, text)
            .caused_by(e)
            .remedy("run it where the agent runs, or start it: `systemctl start failover-agent`")
    })?;
    match told["error"].as_str() {
        None => Ok(()),
        Some(why) => Err(Error::new(ErrorKind::Usage, why).remedy(remedy)),
    }
}

/// Why an operation that changes who serves is not run by hand: the agent would undo it; or its record, which says who has
/// every acknowledged write, would be wrong from then on, or is not known here.
pub(crate) fn in_charge(
    state_dir: &Path,
    resource: &Resource,
    request: &Request,
) -> Option<Refusal> {
    if !request.serves() {
        return None;
    }
    let name = &resource.name;
    let by_record = resource.has_record();
    let shown = resource.engine().and_then(|_| shown(name));
    let decides = shown.as_ref().is_some_and(|shown| shown["decides"] == true);
    // A node that stops leaves the record as it is.
    let bypasses_record = request.begins_to_serve() && noted(state_dir, name).exists();
    let forget = format!(
        "run `failover disarm freeze --reason TEXT`, stop the agent on all nodes, then run `failover-agent forget {name}` on each"
    );
    let (evidence, remedy) = if by_record && decides {
        (
            "failover-agent decides which node serves it, and would undo this".to_owned(),
            format!(
                "`failover switch {name}` moves it. To do things by hand for a while, run `failover disarm ignore --reason TEXT` first"
            ),
        )
    } else if !bypasses_record {
        return undone_by_quorum(resource, request, decides);
    } else if !by_record {
        (
            "failover-agent has a record in etcd of who has its data, and by the placement it no longer decides about it"
                .to_owned(),
            format!("put `engine = \"etcd\"` back into [resource.automatic]. To let people decide from now on, {forget}, and remove it after that"),
        )
    } else if let Some(shown) = shown {
        let why = shown["engine"].as_str().or(shown["text"].as_str());
        (
            format!(
                "failover-agent decides which node serves it, and has not read its record yet ({}). By that another node may have newer data",
                why.unwrap_or("it has just been started")
            ),
            format!(
                "run this again when etcd answers. If etcd is gone for good, {forget}, with --etcd-is-gone"
            ),
        )
    } else {
        (
            "failover-agent decides which node serves it, and does not run here. What is served without it is not in its record, which may let a node with older data serve later".to_owned(),
            format!("`systemctl start failover-agent`. To do things by hand from now on, {forget}"),
        )
    };
    Some(refused(resource, request.name(), &evidence, &remedy))
}

/// With DRBD's quorum there is no record that could become wrong, and DRBD refuses a second owner. Only a stop would not
/// last: another node takes the service over. While the agents are frozen, people change nothing either.
fn undone_by_quorum(resource: &Resource, request: &Request, decides: bool) -> Option<Refusal> {
    if let Some(refusal) = frozen(resource, request.name()) {
        return Some(refusal);
    }
    let name = &resource.name;
    if *request != Request::Stop || !decides {
        return None;
    }
    let evidence = "failover-agent would start it again, here or on another node";
    let remedy = format!(
        "`failover switch {name}` moves it. To have it stopped, run `failover disarm ignore --reason TEXT` first"
    );
    Some(refused(resource, request.name(), evidence, &remedy))
}

/// Why nobody changes which node serves a resource, where DRBD's quorum decides about it: its agents are frozen.
pub(crate) fn frozen(resource: &Resource, request: &str) -> Option<Refusal> {
    if !resource.by_quorum() {
        return None;
    }
    let shown = shown(&resource.name)?;
    let disarmed = Disarmed::deserialize(&shown["disarmed"]).ok()?;
    (disarmed.mode == Mode::Freeze).then(|| {
        let remedy =
            "`failover arm` ends that; with `failover disarm ignore --reason TEXT` people decide";
        refused(resource, request, &disarmed.line(), remedy)
    })
}

fn refused(resource: &Resource, request: &str, evidence: &str, remedy: &str) -> Refusal {
    let name = &resource.name;
    Refusal {
        request: request.to_owned(),
        resource: name.clone(),
        findings: vec![Finding::error(Code::AgentDecides, name, evidence, remedy)],
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::Placement;
    use crate::model::request::Takeover;
    use std::os::unix::net::UnixListener;

    /// The record may say that another node has newer data. So nobody begins to serve here without it, whatever became of
    /// the agent and of the placement.
    #[test]
    fn a_record_counts_until_it_is_forgotten() {
        const PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [{ name = "node1", address = "10.0.254.1" }, { name = "node2", address = "10.0.254.2" }]
"#;
        const AUTOMATIC: &str =
            "[resource.automatic]\nengine = \"etcd\"\nendpoints = [\"http://10.0.254.1:2379\"]\n";
        let dir = tempfile::tempdir().unwrap();
        let takeover = Request::Takeover(Takeover::default());
        for (automatic, remedy) in [
            (AUTOMATIC, "systemctl start failover-agent"),
            ("", "put `engine"),
        ] {
            let placement = Placement::parse(&format!("{PLACEMENT}{automatic}"), "test").unwrap();
            let resource = &placement.resources[0];
            let refused = |request: &Request| in_charge(dir.path(), resource, request);
            let noted = noted(dir.path(), "r0");
            std::fs::create_dir_all(noted.parent().unwrap()).unwrap();
            std::fs::write(&noted, "{}").unwrap();
            let finding = &refused(&takeover).unwrap().findings[0];
            assert_eq!(finding.code, Code::AgentDecides);
            assert!(finding.remedy.contains(remedy), "{finding:?}");
            assert!(finding.remedy.contains("failover-agent forget r0"));
            assert_eq!(refused(&Request::Stop), None);
            std::fs::remove_file(noted).unwrap();
            assert_eq!(refused(&takeover), None);
        }
    }

    #[test]
    fn what_keeps_an_agent_from_taking_over() {
        const PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [
    { name = "node1", address = "10.0.254.1" },
    { name = "node2", address = "10.0.254.2" },
    { name = "node3", address = "10.0.254.3", kind = "diskless" },
]
automatic = { engine = "quorum", watchdog = "required" }
"#;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("placement.toml");
        std::fs::write(&file, PLACEMENT).unwrap();
        let on = |node| Cluster::load(&file).unwrap().named(node);
        assert!(!Health::ask(&on("node3"))["r0"].runs, "its vote needs one");
        let cluster = on("node1");
        assert!(Health::ask(&cluster).contains_key("r0"));
        let resource = &cluster.placement().resources[0];
        let troubles = |told| Health::of(resource, &told).troubles("node1").concat();
        let of = |mut shown: Value| {
            shown["resource"] = json!("r0");
            troubles(json!({"resources": [{"resource": "r1", "engine": "another"}, shown]}))
        };
        let no_record = of(json!({"decides": false, "text": "not decided yet"}));
        assert!(no_record.ends_with("takes nothing over: not decided yet"));
        assert!(troubles(Value::Null).contains("does not answer on node1"));
        assert!(of(json!({"watchdog": "none: it is busy"})).contains("has no watchdog"));
        assert_eq!(of(json!({"watchdog": "/dev/watchdog (soft), 5 s"})), "");
        assert_eq!(of(json!({"engine": null, "disarmed": null})), "");
        assert!(of(json!({"engine": "etcd does not answer"})).ends_with(": etcd does not answer"));
        let disarmed = json!({"disarmed": {"mode": "freeze", "reason": "Ann: a new switch"}});
        assert!(of(disarmed).contains("disarmed: Ann: a new switch"));
    }

    #[test]
    fn one_line_each_way() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("agent.sock");
        let within = Duration::from_secs(60);
        assert!(ask(&socket, &json!({}), within).is_err());
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (stream, _) = listener.accept().unwrap();
                let mut line = String::new();
                BufReader::new(&stream).read_line(&mut line).unwrap();
                assert_eq!(line, "{\"ask\":\"status\"}\n");
                (&stream).write_all(b"{\"resources\":[]}\n").unwrap();
            });
            let answer = ask(&socket, &json!({"ask": "status"}), within).unwrap();
            assert_eq!(answer, json!({"resources": []}));
        });
    }

    #[test]
    fn an_agent_that_hangs_is_not_waited_for_when_its_queue_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.sock");
        let hangs = UnixListener::bind(&path).unwrap();
        socket::listen(&hangs, socket::Backlog::new(1).unwrap()).unwrap();
        for _ in 0..4 {
            let error = ask(&path, &json!({}), Duration::from_millis(20)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        }
    }
}
