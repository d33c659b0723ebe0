//! Continuous status of all stores, for live views and monitoring.
//!
//! Polling runs in background threads, so an unreachable peer or a hung disk never blocks the reader.

mod changes;
mod peers;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::status::{Answers, Status, Transition, status};
pub use crate::status::{Failover, FailoverKind};
use changes::ChangeDetector;
use ha_core::clock::wall_clock;
use ha_core::error::Result;
use ha_core::model::facts::Facts;
pub use ha_node::node::counters::{Counters, Durations, Job, JobKind, Operation, Operations};
use ha_node::node::{Inside, Node};
use ha_node::threads;
use peers::Querier;
pub use snapshot::{Resync, Snapshot, Store};

/// The interval between two updates.
const LOCAL_POLL: Duration = Duration::from_secs(1);
/// The interval between the peers' responses and the next query, after a change.
const PEER_POLL: Duration = Duration::from_secs(5);
/// How long the status is read for every update after a change, whose effects may come late.
const SETTLE: Duration = Duration::from_secs(5);

/// The interval between two readings while nothing changes. It grows with their cost.
fn idle_interval(stores: usize) -> Duration {
    Duration::from_secs((stores as u64 / 2).clamp(10, 50))
}

/// The result of one poll.
#[derive(Debug)]
pub struct Update {
    /// See [`Update::into_snapshot`].
    pub picture: Result<Snapshot>,
    /// See [`Update::includes_peers`].
    pub whole: bool,
}

impl Update {
    /// Whether the peers have been queried. That may take 20 s, and the first polls do not wait.
    #[must_use]
    pub fn includes_peers(&self) -> bool {
        self.whole
    }

    /// The state of all stores.
    ///
    /// # Errors
    ///
    /// Why this poll could not read it. Later polls try again.
    pub fn into_snapshot(self) -> Result<Snapshot> {
        self.picture
    }
}

/// The options of [`Cluster::watch`]. By default: all resources, without facts.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct WatchOptions {
    resource: Option<String>,
    facts: bool,
}

impl WatchOptions {
    /// Watches only this resource.
    pub fn resource(mut self, name: impl Into<String>) -> Self {
        self.resource = Some(name.into());
        self
    }

    /// Includes [`Store::facts`] and the fields that accompany them.
    pub fn with_facts(mut self) -> Self {
        self.facts = true;
        self
    }
}

impl Cluster {
    /// Sends an update once a second, until the receiver is dropped.
    ///
    /// Changes of DRBD, mounts, containers and the placement on this node appear in the next
    /// update. The rest, including the peers' status, is read every 10 s, or every half second per
    /// store up to 50 s.
    ///
    /// # Examples
    ///
    /// Waits until all resources are healthy:
    ///
    /// ```no_run
    /// use ha_failover::{Cluster, watch::WatchOptions};
    ///
    /// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    /// for update in cluster.watch(WatchOptions::default()) {
    ///     let is_complete = update.includes_peers();
    ///     let snapshot = update.into_snapshot()?;
    ///     if is_complete && snapshot.exit() == ha_failover::exit::DONE {
    ///         println!("all is healthy, as {} sees it", snapshot.node);
    ///         break;
    ///     }
    /// }
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[doc(alias = "failover watch")]
    #[must_use]
    pub fn watch(&self, options: WatchOptions) -> Receiver<Update> {
        watch(self.clone(), options.resource, options.facts)
    }
}

/// [`Cluster::watch`] with its options as arguments.
#[must_use]
pub fn watch(cluster: Cluster, only: Option<String>, facts: bool) -> Receiver<Update> {
    let (sender, receiver) = channel();
    threads::spawn_dedicated("ha-watch", move || {
        poll(cluster, only.as_deref(), facts, &sender)
    });
    receiver
}

fn poll(mut cluster: Cluster, only: Option<&str>, facts: bool, sender: &Sender<Update>) {
    let _threads = threads::Reuse::begin();
    let mut querier = Querier::spawn(only.map(str::to_owned));
    let mut detector = ChangeDetector::default();
    let mut cache: BTreeMap<String, ResourceCache> = BTreeMap::new();
    let mut last: Option<(Snapshot, Instant)> = None;
    let mut here = Vec::new();
    let (mut changed_at, mut queried_at) = (Instant::now(), Instant::now());
    // A new state is confirmed with the peers at once, so that a passing one is not reported.
    let mut unconfirmed = false;
    loop {
        let begun = Instant::now();
        cache.values_mut().for_each(ResourceCache::collect);
        if detector.changed(&cluster) || cache.values().any(|c| !c.inside.jobs.is_empty()) {
            changed_at = begun;
        }
        let idle = idle_interval(here.len());
        let stale = querier.collect() || begun < changed_at + SETTLE;
        let picture = match &last {
            Some((snapshot, at)) if !stale && begun < *at + 2 * idle => {
                Ok(snapshot.aged(begun - *at, wall_clock()))
            }
            _ => {
                cluster.reload(only);
                detector.follow_containers();
                let read = cluster
                    .require_host("watch")
                    .and_then(|()| status(&cluster, only));
                read.and_then(|statuses| {
                    here.clone_from(&statuses);
                    unconfirmed |= here.iter().any(|s| querier.latest.predate(s));
                    let mut snapshot =
                        take_snapshot(&cluster, statuses, facts, &querier.latest, &mut cache)?;
                    if let Some((before, at)) = &last {
                        snapshot.follows(before, (begun - *at).as_secs_f64());
                        if snapshot.events != before.events {
                            (changed_at, unconfirmed) = (begun, true);
                        }
                    }
                    last = Some((snapshot.clone(), begun));
                    Ok(snapshot)
                })
            }
        };
        if !picture.as_ref().is_ok_and(Snapshot::is_at_rest) {
            changed_at = Instant::now();
        }
        let interval = if unconfirmed {
            Duration::ZERO
        } else if queried_at < changed_at + SETTLE {
            PEER_POLL
        } else {
            idle
        };
        if picture.is_ok() && querier.query(interval, &cluster, &here) {
            (queried_at, unconfirmed) = (begun, false);
        }
        let whole = querier.answered_at.is_some();
        if sender.send(Update { picture, whole }).is_err() {
            return;
        }
        thread::sleep(LOCAL_POLL);
    }
}

