//! Runs the steps of a move with the program `backup`.

use ha_container::Usage;
use ha_failover::Result;
use ha_failover::preflight::mounts_outside_store;

use super::backups::command;
use super::local::{Local, when_unlocked};
use super::suspension::SuspensionWatch;
use super::transfer::{Program, Transfer};
use crate::base::error::{Context, failed};
use crate::model::backup_program::{Move, MoveState, MoveStep, Request};
use crate::protocol::call;

pub(super) fn inspect(local: &Local, what: Box<Move>, step: MoveStep) -> Result<MoveState> {
    let is_source = matches!(step, MoveStep::InspectSource);
    let mut state: MoveState = start(local, what.clone(), step)?.reply()?;
    let (name, from) = (&what.container, &what.from);
    if is_source && let Ok(usage) = Usage::read(&from.lxcpath.join(name)) {
        let cluster = local.cluster()?;
        let destination = cluster.placement().resource(&what.to.resource)?;
        state.outside_store = mounts_outside_store(name, usage.mounts(), &from.mount, destination);
    }
    Ok(state)
}

pub(super) fn perform(local: &mut Local, what: Box<Move>, step: MoveStep) -> Result<()> {
    // A transfer that has failed on the other node may still be waiting here.
    local.transfer = Transfer::default();
    let (name, resource) = (what.container.clone(), store_of(&what, &step));
    let (node, mut watch) = (
        local.cluster()?.node(resource)?,
        SuspensionWatch::new(local.cluster()?.node(resource)?),
    );
    let _lock = match step {
        MoveStep::Retire => {
            // No operation may start the container between the last check and its retirement.
            let lock = when_unlocked(|| node.records().lock(&format!("move-container {name}")))?;
            let started =
                format!("container {name} was started during its move, and stays in its store");
            watch.run(move || {
                node.kept_stopped(&name)
                    .then_some(())
                    .ok_or(failed(started))
            })?;
            Some(lock)
        }
        MoveStep::Place => watch.run(move || {
            // No agent may start it before all nodes know it.
            if !node.resource().lxcpath.join(&name).exists() {
                let marked = node.operation().keep_stopped(&name);
                marked.context("cannot write to the store")?;
            }
            Ok(None)
        })?,
        _ => None,
    };
    start(local, what, step)?.reply()
}

pub(super) fn stop(local: &Local, call: call::StopForMove) -> Result<()> {
    let node = || local.cluster()?.node(&call.resource);
    let (mut watch, node, name) = (SuspensionWatch::new(node()?), node()?, call.name.clone());
    watch.run(move || {
        if !call.only_if_stopped || node.kept_stopped(&name) {
            let marked = node.operation().keep_stopped_for_move(&name);
            marked.context("cannot write to the store")?;
        }
        Ok(())
    })?;
    if call.only_if_stopped {
        return Ok(());
    }
    let stop = ha_failover::Request::stop_container(&call.name);
    local.operate(&call.resource, &stop).map(drop)
}

/// The resource in which a step works.
fn store_of<'m>(what: &'m Move, step: &MoveStep) -> &'m str {
    use MoveStep::{CleanDestination, InspectDestination, Place, Receive};
    match step {
        InspectDestination(_) | Receive | Place | CleanDestination => &what.to.resource,
        _ => &what.from.resource,
    }
}

pub(super) fn open(local: &mut Local, what: Box<Move>, step: MoveStep) -> Result<()> {
    let is_sender = matches!(step, MoveStep::Send(..));
    let program = start(local, what, step)?;
    match is_sender {
        true => local.transfer.sender = Some(program),
        false => local.transfer.receiver = Some(program),
    }
    Ok(())
}

fn start(local: &Local, what: Box<Move>, step: MoveStep) -> Result<Program> {
    let watch = SuspensionWatch::new(local.cluster()?.node(store_of(&what, &step))?);
    Program::start(command(local), watch, &Request::Move(what, step))
}
