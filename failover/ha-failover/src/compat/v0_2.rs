//! Forwards for the methods of release 0.2 that were renamed.

use crate::base::error::Error;
use crate::exec::Executor;

impl Error {
    #[doc(hidden)]
    #[deprecated(since = "0.2.2", note = "use `hint`")]
    #[must_use]
    pub fn how_to_go_on(&self) -> Option<&str> {
        self.hint()
    }
}

impl Executor {
    #[doc(hidden)]
    #[deprecated(since = "0.2.2", note = "use `with_reason`")]
    pub fn because(self, reason: Option<String>) -> Self {
        self.with_reason(reason)
    }
}
