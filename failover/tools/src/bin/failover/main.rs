//! `failover`: parses the command line, calls [`ha_failover`], and renders the result.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod admin;
mod agent;
mod boot;
mod brief;
mod checks;
mod cli;
mod container_names;
mod containers;
mod context;
mod control;
mod dispatch;
mod documents;
mod drill;
mod enable;
mod forward;
mod help;
mod init;
mod nagios;
mod ocf;
mod operations;
mod output;
mod plan;
mod query;
mod request;
#[cfg(all(test, feature = "schema", feature = "agent"))]
mod schemas;
mod snapshots;
mod status;
mod usage;
mod watch;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::FromArgMatches;
use ha_failover::operate;
use tools::exit;

use cli::{Cli, Command};
use context::absolute;
use output::Output;

fn main() -> ExitCode {
    if let Some(action) = ocf::asked() {
        return ocf::run(&action).into();
    }
    let asked =
        tools::asked_by_packages(&help::command, &tools::man::PAGES, &tools::complete::names);
    if let Some(ended) = asked {
        return ended;
    }
    // Called by the packages' prerm scripts.
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_some_and(|a| a == "--may-be-removed") {
        let placement = Path::new(ha_failover::placement::DEFAULT_PATH);
        return match arguments.next() {
            Some(package) if package == "ocf" => ocf::may_be_removed(placement),
            Some(_) => agent::may_be_removed(placement),
            None => init::may_be_removed(placement),
        }
        .into();
    }
    if let Some(text) = help::topic(&Vec::from_iter(std::env::args_os().skip(1))) {
        return tools::answer("failover", text.trim_end(), exit::DONE).into();
    }
    let command = help::with_first_screen();
    let arguments = match container_names::spell_out(&command, std::env::args_os().collect()) {
        Ok(arguments) => arguments,
        Err(error) => {
            let is_json = std::env::args_os().any(|word| word == "--json");
            return Output::new(is_json).error(&error).into();
        }
    };
    let matches = command.try_get_matches_from(arguments);
    let cli = match matches.and_then(|m| Cli::from_arg_matches(&m)) {
        Ok(cli) => cli,
        Err(e) if e.kind() == clap::error::ErrorKind::DisplayVersion => {
            let text = tools::version("failover");
            return tools::answer("failover", &text, exit::DONE).into();
        }
        // `--help`.
        Err(e) if !e.use_stderr() => {
            let _ = e.print();
            return ExitCode::from(exit::DONE);
        }
        Err(e) => {
            let arguments: Vec<_> = std::env::args_os().collect();
            let _ = write!(std::io::stderr(), "{}", usage::error_message(e, &arguments));
            return ExitCode::from(exit::USAGE);
        }
    };
    let output = Output::new(cli.json);
    // The live view owns the terminal, so it does not run in a child process.
    if let Command::Watch(watch) = &cli.command {
        let status = watch::run(&cli, watch).unwrap_or_else(|e| output.error(&e));
        return ExitCode::from(status);
    }
    // Nor do these: ssh may prompt on the terminal, and their client enforces the deadlines.
    if dispatch::needs_terminal(&cli) {
        let status = dispatch::run(&cli, &operate::Guard::default());
        return ExitCode::from(status.unwrap_or_else(|e| output.error(&e)));
    }
    let status = operate::in_child(&mut |message| output.supervisor(message), |guard| {
        dispatch::run(&cli, guard).unwrap_or_else(|e| output.error(&e))
    });
    let queries = matches!(cli.command, Command::Status { .. } | Command::ServePeer);
    if queries && ha_failover::preflight::take_unfinished() {
        // That waits for a slow fence device.
        context::init_in_background(&absolute(&cli.placement), cli.node.as_deref(), "--check");
    }
    ExitCode::from(status)
}
