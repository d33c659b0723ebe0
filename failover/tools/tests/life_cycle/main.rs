//! `create`, `apply`, `replace-disk` and `replace-node` on machines that begin without any configuration.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod machines;
mod whole_life;
