//! The commands that need no plan, because they change no configuration.

pub(crate) mod checklist;
pub(crate) mod listing;
pub(crate) mod logs;
pub(crate) mod machines;
pub(crate) mod shell;
