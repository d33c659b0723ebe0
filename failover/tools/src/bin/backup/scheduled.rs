//! Runs a job of a settings file, and records its result for `failover status`.

use std::fs::{DirEntry, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Parser, ValueEnum};
use ha_backup::{Backups, ErrorKind, Repository};
use ha_failover::placement::{DEFAULT_PATH, Placement, parse_duration};
use ha_node::state::backups::Recorder;
use nix::fcntl::{Flock, FlockArg};
use node_ops::{files, paths, shown};

use crate::cli::{Cli, Command, Host, Job};
use crate::render::{self, Output};
use crate::settings::Settings;

/// The exit statuses with which `ExecCondition` skips a unit, and fails it.
const SKIP_UNIT: u8 = 1;
const FAIL_UNIT: u8 = 255;

const LOCK_DIR: &str = "/run/ha-failover";

/// Runs a command of the program.
type Execute<'a> = &'a dyn Fn(&Command) -> ha_backup::Result<Output>;

pub(crate) fn run(job: Job, name: &str, execute: Execute<'_>) -> Output {
    run_if_mounted(job, name, execute).unwrap_or_else(|error| render::failure(&error))
}

/// The exit status for the units' `ExecCondition`.
pub(crate) fn condition(name: &str) -> u8 {
    match Settings::load(name).and_then(|settings| is_mounted(&settings)) {
        Ok(true) => tools::exit::DONE,
        Ok(false) => SKIP_UNIT,
        Err(error) => {
            tools::complain(&format!("backup: {error:#}"));
            FAIL_UNIT
        }
    }
}

fn run_if_mounted(job: Job, name: &str, execute: Execute<'_>) -> Result<Output> {
    let settings = Settings::load(name)?;
    for line in &settings.ignored {
        tools::complain(&format!("backup: {line}"));
    }
    let store = settings.dir("STORE")?;
    // Without the lock, the job may only be done twice.
    let _turn = await_turn(job, &settings.name()).inspect_err(|error| {
        tools::complain(&format!("backup: cannot lock the job: {error:#}"));
    });
    if !is_mounted(&settings)? {
        return Ok(render::not_mounted(&store));
    }
    let recorder = recorder(&settings, job)?;
    // A store that is full or read-only must still be backed up. The job then becomes overdue.
    let warn = |result: ha_failover::Result<()>| {
        if let Err(error) = result {
            tools::complain(&format!(
                "backup: cannot record the job for `failover status`: {error}"
            ));
        }
    };
    warn(recorder.started());
    let mut output = run_job(&settings, job, execute).unwrap_or_else(|e| render::failure(&e));
    if let Err(error) = &max_age(&settings, job) {
        output.fail(error);
    }
    // A target that has just stalled would take as long again.
    if job != Job::Snapshot
        && !output.has_stalled()
        && settings.words("TARGET").is_ok_and(|it| !it.is_empty())
    {
        // A failure is recorded, and the job has its own.
        let _ = crate::survey::record(&settings);
    }
    warn(recorder.finished(&output.outcome()));
    Ok(output)
}

pub(crate) fn recorder(settings: &Settings, job: Job) -> Result<Recorder> {
    let max_age = max_age(settings, job).unwrap_or(job.default_max_age());
    let store = settings.dir("STORE")?;
    Ok(Recorder::new(
        store.as_ref(),
        &settings.name(),
        job.name(),
        max_age,
    ))
}

/// A timer may fire while the same job runs outside its unit, as the first backup does.
pub(crate) fn await_turn(job: Job, name: &str) -> Result<Flock<File>> {
    files::make_dirs(LOCK_DIR.as_ref(), files::PRIVATE_DIR)?;
    let path = Path::new(LOCK_DIR).join(format!("backup-{}@{name}.lock", job.name()));
    Flock::lock(files::open(&path)?, FlockArg::LockExclusiveNonblock)
        .or_else(|(file, _)| {
            tools::complain("backup: waiting for another run of this job");
            Flock::lock(file, FlockArg::LockExclusive)
        })
        .map_err(|(_, errno)| anyhow!("{}: {errno}", shown(&path)))
}

