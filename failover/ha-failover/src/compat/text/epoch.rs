//! The note of the `claim` step, from which consumers of 0.2's events read the epoch.

pub(crate) fn note(epoch: u64) -> String {
    format!("epoch {epoch}")
}
