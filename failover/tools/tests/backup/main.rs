//! The `backup` program and the `ha-backup` library.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod errors;
mod fixture;
mod interrupted;
mod longevity;
mod omissions;
mod targets;
