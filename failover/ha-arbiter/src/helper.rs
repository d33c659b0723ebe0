//! The logic of DRBD's fence-peer handler, which records a disconnected peer as outdated (rule 1).
//!
//! # Invariants
//!
//! The handler lets I/O resume only after the engine has confirmed its own swap that removes the
//! peer from the current nodes. If I/O resumed earlier, the peer could take over without the writes
//! that this node acknowledges from then on.
//!
//! The handler writes even if the peer is already not current. The new revision makes every older
//! request fail that would add the peer again.
//!
//! A conflict restarts the handler from the read. Every other failure leaves I/O suspended, which
//! costs availability but no data.

use crate::engine::{Answer, Request};
use crate::node::{Node, Nodes};
use crate::refused::Refused;

/// The state machine of one call of the handler, for one disconnected peer.
///
/// DRBD suspends all writes until the handler exits, and ignores its result if the connection has
/// returned meanwhile. The caller must end it in time, with `Step::Unfenced`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Helper {
    me: Node,
    lost_peer: Node,
}

/// What the handler does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Send the request to the engine and pass the answer to [`Helper::handle_response`].
    Ask(Request),
    /// The peer is recorded as outdated: I/O resumes (exit status 4).
    Outdated,
    /// The peer is not recorded: I/O stays suspended (exit status 1).
    Unfenced(Refused),
}

impl Helper {
    /// Starts the handler on node `me` for the disconnected peer `lost_peer`. The local disk must
    /// be UpToDate.
    ///
    /// # Errors
    ///
    /// [`Refused::DiskNotUpToDate`]: the peer may have the only good replica.
    pub fn new(
        me: Node,
        lost_peer: Node,
        is_disk_up_to_date: bool,
    ) -> Result<(Self, Step), Refused> {
        Refused::DiskNotUpToDate.unless(is_disk_up_to_date)?;
        Ok((Helper { me, lost_peer }, Step::Ask(Request::Observe)))
    }

    /// Processes the engine's answer to `request`.
    #[must_use]
    pub fn handle_response(self, request: &Request, answer: Answer) -> Step {
        match (request, answer) {
            (Request::Observe, Answer::Seen(Some(stored_record))) => {
                match stored_record.swap_to_outdate(self.me, Nodes::only(self.lost_peer)) {
                    Ok(swap) => Step::Ask(Request::MarkOutdated(swap)),
                    Err(why) => Step::Unfenced(why),
                }
            }
            (Request::Observe, Answer::Seen(None)) => Step::Unfenced(Refused::NoRecord),
            (Request::MarkOutdated(_), Answer::Seen(Some(_))) => Step::Outdated,
            (_, Answer::Lost) => Step::Ask(Request::Observe),
            _ => Step::Unfenced(Refused::NoAnswer),
        }
    }
}
