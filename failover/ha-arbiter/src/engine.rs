//! The interface to the engine, which keeps the record.

use crate::error::{Error, ErrorKind, Result};
use crate::record::{Lease, Swap, VersionedRecord};

/// A witness: a linearizable store for the ownership record, shared by all nodes.
///
/// Each call blocks until there is an answer or the engine's own deadline has
/// passed. [`ErrorKind::Lost`] means that a comparison failed and nothing was
/// changed. After [`ErrorKind::Silent`] the result is unknown: the request may
/// have been carried out, or may be later.
pub trait Engine {
    /// Reads the record, including every change that was made before this call. Returns `None` if
    /// the engine has no record for this resource.
    fn observe(&mut self) -> Result<Option<VersionedRecord>>;

    /// Changes the record, and gives this node the owner's lease in the same
    /// step, even if another node held it.
    fn acquire(&mut self, swap: &Swap) -> Result<(VersionedRecord, Lease)>;

    /// Restarts the term of the owner's lease, and confirms that this node still holds the lease.
    fn renew(&mut self, lease: Lease) -> Result<()>;

    /// Changes the record, and ends the owner's lease in the same step.
    fn release(&mut self, swap: &Swap) -> Result<VersionedRecord>;

    /// Changes the record so that nodes are no longer current.
    fn mark_outdated(&mut self, swap: &Swap) -> Result<VersionedRecord>;

    /// Changes the record so that nodes are current again.
    fn mark_current(&mut self, swap: &Swap) -> Result<VersionedRecord>;
}

/// A request to the [`Engine`], from the agent or the fence-peer handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Reads the record, with [`Engine::observe`].
    Observe,
    /// Changes the record and takes the owner's lease, with [`Engine::acquire`].
    Acquire(Swap),
    /// Renews the owner's lease, with [`Engine::renew`].
    Renew(Lease),
    /// Changes the record and ends the owner's lease, with [`Engine::release`].
    Release(Swap),
    /// Removes nodes from the current nodes, with [`Engine::mark_outdated`].
    MarkOutdated(Swap),
    /// Adds nodes to the current nodes, with [`Engine::mark_current`].
    MarkCurrent(Swap),
}

/// The engine's answer to a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The current record, after the change if there was one.
    Seen(Option<VersionedRecord>),
    /// The swap has succeeded. The values are the changed record and the owner's new lease.
    Acquired(VersionedRecord, Lease),
    /// The lease was renewed. Its new term counts from the time at which the request was sent.
    Renewed,
    /// A comparison failed: nothing was changed.
    #[doc(alias = "Conflict")]
    Lost,
    /// No response: the request may or may not have taken effect.
    #[doc(alias = "Timeout")]
    Silent,
}

impl Request {
    /// Sends the request to an engine.
    ///
    /// For the protocol any error except [`ErrorKind::Lost`] is
    /// [`Answer::Silent`]; the error is returned as well, for logging.
    pub fn put_to(&self, engine: &mut dyn Engine) -> (Answer, Option<Error>) {
        let answer = match self {
            Request::Observe => engine.observe().map(Answer::Seen),
            Request::Acquire(swap) => engine
                .acquire(swap)
                .map(|(new_record, lease)| Answer::Acquired(new_record, lease)),
            Request::Renew(lease) => engine.renew(*lease).map(|()| Answer::Renewed),
            Request::Release(swap) => engine
                .release(swap)
                .map(|new_record| Answer::Seen(Some(new_record))),
            Request::MarkOutdated(swap) => engine
                .mark_outdated(swap)
                .map(|new_record| Answer::Seen(Some(new_record))),
            Request::MarkCurrent(swap) => engine
                .mark_current(swap)
                .map(|new_record| Answer::Seen(Some(new_record))),
        };
        Answer::from_result(answer)
    }
}

impl Answer {
    /// Splits an engine's result into the answer for the protocol and the error for the log.
    pub(crate) fn from_result(result: Result<Answer>) -> (Answer, Option<Error>) {
        match result {
            Ok(answer) => (answer, None),
            Err(error) if error.kind() == ErrorKind::Lost => (Answer::Lost, Some(error)),
            Err(error) => (Answer::Silent, Some(error)),
        }
    }
}
