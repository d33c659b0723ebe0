//! What others ask: DRBD's handler whether a lost node is outdated, people how things are.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use ha_arbiter::{Helper, Node, Step};
use nix::fcntl::{Flock, FlockArg};
use node_ops::files;
use serde::Deserialize;
use serde_json::{Value, json};

use super::notes::{self, Disarmed, Mode};
use super::quorum;
use super::task::{Handle, News, Shown};
use ha_failover::exit::fence_peer;

/// DRBD holds all writes while its handler asks.
const PATIENCE: Duration = Duration::from_secs(8);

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
    pub(super) refused: Vec<Shown>,
}

impl Tasks {
    pub(super) fn shown(&self) -> impl Iterator<Item = Shown> {
        let by_etcd = self.by_etcd.iter().map(|task| task.shown());
        let by_quorum = self.by_quorum.iter().map(|task| task.shown());
        by_etcd.chain(by_quorum).chain(self.refused.iter().cloned())
    }

    /// The longest time since a task has looked around.
    pub(super) fn quiet_for(&self) -> Duration {
        let by_etcd = self.by_etcd.iter().map(|task| task.quiet_for());
        let by_quorum = self.by_quorum.iter().map(|task| task.quiet_for());
        by_etcd.chain(by_quorum).max().unwrap_or_default()
    }

    pub(super) fn wake(&self) {
        self.by_etcd.iter().for_each(|task| task.wake());
        self.by_quorum.iter().for_each(|task| task.wake());
    }
}

/// Keeps every other agent away from this node.
pub(super) fn alone(socket: &Path) -> Result<Flock<File>, String> {
    let dir = socket.parent().unwrap_or(Path::new("/"));
    files::make_dirs(dir, files::PRIVATE_DIR).map_err(|e| e.to_string())?;
    let lock = files::open(&socket.with_extension("lock")).map_err(|e| e.to_string())?;
    Flock::lock(lock, FlockArg::LockExclusiveNonblock)
        .map_err(|_| "failover-agent runs on this node: stop it first".to_owned())
}

impl Server {
    /// The caller has to be [`alone`].
    pub(super) fn bind(path: &Path) -> Result<Self, String> {
        // Of one that was killed.
        let _ = std::fs::remove_file(path);
        let listener = UnixListener::bind(path).map_err(|e| format!("{}: {e}", path.display()))?;
        Ok(Server { listener })
    }

    /// Answers for as long as the process lives, each question on a thread of its own.
    pub(super) fn answer(self, tasks: &Arc<Tasks>) -> Result<(), String> {
        let tasks = Arc::clone(tasks);
        let serve = move || {
            for stream in self.listener.incoming().flatten() {
                let tasks = Arc::clone(&tasks);
                // Who asked hears that nobody answers.
                let _ = thread::Builder::new()
                    .name("ha-answer".into())
                    .spawn(move || drop(converse(&stream, &tasks)));
            }
        };
        let thread = thread::Builder::new().name("ha-socket".into());
        thread.spawn(serve).map(drop).map_err(|e| e.to_string())
    }
}

fn converse(stream: &UnixStream, tasks: &Tasks) -> std::io::Result<()> {
    stream.set_read_timeout(Some(PATIENCE))?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let answer = match serde_json::from_str(&line) {
        Ok(question) => answer(&question, tasks),
        Err(e) => json!({"error": e.to_string()}),
    };
    let mut stream = stream;
    stream.write_all(format!("{answer}\n").as_bytes())
}

