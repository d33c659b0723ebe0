//! Plays scenario files and random operations on lab nodes. See `README.md`.
//!
//! A function panics if the lab itself fails.
#![allow(clippy::unwrap_used, clippy::panic, reason = "test support")]

pub mod checks;
pub mod observation;
pub mod random;
pub mod script;
mod site;

use std::path::{Path, PathBuf};

/// The absolute path of a directory with the programs to test.
///
/// # Errors
///
/// A message for the user if `failover` is not there.
pub fn find_programs(dir: &Path) -> Result<PathBuf, String> {
    let found = (dir.canonicalize().ok()).filter(|dir| dir.join("failover").is_file());
    found.ok_or_else(|| {
        let dir = dir.display();
        format!("{dir} has no program `failover`; run `cargo build -p tools`, or pass --programs")
    })
}
