//! The value of `Drbd::suspended`, which peers exchange as text.

/// The reason while DRBD waits for the peer to be fenced.
pub(crate) const FENCING: &str = "the fence-peer handler has not answered";

/// Whether fencing is the only one of the listed reasons.
pub(crate) fn is_only_fencing(reasons: Option<&str>) -> bool {
    reasons == Some(FENCING)
}
