//! The data that planners and server share: configuration files, and the descriptions of containers and backups.

pub mod backup_program;
pub mod backup_settings;
pub(crate) mod blueprint;
pub(crate) mod container_tables;
pub(crate) mod diff;
pub(crate) mod examination;
pub(crate) mod files;
pub(crate) mod generation;
pub(crate) mod limits;
pub(crate) mod listed_container;
pub(crate) mod named;
pub(crate) mod ready;
pub(crate) mod replica;
pub(crate) mod units;
