//! The result of an operation: [`Outcome`].

use crate::error::{Error, ErrorKind, MODULE, Result};
use crate::model::Text;
use std::cell::RefCell;
use std::fmt;

/// How many of the latest changes an error lists.
const LISTED: usize = 3;

thread_local! {
    /// The names and targets of this thread's changes with an unknown outcome, since the last [`Outcome::done`] of one.
    /// The released `Outcome` has no room for them.
    static UNANSWERED: RefCell<Vec<(String, String)>> = const { RefCell::new(Vec::new()) };
}

/// Records how a change ended, for [`Outcome::done`].
pub(crate) fn remember(outcome: Option<Outcome>, names: impl FnOnce() -> (String, String)) {
    if outcome == Some(Outcome::Unknown) {
        // Fails only while the thread ends.
        let _ = UNANSWERED.try_with(|all| {
            let (mut all, names) = (all.borrow_mut(), names());
            all.retain(|known| *known != names);
            all.push(names);
            if all.len() > LISTED {
                all.remove(0);
            }
        });
    }
}

/// The result of an operation that was not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[must_use = "an operation may have an unknown outcome"]
pub enum Outcome {
    /// The kernel carried it out.
    Done,
    /// It was already so; nothing changed.
    AlreadyThere,
    /// The kernel did not answer in time, and may still carry it out. Read the
    /// state before deciding what to do.
    Unknown,
}

impl Outcome {
    /// Turns an unknown outcome into an error, for callers that need a definite
    /// answer.
    ///
    /// The error names this thread's unanswered change, so call it at once, as
    /// in `drbd.down(&r0, timeout)?.done()?`; with `spawn_blocking`, inside the
    /// closure. If there are several, it names the last three; if none, `DRBD`.
    ///
    /// # Errors
    /// [`ErrorKind::Unknown`] for [`Outcome::Unknown`].
    pub fn done(self) -> Result<()> {
        if self != Self::Unknown {
            return Ok(());
        }
        let names = UNANSWERED.try_with(RefCell::take).unwrap_or_default();
        let (op, target) = match &names[..] {
            [only] => only.clone(),
            [] => ("change".into(), MODULE.into()),
            several => {
                let each = several.iter().map(|(op, target)| format!("{op} {target}"));
                ("change".into(), each.collect::<Vec<_>>().join(" or "))
            }
        };
        Err(unanswered(op, target))
    }
}

pub(crate) fn unanswered(op: String, target: String) -> Error {
    let text = "the kernel did not answer in time; it may still carry it out: read the state \
                before you decide";
    Error::local(op, target, ErrorKind::Unknown, text)
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "done",
            Self::AlreadyThere => "already there",
            Self::Unknown => "unknown",
        })
    }
}

/// An outcome with the texts that the kernel sent.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Report {
    /// Whether the operation was carried out.
    pub outcome: Outcome,
    /// Texts that came with the success.
    pub info: Vec<Text>,
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn converting_an_outcome_to_a_result_fails_only_if_the_outcome_is_unknown() {
        assert!(Outcome::Done.done().is_ok() && Outcome::AlreadyThere.done().is_ok());
        let error = Outcome::Unknown.done().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unknown);
    }

    #[test]
    fn the_error_of_an_unknown_outcome_names_all_candidate_changes_or_none() {
        for target in ["r0", "r1"] {
            remember(Some(Outcome::Unknown), || ("down".into(), target.into()));
        }
        for expected in ["down r0 or down r1", "DRBD"] {
            assert_eq!(Outcome::Unknown.done().unwrap_err().target(), expected);
        }
    }
}
