//! Remedies as data: which request to make, and on which nodes.

use std::fmt;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

/// The argument that an operator replaces with a name and a reason.
const CONSENT: &str = "who: why";

/// A command that a finding or a status recommends.
///
/// The text beside it states its conditions. Commands that are right only if a node has failed are only in that text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Remedy {
    /// The program.
    pub program: Program,
    /// Its subcommand.
    pub request: Subcommand,
    /// Its arguments. `NODE`, `DIR` and `who: why` stand for decisions of the operator.
    pub arguments: Vec<String>,
    /// The nodes that each run it. Empty if the operator chooses the node.
    pub nodes: Vec<String>,
}

/// The programs that a [`Remedy`] can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the variants are named as on the command line")]
pub enum Program {
    Backup,
    Btrfs,
    Failover,
    /// One that a newer release has named.
    #[serde(other)]
    Unknown,
}

/// The subcommands that a [`Remedy`] can name. They belong to `failover`, unless their name says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the variants are named as on the command line")]
pub enum Subcommand {
    Adopt,
    Apply,
    Arm,
    #[serde(rename = "run")]
    BackupRun,
    Boot,
    #[serde(rename = "device")]
    BtrfsDevice,
    ConvertContainer,
    Down,
    Drill,
    Grow,
    HandBack,
    Handover,
    Initialize,
    Maintenance,
    MoveContainer,
    Partition,
    Prepare,
    Release,
    Reload,
    ResolveSplitBrain,
    Restart,
    Resume,
    Resync,
    Scrub,
    Start,
    StartContainer,
    Stop,
    Switch,
    Takeover,
    Up,
    Verify,
    WaitSync,
    WipeMetadata,
    StopContainer = 34,
    /// One that a newer release has named.
    #[serde(other)]
    Unknown = 33,
}

impl Subcommand {
    /// The remedy with this first argument, which is usually a resource.
    pub fn of(self, argument: &str) -> Remedy {
        self.alone().with(argument)
    }

    /// The remedy without any argument.
    pub fn alone(self) -> Remedy {
        Remedy {
            program: match self {
                Self::BackupRun => Program::Backup,
                Self::BtrfsDevice => Program::Btrfs,
                _ => Program::Failover,
            },
            request: self,
            arguments: Vec::new(),
            nodes: Vec::new(),
        }
    }
}

impl fmt::Display for Subcommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Remedy {
    /// Creates a remedy that leaves the choice of the node to the operator.
    #[must_use]
    pub fn new(request: Subcommand, arguments: &[&str]) -> Self {
        (arguments.iter().copied()).fold(request.alone(), Remedy::with)
    }

    /// Appends an argument.
    pub fn with(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_owned());
        self
    }

    /// Adds an option by which the operator accepts a loss.
    pub fn with_consent(self, option: &str) -> Self {
        self.with(option).with(CONSENT)
    }

    /// Adds a node that runs the command.
    pub fn on(self, node: &str) -> Self {
        self.on_each([node])
    }

    /// Adds several nodes that run the command.
    pub fn on_each(mut self, nodes: impl IntoIterator<Item: AsRef<str>>) -> Self {
        let names = nodes.into_iter().map(|node| node.as_ref().to_owned());
        self.nodes.extend(names);
        self
    }
}

/// The command line.
impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.program.serialize(&mut *f)?;
        write!(f, " {}", self.request)?;
        for argument in &self.arguments {
            let quote = if argument.contains(' ') { "\"" } else { "" };
            write!(f, " {quote}{argument}{quote}")?;
        }
        Ok(())
    }
}

/// A text, and the remedies that it names. [`advice!`] writes the one from the other, so that they cannot disagree.
#[derive(Clone, Debug, Default)]
pub struct Advice {
    /// The advice for a person.
    pub text: String,
    /// The commands in `text`, in their order.
    pub remedies: Vec<Remedy>,
}

impl Advice {
    /// Names a command that was interrupted on `node`, such as `start r0`. Its options are not recorded, so it is a
    /// remedy only if it can run without any.
    pub fn repeat(command: &str, node: &str) -> Self {
        use Subcommand as S;
        let mut words = command.split(' ');
        let name = StrDeserializer::<Error>::new(words.next().unwrap_or_default());
        match S::deserialize(name) {
            Ok(
                S::MoveContainer
                | S::ResolveSplitBrain
                | S::Resync
                | S::Restart
                | S::StartContainer
                | S::StopContainer
                | S::WipeMetadata
                | S::Unknown,
            )
            | Err(_) => format!("`failover {command}`").into(),
            Ok(request) => words.fold(request.alone(), Remedy::with).on(node).into(),
        }
    }

    /// Returns the text, and moves the remedies to those of a longer text.
    pub fn into_part_of(mut self, remedies: &mut Vec<Remedy>) -> String {
        remedies.append(&mut self.remedies);
        self.text
    }
}

impl<T: Into<String>> From<T> for Advice {
    fn from(text: T) -> Self {
        Advice {
            text: text.into(),
            remedies: Vec::new(),
        }
    }
}

impl From<Remedy> for Advice {
    fn from(remedy: Remedy) -> Self {
        Advice {
            text: format!("`{remedy}`"),
            remedies: vec![remedy],
        }
    }
}

/// Like `format!`, but returns an [`Advice`]. Each positional argument is a [`Remedy`], another advice or a text.
#[macro_export]
macro_rules! advice {
    ($text:literal $(, $part:expr)+ $(,)?) => {{
        let mut remedies = Vec::new();
        let text = format!($text $(, $crate::remedy::Advice::from($part).into_part_of(&mut remedies))+);
        $crate::remedy::Advice { text, remedies }
    }};
}
pub use advice;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;

    #[test]
    fn advice_lists_its_remedies_in_the_order_of_the_text() {
        let stop = Subcommand::Stop.of("r0").with_consent("--fail-held-writes");
        let first = advice!("run {} there", stop.on("node1"));
        let all = advice!(
            "{}, then {}",
            first,
            Advice::repeat("wait-sync r0", "node2")
        );
        assert_eq!(
            all.text,
            r#"run `failover stop r0 --fail-held-writes "who: why"` there, then `failover wait-sync r0`"#
        );
        assert_eq!(
            json!(all.remedies),
            json!([
                {"program": "failover", "request": "stop", "arguments": ["r0", "--fail-held-writes", "who: why"], "nodes": ["node1"]},
                {"program": "failover", "request": "wait-sync", "arguments": ["r0"], "nodes": ["node2"]},
            ])
        );
    }

    #[test]
    fn advice_to_repeat_a_command_that_needs_options_has_no_runnable_remedy() {
        for command in ["restart r0", "resync r0", "create r1"] {
            let advice = Advice::repeat(command, "node1");
            assert_eq!(advice.text, format!("`failover {command}`"));
            assert_eq!(advice.remedies, []);
        }
    }

    #[test]
    fn remedy_with_a_subcommand_of_a_newer_release_parses_as_unknown() {
        let sent = json!({"program": "failover", "request": "mend", "arguments": [], "nodes": []});
        let remedy: Remedy = serde_json::from_value(sent).unwrap();
        assert_eq!(remedy.request, Subcommand::Unknown);
    }
}
