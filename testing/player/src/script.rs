//! Scenario files: commands, faults and expectations for a cluster, as text. `testing/scenarios/README.md` has the format.

mod expect;
mod parse;
mod parse_checked;
mod parse_steps;
mod perform;
mod play;
mod session;
mod shape;
mod writer;

use std::time::Duration;

use serde_json::Value;

pub use self::parse::ParseError;
pub(crate) use self::perform::{inject, run};
pub use self::play::{Played, Player};
pub use self::shape::Shape;
pub(crate) use self::writer::install_server;

/// A parsed scenario file.
#[derive(Debug, Default, PartialEq)]
pub struct Script {
    /// The clusters on which it must hold; at least one.
    pub shapes: Vec<Shape>,
    /// The sizes of further, empty disks of node1 and node2.
    pub spare_disks: Vec<String>,
    /// Further Debian packages.
    pub packages: Vec<String>,
    /// Edits of the initial configuration, in order.
    pub replacements: Vec<Replacement>,
    /// Whether a client on node3 writes to the container.
    pub has_client: bool,
    /// The set-up of a file whose steps the [checks](crate::checks) judge.
    pub checked: Option<Layout>,
    /// What happens, in order.
    pub steps: Vec<Step>,
}

/// A file of the initial configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigFile {
    /// `/etc/drbd.conf`.
    DrbdConf,
    /// The placement.
    Placement,
}

/// An edit of the initial configuration.
#[derive(Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The file that is edited.
    pub file: ConfigFile,
    /// The text that is replaced wherever it occurs.
    pub old: String,
    /// The text that takes its place.
    pub new: String,
}

/// How the stores of a checked cluster come about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Whether the distribution's tools make them, or `failover create`.
    pub adopted: bool,
    /// Whether an adopted store also has a stopped copy of its container, and a running overlay clone.
    pub cloned: bool,
    /// Whether there is `r1` on node2, beside `r0` on node1.
    pub two_stores: bool,
}

/// A node, by name or by its role at the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// This node.
    Node(&'static str),
    /// The node on which this store was last active.
    Active(String),
    /// The peer of that node.
    Standby(String),
}

/// A command or a fault.
#[derive(Debug, PartialEq)]
pub struct Step {
    /// The number of its first line.
    pub line: usize,
    /// Its lines, as written.
    pub text: String,
    /// What it does.
    pub action: Action,
}

/// What a step does.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Runs a shell script.
    Run(Invocation),
    /// Injects or ends a fault.
    Fault(Fault),
    /// Runs a command that may fail. The checks judge its effect.
    Attempt(Attempt),
    /// Tests a promise.
    Check(Trial),
    /// Waits for a state of `r0`.
    Await(Awaited),
    /// Waits until this node acknowledges new records of the client.
    Writes(&'static str),
    /// Stops the client, and judges what the store has kept.
    Verdict(Outcome),
}

/// A state of `r0` on the named node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The container runs there, and nowhere else.
    Active(&'static str),
    /// The node is connected, and sees both disks as UpToDate.
    InSync(&'static str),
    /// The node has noticed the loss of its peer.
    Disconnected(&'static str),
    /// Both agents know that the node is active, and that both replicas are current.
    Protected(&'static str),
    /// A node reports a split brain.
    SplitBrain,
}

/// What must have become of the client's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The guarantee has held.
    Kept,
    /// Acknowledged records are missing.
    Lost,
}

/// A fault, or its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The node loses power.
    Kill(Place),
    /// The node boots.
    Boot(Place),
    /// The node shuts down in order, and boots.
    Reboot(Place),
    /// The node's kernel stands still.
    Hang(Place),
    /// Ends a hang.
    Resume(Place),
    /// Cuts the link between two nodes.
    Cut(Place, Place),
    /// Repairs all links.
    Heal,
    /// Sets the node's wall clock ahead by so many seconds.
    Clock(Place, u32),
    /// Overwrites the blocks of the node's disks that begin with this text.
    Damage(Place, String),
    /// The text of a [`testkit::Fault`], in which a role may stand for a node.
    Named(String),
    /// Ends all named faults.
    Repair,
}

/// Where an attempt runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prompt {
    /// On a node.
    Node(Place),
    /// In the top directory of this store, on its active node.
    Store(String),
    /// In a container of this store.
    Container(String, String),
}

/// A command with any result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Where it runs.
    pub prompt: Prompt,
    /// The script, for `sh`.
    pub script: String,
    /// What happens while it runs.
    pub meanwhile: Option<(Moment, Meanwhile)>,
    /// Makes the command a fault, which this script ends.
    pub repair: Option<String>,
}

/// A point in the course of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// It has printed so many lines.
    Lines(usize),
    /// It has run for so long.
    After(Duration),
}

/// What disturbs a running command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meanwhile {
    /// A signal to its process group.
    Signal(i32),
    /// A fault.
    Fault(Fault),
    /// Another command.
    Command(Place, String),
}

/// A promise that is tested by acting on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trial {
    /// If the status on this node is healthy, the service survives the loss of the active node of `r0`.
    Failover(Place),
    /// If it is healthy, the service returns after a reboot of all nodes.
    Reboot(Place),
    /// The same if they lose power.
    PowerCut(Place),
    /// If it is healthy, a client reaches each interface of the running containers.
    Clients(Place),
    /// If the backups of `r0` count as done, the target alone gives each container's files.
    Backups,
    /// If it calls the standby of `r0` ready, a switchover succeeds.
    Switchover(Place),
    /// After all faults are repaired, the printed remedies lead to a healthy cluster.
    Advice,
}

/// A shell script, and what must hold afterwards.
#[derive(Debug, PartialEq)]
pub struct Invocation {
    /// It runs on these nodes in parallel.
    pub nodes: Vec<&'static str>,
    /// The script, for `sh -e`.
    pub script: String,
    /// What must hold on each node.
    pub expected: Expected,
}

/// The expectations below a command.
#[derive(Debug, Default, PartialEq)]
pub struct Expected {
    /// The accepted exit statuses; 0 if there is none.
    pub exit: Vec<i32>,
    /// All lines of standard output, unless this is empty.
    pub prints: Vec<String>,
    /// Texts that one of the outputs has.
    pub contains: Vec<String>,
    /// Texts that neither output has.
    pub lacks: Vec<String>,
    /// The codes of the findings that refuse the command, sorted.
    pub codes: Option<Vec<String>>,
    /// Whether the refusal may have further codes.
    pub more_codes: bool,
    /// Codes among the warnings of the executed plans.
    pub warnings: Vec<String>,
    /// Steps that were completed in this order.
    pub steps: Vec<String>,
    /// Steps that were not completed; an empty list stands for all.
    pub no_steps: Option<Vec<String>>,
    /// JSON pointers into the last document on standard output, with their values.
    pub fields: Vec<(String, Value)>,
    /// The command is repeated until all of this holds.
    pub eventually: bool,
}
