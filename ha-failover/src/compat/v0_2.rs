//! Forwards for the methods of release 0.2 that were renamed.

use crate::base::error::Error;

impl Error {
    /// The former name of [`Error::hint`].
    #[must_use]
    pub fn how_to_go_on(&self) -> Option<&str> {
        self.hint()
    }
}
