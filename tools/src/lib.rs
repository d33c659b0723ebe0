//! What the programs share: exit statuses, printing, manual pages, pictures, a workload. And [`agent`], which decides by
//! itself.
//!
//! The programs themselves are described in the README: what they do, and what
//! their output means.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

#[cfg(feature = "agent")]
pub mod agent;

use std::ffi::OsString;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

pub mod complete;
pub mod conf_handlers;
pub mod drbd_helper;
pub mod failpoint;
pub mod journal;
pub mod man;
pub mod pacemaker;
pub mod picture;
pub mod workload;

pub use ha_failover::exit::{self, fence_peer};
pub use ha_failover::node::allow_files;

/// The programs that `drbd-helper` runs for each event, in addition to its answer.
pub const HANDLERS: &str = "/etc/ha-failover/handlers.toml";

/// Set for programs that `drbd-helper` runs: DRBD waits for its handler, so they must not wait for DRBD.
pub const INSIDE_HANDLER: &str = "FAILOVER_INSIDE_HANDLER";

/// Prints the answer of a program on standard output, and gives the exit status: `status`, unless the answer
/// could not be written. A reader that has gone away had what it wanted.
#[must_use]
pub fn answer(program: &str, text: &str, status: u8) -> u8 {
    let mut out = std::io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(e) if e.kind() != ErrorKind::BrokenPipe => {
            complain(&format!(
                "{program}: the answer cannot be written to standard output: {e}"
            ));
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
    let _ = writeln!(std::io::stderr(), "{}", node_ops::shown_lines(text));
}

/// The cluster with the `drbd-helper` that is installed beside this program.
#[must_use]
pub fn with_own_helper(cluster: ha_failover::Cluster) -> ha_failover::Cluster {
    let program = std::env::current_exe().ok();
    match program.as_deref().and_then(Path::parent) {
        Some(directory) => cluster.helped_by(&directory.join("drbd-helper")),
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

/// Does what packages and shells ask of a program, if that is what its arguments are; how it ended then.
///
/// `--man-pages DIR` writes the manual pages, with `others`; `--complete WORD...` proposes what may stand for the last
/// word, by the `names` that an argument can take. They are no options like the others: they must not ask for what a
/// run needs.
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

/// The version of a program, and of what it found here to work with.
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
    let liblxc = match lxc_rs::Judge::loaded() {
        Ok(judge) => judge.version().to_string(),
        Err(_) => "not found".into(),
    };
    format!(
        "{program} {}{commit}\nDRBD module {drbd}\nliblxc {liblxc}",
        env!("CARGO_PKG_VERSION")
    )
}
