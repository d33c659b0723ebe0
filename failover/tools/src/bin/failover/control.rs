//! Maintenance mode, the power of nodes, and pausing or resuming automatic failover.

use ha_failover::disarmed::Mode;
use ha_failover::{Attestation, Cluster, Error, ErrorKind, Result, agent, exit, operate};

use crate::cli::{Disarm, OnOff, PowerAction};
use crate::context::leave_directory;
use crate::documents::Document;
use crate::output::Output;

pub(crate) fn maintenance(
    cluster: &Cluster,
    node: &str,
    state: OnOff,
    reason: Option<&str>,
    output: Output,
) -> Result<u8> {
    leave_directory();
    let reason = match state {
        OnOff::On => Some(required(reason, &format!("maintenance {node} on"))?),
        OnOff::Off => None,
    };
    let mut output = output.by_resource();
    let report = operate::maintenance(cluster, node, reason, &mut output.observer())?;
    match state {
        OnOff::On if report.exit() != exit::DONE => {}
        OnOff::On => output.say(&format!(
            "no resource is started on {node} until `failover maintenance {node} off`"
        )),
        OnOff::Off => output.say(&format!(
            "{node} has left maintenance; this command does not fail back"
        )),
    }
    Ok(output.group(&report))
}

pub(crate) fn disarm(
    cluster: &Cluster,
    mode: Disarm,
    reason: Option<&str>,
    output: &Output,
) -> Result<u8> {
    let reason = required(reason, "disarm")?;
    let (mode, effect) = match mode {
        Disarm::Freeze => (
            Mode::Freeze,
            "failovers, switchovers and restarts are paused",
        ),
        Disarm::Ignore => (Mode::Ignore, "manual mode: automatic failover is paused"),
    };
    agent::disarm(cluster, Some((mode, &Attestation::new(reason)?)))?;
    output.json(&Document::Disarm {
        disarmed: Some(mode),
        reason: Some(reason),
    });
    output.say(&format!("{effect} until `failover arm`"));
    Ok(exit::DONE)
}

pub(crate) fn arm(cluster: &Cluster, output: &Output) -> Result<u8> {
    agent::disarm(cluster, None)?;
    output.json(&Document::Disarm {
        disarmed: None,
        reason: None,
    });
    output.say("armed: automatic failover resumes when all nodes are up and in sync, which `failover status` shows");
    Ok(exit::DONE)
}

pub(crate) fn resume(resource: &str, output: &Output) -> Result<u8> {
    agent::resume(resource)?;
    output.json(&Document::Resume { resumed: resource });
    output.say(&format!("automatic recovery of {resource} is resumed"));
    Ok(exit::DONE)
}

pub(crate) fn power(
    cluster: &Cluster,
    action: PowerAction,
    node: &str,
    output: &Output,
) -> Result<u8> {
    let power = operate::power(cluster, node, action == PowerAction::On)?;
    output.json(&Document::Power {
        node,
        power: &power,
    });
    output.say(&format!("{node} is {power}"));
    Ok(exit::DONE)
}

fn required<'a>(reason: Option<&'a str>, command: &str) -> Result<&'a str> {
    reason.ok_or_else(|| {
        Error::new(
            ErrorKind::Usage,
            format!("`{command}` needs a reason, which other operators will see"),
        )
        .remedy("state who and why: `--reason \"Ann: hardware upgrade\"`")
    })
}
