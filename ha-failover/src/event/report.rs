//! The result of an operation.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::error::{Error, ErrorKind, Result};
use crate::base::exit;
use crate::exec::Outcome;
use crate::exec::world::Failure;

/// The result of an operation on one resource.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "an operation may have been refused, undone, or left unfinished"]
#[non_exhaustive]
pub struct Report {
    /// The resource.
    pub resource: String,
    /// How it ended.
    pub outcome: Outcome,
    /// Its duration, including gathering facts and fencing.
    pub took: Duration,
    /// How long the service on this node was down; `None` if no step needed
    /// that.
    pub gap: Option<Duration>,
    /// The epoch in which this node owns the store, if the operation has
    /// recorded one.
    pub epoch: Option<u64>,
    /// Useful information for people in addition to the outcome.
    pub advice: Option<String>,
}

impl Report {
    pub(crate) fn new(resource: &str, outcome: Outcome, took: Duration) -> Self {
        Report {
            resource: resource.to_owned(),
            outcome,
            took,
            gap: None,
            epoch: None,
            advice: None,
        }
    }

    /// The report that another node sent at the end of an operation.
    pub(crate) fn relayed(resource: &str, node: &str, end: &Value) -> Self {
        let text = |key: &str| end[key].as_str().unwrap_or_default().to_owned();
        let outcome = match end["outcome"].as_str() {
            Some("done") => Outcome::Done,
            _ => Outcome::Elsewhere {
                node: node.to_owned(),
                exit: end["exit"]
                    .as_u64()
                    .and_then(|e| e.try_into().ok())
                    .filter(|e| *e != exit::DONE)
                    .unwrap_or(exit::ERROR),
                text: text("line"),
            },
        };
        let mut report = Report::new(resource, outcome, Duration::ZERO);
        report.epoch = end["epoch"].as_u64();
        report
    }

    /// Returns an error for every outcome except [`Outcome::Done`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotDone`], with all details.
    pub fn done(self) -> Result<()> {
        match self.outcome {
            Outcome::Done => Ok(()),
            _ => Err(Error::new(
                ErrorKind::NotDone,
                self.complaint().unwrap_or_default(),
            )),
        }
    }

    /// What failed, what remains of it and what to do, for people; `None` if
    /// everything was done.
    #[must_use]
    pub fn complaint(&self) -> Option<String> {
        let mut text = self.outcome.complaint()?;
        if let Some(advice) = &self.advice {
            text.push_str("\n  ");
            text.push_str(advice);
        }
        // Programs and other nodes have a say in it.
        Some(node_ops::shown_lines(&text).to_string())
    }

    /// The last line of `failover --json`.
    pub(crate) fn to_json(&self) -> Value {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut last = json!({
            "event": "end", "outcome": self.outcome.word(), "exit": self.outcome.exit(), "ms": millis(self.took),
        });
        if let Some(gap) = self.gap {
            last["gap_ms"] = json!(millis(gap));
        }
        if let Some(epoch) = self.epoch {
            last["epoch"] = json!(epoch);
        }
        if let Some((step, failure)) = self.outcome.failure() {
            last["step"] = json!(step);
            last["message"] = json!(failure.message);
            last["remedy"] = json!(failure.remedy);
        }
        let lasting = self.outcome.lasting();
        if !lasting.is_empty() {
            let words: Vec<_> = lasting.iter().map(ToString::to_string).collect();
            last["lasting"] = json!(words);
        }
        last
    }
}

/// The last line for people: the duration, or what failed.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.outcome {
            Outcome::Done => {
                write!(f, "done in {} ms", self.took.as_millis())?;
                let gap = self.gap.filter(|gap| !gap.is_zero());
                gap.map_or(Ok(()), |gap| {
                    write!(f, ", {} ms of them without service", gap.as_millis())
                })
            }
            // The reasons were reported by an event of their own.
            Outcome::Refused(_) => {
                let advice = self.advice.as_deref();
                f.write_str(advice.unwrap_or("refused; nothing was changed"))
            }
            Outcome::Error { .. } => f.write_str("it ended by that error"),
            _ => f.write_str(&self.complaint().unwrap_or_default()),
        }
    }
}

