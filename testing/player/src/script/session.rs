//! Plays the steps of a file that is not checked.

use std::panic::{AssertUnwindSafe, catch_unwind};

use testkit::Cluster;

use super::perform::{inject, run};
use super::writer::Writer;
use super::{Action, Awaited, Fault, Place, Player, Script, Shape};
use crate::site::Site;

/// The nodes on which a file is played.
enum Nodes {
    /// After a boot, they have the initial configuration and run nothing.
    Plain(Cluster, Shape),
    /// They keep their configuration, and start their services at boot.
    Installed(Site),
}

pub(super) struct Session {
    // The client is dropped first, because it runs on a node.
    writer: Option<Writer>,
    nodes: Nodes,
}

fn named(place: &Place) -> &'static str {
    match place {
        Place::Node(name) => name,
        Place::Active(_) | Place::Standby(_) => unreachable!("only in a checked file"),
    }
}

impl Nodes {
    fn cluster(&self) -> &Cluster {
        match self {
            Nodes::Plain(cluster, _) => cluster,
            Nodes::Installed(site) => &site.cluster,
        }
    }

    /// The mount point of `r0`.
    fn store(&self) -> &'static str {
        match self {
            Nodes::Plain(..) => "/srv/store1",
            Nodes::Installed(_) => "/srv/r0",
        }
    }

    fn inject(&mut self, fault: &Fault) -> Result<(), String> {
        let runs = |place| self.cluster().node(named(place)).is_running();
        let is_down =
            |place| matches!(&*self, Nodes::Installed(site) if site.is_down(named(place)));
        match fault {
            Fault::Boot(place) if runs(place) && !is_down(place) => {
                return Err(format!("{} is running; kill it first", named(place)));
            }
            Fault::Reboot(place) if !runs(place) => {
                return Err(format!("{} is off; use `boot`", named(place)));
            }
            _ => {}
        }
        match (self, fault) {
            (Nodes::Plain(cluster, shape), Fault::Boot(place)) => {
                cluster.reboot(named(place));
                shape.prepare(cluster, named(place));
            }
            (Nodes::Installed(site), Fault::Boot(_) | Fault::Reboot(_)) => site.inject(fault),
            (nodes, _) => inject(nodes.cluster(), fault, &named).map_err(|e| e.to_string())?,
        }
        Ok(())
    }
}

impl Session {
    /// Boots the cluster. Returns `None` after it has reported a skip.
    pub(super) fn new(player: Player<'_>, script: &Script) -> Option<Self> {
        let nodes = match player.shape {
            Shape::Default => Nodes::Installed(Site::with_defaults(player, script)?),
            shape => Nodes::Plain(shape.boot(script, player.programs)?, shape),
        };
        let writer = script.has_client.then(|| Writer::start(nodes.cluster()));
        Some(Session { writer, nodes })
    }

    /// Plays one step, and returns the expectations that have not held.
    pub(super) fn step(&mut self, action: &Action, show: &mut dyn FnMut(&str)) -> Vec<String> {
        let (cluster, store) = (self.nodes.cluster(), self.nodes.store());
        let result = match action {
            Action::Run(command) => return run(cluster, command, store, show),
            Action::Fault(fault) => self.nodes.inject(fault),
            Action::Await(awaited) => wait(cluster, *awaited),
            Action::Writes(node) => {
                let writer = self.writer.as_mut().expect("the parser has checked");
                writer.await_writes(node, show)
            }
            Action::Verdict(expected) => {
                let writer = self.writer.take().expect("the parser has checked");
                writer.judge(cluster, store, *expected, show)
            }
            Action::Attempt(_) | Action::Check(_) => unreachable!("only in a checked file"),
        };
        Vec::from_iter(result.err())
    }

    /// Shows what the agents have done last, which often explains a failed step.
    pub(super) fn show_agent_logs(&self, show: &mut dyn FnMut(&str)) {
        for node in self.nodes.cluster().lab.nodes() {
            let answers = node.is_running() && !node.is_hung();
            let log = answers.then(|| node.read_file("/run/agent.log").ok());
            let log = String::from_utf8_lossy(&log.flatten().unwrap_or_default()).into_owned();
            let lines = Vec::from_iter(log.lines());
            for line in &lines[lines.len().saturating_sub(25)..] {
                show(&format!("{} | {line}", node.name()));
            }
        }
    }
}

/// Turns the panic with which testkit ends a wait into a failed step.
fn wait(cluster: &Cluster, awaited: Awaited) -> Result<(), String> {
    let waited = catch_unwind(AssertUnwindSafe(|| match awaited {
        Awaited::Active(node) => cluster.await_serving(node),
        Awaited::InSync(node) => cluster.await_in_sync(node),
        Awaited::Disconnected(node) => cluster.await_disconnected(node),
        Awaited::Protected(node) => cluster.await_protected(node),
        Awaited::SplitBrain => _ = cluster.await_split_brain(),
    }));
    waited.map_err(|_| "the awaited state has not come; the message above has the last one".into())
}
