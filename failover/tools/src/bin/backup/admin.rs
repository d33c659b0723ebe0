//! Works for the commands of `failover`, and records the cluster with each snapshot.

use std::collections::BTreeMap;
use std::io::stdin;
use std::path::Path;

use anyhow::{Context, Result, bail};
use bounded_read::Limit;
use ha_admin::backup_program::{
    self, Backup, Place, Request, Restored, Scheduled, ScheduledSnapshot, Selection,
};
use ha_backup::{
    Backups, Description, Event, Listing, NamedSnapshot, Observer, Repository, RestorePoint,
    RestoreReport, RestoreSource, SnapshotOptions, Target, clone_container,
};
use ha_failover::placement::DEFAULT_PATH;
use serde::Serialize;

use crate::cli::THAW_HELPER;
use crate::render::{self, Output};
use crate::scheduled;
use crate::settings::Settings;

/// A broken placement must not stop the backups.
pub(crate) fn with_records(options: SnapshotOptions, lxcpath: &Path) -> SnapshotOptions {
    let records = backup_program::records(DEFAULT_PATH.as_ref(), lxcpath).unwrap_or_else(|error| {
        tools::complain(&format!(
            "backup: the cluster's configuration is not saved: {}",
            error.chain()
        ));
        Default::default()
    });
    records
        .into_iter()
        .fold(options, |options, (container, record)| {
            options.annotate(
                container,
                serde_json::to_string(&record).unwrap_or_default(),
            )
        })
}

pub(crate) fn answer() -> Output {
    match reply() {
        Ok(text) => render::silent(tools::answer("backup", &text, tools::exit::DONE)),
        Err(error) => render::failure(&error),
    }
}

fn reply() -> Result<String> {
    let mut input = stdin().lock();
    let line = bounded_read::read_line(&mut input, Limit::STATE)?.unwrap_or_default();
    match serde_json::from_slice(&line).context("invalid request")? {
        Request::Move(what, step) => crate::migration::perform(&what, step, input),
        Request::ForcedCommand => encode(ha_backup::FORCED_COMMAND),
        Request::Probe(place) => encode(target(place)?.probe()?),
        Request::List(settings) => encode(list(&Settings::load(&settings)?)?),
        Request::Describe(selection) => {
            if let Some(point) = named(&selection)? {
                return encode([backup(point.describe())]);
            }
            let backups = backups(&selection)?.select(&selection.containers);
            let all = backups
                .describe_each(selection.snapshot.as_deref())?
                .into_iter();
            encode(Vec::from_iter(all.map(|(container, found)| {
                let unusable = |error| Backup {
                    container,
                    problem: Some(format!("{error:#}")),
                    ..Backup::default()
                };
                found.map_or_else(unusable, backup)
            })))
        }
        Request::FormerStores(home) => encode(ha_backup::predecessors(&home)),
        Request::Prepare(selection, lxcpath) => restored(|observer| {
            Ok(point(&selection, &lxcpath)?.prepare_replace(&lxcpath, observer)?)
        }),
        Request::Restore(selection, lxcpath) => {
            restored(|observer| Ok(point(&selection, &lxcpath)?.replace(&lxcpath, observer)?))
        }
        Request::RestorePath(selection, lxcpath, path) => restored(|observer| {
            Ok(point(&selection, &lxcpath)?.restore_path(&lxcpath, &path, observer)?)
        }),
        Request::Clone(selection, lxcpath, name) if selection.snapshot.is_some() => restored(
            |observer| Ok(point(&selection, &lxcpath)?.restore(&lxcpath, &name, observer)?),
        ),
        Request::Clone(selection, lxcpath, name) => restored(|observer| {
            let options = SnapshotOptions::default().thaw_helper(["/proc/self/exe", THAW_HELPER]);
            let original = (&*lxcpath, container(&selection)?);
            Ok(clone_container(original, &name, &options, observer)?)
        }),
    }
}

