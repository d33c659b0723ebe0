//! The configuration checker ([`doctor`]), failover drills ([`drill`]), and what the programs share:
//! output, man pages and shell completion.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

#[cfg(feature = "agent")]
pub mod agent_log;

use std::ffi::OsString;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

pub mod complete;
pub mod doctor;
pub mod drbd_helper;
pub mod drill;
pub mod failpoint;
pub mod journal;
pub mod man;

pub use drill::{picture, workload};
pub use ha_failover::drbd_helper::{HANDLERS, INSIDE_HANDLER};
pub use ha_failover::exit::{self, fence_peer};
pub use ha_node::node::allow_files;

/// Prints to standard output and returns `status`, or an error status if writing fails.
/// A closed pipe is not an error.
#[must_use]
pub fn answer(program: &str, text: &str, status: u8) -> u8 {
    let mut out = std::io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(e) if e.kind() != ErrorKind::BrokenPipe => {
            complain(&format!("{program}: cannot write to standard output: {e}"));
            if status == exit::DONE {
                exit::ERROR
            } else {
                status
            }
        }
        _ => status,
    }
}

/// Prints a line to standard error, with names from outside escaped. An error while printing must not stop the current
/// operation.
pub fn complain(text: &str) {
    // Standard error is unbuffered: formatting into it would write each character separately.
    let line = format!("{}\n", node_ops::shown_lines(text));
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// The cluster with the `drbd-helper` that is installed beside this program.
#[must_use]
pub fn with_own_helper(cluster: ha_failover::Cluster) -> ha_failover::Cluster {
    let program = std::env::current_exe().ok();
    match program.as_deref().and_then(Path::parent) {
        Some(directory) => cluster.with_helper(&directory.join("drbd-helper")),
        None => cluster,
    }
}

/// Removes the suggestions from a command-line error.
///
/// They are similar words; a command or an option that changes something must not be suggested because of a typing
/// error.
#[must_use]
pub fn without_suggestions(mut error: clap::Error) -> clap::Error {
    use clap::error::ContextKind::{
        Suggested, SuggestedArg, SuggestedCommand, SuggestedSubcommand, SuggestedValue,
    };
    for kind in [
        Suggested,
        SuggestedArg,
        SuggestedCommand,
        SuggestedSubcommand,
        SuggestedValue,
    ] {
        error.remove(kind);
    }
    error
}

/// Handles the hidden packaging options, and returns the exit status if one was given.
///
/// `--man-pages DIR` writes the man pages, including `others`. `--complete WORD...` prints shell
/// completions, taking argument values from `names`. Both bypass the required arguments.
#[must_use]
pub fn asked_by_packages(
    program: &dyn Fn() -> clap::Command,
    others: &[man::Page],
    names: &dyn Fn(&str) -> Vec<String>,
) -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let first = arguments.next()?;
    let rest: Vec<OsString> = arguments.collect();
    match first.to_str()? {
        "--man-pages" => Some(man::write_pages(program(), others, &rest)),
        "--complete" => Some(complete::print(program(), names, &rest)),
        _ => None,
    }
}

/// Returns the versions of the program, the DRBD module and liblxc.
#[must_use]
pub fn version(program: &str) -> String {
    let commit = option_env!("HA_FAILOVER_COMMIT");
    let commit = commit.map_or(String::new(), |commit| format!(" (commit {commit})"));
    let drbd = node_ops::modules::version("drbd").ok().flatten();
    let drbd = drbd.unwrap_or_else(|| match node_ops::modules::file("drbd") {
        // The version of a compressed module is known only after it is loaded.
        Ok(Some(file)) => format!("installed, not loaded ({})", file.display()),
        _ => "not found".into(),
    });
    let liblxc = match lxc_rs::ConfigChecker::loaded() {
        Ok(judge) => judge.version().to_string(),
        Err(_) => "not found".into(),
    };
    format!(
        "{program} {}{commit}\nDRBD module {drbd}\nliblxc {liblxc}",
        env!("CARGO_PKG_VERSION")
    )
}
