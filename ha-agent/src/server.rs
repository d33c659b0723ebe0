//! The server end of the agent's socket, for DRBD's fence-peer handler and for operators.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use ha_arbiter::{Helper, Node, Step};
use ha_failover::agent::{AgentRequest, AgentResponse, ResourceStatus};
use ha_failover::exit::fence_peer;
use nix::fcntl::{Flock, FlockArg};
use node_ops::files;

use crate::error::{Error, ErrorKind, Result};
use crate::notes::{self, Disarmed, Mode};
use crate::quorum;
use crate::runtime::{locked, spawn};
use crate::status::StatusExt;
use crate::task::{Handle, Message};

/// DRBD holds all writes while its handler asks.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The socket.
pub(super) struct Server {
    listener: UnixListener,
}

/// All resources that this agent is to decide about.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) by_etcd: Vec<Arc<Handle>>,
    pub(super) by_quorum: Vec<Arc<quorum::Handle>>,
    /// Those that are not set up for it.
    pub(super) refused: Vec<ResourceStatus>,
}

impl Tasks {
    fn quorum_task(&self, name: &str) -> Option<&Arc<quorum::Handle>> {
        self.by_quorum.iter().find(|task| task.name == name)
    }

    fn etcd_task(&self, name: &str) -> Result<&Arc<Handle>, String> {
        let task = self.by_etcd.iter().find(|task| task.name == name);
        task.ok_or_else(|| match self.quorum_task(name) {
            Some(_) => format!(
                "{name} uses DRBD quorum: run `failover switch`, `failover takeover` or \
                 `failover maintenance`"
            ),
            None => format!("failover-agent does not manage {name}"),
        })
    }

    pub(super) fn status(&self) -> impl Iterator<Item = ResourceStatus> {
        let by_etcd = self.by_etcd.iter().map(|task| task.status());
        let by_quorum = self.by_quorum.iter().map(|task| task.status());
        by_etcd.chain(by_quorum).chain(self.refused.iter().cloned())
    }

    /// The longest time since a task last polled.
    pub(super) fn since_poll(&self) -> Duration {
        let by_etcd = self.by_etcd.iter().map(|task| task.since_poll());
        let by_quorum = self.by_quorum.iter().map(|task| task.since_poll());
        by_etcd.chain(by_quorum).max().unwrap_or_default()
    }

    pub(super) fn wake(&self) {
        self.by_etcd.iter().for_each(|task| task.wake());
        self.by_quorum.iter().for_each(|task| task.wake());
    }
}

/// Keeps every other agent away from this node.
pub(super) fn lock_instance(socket: &Path) -> Result<Flock<File>> {
    let dir = socket.parent().unwrap_or(Path::new("/"));
    files::make_dirs(dir, files::PRIVATE_DIR)?;
    let lock = files::open(&socket.with_extension("lock"))?;
    Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|_| {
        Error::new(
            ErrorKind::AlreadyRunning,
            "failover-agent is running on this node: stop it first",
        )
    })
}

impl Server {
    /// The caller has to be [`lock_instance`].
    pub(super) fn bind(path: &Path) -> Result<Self> {
        // Of one that was killed.
        let _ = std::fs::remove_file(path);
        let listener = UnixListener::bind(path).map_err(|e| Error::io(path.display(), e))?;
        Ok(Server { listener })
    }

    /// Answers for as long as the process lives, each question on a thread of its own.
    pub(super) fn start(self, tasks: &Arc<Tasks>) -> Result<()> {
        let tasks = Arc::clone(tasks);
        let serve = move || {
            for stream in self.listener.incoming().flatten() {
                let tasks = Arc::clone(&tasks);
                // Who asked hears that nobody answers.
                let _ = thread::Builder::new()
                    .name("ha-answer".into())
                    .spawn(move || drop(serve_connection(&stream, &tasks)));
            }
        };
        spawn("ha-socket", serve).map(drop)
    }
}

fn serve_connection(mut stream: &UnixStream, tasks: &Tasks) -> std::io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let response = serde_json::from_str(&line)
        .map_err(|e| format!("invalid request: {e}"))
        .and_then(|request| respond(request, tasks))
        .unwrap_or_else(|error| AgentResponse::Error { error });
    stream.write_all((serde_json::to_string(&response)? + "\n").as_bytes())
}

