//! `backup`: backups of containers on Btrfs.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod cli;
mod progress;
mod render;

use std::io::{stdin, stdout};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use clap::{CommandFactory, FromArgMatches};
use ha_backup::{
    PruneOptions, Repository, RestoreSource, Result, SnapshotOptions, Target, TestOptions,
};
use tools::exit;

use cli::{Cli, Command, THAW_HELPER, TargetOptions};
use progress::Progress;
use render::Output;

fn main() -> ExitCode {
    if let Some(ended) = tools::asked_by_packages(&Cli::command, &[], &|_| Vec::new()) {
        return ended;
    }
    let begun = Instant::now();
    let matches = Cli::command().try_get_matches();
    let parsed = matches.and_then(|m| {
        let command = m.subcommand_name().unwrap_or_default().to_owned();
        Ok((Cli::from_arg_matches(&m)?, command))
    });
    let (cli, command) = match parsed {
        Ok(parsed) => parsed,
        Err(e) => {
            let e = tools::without_suggestions(e);
            let _ = e.print();
            return ExitCode::from(if e.use_stderr() {
                exit::USAGE
            } else {
                exit::DONE
            });
        }
    };
    tools::journal::BACKUP.begin();
    let output = run(&cli.command).unwrap_or_else(|error| Some(render::error(&error)));
    let Some(output) = output else {
        return ExitCode::SUCCESS;
    };
    let exit = output.print(cli.json);
    let ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(command, exit, ms, "{command}: {}", output.summary(exit));
    exit.into()
}

/// Only the thaw helper has no output.
fn run(command: &Command) -> Result<Option<Output>> {
    let progress = &mut Progress::default();
    // Commands that only read, or that serve another host, never touch containers.
    if !matches!(
        command,
        Command::List { .. }
            | Command::Status { .. }
            | Command::Verify { .. }
            | Command::Receive { .. }
            | Command::ThawIfKilled
    ) {
        ha_backup::thaw_abandoned(progress)?;
    }
    let output = match command {
        Command::Snapshot {
            containers,
            lxcpath,
            into,
            no_freeze,
            deadline,
        } => {
            // /proc/self/exe works even if an upgrade has replaced the program.
            let options = SnapshotOptions::default()
                .freeze(!no_freeze)
                .timeout(*deadline)
                .thaw_helper(["/proc/self/exe", THAW_HELPER]);
            let repository = Repository::new(into).select(containers);
            render::snapshot(&repository.snapshot(lxcpath, &options, progress)?)
        }
        Command::Send {
            containers,
            from,
            target,
            new_target,
        } => {
            let target = parse_target(&target.to, &target.options)?.accept_new(*new_target);
            let repository = Repository::new(from).select(containers);
            render::send(&repository.send(&target, progress), &target)
        }
        Command::Receive {
            into,
            name,
            config_bytes,
        } => {
            let received = ha_backup::receive(stdin().lock(), into, name, *config_bytes)?;
            render::receive(&received, &into.join(name))
        }
        Command::List { dir, containers } => {
            render::list(&Repository::new(dir).select(containers).list()?, dir)
        }
        Command::Status {
            dirs,
            max_age,
            metrics,
        } => {
            let reports = dirs.iter().map(|dir| Repository::new(dir).status(*max_age));
            render::status(&reports.collect::<Result<Vec<_>>>()?, *metrics)
        }
        Command::Verify { files } => render::verify(&ha_backup::verify(files, progress)?),
        Command::Prune {
            dir,
            containers,
            policy,
            dry_run,
            keep_newest,
            target,
        } => {
            let mut options = PruneOptions::default()
                .dry_run(*dry_run)
                .keep_newest(*keep_newest);
            if let Some(to) = &target.to {
                options = options.keep_parent_for(parse_target(to, &target.options)?);
            }
            let repository = Repository::new(dir).select(containers);
            render::prune(&repository.prune(policy, &options)?, *dry_run)
        }
        Command::Restore {
            container,
            source,
            name,
        } => {
            let snapshot = RestoreSource::new(container, source.snapshot.as_deref());
            let repository = Repository::new(&source.from);
            render::restore(&repository.restore(snapshot, &source.lxcpath, name, progress)?)
        }
        Command::RestoreTest {
            containers,
            source,
            run,
            deadline,
        } => {
            let mut options = TestOptions::default().command(run).timeout(*deadline);
            if let Some(snapshot) = &source.snapshot {
                options = options.snapshot(snapshot);
            }
            let repository = Repository::new(&source.from).select(containers);
            let report = repository.test_restore(&source.lxcpath, &options, progress)?;
            render::restore_test(&report, containers.len() == 1)
        }
        Command::ThawIfKilled => {
            ha_backup::run_thaw_helper(stdin().lock(), stdout(), progress)?;
            return Ok(None);
        }
    };
    Ok(Some(output))
}

fn parse_target(dir: &Path, options: &TargetOptions) -> Result<Target> {
    let mut target = match &options.via {
        Some(command) => Target::remote(command.split_whitespace(), dir)?,
        None if options.files => {
            Target::files(dir).full_every(options.full_every.unwrap_or_default())
        }
        None => Target::btrfs(dir),
    };
    if let Some(policy) = options.target_policy {
        target = target.retention(policy);
    }
    if let Some(deadline) = options.stall_deadline {
        target = target.stall_deadline(deadline);
    }
    Ok(target)
}
