//! Compares the current programs and libraries with what earlier releases accepted, printed and stored.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod administered;
mod agent;
mod build;
mod cluster;
mod command_line;
mod datagrams;
mod etcd;
mod forwards;
mod freeze;
mod interface;
mod logins;
mod reopen;
mod schema;
mod session;
mod statusd;
mod stored;
mod upgrade;
