//! The services of the story, their clients, and the verdict so far. The nodes are a [`testkit::Cluster`].

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tools::picture;

use crate::chaos::Tally;
use crate::client::Client;
use crate::engine::Engine;
use crate::losses::Losses;
use crate::play::{PATIENCE, Power, Stage, retry};
use crate::provision::{DrbdFiles, boot_all, drbd_files, dress, write_drbd_files};
use crate::recorder::{foreign_calls, prove_recorder, recorder_layer};
use crate::result::{Cause, Downtime, RunResult};
use crate::stage::{Changes, DATABASE, Service, WORKLOAD, WORKLOAD_PATH};
use crate::verdict::{History, Verdict};

/// The nodes that can serve the stores. Most stories use the first two.
pub(crate) const HOSTS: [&str; 3] = ["node1", "node2", "node3"];
pub(crate) const PAIR: [&str; 2] = testkit::BOTH;
pub(crate) const CLIENT: &str = "client";
/// Writers of each client. In the short story each one sends its next record as soon as the previous one was answered,
/// so that there is always a record under way.
const WRITERS: u32 = 4;
/// In the full story, three clients must leave enough bandwidth for a resync.
const PAUSE: Duration = Duration::from_millis(40);
/// Random faults go on for an hour, and several such stories run side by side. Their clients write so much less.
const CALMER: u32 = 20;
/// Where takeovers are timed, the clients must leave the processor to what decides.
const TIMED: Duration = Duration::from_millis(100);
/// A service that runs has answered one of its writers after this time.
const ANSWERS: Duration = Duration::from_secs(3);
/// How long a node may take to report its state after the story has failed.
const LOOK: Duration = Duration::from_secs(60);
/// The commands of the post, for moving a store by hand, and their path in a node.
const BY_HAND: &[u8] = include_bytes!("../rival/by-hand");
const BY_HAND_PATH: &str = "/opt/story/by-hand";

/// The same move with no more than the calls behind those commands, and where its program stands in a node.
const FLOOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/rival/floor.c");
const FLOOR_PATH: &str = "/opt/story/floor";

/// The resources, and the node that each belongs to while both nodes are up.
pub(crate) const RESOURCES: [(&str, &str); 2] = [("r0", HOSTS[0]), ("r1", HOSTS[1])];

/// The records of each writer in a store.
type Records = BTreeMap<u32, Vec<u8>>;

/// A service and the client that writes to it.
struct Served {
    service: &'static Service,
    client: Client,
    /// The content of the store each time it was read.
    copies: Vec<Records>,
}

/// The nodes, the services on them, and the results so far.
pub(crate) struct Story {
    pub(crate) stage: Stage,
    /// The recorder's directory; the nodes need it while they run.
    _layer: TempDir,
    pub(crate) changes: Changes,
    drbd_files: DrbdFiles,
    served: Vec<Served>,
    /// The node that currently serves each resource.
    owner: BTreeMap<&'static str, &'static str>,
    verdict: Verdict,
    dual_owners: Vec<String>,
    downtimes: Vec<Downtime>,
    unanswered: Option<u64>,
    /// The services whose clients have ended, for the picture.
    seen: Vec<picture::Service>,
    pub(crate) losses: Option<Losses>,
    pub(crate) faults: Option<Tally>,
}

/// The nodes in this story that can serve the stores.
pub(crate) fn hosts(changes: Changes) -> impl Iterator<Item = &'static str> {
    let count = if changes.three { 3 } else { 2 };
    HOSTS.into_iter().take(count)
}

/// The other one of two nodes.
pub(crate) fn other(node: &str) -> &'static str {
    if node == HOSTS[0] { HOSTS[1] } else { HOSTS[0] }
}