impl Outcome {
    /// Interrupted before its first step.
    pub(crate) fn not_begun() -> Self {
        let left = "nothing was changed".to_owned();
        Outcome::Interrupted { left }
    }

    /// Its stable name, e.g. `undone`.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Outcome::Done => "done",
            Outcome::Incomplete { .. } => "incomplete",
            Outcome::Refused(_) => "refused",
            Outcome::Error { .. } => "error",
            Outcome::Interrupted { .. } => "interrupted",
            Outcome::Undone { .. } => "undone",
            Outcome::Failed { .. } | Outcome::Crashed => "failed",
            Outcome::Unknown { .. } => "unknown",
            Outcome::Elsewhere { exit, .. } => match *exit {
                exit::INCOMPLETE => "incomplete",
                exit::REFUSED => "refused",
                exit::UNDONE => "undone",
                exit::UNKNOWN => "unknown",
                _ => "failed",
            },
        }
    }

    /// The exit status for a program that ends with this result: [`exit`].
    #[must_use]
    pub fn exit(&self) -> u8 {
        match self {
            Outcome::Done => exit::DONE,
            Outcome::Incomplete { .. } => exit::INCOMPLETE,
            Outcome::Refused(_) => exit::REFUSED,
            Outcome::Interrupted { .. } | Outcome::Undone { .. } => exit::UNDONE,
            Outcome::Failed { .. } | Outcome::Error { .. } | Outcome::Crashed => exit::ERROR,
            Outcome::Unknown { .. } => exit::UNKNOWN,
            Outcome::Elsewhere { exit, .. } => *exit,
        }
    }

    /// The step that failed, and why.
    #[must_use]
    pub fn failure(&self) -> Option<(&str, &Failure)> {
        match self {
            Outcome::Undone { step, cause, .. }
            | Outcome::Failed { step, cause, .. }
            | Outcome::Unknown { step, cause, .. } => Some((step, cause)),
            _ => None,
        }
    }

    /// Changes of the steps before the failure that remain.
    fn lasting(&self) -> &[crate::model::plan::Lasting] {
        match self {
            Outcome::Undone { lasting, .. }
            | Outcome::Failed { lasting, .. }
            | Outcome::Unknown { lasting, .. } => lasting,
            _ => &[],
        }
    }

    /// The error, for people.
    fn complaint(&self) -> Option<String> {
        let mut text = match self {
            Outcome::Done => return None,
            Outcome::Refused(refusal) => refusal.to_string(),
            Outcome::Error { message } => message.clone(),
            Outcome::Incomplete { failed } => {
                let mut text = "the service runs, but not completely:".to_owned();
                for (what, why) in failed {
                    text.push_str(&format!("\n  {what}: {why}"));
                    if let Some(remedy) = &why.remedy {
                        text.push_str(&format!("; {remedy}"));
                    }
                }
                text
            }
            Outcome::Interrupted { left } => format!("interrupted: {left}"),
            Outcome::Undone { step, cause, .. } => {
                format!("{step} failed: {cause}\n  all changes before it were undone")
            }
            Outcome::Failed {
                step,
                cause,
                not_undone,
                ..
            } => {
                let mut text = format!("{step} failed: {cause}");
                for (what, why) in not_undone {
                    text.push_str(&format!("\n  not undone: {what}: {why}"));
                }
                text
            }
            Outcome::Unknown { step, cause, .. } => {
                format!("{step}: {cause}\n  run the same command again; it checks the state first")
            }
            Outcome::Crashed => "stopped".to_owned(),
            Outcome::Elsewhere { node, text, .. } => format!("{node}: {text}"),
        };
        for lasts in self.lasting() {
            text.push_str(&format!("\n  {lasts}"));
        }
        if let Some(remedy) = self.failure().and_then(|(_, f)| f.remedy.as_ref()) {
            text.push_str(&format!("\n  {remedy}"));
        }
        Some(text)
    }
}
