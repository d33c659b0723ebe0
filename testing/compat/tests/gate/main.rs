//! Compares the current programs and libraries with what the last release accepted and printed, and with what
//! each release stored.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod administered;
mod agent;
mod backups;
mod build;
mod cluster;
mod command_line;
mod enabled;
mod ensemble;
mod etcd;
mod freeze;
mod interface;
mod logins;
mod manifests;
mod markers;
mod moves;
mod reopen;
mod schema;
mod services;
mod session;
mod statusd;
mod stored;
mod upgrade;