impl Story {
    /// Boots the nodes and creates the files that an operator would provide.
    pub(crate) fn begin(begin: Instant, changes: Changes) -> Result<Self> {
        let names: Vec<_> = hosts(changes).collect();
        crate::transcript::phase(0.0, &format!("boot {} and the client", names.join(", ")));
        let layer = recorder_layer()?;
        let mut stage = Stage::new(boot_all(layer.path(), changes)?, begin)?;

        stage.act("prepare the nodes: blank disks, configuration files, a bridge");
        detail!("lab    * corrections to the example configuration:");
        detail!(
            "lab    *   br0 is on all nodes (there: node1 only), or no container starts on node2;"
        );
        detail!("lab    *   lxc.net.0.type (there: lxc.betwork.type, a slip, and a key of LXC 1);");
        detail!(
            "lab    *   c-plan-ahead 0, c-min-rate 0: DRBD 8.4's controller would ignore the configured rate of 200M"
        );
        if !changes.by_hand {
            prove_recorder(&stage, changes)?;
        }
        let drbd_files = drbd_files(&mut stage, changes)?;
        detail!(
            "lab    * root of each node has a key that may run `failover` on the others, and nothing else"
        );
        for host in names {
            dress(&mut stage, host, changes, &drbd_files)?;
        }
        let client = stage.nodes.node(CLIENT);
        client.write_file(WORKLOAD_PATH, WORKLOAD, 0o755)?;
        if changes.client_votes() {
            write_drbd_files(&stage, CLIENT, &drbd_files)?;
        }
        Ok(Self {
            stage,
            _layer: layer,
            changes,
            drbd_files,
            served: Vec::new(),
            owner: BTreeMap::new(),
            verdict: Verdict::default(),
            dual_owners: Vec::new(),
            downtimes: Vec::new(),
            unanswered: None,
            seen: Vec::new(),
            losses: None,
            faults: None,
        })
    }

    /// From blank disks to containers that answer their clients.
    pub(crate) fn serve(&mut self) -> Result<()> {
        for (resource, owner) in self.resources() {
            self.create_store(resource, owner)?;
        }
        self.start_clients()
    }

    /// The resources in this story, each with the node it belongs to.
    pub(crate) fn resources(&self) -> Vec<(&'static str, &'static str)> {
        let carries = |resource| {
            self.changes
                .services()
                .iter()
                .any(|service| service.resource == resource)
        };
        RESOURCES
            .into_iter()
            .filter(|(resource, _)| carries(*resource))
            .collect()
    }

    /// Creates metadata, Btrfs and containers of one resource with the first sync; then `owner` serves it.
    fn create_store(&mut self, resource: &'static str, owner: &'static str) -> Result<()> {
        let stage = &mut self.stage;
        if self.changes.full {
            stage.act(&format!("{resource}: partition the disks"));
            for host in hosts(self.changes) {
                stage.failover(host, &["partition", resource], 0)?;
            }
        }
        stage.act(&format!(
            "{resource}: create the DRBD metadata and connect the nodes"
        ));
        let vote = self.changes.client_votes().then_some(CLIENT);
        stage.side_by_side(hosts(self.changes).chain(vote), &["prepare", resource])?;
        stage.act(&format!("{resource}: initial sync, create and mount Btrfs"));
        stage.failover(owner, &["initialize", resource, "--wait-sync"], 0)?;
        // The other nodes must also have seen that their data is current, because they rely on that when they take
        // over.
        let others = hosts(self.changes).filter(|host| *host != owner);
        stage.side_by_side(others, &["wait-sync", resource])?;
        stage.act(&format!("{resource}: create and start the containers"));
        for service in self.changes.services() {
            if service.resource == resource {
                let (rootfs, config) = (service.rootfs(), service.config());
                let create = ["create-container", resource, service.name];
                let sources = ["--rootfs", &rootfs, "--config", &config];
                stage.failover(owner, &[&create[..], &sources].concat(), 0)?;
            }
        }
        for number in 0..self.changes.idle_containers {
            let (name, config) = (format!("idle{number}"), "/run/idle.conf");
            let text = crate::stage::idle_configuration(&name, number);
            stage.nodes.node(owner).write_file(config, text, 0o644)?;
            let rootfs = self.changes.services()[0].rootfs();
            let create = [
                "create-container",
                resource,
                &name,
                "--rootfs",
                &rootfs,
                "--config",
                config,
            ];
            stage.failover(owner, &create, 0)?;
        }
        stage.failover(owner, &["start", resource], 0)?;
        self.owner.insert(resource, owner);
        Ok(())
    }