/// Runs a restore, and returns the reply.
fn restored(restore: impl FnOnce(&mut dyn Observer) -> Result<RestoreReport>) -> Result<String> {
    let mut warnings = Vec::new();
    let report = restore(&mut |event: &Event| warnings.extend(crate::progress::warning(event)))?;
    encode(Restored {
        notes: [warnings, report.remarks()].concat(),
        omitted: report.omitted,
    })
}

fn container(selection: &Selection) -> Result<&str> {
    Ok(selection.containers.first().context("no container")?)
}

fn named(selection: &Selection) -> Result<Option<RestorePoint>> {
    let (Place::Named(dir, lxcpath), Some(name)) = (&selection.place, &selection.snapshot) else {
        return Ok(None);
    };
    let snapshot = NamedSnapshot::new(dir, container(selection)?, name);
    Ok(Some(snapshot.open(lxcpath)?))
}

fn point(selection: &Selection, lxcpath: &Path) -> Result<RestorePoint> {
    if let Some(point) = named(selection)? {
        return Ok(point);
    }
    let source = RestoreSource::new(container(selection)?, selection.snapshot.as_deref());
    Ok(backups(selection)?.nearest(source, lxcpath)?)
}

fn list(settings: &Settings) -> Result<Scheduled> {
    let mut all: BTreeMap<String, BTreeMap<String, ScheduledSnapshot>> = BTreeMap::new();
    let mut add = |listing: Listing, place: fn(&mut ScheduledSnapshot) -> &mut bool| {
        for (container, entries) in listing.containers {
            for entry in entries {
                let of_container = all.entry(container.clone()).or_default();
                let snapshot = of_container.entry(entry.name.clone()).or_default();
                *place(snapshot) = entry.defect().is_none();
                (snapshot.name, snapshot.omitted) = (entry.name, entry.omitted);
            }
        }
    };
    let store = Repository::new(settings.dir("SNAPSHOTS")?);
    if store.path().exists() {
        add(store.list()?, |it| &mut it.in_store);
    }
    let mut target_problem = None;
    if !settings.words("TARGET")?.is_empty() {
        match scheduled::target(settings).and_then(|it| Ok(Backups::on(it).list()?)) {
            Ok(listing) => add(listing, |it| &mut it.on_target),
            Err(error) => target_problem = Some(format!("{error:#}")),
        }
    }
    let snapshots = all
        .into_iter()
        .map(|(name, it)| (name, it.into_values().collect()));
    Ok(Scheduled {
        snapshots: snapshots.collect(),
        target_problem,
    })
}

/// The target, with the snapshots that were sent to it if the settings name it.
fn backups(selection: &Selection) -> Result<Backups> {
    let backups = Backups::on(target(selection.place.clone())?);
    Ok(match &selection.place {
        Place::Settings(name) => backups.sent_from(Settings::load(name)?.dir("SNAPSHOTS")?),
        _ => backups,
    })
}

fn backup(found: Description) -> Backup {
    Backup {
        record: found
            .annotation
            .and_then(|text| serde_json::from_str(&text).ok()),
        container: found.container,
        snapshot: found.snapshot,
        store: found.store.map(|it| it.to_string()),
        needs: found.needs,
        addresses: found.addresses,
        problem: None,
        host_mounts: (found.host_mounts.iter())
            .map(|entry| entry.to_line().to_string_lossy().into_owned())
            .collect(),
    }
}

fn target(place: Place) -> Result<Target> {
    match place {
        Place::Settings(name) => scheduled::target(&Settings::load(&name)?),
        Place::Directory(dir, via) if via.is_empty() => Ok(Target::files(dir)),
        Place::Directory(dir, via) => Ok(Target::remote_files(via, dir)?),
        Place::Named(..) => bail!("a named snapshot has no target"),
    }
}

pub(crate) fn encode(reply: impl Serialize) -> Result<String> {
    Ok(serde_json::to_string(&reply)?)
}
