//! The result of an operation: [`Outcome`].

use crate::error::{Error, ErrorKind, MODULE, Result};
use crate::model::Text;
use std::cell::RefCell;
use std::fmt;

thread_local! {
    /// The name and target of this thread's last change, if its outcome was
    /// unknown. The released `Outcome` has no room for them.
    static UNANSWERED: RefCell<Option<(String, String)>> = const { RefCell::new(None) };
}

/// Records how a change ended, for [`Outcome::done`].
pub(crate) fn remember(outcome: Option<Outcome>, names: impl FnOnce() -> (String, String)) {
    let names = (outcome == Some(Outcome::Unknown)).then(names);
    // Fails only while the thread ends.
    let _ = UNANSWERED.try_with(|last| last.replace(names));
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
    /// The error names the last change that this thread made, so call it at
    /// once, as in `drbd.down(&r0, timeout)?.done()?`; with `spawn_blocking`,
    /// inside the closure. If that change had a known outcome, or there was
    /// none, the error names `change` and `DRBD`.
    ///
    /// # Errors
    /// [`ErrorKind::Unknown`] for [`Outcome::Unknown`].
    pub fn done(self) -> Result<()> {
        if self != Self::Unknown {
            return Ok(());
        }
        let names = UNANSWERED.try_with(|last| last.borrow().clone());
        let (op, target) = names
            .ok()
            .flatten()
            .unwrap_or_else(|| ("change".into(), MODULE.into()));
        let text = "the kernel did not answer in time; it may still carry it out: read the state \
                    before you decide";
        Err(Error::local(op, target, ErrorKind::Unknown, text))
    }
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
    fn only_an_unknown_outcome_is_an_error() {
        assert!(Outcome::Done.done().is_ok() && Outcome::AlreadyThere.done().is_ok());
        let error = Outcome::Unknown.done().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unknown);
    }
}