/// The error is the reason for the client.
fn respond(request: AgentRequest, tasks: &Tasks) -> Result<AgentResponse, String> {
    match request {
        AgentRequest::Status { resource } => {
            let wanted =
                |s: &ResourceStatus| resource.as_ref().is_none_or(|name| *name == s.resource);
            let resources = tasks.status().filter(wanted).collect();
            return Ok(AgentResponse::Status { resources });
        }
        AgentRequest::FencePeer { resource, peer } => {
            let (status, why) = if tasks.quorum_task(&resource).is_some() {
                let why = "DRBD quorum does not fence peers; set `fencing dont-care`";
                (fence_peer::NOT_FENCED, why.to_owned())
            } else {
                let task = tasks.etcd_task(&resource)?;
                fence(task, lost(task, peer))
            };
            return Ok(AgentResponse::FencePeer { status, why });
        }
        AgentRequest::Switch { resource, to } => {
            let id = tasks
                .etcd_task(&resource)?
                .request_switchover(to.as_deref())?;
            return Ok(AgentResponse::Switch { id });
        }
        AgentRequest::Takeover { resource, attest } => {
            let task = tasks.etcd_task(&resource)?;
            if let Some(text) = attest {
                task.attest(&text);
            }
            task.resume();
        }
        AgentRequest::Resume { resource } => match tasks.quorum_task(&resource) {
            Some(task) => task.send(quorum::Message::Resume),
            None => tasks.etcd_task(&resource)?.resume(),
        },
        AgentRequest::Disarm { mode, reason, on } => {
            set_mode(Some(&Disarmed::new(mode, &reason, &on)), tasks)?
        }
        AgentRequest::Arm => set_mode(None, tasks)?,
        _ => return Err("this version of failover-agent does not support the request".into()),
    }
    Ok(AgentResponse::Done {})
}

/// Disarms or arms all etcd resources, on all nodes.
fn set_mode(disarmed: Option<&Disarmed>, tasks: &Tasks) -> Result<(), String> {
    let text = disarmed.map(serde_json::to_string).transpose();
    let note = (
        notes::DISARMED.to_owned(),
        text.map_err(|e| e.to_string())?,
        None,
    );
    for task in &tasks.by_etcd {
        let mut record = locked(&task.record);
        let mut done = record.write_note(&note);
        if disarmed.is_some_and(|d| d.mode == Mode::Ignore) {
            // Manual operations bypass the record.
            done = done.and_then(|()| record.forget());
        }
        done.map_err(|e| {
            format!(
                "{}: {e}. A change that did not reach etcd has no effect",
                task.name
            )
        })?;
    }
    match tasks.refused.first() {
        Some(status) => Err(format!("not applied to {}", status.line())),
        None => Ok(()),
    }
}

/// The node that DRBD asks about. It names none where it has only one.
fn lost(task: &Handle, peer: Option<IpAddr>) -> Option<Node> {
    let config = &task.config;
    let mut others = config.setup.nodes.without(config.me).iter();
    match (peer, others.next(), others.next()) {
        (_, only, None) => only,
        (Some(peer), ..) => {
            let at = task.addresses.iter().find(|(_, address)| *address == peer);
            at.and_then(|(name, _)| config.members.node(name))
        }
        (None, ..) => None,
    }
}

/// Has the lost node recorded as outdated: rule 1.
fn fence(task: &Handle, lost: Option<Node>) -> (u8, String) {
    let unfenced = |why: String| (fence_peer::NOT_FENCED, why);
    let Some(lost) = lost else {
        return unfenced("DRBD did not identify the peer".into());
    };
    let config = &task.config;
    let begun = Instant::now();
    let fit = task.fit.load(Ordering::SeqCst);
    let (helper, mut step) = match Helper::new(config.me, lost, fit) {
        Ok(begun) => begun,
        Err(why) => return unfenced(why.to_string()),
    };
    let mut record = locked(&task.record);
    let mut told = None;
    loop {
        match step {
            Step::Ask(_) if begun.elapsed() > REQUEST_TIMEOUT => {
                return unfenced("etcd did not respond in time".into());
            }
            Step::Ask(request) => {
                let (answer, error) = record.ask(&request);
                told = error.map(|e| e.to_string());
                task.enqueue(Message::Handled(request, answer));
                step = helper.handle_response(&request, answer);
            }
            Step::Outdated => {
                let name = config.members.name(lost).unwrap_or_default();
                return (
                    fence_peer::OUTDATED,
                    format!("{name} is recorded as outdated"),
                );
            }
            Step::Unfenced(why) => {
                let told = told.map_or(String::new(), |told| format!(" ({told})"));
                return unfenced(format!("{}{told}", why.meaning()));
            }
        }
    }
}
