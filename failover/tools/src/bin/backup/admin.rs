//! Works for the commands of `failover`, and records the cluster with each snapshot.

use std::io::stdin;
use std::path::Path;

use anyhow::{Context, Result};
use bounded_read::Limit;
use ha_admin::backup_program::{self, Backup, Place, Request, Restored, Selection};
use ha_backup::{Backups, Description, RestoreSource, SnapshotOptions, Target};
use ha_failover::placement::DEFAULT_PATH;
use serde::Serialize;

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
        Request::Describe(Selection {
            place,
            containers,
            snapshot,
        }) => {
            let all = Backups::on(target(place)?)
                .select(containers)
                .describe(snapshot.as_deref())?;
            encode(Vec::from_iter(all.into_iter().map(backup)))
        }
        Request::Restore(
            Selection {
                place,
                containers,
                snapshot,
            },
            lxcpath,
        ) => {
            let source = RestoreSource::new(
                containers.first().context("no container")?,
                snapshot.as_deref(),
            );
            let mut warnings = Vec::new();
            let mut observer =
                |event: &ha_backup::Event| warnings.extend(crate::progress::warning(event));
            let report = Backups::on(target(place)?).replace(source, lxcpath, &mut observer)?;
            encode(Restored {
                notes: [warnings, report.remarks()].concat(),
                omitted: report.omitted,
            })
        }
    }
}

fn backup(found: Description) -> Backup {
    Backup {
        record: found
            .annotation
            .and_then(|text| serde_json::from_str(&text).ok()),
        container: found.container,
        snapshot: found.snapshot,
        needs: found.needs,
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
    }
}

pub(crate) fn encode(reply: impl Serialize) -> Result<String> {
    Ok(serde_json::to_string(&reply)?)
}