fn answer(question: &Value, tasks: &Tasks) -> Value {
    let name = question["resource"].as_str();
    let found = tasks.by_etcd.iter().find(|task| Some(&*task.name) == name);
    let error = |what: String| json!({"error": what});
    if question["ask"] == "status" {
        let asked = |shown: &Shown| name.is_none_or(|name| name == shown.resource);
        let all: Vec<_> = tasks.shown().filter(asked).collect();
        return json!({"resources": all});
    }
    if let Some(task) = tasks
        .by_quorum
        .iter()
        .find(|task| Some(&*task.name) == name)
    {
        return task.answer(question);
    }
    if question["ask"] == "disarm" || question["ask"] == "arm" {
        return match disarm(question, &tasks.by_etcd) {
            Ok(()) => match tasks.refused.first() {
                Some(shown) => error(format!("that does not hold for {}", shown.line())),
                None => json!({}),
            },
            Err(why) => error(why),
        };
    }
    let Some(task) = found else {
        return error(format!(
            "failover-agent does not decide about {}",
            name.unwrap_or("no resource")
        ));
    };
    match question["ask"].as_str() {
        Some("fence-peer") => {
            let peer = question["peer"].as_str().and_then(|p| p.parse().ok());
            let (status, why) = fence(task, lost(task, peer));
            json!({"status": status, "why": why})
        }
        Some("switch") => match task.wish(question["to"].as_str()) {
            Ok(id) => json!({"id": id}),
            Err(why) => error(why),
        },
        Some("takeover") => {
            if let Some(text) = question["attest"].as_str() {
                task.attest(text);
            }
            task.resume();
            json!({})
        }
        Some("resume") => {
            task.resume();
            json!({})
        }
        _ => error(format!("not known: {question}")),
    }
}

/// Switches the decisions about all resources off for a while, for all nodes; or on again.
fn disarm(question: &Value, tasks: &[Arc<Handle>]) -> Result<(), String> {
    let disarmed = if question["ask"] == "arm" {
        None
    } else {
        let mode = Mode::deserialize(&question["mode"]).map_err(|e| e.to_string())?;
        let text = |key: &str| question[key].as_str().unwrap_or_default().to_owned();
        Some(Disarmed::new(mode, &text("reason"), &text("on")))
    };
    let text = disarmed.as_ref().map(serde_json::to_string).transpose();
    let text = text.map_err(|e| e.to_string())?;
    for task in tasks {
        let mut record = task.record.lock().unwrap_or_else(PoisonError::into_inner);
        let note = (notes::DISARMED.to_owned(), text.clone(), None);
        let mut done = record.leave(&note);
        if disarmed.as_ref().is_some_and(|d| d.mode == Mode::Ignore) {
            // What people do from now on is in no record.
            done = done.and_then(|()| record.forget());
        }
        done.map_err(|e| format!("{}: {e}. What etcd did not get has no effect", task.name))?;
    }
    Ok(())
}

/// The node that DRBD asks about. It names none where it has only one.
fn lost(task: &Handle, peer: Option<IpAddr>) -> Option<Node> {
    let deal = &task.deal;
    let mut others = deal.setup.nodes.without(deal.me).iter();
    match (peer, others.next(), others.next()) {
        (_, only, None) => only,
        (Some(peer), ..) => {
            let at = task.addresses.iter().find(|(_, address)| *address == peer);
            at.and_then(|(name, _)| deal.members.node(name))
        }
        (None, ..) => None,
    }
}

/// Has the lost node recorded as outdated: rule 1.
fn fence(task: &Handle, lost: Option<Node>) -> (u8, String) {
    let unfenced = |why: String| (fence_peer::NOT_FENCED, why);
    let Some(lost) = lost else {
        return unfenced("DRBD does not say which node it asks about".into());
    };
    let deal = &task.deal;
    let begun = Instant::now();
    let fit = task.fit.load(Ordering::SeqCst);
    let (helper, mut step) = match Helper::new(deal.me, lost, fit) {
        Ok(begun) => begun,
        Err(why) => return unfenced(why.to_string()),
    };
    let mut record = task.record.lock().unwrap_or_else(PoisonError::into_inner);
    let mut told = None;
    loop {
        match step {
            Step::Ask(_) if begun.elapsed() > PATIENCE => {
                return unfenced("etcd has not answered in time".into());
            }
            Step::Ask(request) => {
                let (answer, error) = record.ask(&request);
                told = error.map(|e| e.to_string());
                task.leave(News::Handled(request, answer));
                step = helper.hear(&request, answer);
            }
            Step::Outdated => {
                let name = deal.members.name(lost).unwrap_or_default();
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
