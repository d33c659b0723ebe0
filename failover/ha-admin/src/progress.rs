//! What a plan reports, before and while it runs.

pub(crate) mod reporter;
pub(crate) mod summary;