/// The state of a resource that is kept between polls.
#[derive(Default)]
struct ResourceCache {
    /// The operations counted when the journal had `journal_length`.
    operations: Operations,
    transitions: Vec<Transition>,
    journal_length: u64,
    inside: Inside,
    reader: Option<Receiver<Option<Inside>>>,
}

impl ResourceCache {
    fn read_journal(&mut self, name: &str, node: &Node) {
        let length = node.records().journal_length();
        let suffice = |latest: &[_]| {
            self.operations.is_continued_by(latest) && Transition::are_recent_in(latest)
        };
        if length != self.journal_length
            && let Ok(history) = node.records().latest_history(suffice)
        {
            self.operations.take_in(&history);
            self.transitions = Transition::recent(name, &history);
            self.journal_length = length;
        }
    }

    /// Takes the result of the background read, if it has ended.
    fn collect(&mut self) {
        match self.reader.as_ref().map(Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => {}
            Some(read) => {
                (self.inside, self.reader) = (read.ok().flatten().unwrap_or_default(), None)
            }
        }
    }

    /// Starts a background read of the file system, without blocking.
    fn poll_file_system(&mut self, status: &Status) {
        let Facts { mount, drbd, .. } = &status.facts;
        // Without a size the store has not answered. A command may want to unmount it.
        let answers = mount.store.as_ref().is_some_and(|s| s.size.is_some());
        let held = drbd.as_ref().is_some_and(|d| d.suspended.is_some());
        if !answers || held || status.working.is_some() {
            self.inside = Inside::default();
        } else if self.reader.is_none() {
            let (resource, earlier) = (status.resource.clone(), self.inside.clone());
            let (sender, result) = channel();
            let read = move || drop(sender.send(earlier.read(&resource)));
            self.reader = threads::spawn("ha-look", read).ok().map(|()| result);
        }
    }
}

fn take_snapshot(
    cluster: &Cluster,
    mut here: Vec<Status>,
    facts: bool,
    answers: &Answers,
    cache: &mut BTreeMap<String, ResourceCache>,
) -> Result<Snapshot> {
    // Not with the peers' responses, which a failed peer delays for as long as its failover takes.
    let mut agents = Health::ask(cluster);
    for one in &mut here {
        one.warn(agents.get(&one.resource.name));
        one.set_preflight(answers.report(cluster.name(), &one.resource));
    }
    let all = answers.beside(cluster, &here)?;
    let names: Vec<_> = here.iter().map(|s| s.resource.name.as_str()).collect();
    cache.retain(|name, _| names.contains(&name.as_str()));
    let nodes = cluster.nodes(&names)?;
    let drbd = nodes.first().and_then(|node| node.state_of_drbd().ok());
    let stores = here.iter().zip(all).zip(nodes);
    let stores = stores.map(|((status, overview), node)| {
        let mut store = Store::new(cluster.name(), status, overview);
        let cache = cache.entry(status.resource.name.clone()).or_default();
        cache.read_journal(cluster.name(), &node);
        store.failovers = answers.failovers(&status.resource.name, &cache.transitions);
        cache.poll_file_system(status);
        let (mut figures, verify) = node.figures(drbd.as_deref());
        figures.operations.clone_from(&cache.operations);
        figures.unallocated = cache.inside.unallocated;
        figures.containers.clone_from(&cache.inside.containers);
        store.figures = Some(figures);
        store.jobs = cache.inside.jobs.iter().cloned().chain(verify).collect();
        store.agent = agents.remove(&status.resource.name);
        if !facts {
            store.drop_facts();
        }
        store
    });
    Ok(Snapshot::new(
        cluster.name(),
        wall_clock(),
        stores.collect(),
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use super::*;

    #[test]
    fn watch_reloads_the_placement_and_stops_when_the_receiver_is_dropped() {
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
        let cluster = Cluster::load(&file).unwrap().with_node_name("stranger");
        let held = Arc::downgrade(cluster.interrupted());
        place("new");
        let updates = cluster.watch(WatchOptions::default());
        drop(cluster);
        let said = updates.recv().unwrap().picture.unwrap_err().chain();
        assert!(said.contains("its nodes are new, node1"), "{said}");
        drop(updates);
        let begun = Instant::now();
        while held.strong_count() > 0 {
            assert!(begun.elapsed().as_secs() < 120, "a thread goes on");
            thread::sleep(Duration::from_millis(20));
        }
    }
}
