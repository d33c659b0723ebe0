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
    /// Reads the record, in a state not older than the call. `None`: the engine
    /// has no record for this resource.
    fn observe(&mut self) -> Result<Option<VersionedRecord>>;

    /// Changes the record, and gives this node the owner's lease in the same
    /// step, even if another node held it.
    fn acquire(&mut self, swap: &Swap) -> Result<(VersionedRecord, Lease)>;

    /// Extends the lease from now on, and confirms that this node still holds
    /// it.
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
    /// [`Engine::observe`].
    Observe,
    /// [`Engine::acquire`].
    Acquire(Swap),
    /// [`Engine::renew`].
    Renew(Lease),
    /// [`Engine::release`].
    Release(Swap),
    /// [`Engine::mark_outdated`].
    MarkOutdated(Swap),
    /// [`Engine::mark_current`].
    MarkCurrent(Swap),
}

/// The engine's answer to a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The current record, after the change if there was one.
    Seen(Option<VersionedRecord>),
    /// The changed record, and the lease.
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
                .map(|(seen, lease)| Answer::Acquired(seen, lease)),
            Request::Renew(lease) => engine.renew(*lease).map(|()| Answer::Renewed),
            Request::Release(swap) => engine.release(swap).map(|seen| Answer::Seen(Some(seen))),
            Request::MarkOutdated(swap) => engine
                .mark_outdated(swap)
                .map(|seen| Answer::Seen(Some(seen))),
            Request::MarkCurrent(swap) => engine
                .mark_current(swap)
                .map(|seen| Answer::Seen(Some(seen))),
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
