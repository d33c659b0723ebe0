//! The holder of a resource's lock.

#[cfg(any(test, feature = "host"))]
mod process;

use crate::model::facts::OpenOperation;

/// The process that holds a resource's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Working {
    /// The id of the process.
    pub pid: String,
    /// The command that the process runs, e.g. `release r0`.
    pub command: String,
}

impl Working {
    /// Whether this command is running the operation, which is then not interrupted.
    pub fn runs(&self, operation: &OpenOperation) -> bool {
        operation.pid.to_string() == self.pid
    }
}
