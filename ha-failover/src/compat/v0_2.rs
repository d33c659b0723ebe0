//! Forwards for the methods of release 0.2 that were renamed.

use crate::base::error::Error;
use crate::exec::Executor;

impl Error {
    /// The former name of [`Error::hint`].
    #[must_use]
    pub fn how_to_go_on(&self) -> Option<&str> {
        self.hint()
    }
}

impl Executor {
    /// The former name of [`Executor::with_reason`].
    pub fn because(self, reason: Option<String>) -> Self {
        self.with_reason(reason)
    }
}
