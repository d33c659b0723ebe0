//! Small tools that know nothing of the cluster.

pub(crate) mod error;
pub(crate) mod hash;
pub(crate) mod parallel;
pub(crate) mod random;
pub(crate) mod ssh;
pub(crate) mod system;
