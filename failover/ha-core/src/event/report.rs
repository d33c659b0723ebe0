//! The result of an operation.

use std::fmt;
use std::time::Duration;

use super::record::{EndOutcome, EndRecord, FailedStep, millis};
use crate::base::error::{Error, ErrorKind, Result};
use crate::base::exit;
use crate::base::exit_status::ExitStatus;
use crate::base::human;
use crate::exec::Outcome;
use crate::exec::world::Failure;

/// The result of an operation on one resource.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "an operation may have been refused, undone, or left unfinished"]
#[non_exhaustive]
pub struct Report {
    /// The resource.
    pub resource: String,
    /// The outcome.
    pub outcome: Outcome,
    /// Its duration, including gathering facts and fencing.
    pub took: Duration,
    /// The downtime; `None` if no step caused any.
    pub gap: Option<Duration>,
    /// The service was down before the operation, or stays down after it. `gap` leaves that time out.
    pub gap_is_partial: bool,
    /// The epoch in which this node owns the store, if the operation has
    /// recorded one.
    pub epoch: Option<u64>,
    /// Additional information for the operator.
    pub advice: Option<String>,
    /// The other node, if the failure in `outcome` happened there.
    pub peer: Option<String>,
}

impl Report {
    /// Creates a report without advice, epoch or downtime.
    pub fn new(resource: &str, outcome: Outcome, took: Duration) -> Self {
        Report {
            resource: resource.to_owned(),
            outcome,
            took,
            gap: None,
            gap_is_partial: false,
            epoch: None,
            advice: None,
            peer: None,
        }
    }

    /// Returns an error for every outcome except [`Outcome::Done`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotDone`]. [`Error::report`] returns this report.
    pub fn done(self) -> Result<()> {
        match self.outcome {
            Outcome::Done => Ok(()),
            _ => {
                let message = self.error_message().unwrap_or_default();
                Err(Error::new(ErrorKind::NotDone, message).with_payload(self))
            }
        }
    }

    /// The failure, its remaining effects and the remedy; `None` on success.
    #[must_use]
    pub fn error_message(&self) -> Option<String> {
        let mut text = self.origin() + &self.outcome.error_message()?;
        if let Some(advice) = &self.advice {
            text.push_str("\n  ");
            text.push_str(advice);
        }
        // It may quote programs and peers.
        Some(node_ops::shown_lines(&text).to_string())
    }

    /// The prefix of messages about a failure on another node.
    fn origin(&self) -> String {
        self.peer
            .as_ref()
            .map_or_else(String::new, |node| format!("{node}: "))
    }

    pub(super) fn record(&self) -> EndRecord {
        let failure = self.outcome.failure().map(|(step, failure)| FailedStep {
            step: step.to_owned(),
            message: format!("{}{}", self.origin(), failure.message),
            remedy: failure.remedy.clone(),
        });
        EndRecord {
            outcome: self.outcome.kind(),
            exit: self.outcome.exit(),
            ms: Some(millis(self.took)),
            gap_ms: self.gap.map(millis),
            epoch: self.epoch,
            failure,
            lasting: self
                .outcome
                .lasting()
                .iter()
                .map(ToString::to_string)
                .collect(),
        }
    }
}

impl Error {
    /// The report behind an error from [`Report::done`], with its findings or failed step.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        self.payload()
    }
}

/// The duration, or the failure.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.outcome {
            Outcome::Done => {
                write!(f, "done in {}", human::duration(self.took))?;
                let gap = self.gap.filter(|gap| !gap.is_zero());
                gap.map_or(Ok(()), |gap| {
                    write!(f, ", downtime {}", human::duration(gap))?;
                    match self.gap_is_partial {
                        true => f.write_str(" (without the time before or after these steps)"),
                        false => Ok(()),
                    }
                })
            }
            // The reasons were reported by an event of their own.
            Outcome::Refused(_) => {
                f.write_str(&self.origin())?;
                let advice = self.advice.as_deref();
                f.write_str(advice.unwrap_or("refused; nothing was changed"))
            }
            Outcome::Error { .. } => f.write_str("the operation was aborted"),
            _ => f.write_str(&self.error_message().unwrap_or_default()),
        }
    }
}

impl Outcome {
    /// Interrupted before its first step.
    pub fn not_begun() -> Self {
        let left = "nothing was changed".to_owned();
        Outcome::Interrupted { left }
    }

    /// The stable name, such as `undone`.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.kind().as_str()
    }

    /// The original name of [`Outcome::as_str`].
    #[must_use]
    pub fn word(&self) -> &'static str {
        self.as_str()
    }

    /// The outcome without its details.
    #[must_use]
    pub fn kind(&self) -> EndOutcome {
        match self {
            Outcome::Done => EndOutcome::Done,
            Outcome::Incomplete { .. } => EndOutcome::Incomplete,
            Outcome::Refused(_) => EndOutcome::Refused,
            Outcome::Error { .. } => EndOutcome::Error,
            Outcome::Interrupted { .. } => EndOutcome::Interrupted,
            Outcome::Undone { .. } => EndOutcome::Undone,
            Outcome::Failed { .. } | Outcome::Crashed => EndOutcome::Failed,
            Outcome::Unknown { .. } => EndOutcome::Unknown,
            Outcome::Elsewhere { exit, .. } => match *exit {
                exit::INCOMPLETE => EndOutcome::Incomplete,
                exit::REFUSED => EndOutcome::Refused,
                exit::UNDONE => EndOutcome::Undone,
                exit::UNKNOWN => EndOutcome::Unknown,
                _ => EndOutcome::Failed,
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

    /// [`Outcome::exit`] as an enum.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        self.exit().into()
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
    fn lasting(&self) -> &[crate::model::plan::Irreversible] {
        match self {
            Outcome::Undone { lasting, .. }
            | Outcome::Failed { lasting, .. }
            | Outcome::Unknown { lasting, .. } => lasting,
            _ => &[],
        }
    }

    /// The failure as text.
    fn error_message(&self) -> Option<String> {
        let mut text = match self {
            Outcome::Done => return None,
            Outcome::Refused(refusal) => refusal.to_string(),
            Outcome::Error { message } => message.clone(),
            Outcome::Incomplete { failed } => {
                let mut text =
                    "the resource is active, but these steps failed or are incomplete:".to_owned();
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
                format!("{step} failed: {cause}\n  the earlier steps were rolled back")
            }
            Outcome::Failed {
                step,
                cause,
                not_undone,
                ..
            } => {
                let mut text = format!("{step} failed: {cause}");
                for (what, why) in not_undone {
                    text.push_str(&format!("\n  not rolled back: {what}: {why}"));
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
