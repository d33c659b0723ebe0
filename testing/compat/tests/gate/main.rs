//! Compares the current programs and libraries with what earlier releases accepted, printed and stored.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod build;
mod cluster;
mod command_line;
mod forwards;
mod freeze;
mod interface;
mod reopen;
mod schema;
mod statusd;
mod stored;
mod upgrade;
