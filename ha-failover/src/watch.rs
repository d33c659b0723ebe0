//! All stores as they change: for screens, pages and whoever else shows how things are.
//!
//! Looking goes on in threads of its own: a node that does not answer, or a disk that hangs, keeps nobody waiting who
//! draws a picture.

mod figures;
mod picture;

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::base::clock::wall_clock;
use crate::base::error::Result;
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::model::facts::Facts;
use crate::node::{Inside, Node};
use crate::preflight::Reuse;
use crate::status::{Answers, Status, status};
pub use figures::{Durations, Figures, Job, JobKind, Operation, Operations};
pub use picture::{Picture, Store, Sync};

/// The time between two readings of this node.
const HERE: Duration = Duration::from_secs(1);
/// The time between the answer of the other nodes and the next question.
const THERE: Duration = Duration::from_secs(5);

/// One look.
#[derive(Debug)]
pub struct Look {
    /// What was seen, or why nothing was.
    pub picture: Result<Picture>,
    /// Whether the other nodes have been asked. That may take 20 s, and the first looks do not wait for it.
    pub whole: bool,
}

/// Looks at all stores of this node, or at `only` one, once a second, and asks the other nodes every few seconds.
/// `facts` says whether each [`Store`] has its [`Facts`] too.
///
/// Each look reads the placement again. It goes on until the receiver is dropped.
#[must_use]
pub fn watch(cluster: Cluster, only: Option<String>, facts: bool) -> Receiver<Look> {
    let (sender, receiver) = channel();
    let (looking, ended) = channel::<()>();
    let answers: Arc<Mutex<Option<Arc<Asked>>>> = Arc::default();
    let (mut asks, kept, of) = (cluster.clone(), Arc::clone(&answers), only.clone());
    thread::spawn(move || {
        loop {
            asks.reload(of.as_deref());
            if let Ok(here) = status(&asks, of.as_deref()) {
                let agents = Health::ask(&asks);
                let nodes =
                    Answers::with_preflight(&asks, of.as_deref(), &here, &agents, Reuse::Recent);
                let new = Arc::new(Asked { nodes, agents });
                *kept.lock().unwrap_or_else(PoisonError::into_inner) = Some(new);
            }
            if ended.recv_timeout(THERE) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    });
    thread::spawn(move || {
        let latest = || {
            let answers = answers.lock().unwrap_or_else(PoisonError::into_inner);
            answers.clone()
        };
        look(cluster, only.as_deref(), facts, &latest, &sender);
        drop(looking);
    });
    receiver
}

/// What is asked every few seconds, because it may take long.
#[derive(Default)]
struct Asked {
    nodes: Answers,
    /// This node's agent, by resource.
    agents: BTreeMap<String, Health>,
}

fn look(
    mut cluster: Cluster,
    only: Option<&str>,
    facts: bool,
    latest: &dyn Fn() -> Option<Arc<Asked>>,
    sender: &Sender<Look>,
) {
    let mut before: Option<(Picture, Instant)> = None;
    let mut kept = BTreeMap::new();
    loop {
        let begun = Instant::now();
        let answers = latest();
        let none = Asked::default();
        cluster.reload(only);
        let picture = picture(
            &cluster,
            only,
            facts,
            answers.as_deref().unwrap_or(&none),
            &mut kept,
        );
        let picture = picture.map(|mut picture| {
            if let Some((before, at)) = &before {
                picture.follows(before, begun.duration_since(*at).as_secs_f64());
            }
            before = Some((picture.clone(), begun));
            picture
        });
        let whole = answers.is_some();
        if sender.send(Look { picture, whole }).is_err() {
            return;
        }
        thread::sleep(HERE);
    }
}

/// What is kept of a resource from one look to the next.
#[derive(Default)]
struct Kept {
    /// What was counted in its journal, and how long that was then.
    operations: Operations,
    journal_length: u64,
    inside: Inside,
    reads: Option<JoinHandle<Option<Inside>>>,
}

impl Kept {
    fn count(&mut self, node: &Node) {
        let length = node.journal_length();
        if length != self.journal_length
            && let Ok(history) = node.history()
        {
            self.operations.take_in(&history);
            self.journal_length = length;
        }
    }

    /// Takes what a thread has read since the last look, and starts the next one. Nobody waits for it.
    fn look_inside(&mut self, status: &Status) {
        if let Some(ended) = self.reads.take_if(|thread| thread.is_finished()) {
            self.inside = ended.join().ok().flatten().unwrap_or_default();
        }
        let Facts { mount, drbd, .. } = &status.facts;
        // Without a size the store has not answered. A command may want to unmount it.
        let answers = mount.store.as_ref().is_some_and(|s| s.size.is_some());
        let held = drbd.as_ref().is_some_and(|d| d.suspended.is_some());
        if !answers || held || status.working.is_some() {
            self.inside = Inside::default();
        } else if self.reads.is_none() {
            let mount = status.resource.mount.clone();
            let read = move || Inside::read(&mount);
            self.reads = thread::Builder::new().spawn(read).ok();
        }
    }
}

fn picture(
    cluster: &Cluster,
    only: Option<&str>,
    facts: bool,
    asked: &Asked,
    kept: &mut BTreeMap<String, Kept>,
) -> Result<Picture> {
    let mut here = status(cluster, only)?;
    for one in &mut here {
        one.warn(asked.agents.get(&one.resource.name));
        one.set_preflight(asked.nodes.report(cluster.name(), &one.resource));
    }
    let all = asked.nodes.beside(cluster, &here)?;
    let names: Vec<_> = here.iter().map(|s| s.resource.name.as_str()).collect();
    let nodes = cluster.nodes(&names)?;
    let drbd = nodes.first().and_then(|node| node.state_of_drbd().ok());
    let stores = here.iter().zip(all).zip(nodes);
    let stores = stores.map(|((status, overview), node)| {
        let mut store = Store::new(cluster.name(), status, overview);
        let kept = kept.entry(status.resource.name.clone()).or_default();
        kept.count(&node);
        kept.look_inside(status);
        let (mut figures, verify) = node.figures(drbd.as_deref());
        figures.operations.clone_from(&kept.operations);
        figures.unallocated = kept.inside.unallocated;
        store.figures = Some(figures);
        store.jobs = kept.inside.jobs.iter().cloned().chain(verify).collect();
        store.agent = asked.agents.get(&status.resource.name).cloned();
        if !facts {
            store.drop_facts();
        }
        store
    });
    Ok(Picture::new(cluster.name(), wall_clock(), stores.collect()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn it_follows_the_placement_and_ends_with_its_reader() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("placement.toml");
        let place = |node: &str| {
            let text = format!(
                "version = 1\n[[resource]]\nname = 'r0'\nmount = '/srv/s'\nlxcpath = '/srv/s/c'\nowner = 'node1'\n\
                 nodes.node1.address = '10.0.254.1'\nnodes.{node}.address = '10.0.254.2'\n"
            );
            std::fs::write(&file, text).unwrap();
        };
        place("old");
        // The error for a stranger names the nodes, and needs neither root nor DRBD.
        let cluster = Cluster::load(&file).unwrap().named("stranger");
        let held = Arc::downgrade(cluster.interrupted());
        place("new");
        let looks = watch(cluster, None, false);
        let said = looks.recv().unwrap().picture.unwrap_err().chain();
        assert!(said.contains("its nodes are new, node1"), "{said}");
        drop(looks);
        let begun = Instant::now();
        while held.strong_count() > 0 {
            assert!(begun.elapsed().as_secs() < 120, "a thread goes on");
            thread::sleep(Duration::from_millis(20));
        }
    }
}