pub(crate) fn is_mounted(settings: &Settings) -> Result<bool> {
    let store = settings.dir("STORE")?;
    let real = Path::new(&store).canonicalize().with_context(|| {
        let (place, store) = (settings.place("STORE"), shown(&store));
        format!("{place} must be the store's mount point: {store}")
    })?;
    let mounts = node_ops::mounts::table()?;
    Ok(mounts.iter().any(|mount| mount.mount_point == real))
}

fn is_empty(dir: &Path) -> bool {
    let is_hidden = |entry: DirEntry| entry.file_name().as_encoded_bytes().starts_with(b".");
    match dir.read_dir() {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(is_hidden)),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// A store may lack containers. Only the placement tells that from a wrong `LXCPATH`, which must fail.
fn has_nothing_to_do(settings: &Settings, job: Job) -> Result<bool> {
    let (Ok(lxcpath), Ok(placement)) = (settings.dir("LXCPATH"), Placement::load(DEFAULT_PATH))
    else {
        return Ok(false);
    };
    let lxcpath = paths::resolve(lxcpath.as_ref());
    let store = paths::resolve(settings.dir("STORE")?.as_ref());
    Ok(lxcpath.starts_with(store)
        && (placement.resources.iter())
            .any(|it| paths::resolve(&it.lxcpath) == lxcpath && it.containers.is_empty())
        && is_empty(&lxcpath)
        && settings.words("CONTAINERS")?.is_empty()
        && (matches!(job, Job::Snapshot) || is_empty(settings.dir("SNAPSHOTS")?.as_ref())))
}

fn run_job(settings: &Settings, job: Job, execute: Execute<'_>) -> Result<Output> {
    let mut command = command(settings, job)?;
    if has_nothing_to_do(settings, job)? {
        if job == Job::Send {
            snapshots(settings)?.send_departures(&target(settings)?)?;
        }
        return Ok(render::no_containers(&settings.dir("STORE")?));
    }
    if let Command::RestoreTest {
        containers, source, ..
    } = &mut command
    {
        // The target may hold the containers of other stores, and lack some of this one.
        if containers.is_empty() {
            *containers = Repository::new(&source.from).current_containers()?;
        }
        if !settings.words("TARGET")?.is_empty() {
            return test_target(settings, command, execute);
        }
    }
    let mut output = execute(&command).unwrap_or_else(|error| render::error(&error));
    if job == Job::Send && !output.has_stalled() {
        output.add(make_room(settings));
    }
    Ok(output)
}

fn snapshots(settings: &Settings) -> Result<Repository> {
    Ok(Repository::new(settings.dir("SNAPSHOTS")?).select(settings.words("CONTAINERS")?))
}

/// Returns a line for each snapshot that has given way.
fn make_room(settings: &Settings) -> Result<Vec<String>> {
    // A prune must not decide about the same snapshots meanwhile.
    let _turn = await_turn(Job::Prune, &settings.name());
    let deleted = snapshots(settings)?.make_room(&target(settings)?)?;
    Ok(Vec::from_iter(deleted.iter().map(|(container, name)| {
        let container = shown(container);
        format!(
            "{container}: deleted {name} from the store, which is short of space; the target has it"
        )
    })))
}

/// Runs the restore test of the store's snapshots, `local`, with the target's copies instead. It first checks all their
/// stream files.
fn test_target(settings: &Settings, local: Command, execute: Execute<'_>) -> Result<Output> {
    let (mut test, mut containers) = (local, Vec::new());
    if let (
        Command::RestoreTest {
            source,
            containers: tested,
            sent_from,
            ..
        },
        Command::Send { target, .. },
    ) = (&mut test, command(settings, Job::Send)?)
    {
        containers.clone_from(tested);
        *sent_from = Some(settings.dir("SNAPSHOTS")?.into());
        source.from = target.to;
        source.host = Host::from(&target.options);
    }
    let backups = Backups::on(cached_target(settings)?).select(containers);
    let checked = backups.check_streams();
    let mut output = match checked {
        Err(error) if error.kind() == ErrorKind::Stalled => return Ok(render::error(&error)),
        _ => execute(&test).unwrap_or_else(|error| render::error(&error)),
    };
    output.add(checked.map(|()| Vec::new()).map_err(Into::into));
    Ok(output)
}

/// The target, with what the store remembers of its files.
pub(crate) fn cached_target(settings: &Settings) -> Result<ha_backup::Target> {
    Ok(target(settings)?.cached_in(settings.dir("SNAPSHOTS")?))
}

pub(crate) fn target(settings: &Settings) -> Result<ha_backup::Target> {
    match command(settings, Job::Send)? {
        Command::Send { target, .. } => Ok(crate::parse_target(&target.to, &target.options)?),
        _ => Err(anyhow!("{}: invalid", settings.place("TARGET"))),
    }
}

/// The command that a job stands for. That of a restore test still names the store's snapshots.
fn command(settings: &Settings, job: Job) -> Result<Command> {
    let dir = |flag: &str, key| settings.dir(key).map(|dir| format!("{flag}{dir}"));
    let mut line = vec!["backup".to_owned(), job.name().to_owned()];
    let (arguments, options) = match job {
        Job::Snapshot => (
            vec![dir("--lxcpath=", "LXCPATH")?, dir("--into=", "SNAPSHOTS")?],
            None,
        ),
        Job::Send => {
            settings.required("TARGET")?;
            (vec![dir("--from=", "SNAPSHOTS")?], Some("TARGET"))
        }
        Job::Prune => {
            let policy = settings.required("POLICY")?;
            let valid = policy.parse::<ha_backup::retention::Schedule>();
            valid.with_context(|| settings.place("POLICY"))?;
            let policy = format!("--policy={policy}");
            (vec![dir("", "SNAPSHOTS")?, policy], Some("TARGET"))
        }
        Job::RestoreTest => (
            vec![dir("--from=", "SNAPSHOTS")?, dir("--lxcpath=", "LXCPATH")?],
            Some("RESTORE_TEST"),
        ),
    };
    line.extend(arguments);
    line.extend(settings.words("CONTAINERS")?);
    if let Some(key) = options {
        line.extend(settings.words(key)?);
    }
    let cli = Cli::try_parse_from(line).map_err(|error| {
        let text = tools::without_suggestions(error).to_string();
        // The first paragraph has the reason.
        let reason = text.split("\n\n").next().unwrap_or_default();
        let words: Vec<_> = reason
            .trim_start_matches("error:")
            .split_whitespace()
            .collect();
        let place = settings.place(options.unwrap_or("CONTAINERS"));
        anyhow!("{place}: {}", words.join(" "))
    })?;
    Ok(cli.command)
}

fn max_age(settings: &Settings, job: Job) -> Result<Duration> {
    let mut max_age = job.default_max_age();
    let place = settings.place("MAX_AGE");
    for word in settings.words("MAX_AGE")? {
        let (name, time) = word.split_once('=').unwrap_or_default();
        ensure!(
            Job::from_str(name, false).is_ok(),
            "{place}: `{}` is not JOB=TIME, such as send=26h",
            shown(&word)
        );
        let time = parse_duration(time).map_err(|error| anyhow!("{place}: {error}"))?;
        if name == job.name() {
            max_age = time;
        }
    }
    Ok(max_age)
}

impl Job {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Job::Snapshot => "snapshot",
            Job::Send => "send",
            Job::Prune => "prune",
            Job::RestoreTest => "restore-test",
        }
    }

    fn default_max_age(self) -> Duration {
        ha_node::state::backups::default_max_age(self.name())
    }
}
