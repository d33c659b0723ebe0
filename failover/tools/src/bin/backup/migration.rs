//! Carries out the steps of `failover move-container`.

use std::io::{BufRead, BufWriter, stdout};
use std::path::Path;

use anyhow::{Result, ensure};
use ha_admin::backup_program::{Move, MoveState, MoveStep, Store};
use ha_backup::migration::{Arrival, Departure, Obstacle, Paths, Stage, move_backups};
use ha_node::node::snapshot_directory;
use ha_node::state::backups::Outcome;
use node_ops::paths::resolve;

use crate::admin::encode;
use crate::cli::Job;
use crate::scheduled::{self, await_turn};
use crate::settings::Settings;

/// Returns the reply. `input` is what follows the request.
pub(crate) fn perform(what: &Move, step: MoveStep, input: impl BufRead) -> Result<String> {
    let departure = || paths(what, &what.from).map(Departure);
    let arrival = || paths(what, &what.to).map(Arrival);
    let new_home = what.to.lxcpath.join(&what.container);
    match step {
        MoveStep::InspectSource => encode(inspect_source(what, &departure()?, &new_home)?),
        MoveStep::InspectDestination(needed) => {
            let arrival = arrival()?;
            let received = arrival.received()?;
            // What an interrupted move has sent takes its space already.
            let bytes = what.bytes.filter(|_| received.is_empty());
            let space = bytes.map(|bytes| arrival.require_space(bytes));
            encode(MoveState {
                lacks_space: space
                    .and_then(Result::err)
                    .map(|error| format!("{error:#}")),
                received,
                obstacles: arrival.obstacles(),
                host_paths: needed.into_iter().filter(|path| !path.exists()).collect(),
                has_copy: arrival.has_copy(),
                has_backups: arrival.0.repository.is_some(),
                ..MoveState::default()
            })
        }
        MoveStep::Begin(should_run) => encode(departure()?.begin(&what.to.resource, should_run)?),
        MoveStep::Send(scope, received) => {
            let mut output = BufWriter::new(stdout().lock());
            departure()?.send((scope, &new_home), received, &mut output)?;
            Ok(String::new())
        }
        MoveStep::Receive => {
            // A snapshot run would take the parts of a snapshot that is arriving for leftovers.
            let hold_off = || await_turn(Job::Snapshot, &what.to.resource).ok();
            encode(arrival()?.receive(input, hold_off)?)
        }
        MoveStep::Retire => encode(departure()?.retire()?),
        MoveStep::Place => encode(arrival()?.place()?),
        MoveStep::Revive => encode(departure()?.revive()?),
        MoveStep::MarkStarted => encode(departure()?.mark_started()?),
        MoveStep::DetachBackups => {
            let jobs = [Job::Send, Job::Prune, Job::RestoreTest, Job::Snapshot];
            let _turns = jobs.map(|job| await_turn(job, &what.from.resource));
            encode(departure()?.detach_backups()?)
        }
        MoveStep::MoveBackups => encode(rename_on_target(what)?),
        MoveStep::MarkDelivered => encode(departure()?.mark_delivered()?),
        MoveStep::CleanSource => encode(departure()?.clean_up()?),
        MoveStep::CleanDestination => encode(arrival()?.clean_up()?),
    }
}

fn paths(what: &Move, store: &Store) -> Result<Paths> {
    let (mount, mounts) = (resolve(&store.mount), node_ops::mounts::table()?);
    ensure!(
        mounts.iter().any(|it| it.mount_point == mount),
        "{} is no longer active on this node",
        store.resource
    );
    let settings = Settings::of_store(&store.resource)?;
    let repository = settings.map(|it| it.dir("SNAPSHOTS")).transpose()?;
    Ok(Paths {
        container: what.container.clone(),
        snapshots: snapshot_directory(&mount, &what.container),
        lxcpath: store.lxcpath.clone(),
        repository: repository.map(Into::into),
        mount,
    })
}

fn inspect_source(what: &Move, departure: &Departure, new_home: &Path) -> Result<MoveState> {
    let mut state = MoveState {
        progress: departure.progress()?,
        has_backups: departure.0.repository.is_some(),
        ..MoveState::default()
    };
    if state.progress.stage == Stage::AtSource {
        state.obstacles = departure.obstacles(new_home)?;
        state.host_paths = departure.host_paths()?;
        state.bytes = departure.least_size().ok();
    }
    if let Some(settings) = Settings::of_store(&what.from.resource)?
        && settings.words("CONTAINERS")?.contains(&what.container)
    {
        state.obstacles.push(Obstacle {
            problem: format!(
                "{} names it, so those jobs would fail",
                settings.place("CONTAINERS")
            ),
            remedy: "remove the name, and run `failover apply`".to_owned(),
        });
    }
    Ok(state)
}

fn rename_on_target(what: &Move) -> Result<()> {
    let Some(from) = Settings::of_store(&what.from.resource)? else {
        return Ok(());
    };
    if from.words("TARGET")?.is_empty() {
        return Ok(());
    }
    let (old, repository) = (scheduled::target(&from)?, from.dir("SNAPSHOTS")?);
    let new = scheduled::target(&Settings::load(&what.to.resource)?)?;
    let moved = move_backups(&what.container, repository.as_ref(), &old, &new);
    if let Err(error) = &moved {
        let text = format!(
            "the backups of {} are left to the next send: {error:#}",
            what.container
        );
        // Only the node that has the store records it.
        let _ = scheduled::recorder(&from, Job::Send)?.finished(&Outcome::Failed(text));
    }
    Ok(moved?)
}
