//! `backup`: backups of containers on Btrfs.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod admin;
mod cli;
mod migration;
mod progress;
mod render;
mod scheduled;
mod settings;
mod survey;

use std::io::{stdin, stdout};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use clap::{CommandFactory, FromArgMatches};
use ha_backup::{
    Backups, PruneOptions, Repository, RestoreSource, Result, SnapshotOptions, Target, TestOptions,
};
use tools::exit;

use cli::{Cli, Command, Host, THAW_HELPER, TargetOptions};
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
    let output = run(&cli.command).unwrap_or_else(|error| render::error(&error));
    if let Some(exit) = output.silent_exit() {
        return exit.into();
    }
    let command = match &cli.command {
        Command::Run { job, .. } => job.name(),
        _ => &command,
    };
    let exit = output.print(cli.json);
    let ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(command, exit, ms, "{command}: {}", output.summary(exit));
    exit.into()
}

fn run(command: &Command) -> Result<Output> {
    let progress = &mut Progress::default();
    // Commands that only read, or that serve another host, never touch containers.
    if !matches!(
        command,
        Command::List { .. }
            | Command::Status { .. }
            | Command::Verify { .. }
            | Command::Receive { .. }
            | Command::Serve { .. }
            | Command::Run { .. }
            | Command::IsMounted { .. }
            | Command::Admin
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
            let mut options = SnapshotOptions::default()
                .freeze(!no_freeze)
                .thaw_helper(["/proc/self/exe", THAW_HELPER]);
            if let Some(deadline) = deadline {
                options = options.timeout(*deadline);
            }
            let repository = Repository::new(into).select(containers);
            let options = admin::with_records(options, lxcpath);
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
        Command::Serve { from } => {
            ha_backup::serve(stdin().lock(), stdout().lock(), from)?;
            render::silent(exit::DONE)
        }
        Command::List {
            dir,
            containers,
            host,
        } => render::list(&backups(dir, host)?.select(containers).list()?, dir),
        Command::Status {
            settings: Some(settings),
            metrics,
            ..
        } => survey::status(settings, *metrics),
        Command::Status {
            dirs,
            settings: None,
            max_age,
            metrics,
            host,
        } => {
            let reports = dirs.iter().map(|dir| backups(dir, host)?.status(*max_age));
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
            let backups = backups(&source.from, &source.host)?;
            render::restore(&backups.restore(snapshot, &source.lxcpath, name, progress)?)
        }
        Command::RestoreTest {
            containers,
            source,
            run,
            deadline,
            sent_from,
        } => {
            let mut options = TestOptions::default().command(run).timeout(*deadline);
            if let Some(snapshot) = &source.snapshot {
                options = options.snapshot(snapshot);
            }
            let backups = backups(&source.from, &source.host)?.select(containers);
            let backups = sent_from.iter().fold(backups, Backups::sent_from);
            let report = backups.test_restore(&source.lxcpath, &options, progress)?;
            render::restore_test(&report, containers.len() == 1)
        }
        Command::ThawIfKilled => {
            ha_backup::run_thaw_helper(stdin().lock(), stdout(), progress)?;
            render::silent(exit::DONE)
        }
        Command::Run { job, settings } => scheduled::run(*job, settings, &run),
        Command::Admin => admin::answer(),
        Command::IsMounted { settings } => render::silent(scheduled::condition(settings)),
    };
    Ok(output)
}

fn backups(dir: &Path, host: &Host) -> Result<Backups> {
    target_on(dir, host).map(Backups::on)
}

fn target_on(dir: &Path, host: &Host) -> Result<Target> {
    let target = match (&host.via, host.files) {
        (Some(command), true) => Target::remote_files(command.split_whitespace(), dir)?,
        (Some(command), false) => Target::remote(command.split_whitespace(), dir)?,
        (None, true) => Target::files(dir),
        (None, false) => Target::btrfs(dir),
    };
    Ok(match host.stall_deadline {
        Some(deadline) => target.stall_deadline(deadline),
        None => target,
    })
}

fn parse_target(dir: &Path, options: &TargetOptions) -> Result<Target> {
    let target =
        target_on(dir, &options.into())?.full_every(options.full_every.unwrap_or_default());
    Ok(match options.target_policy {
        Some(policy) => target.retention(policy),
        None => target,
    })
}