    fn start_clients(&mut self) -> Result<()> {
        self.stage.act(&format!(
            "clients start writing, {WRITERS} writers per service"
        ));
        for service in self.changes.services() {
            let node = self.stage.nodes.node(CLIENT);
            let pause = if self.changes.full {
                PAUSE
            } else if self.changes.chaos {
                CALMER * PAUSE
            } else if self.changes.timed {
                TIMED
            } else {
                Duration::ZERO
            };
            let address = service.address();
            let client = Client::start(
                &node,
                WORKLOAD_PATH,
                &address,
                WRITERS,
                pause,
                self.changes.timed,
            )?;
            self.served.push(Served {
                service,
                client,
                copies: Vec::new(),
            });
        }
        self.writes(400)
    }

    /// The node that serves `resource`.
    pub(crate) fn owner(&self, resource: &str) -> Result<&'static str> {
        let owner = self.owner.get(resource).copied();
        owner.with_context(|| format!("nobody serves {resource}"))
    }

    /// The next running node; with two nodes, the other one.
    pub(crate) fn next(&self, node: &str) -> Result<&'static str> {
        let after = hosts(self.changes).skip_while(|host| *host != node).skip(1);
        let mut others = after.chain(hosts(self.changes).take_while(|host| *host != node));
        let next = others.find(|host| self.stage.nodes.node(host).is_running());
        next.with_context(|| format!("no node but {node} runs"))
    }

    /// Moves a store to the next node, planned.
    pub(crate) fn hand_over(&mut self, resource: &'static str) -> Result<()> {
        let source = self.owner(resource)?;
        let target = self.next(source)?;
        let marks = self.marks();
        self.stage
            .failover(source, &["switch", resource, "--to", target], 0)?;
        self.served_by(resource, target)?;
        self.note_gaps(&marks, Cause::Planned, &[resource]);
        Ok(())
    }

    /// Puts in both nodes what moves a store by hand.
    pub(crate) fn put_by_hand(&self) -> Result<()> {
        let dir = tempfile::tempdir().context("making a directory for a program")?;
        let program = dir.path().join("floor");
        let compiled = std::process::Command::new("cc")
            .args(["-O2", "-o"])
            .args([&program, Path::new(FLOOR)])
            .status();
        ensure!(
            compiled.is_ok_and(|status| status.success()),
            "{FLOOR} does not compile: it takes a C compiler and the headers of liblxc (Debian: gcc, liblxc-dev)"
        );
        let floor = std::fs::read(&program).context("reading what was compiled")?;
        for host in hosts(self.changes) {
            let node = self.stage.nodes.node(host);
            node.write_file(BY_HAND_PATH, BY_HAND, 0o755)?;
            node.write_file(FLOOR_PATH, floor.as_slice(), 0o755)?;
        }
        Ok(())
    }

    /// Moves a store to the other node, with the manual procedure or, `bare`, the calls behind them alone.
    pub(crate) fn hand_over_by_hand(&mut self, resource: &'static str, bare: bool) -> Result<()> {
        let source = self.owner(resource)?;
        let target = other(source);
        let marks = self.marks();
        // Moving by hand does not increase the epoch, and the service keeps its old name.
        let named = self
            .served_from(resource)
            .find_map(|served| served.client.look(History::served_as));
        let (epoch, node) = named.context("no answer yet")?;
        let take = ["take", &epoch.to_string(), &node];
        if bare {
            let taking = self.stage.begin(target, FLOOR_PATH, &take)?;
            self.stage
                .run(source, FLOOR_PATH, &["leave", &testkit::address(target)])?;
            self.stage.finish(taking, 0)?;
        } else {
            self.stage.run(source, BY_HAND_PATH, &["leave"])?;
            self.stage.run(target, BY_HAND_PATH, &take)?;
        }
        self.owner.insert(resource, target);
        self.writes(200)?;
        let cause = if bare { Cause::Bare } else { Cause::ByHand };
        self.note_gaps(&marks, cause, &[resource]);
        Ok(())
    }

    /// Takes a store over on `target`.
    pub(crate) fn take_over(
        &mut self,
        target: &'static str,
        resource: &'static str,
        options: &[&str],
    ) -> Result<()> {
        let arguments = [&["takeover", resource], options].concat();
        self.stage.failover(target, &arguments, 0)?;
        self.owner.insert(resource, target);
        self.await_answers(resource)
    }

    /// The store has moved to `node`, so the clients must get answers from there.
    pub(crate) fn served_by(&mut self, resource: &'static str, node: &'static str) -> Result<()> {
        self.owner.insert(resource, node);
        self.await_answers(resource)?;
        self.writes(200)
    }

    /// Notes that `node` serves the store now, and checks that no other one does.
    pub(crate) fn note_owner(&mut self, resource: &'static str, node: &'static str) -> Result<()> {
        self.owner.insert(resource, node);
        self.count_owners()
    }

    /// The node from which the clients of `resource` get answers now; an error if one of them gets none.
    pub(crate) fn answering(&self, resource: &str) -> Result<String> {
        for served in self.served_from(resource) {
            let more = served.client.more(1, ANSWERS);
            more.with_context(|| served.service.name)?;
        }
        self.answered_last(resource)
    }

    /// The node that has acknowledged a record of `resource` in the newest epoch.
    pub(crate) fn answered_last(&self, resource: &str) -> Result<String> {
        let all = self.served_from(resource);
        let newest = all
            .filter_map(|served| served.client.look(History::served_as))
            .max();
        Ok(newest.context("no answer yet")?.1)
    }

    /// Waits until the clients of `resource` get answers from the node that serves it.
    fn await_answers(&self, resource: &str) -> Result<()> {
        self.await_answers_of(self.owner(resource)?, resource, PATIENCE)
    }

    /// Waits until the clients of `resource` get answers from `node`.
    pub(crate) fn await_answers_of(
        &self,
        node: &str,
        resource: &str,
        limit: Duration,
    ) -> Result<()> {
        for served in self.served_from(resource) {
            let from = served.client.mark();
            let what = format!("an answer of {} from {node}", served.service.name);
            served
                .client
                .wait_until(&what, limit, |history| history.answered_by(node, from))?;
        }
        Ok(())
    }

    /// A node is lost. Another one takes over its stores, with evidence. The stores that the other node already serves
    /// have waited since the loss, and continue with evidence too. Returns the stores that were taken over.
    pub(crate) fn lose(&mut self, lost: &'static str) -> Result<Vec<&'static str>> {
        let serves = self.owner.values().copied().find(|owner| *owner != lost);
        let target = serves.map_or_else(|| self.next(lost), Ok)?;
        let (mut taken, mut waiting) = (Vec::new(), Vec::new());
        for (resource, _) in self.resources() {
            if self.owner(resource)? == lost {
                taken.push(resource);
            } else {
                waiting.push(resource);
            }
        }
        let marks = self.marks();
        self.kill(lost)?;
        if !taken.is_empty() {
            self.stage.act(&format!(
                "manual failover: {target} fences its peer and takes over"
            ));
        }
        if waiting.is_empty() {
            for resource in &taken {
                self.stage.failover(target, &["takeover", resource], 0)?;
            }
        } else {
            detail!(
                "lab    * {} on {target} has lost its standby: I/O is suspended until {lost} is fenced",
                waiting.join(", ")
            );
            self.stage.failover(target, &["takeover-all", lost], 0)?;
        }
        for resource in taken.iter().chain(&waiting) {
            self.owner.insert(resource, target);
            self.await_answers(resource)?;
        }
        self.note_gaps(&marks, Cause::NodeLoss, &taken);
        self.note_gaps(&marks, Cause::StandbyLoss, &waiting);
        // In the full story the clients pause between records, so there may be no record under way.
        if !self.changes.full {
            self.await_unanswered(&marks, &taken)?;
        }
        self.note_unanswered(&marks);
        self.writes(200)?;
        Ok(taken)
    }

    /// Waits until the kernel holds the writes of `resource` on the node that serves it.
    pub(crate) fn await_held(&self, resource: &str) -> Result<()> {
        let owner = self.owner(resource)?;
        self.await_status(owner, resource, "held writes", |status| {
            status["facts"]["drbd"]["suspended_for_fencing"] == true
        })?;
        detail!("lab    * the kernel of {owner} has suspended I/O on {resource}");
        Ok(())
    }

    /// Checks for a while that nothing is acknowledged, because all writes are held.
    pub(crate) fn nothing_is_acknowledged(&self) -> Result<()> {
        // Acknowledgements of earlier writes may still be on their way to the client.
        std::thread::sleep(Duration::from_secs(1));
        let before = self.acknowledged();
        std::thread::sleep(Duration::from_secs(3));
        let more = self.acknowledged() - before;
        ensure!(
            more == 0,
            "{more} records were acknowledged while all writes are held"
        );
        detail!("client | no record is acknowledged, and none is refused: they wait");
        Ok(())
    }

    fn served_from(&self, resource: &str) -> impl Iterator<Item = &Served> {
        self.served
            .iter()
            .filter(move |served| served.service.resource == resource)
    }

    /// The current position in the history of each client.
    pub(crate) fn marks(&self) -> BTreeMap<&'static str, usize> {
        let mark = |served: &Served| (served.service.name, served.client.mark());
        self.served.iter().map(mark).collect()
    }

    /// Records the longest time without an answer since `marks`, for every service of `resources`. Returns these times in
    /// milliseconds.
    pub(crate) fn note_gaps(
        &mut self,
        marks: &BTreeMap<&'static str, usize>,
        cause: Cause,
        resources: &[&str],
    ) -> Vec<u64> {
        let mut gaps = Vec::new();
        for served in &self.served {
            let name = served.service.name;
            let Some(mark) = marks.get(name) else {
                continue;
            };
            if !resources.contains(&served.service.resource) {
                continue;
            }
            let gap = served.client.look(|history| history.longest_gap(*mark));
            gaps.extend(gap);
            self.downtimes.extend(gap.map(|ms| Downtime {
                cause,
                service: name,
                ms,
            }));
        }
        gaps
    }

    /// Waits until each client of `resources` has given a record up since `marks`, which shows that the loss of their node
    /// interrupted a write. After a fast takeover, one writer gets answers again while the others still wait for theirs.
    fn await_unanswered(
        &self,
        marks: &BTreeMap<&'static str, usize>,
        resources: &[&str],
    ) -> Result<()> {
        for served in resources.iter().flat_map(|name| self.served_from(name)) {
            let mark = marks.get(served.service.name).copied().unwrap_or(0);
            let what = "a record that the lost node left unanswered";
            served
                .client
                .wait_until(what, PATIENCE, |history| history.unknown_since(mark) > 0)?;
        }
        Ok(())
    }

    /// Counts the records since `marks` that got no answer.
    pub(crate) fn note_unanswered(&mut self, marks: &BTreeMap<&'static str, usize>) {
        let since = |served: &Served| {
            let mark = marks.get(served.service.name).copied().unwrap_or(0);
            served.client.look(|history| history.unknown_since(mark)) as u64
        };
        self.unanswered = Some(self.served.iter().map(since).sum());
    }

    /// Lets every client write so many records, or as many fewer as it is slower.
    pub(crate) fn await_writes(&self, count: usize) -> Result<()> {
        let slower = if self.changes.chaos || self.changes.timed {
            CALMER
        } else {
            1
        };
        let count = count.div_ceil(slower as usize);
        for served in &self.served {
            let more = served.client.more(count, PATIENCE);
            more.with_context(|| served.service.name)?;
        }
        Ok(())
    }

    /// Lets every client write, then checks which nodes serve.
    pub(crate) fn writes(&mut self, count: usize) -> Result<()> {
        self.await_writes(count)?;
        self.count_owners()?;
        for served in &self.served {
            let (acknowledged, epoch) = served.client.look(|history| {
                let epoch = history.epoch().unwrap_or(0);
                (history.acknowledged(), epoch)
            });
            detail!(
                "client | {}: {acknowledged} records acknowledged, epoch {epoch}",
                served.service.name
            );
        }
        Ok(())
    }

    /// Checks on all nodes that no store is served by two of them.
    pub(crate) fn count_owners(&mut self) -> Result<()> {
        for (resource, _) in self.resources() {
            let serving = self.serving(resource)?;
            // The store may have moved between two queries.
            if serving.len() > 1 && self.serves(serving[0], resource)? {
                self.count_dual_owner(&format!("{} serve {resource}", serving.join(" and ")));
            }
        }
        Ok(())
    }

    fn serving(&self, resource: &str) -> Result<Vec<&'static str>> {
        let mut serving = Vec::new();
        for host in hosts(self.changes) {
            if self.serves(host, resource)? {
                serving.push(host);
            }
        }
        Ok(serving)
    }

    /// Whether a node serves `resource`.
    pub(crate) fn serves(&self, node: &str, resource: &str) -> Result<bool> {
        Ok(self.stage.nodes.node(node).is_running() && serves(&self.status(node, resource)?))
    }

    /// Counts a node that was taken over from as a second owner if its container still runs. Its writes wait, but it may
    /// answer reads.
    pub(crate) fn count_silenced(&mut self, node: &str, resource: &str) -> Result<()> {
        let runs = || -> Result<bool> {
            let status = self.status(node, resource)?;
            let containers = status["facts"]["containers"].as_object();
            let runs = containers.is_some_and(|all| {
                all.values()
                    .any(|one| one["state"] == "monitored" || one["state"] == "running")
            });
            Ok(runs && status["facts"]["drbd"]["role"] == "Primary")
        };
        // The store may have returned to the node, or be leaving it.
        if runs()? && self.serving(resource)?.iter().any(|host| *host != node) && runs()? {
            self.count_dual_owner(&format!("{resource} still runs on {node} as well"));
        }
        Ok(())
    }

    fn count_dual_owner(&mut self, seen: &str) {
        detail!("lab    * {seen}");
        let act = self.stage.acts().pop().unwrap_or_default().1;
        self.dual_owners.push(format!("{seen}, in \"{act}\""));
        self.verdict.dual_owner += 1;
    }

    /// The number of records that all clients have acknowledgements for.
    pub(crate) fn acknowledged(&self) -> usize {
        let count = |served: &Served| served.client.look(History::acknowledged);
        self.served.iter().map(count).sum()
    }

    /// The output of `failover status` about `resource` on `node`.
    pub(crate) fn status(&self, node: &str, resource: &str) -> Result<Value> {
        let nodes = &self.stage.nodes;
        let status = nodes.command("failover", &["--json", "status", "--here", resource]);
        let output = nodes.node(node).run(status.deadline(PATIENCE))?;
        let document: Value = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("{node}: failover status: {}", output.stderr_text()))?;
        match document["resources"].get(0) {
            Some(resource) => Ok(resource.clone()),
            None => bail!("{node}: failover status tells nothing about {resource}: {document}"),
        }
    }

    /// Waits until `failover status` on `node` satisfies the condition.
    pub(crate) fn await_status(
        &self,
        node: &str,
        resource: &str,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<()> {
        self.await_either(&[node], resource, what, wanted)
    }

    /// Waits until `failover status` on one of the nodes satisfies the condition.
    pub(crate) fn await_either(
        &self,
        nodes: &[&str],
        resource: &str,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<()> {
        retry(|| {
            let mut statuses = Vec::new();
            for node in nodes {
                statuses.push(self.status(node, resource)?);
                if statuses.last().is_some_and(&wanted) {
                    return Ok(());
                }
            }
            bail!("{}: {resource}: no {what}: {statuses:#?}", nodes.join(", "))
        })
    }

    /// Cuts the wire between the nodes, and waits until DRBD on both has noticed.
    pub(crate) fn part_nodes(&mut self) -> Result<()> {
        self.stage.cut_replication()?;
        for host in hosts(self.changes) {
            for (resource, _) in self.resources() {
                self.await_status(host, resource, "loss of the link", |status| {
                    status["facts"]["drbd"]["peers"][other(host)]["link"] != "Connected"
                })?;
            }
        }
        Ok(())
    }

    /// Repairs the wire, and waits until every resource is in sync again.
    pub(crate) fn join_nodes(&mut self) -> Result<()> {
        self.stage.heal_replication()?;
        for (resource, owner) in self.resources() {
            self.stage
                .failover(other(owner), &["wait-sync", resource], 0)?;
        }
        Ok(())
    }

    pub(crate) fn kill(&mut self, node: &str) -> Result<()> {
        self.stage
            .lab_powers(Power::Off(node.into()), |nodes| nodes.node(node).kill())
    }

    /// Replaces the disks of `resource` on both nodes, which are off, by larger ones with the same content.
    pub(crate) fn change_disks(&mut self, resource: &str, bytes: u64) -> Result<()> {
        let resources = self.resources();
        let number = resources.iter().position(|(name, _)| *name == resource);
        let number = number.context("no such resource")?;
        for host in hosts(self.changes) {
            let path = self.stage.nodes.node(host).disk_path(number).to_owned();
            detail!("lab    * a larger disk for {resource}: {host}");
            let disk = std::fs::OpenOptions::new().write(true).open(&path);
            disk.and_then(|disk| disk.set_len(bytes))
                .with_context(|| path.display().to_string())?;
        }
        Ok(())
    }

    pub(crate) fn cut_power(&mut self, node: &str, seed: u64) -> Result<()> {
        self.stage.lab_powers(Power::Off(node.into()), |nodes| {
            nodes.node(node).power_cut(seed)
        })
    }

    pub(crate) fn boot(&mut self, node: &str) -> Result<()> {
        self.stage
            .lab_powers(Power::On(node.into()), |nodes| nodes.try_reboot(node))?;
        dress(&mut self.stage, node, self.changes, &self.drbd_files)
    }

    /// Boots a node unless it runs, and returns whether it was off.
    pub(crate) fn boot_if_off(&mut self, node: &str) -> Result<bool> {
        let is_off = !self.stage.nodes.node(node).is_running();
        if is_off {
            self.boot(node)?;
        }
        Ok(is_off)
    }

    /// A lost node returns: its resources are up as Secondary and in sync.
    pub(crate) fn return_of(&mut self, node: &'static str) -> Result<()> {
        self.boot(node)?;
        for verb in ["up", "wait-sync"] {
            for (resource, _) in self.resources() {
                self.stage.failover(node, &[verb, resource], 0)?;
            }
        }
        Ok(())
    }

    /// `lost` is lost during writes, the other node takes over its stores, and `lost` returns.
    pub(crate) fn lose_and_return(&mut self, lost: &'static str) -> Result<()> {
        self.stage.act(&format!("{lost} crashes during writes"));
        let taken = self.lose(lost)?;
        self.stage
            .act(&format!("{lost} returns as the standby and resyncs"));
        self.return_of(lost)?;
        for resource in &taken {
            self.stage.failover(lost, &["start", resource], 3)?;
        }
        self.writes(100)
    }

    /// Prints the state of the nodes and the last messages of their kernels; called when the story fails.
    pub(crate) fn show_nodes(&self) {
        self.stage.act("the scenario failed; state of the nodes");
        for host in hosts(self.changes).chain([CLIENT]) {
            for script in self.changes.engine.map_or(&[][..], Engine::tells) {
                let said = self.stage.nodes.script_output(host, script, LOOK);
                for line in said.unwrap_or_else(|error| error.to_string()).lines() {
                    detail!("{host:<6} | {line}");
                }
            }
        }
        for line in self.stage.nodes.diagnosis().lines() {
            detail!("{line}");
        }
    }

    /// Reads the records of every service where it is served now.
    pub(crate) fn read_stores(&mut self) -> Result<()> {
        for at in 0..self.served.len() {
            let service = self.served[at].service;
            let copy = self.read(service, self.owner(service.resource)?)?;
            self.served[at].copies.push(copy);
        }
        Ok(())
    }

    /// Checks a container that was made from a snapshot of `name`: all its records must have been in `name`.
    pub(crate) fn restored(&self, resource: &str, name: &str, copy: &str) -> Result<()> {
        let mut served = self.served_from(resource);
        let served = served.find(|served| served.service.name == name);
        let service = served.context("nobody serves it")?.service;
        let owner = self.owner(resource)?;
        let now = self.read(service, owner)?;
        let then = self.read_in(service, owner, &service.data_of(copy))?;
        for (writer, lines) in &then {
            let all = now.get(writer).is_some_and(|all| all.starts_with(lines));
            ensure!(all, "{copy}: writer {writer}: not what {name} held");
        }
        let lines = then.values().flatten().filter(|byte| **byte == b'\n');
        let count = lines.count();
        ensure!(count > 0, "{copy} holds no records");
        detail!("lab    * {copy} holds {count} records of {name}, each as it was");
        Ok(())
    }

    fn read(&self, service: &Service, node: &str) -> Result<Records> {
        self.read_in(service, node, &service.data())
    }

    fn read_in(&self, service: &Service, node: &str, data: &str) -> Result<Records> {
        let mut records = Records::new();
        if service.database {
            let database = format!("{data}/..{DATABASE}");
            let read = ["in-node", "read-database", &database];
            let nodes = &self.stage.nodes;
            let output = nodes
                .node(node)
                .run(nodes.command("story", &read).deadline(PATIENCE))?;
            ensure!(
                output.status.success(),
                "{node}: {database}: {}",
                output.stderr_text()
            );
            for line in output.stdout_text().lines() {
                let (writer, line) = line.split_once(' ').context("a line names its writer")?;
                let record = records.entry(writer.parse()?).or_default();
                record.extend(format!("{line}\n").into_bytes());
            }
            return Ok(records);
        }
        for writer in 0..WRITERS {
            let path = format!("{data}/w{writer}.log");
            let content = self.stage.nodes.node(node).read_file(&path);
            let content = content.with_context(|| format!("{node}: {path}"))?;
            records.insert(writer, content);
        }
        Ok(records)
    }

    /// Stops the clients of `resource`, and compares their history with the store.
    pub(crate) fn retire(&mut self, resource: &str) -> Result<()> {
        let owner = self.owner(resource)?;
        let (leaving, staying) = std::mem::take(&mut self.served)
            .into_iter()
            .partition(|served| served.service.resource == resource);
        self.served = staying;
        for Served {
            service,
            client,
            copies,
        } in leaving
        {
            let begin = self.stage.at(client.started);
            let history = client.stop(PATIENCE)?;
            self.seen
                .extend(picture::Service::seen(service.name, &history, begin));
            let last = self.read(service, owner)?;
            let mut verdict = Verdict::judge(&history, &last);
            for copy in &copies {
                // An earlier copy lacks the later records. It is checked for damage, and for records that the last copy
                // does not have.
                let earlier = Verdict::judge(&history, copy);
                verdict.torn = verdict.torn.max(earlier.torn);
                verdict.phantom = verdict.phantom.max(earlier.phantom);
            }
            if verdict.dual_owner > 0 {
                self.dual_owners.push(format!(
                    "{}: {} acknowledgements from an old epoch, or from a second node in one epoch",
                    service.name, verdict.dual_owner
                ));
            }
            self.verdict.add(&verdict);
        }
        Ok(())
    }

    /// Stops the clients, reads the stores and judges everything.
    pub(crate) fn end(mut self) -> Result<RunResult> {
        self.stage
            .act("stop the clients, and compare their acknowledged writes with the stores");
        for (resource, _) in self.resources() {
            self.retire(resource)?;
        }
        for host in hosts(self.changes) {
            if self.stage.nodes.node(host).is_running() && !self.changes.by_hand {
                let calls = foreign_calls(&self.stage.nodes.lab, host)?.lines().count() as u64;
                *self.verdict.foreign_tools.get_or_insert(0) += calls;
            }
        }
        let steps = self.stage.steps();
        let result = RunResult::new(self.verdict, self.downtimes, self.unanswered, steps);
        Ok(RunResult {
            acts: self.stage.acts(),
            services: self.seen,
            dual_owners: self.dual_owners,
            losses: self.losses,
            faults: self.faults,
            ..result
        })
    }
}

fn serves(status: &Value) -> bool {
    let running = status["facts"]["containers"]
        .as_object()
        .is_some_and(|containers| {
            containers
                .values()
                .any(|container| container["state"] == "running")
        });
    status["facts"]["drbd"]["role"] == "Primary" && running
}
