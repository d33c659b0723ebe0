//! Compares the current programs and libraries with what earlier releases accepted, printed and stored.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod administered;
mod agent;
mod build;
mod cluster;
mod command_line;
mod datagrams;
mod enabled;
mod ensemble;
mod etcd;
mod forwards;
mod freeze;
mod interface;
mod logins;
mod manifests;
mod markers;
mod reopen;
mod schema;
mod services;
mod session;
mod statusd;
mod stored;
mod upgrade;
