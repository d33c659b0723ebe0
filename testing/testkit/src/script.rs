//! Scenario files: commands, faults and expectations for a cluster, as text. `testing/scenarios/README.md` has the format.

mod expect;
mod parse;
mod play;
mod shape;

use serde_json::Value;

pub use self::parse::ParseError;
pub use self::play::{Played, Player};
pub use self::shape::Shape;

/// A parsed scenario file.
#[derive(Debug, PartialEq)]
pub struct Script {
    /// The clusters on which it must hold; at least one.
    pub shapes: Vec<Shape>,
    /// The sizes of further, empty disks of node1 and node2.
    pub spare_disks: Vec<String>,
    /// Further Debian packages.
    pub packages: Vec<String>,
    /// What happens, in order.
    pub steps: Vec<Step>,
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
    /// The node loses power.
    Kill(&'static str),
    /// The node boots with the cluster's initial configuration. No resource is brought up.
    Boot(&'static str),
    /// The node's kernel stands still.
    Hang(&'static str),
    /// Ends a hang.
    Resume(&'static str),
    /// Cuts the link between two nodes.
    Cut(&'static str, &'static str),
    /// Repairs all links.
    Heal,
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
    /// JSON pointers into the last document on standard output, with their values.
    pub fields: Vec<(String, Value)>,
    /// The command is repeated until all of this holds.
    pub eventually: bool,
}
