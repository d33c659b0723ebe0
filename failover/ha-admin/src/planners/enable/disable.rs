//! `disable`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use ha_failover::disarmed::Mode;
use ha_failover::placement::{EngineKind, Fence};
use ha_failover::{Code, Finding, Request, Resource, Result};

use super::automatic::{AGENT_UNIT, BOOT_UNIT};
use super::etcd::{CREDENTIALS, configured_members, machine_of};
use super::fencing::PASSWORD_FILE;
use super::monitoring;
use super::prerequisites::begin;
use super::quorum::{self, Tiebreaker};
use crate::action::Action;
use crate::ensemble::{Machine, UNIT, remove_own_script, remove_script};
use crate::model::named::{BACKUP_HOST_KEYS, BACKUP_KEY};
use crate::model::units::backup_timers;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change, NodeChange, Stage};
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::call;
use crate::session::hosts::Hosts;

/// Reverses an `enable`. The containers keep running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Disable {
    /// Removes the fence devices. DRBD keeps its fencing policy.
    Fencing,
    /// Returns to manual failover, and removes the etcd members or the tiebreaker.
    Automatic {
        /// Do not wait for etcd, which is lost for good.
        etcd_is_gone: bool,
    },
    /// Stops the status page, and removes the receivers of notifications.
    Monitoring,
    /// Ends the schedule. Snapshots and backups stay.
    Backups,
}

impl Disable {
    /// Plans the change.
    ///
    /// # Errors
    ///
    /// If a node cannot be inspected, or its files cannot be edited.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut survey = Survey::take(hosts)?;
        survey.read_named(hosts, CREDENTIALS.map(PathBuf::from))?;
        let members = if matches!(self, Self::Automatic { .. }) {
            configured_members(hosts, &survey)?
        } else {
            Vec::new()
        };
        let located = |(name, at): (String, SocketAddr)| {
            (machine_of(hosts, &survey, &name, at.ip()), name, at)
        };
        let members = Vec::from_iter(members.into_iter().map(located));
        // A lost tiebreaker is a reason to leave quorum.
        let resources = survey.local().config.files.resources();
        let is_automatic = matches!(self, Self::Automatic { .. });
        let is_needed = |(node, _): &(String, _)| {
            !is_automatic
                || resources
                    .iter()
                    .any(|r| r.has_data(node) || r.engine() == Some(EngineKind::Etcd))
        };
        let lost: BTreeMap<_, _>;
        (survey.unreachable, lost) = std::mem::take(&mut survey.unreachable)
            .into_iter()
            .partition(is_needed);
        let mut plan = self.plan_from(&survey, &members)?;
        for node in lost.keys() {
            let remedy = format!(
                "if it returns, disable {AGENT_UNIT} and {BOOT_UNIT} there, and delete its placement"
            );
            plan.finding(Finding::warning(
                Code::NodeNotReached,
                node,
                "it keeps its configuration",
                remedy,
            ));
        }
        plan.bound(hosts)
    }

    pub(crate) fn plan_from(
        &self,
        survey: &Survey,
        members: &[(Machine, String, SocketAddr)],
    ) -> Result<Plan<'static>> {
        let operation = match self {
            Self::Fencing => "disable fencing",
            Self::Automatic { .. } => "disable automatic",
            Self::Monitoring => "disable monitoring",
            Self::Backups => "disable backups",
        };
        let (mut plan, change) = begin(operation, survey, None);
        if plan.is_refused() {
            return Ok(plan);
        }
        let resources = change.local().placement()?.resources;
        match self {
            Self::Fencing => fencing(&mut plan, change, &resources)?,
            Self::Automatic { etcd_is_gone } => {
                stop_agents(&mut plan, survey, *etcd_is_gone);
                automatic(&mut plan, survey, change, &resources)?;
                remove_members(&mut plan, survey, members);
            }
            Self::Monitoring => monitoring(&mut plan, survey, change)?,
            Self::Backups => backups(&mut plan, survey, change, &resources),
        }
        Ok(plan)
    }
}

fn fencing(plan: &mut Plan<'_>, mut change: Change<'_>, resources: &[Resource]) -> Result<()> {
    for resource in resources {
        change.edit(|files| files.set_table(&resource.name, "fence", None))?;
        let ours = resource
            .credentials()
            .into_iter()
            .filter(|path| path.to_string_lossy().starts_with(PASSWORD_FILE));
        ours.for_each(|path| change.write(path, None));
        if resource.fence != Fence::Operator {
            let problem = "a manual failover will need --attest, and an automatic one will wait for the lease";
            plan.finding(Finding::warning(
                Code::NoFenceMethod,
                &resource.name,
                problem,
                "`failover enable fencing --agent ...` adds a device again",
            ));
        }
    }
    change.add_to(plan, Activation::Reload);
    Ok(())
}

fn monitoring(plan: &mut Plan<'_>, survey: &Survey, mut change: Change<'_>) -> Result<()> {
    change
        .nodes
        .iter_mut()
        .try_for_each(monitoring::remove_receivers)?;
    change.add_to(plan, Activation::Deferred);
    survey
        .nodes
        .iter()
        .for_each(|node| plan.disable_units(node, monitoring::UNITS.map(str::to_owned)));
    Ok(())
}

fn backups(plan: &mut Plan<'_>, survey: &Survey, mut change: Change<'_>, resources: &[Resource]) {
    for node in &survey.nodes {
        plan.disable_units(
            node,
            resources
                .iter()
                .flat_map(|resource| backup_timers(&resource.name)),
        );
    }
    for Resource { name, .. } in resources {
        // The settings stay, so that a later `enable` keeps their retention.
        match survey.active(name) {
            Some((active, _)) => plan.call(
                &active.name,
                "forget-backups",
                format!("stop monitoring the backups of {name}"),
                call::ForgetBackups {
                    resource: name.clone(),
                },
            ),
            None => plan.finding(Finding::error(
                Code::NobodyServes,
                name,
                "it has no active node, and its jobs would become overdue",
                "start it first",
            )),
        }
    }
    [BACKUP_KEY, BACKUP_HOST_KEYS]
        .iter()
        .for_each(|path| change.write(path, None));
    change.add_to(plan, Activation::Deferred);
}

/// Until the placement has changed, a failure starts them again.
fn stop_agents(plan: &mut Plan<'_>, survey: &Survey, etcd_is_gone: bool) {
    let own = |node: &NodeSurvey| {
        Vec::from_iter(
            node.config
                .files
                .resources()
                .into_iter()
                .filter(|r| r.needs_agent(&node.name)),
        )
    };
    let agents = Vec::from_iter(survey.nodes.iter().filter(|node| !own(node).is_empty()));
    for (index, node) in agents.iter().enumerate() {
        if index == 0 && node.has_enabled(AGENT_UNIT) {
            plan.undo(&node.name, "arm", "arm the agents", Action::call(call::Arm));
        }
        let mode = if own(node).iter().all(Resource::by_quorum) {
            Mode::Ignore
        } else {
            Mode::Freeze
        };
        plan.call(
            &node.name,
            "disarm",
            "disarm the agent, so that it moves no store when it stops",
            call::Disarm { mode, etcd_is_gone },
        );
    }
    for node in &agents {
        plan.require_package(node, "ha-failover-agent", true);
        if node.has_enabled(AGENT_UNIT) {
            plan.undo(
                &node.name,
                "enable-units",
                format!("enable {AGENT_UNIT}"),
                Action::call(call::EnableUnits([AGENT_UNIT.into()].into())),
            );
        }
        // It may run without being enabled.
        plan.call(
            &node.name,
            "disable-units",
            format!("stop and disable {AGENT_UNIT}"),
            call::DisableUnits([AGENT_UNIT.into()].into()),
        );
    }
    for node in &agents {
        for resource in own(node) {
            plan.waive(Code::AgentDecides, &resource.name);
            if resource.engine() == Some(EngineKind::Etcd) {
                let text = format!("return {} to manual failover", resource.name);
                plan.call(
                    &node.name,
                    "forget",
                    text,
                    call::Forget {
                        resource: resource.name,
                        etcd_is_gone,
                    },
                );
            }
        }
    }
}

fn automatic(
    plan: &mut Plan<'_>,
    survey: &Survey,
    mut change: Change<'_>,
    resources: &[Resource],
) -> Result<()> {
    let with_tiebreaker = Vec::from_iter(
        resources
            .iter()
            .filter_map(|r| Some((r, Tiebreaker::of(r)?)))
            .filter(|(r, tiebreaker)| {
                r.by_quorum()
                    || (r.automatic.is_none() && quorum::is_half_way(change.local(), r, tiebreaker))
            }),
    );
    change.edit(|files| {
        resources
            .iter()
            .try_for_each(|resource| files.set_table(&resource.name, "automatic", None))?;
        with_tiebreaker
            .iter()
            .try_for_each(|(resource, tiebreaker)| quorum::turn_off(files, resource, tiebreaker))
    })?;
    CREDENTIALS.iter().for_each(|path| change.write(path, None));
    let mut last = change.next();
    change.add_to(plan, Activation::Reload);
    for node in survey.data_nodes() {
        plan.call(
            &node.name,
            "remove-watchdog",
            "no longer load softdog at boot",
            call::RemoveWatchdog,
        );
        if !node.has_enabled(BOOT_UNIT) && survey.pacemaker.is_empty() {
            plan.enable_units(node, [BOOT_UNIT.to_owned()].into());
        }
    }
    if with_tiebreaker.is_empty() {
        return Ok(());
    }
    for (Resource { name, .. }, tiebreaker) in with_tiebreaker
        .iter()
        .filter(|(_, it)| survey.node(&it.name).is_ok())
    {
        plan.act(
            &tiebreaker.name,
            "down",
            format!("take {name} down"),
            Action::operate(name, Request::Down),
        );
    }
    last.edit(|files| {
        with_tiebreaker
            .iter()
            .try_for_each(|(resource, tiebreaker)| {
                quorum::remove_tiebreaker(files, resource, tiebreaker)
            })
    })?;
    let remaining = last.local().resources();
    let (members, leaving): (Vec<_>, Vec<_>) =
        std::mem::take(&mut last.nodes).into_iter().partition(|it| {
            remaining
                .iter()
                .any(|r| r.nodes.contains_key(&it.node.name))
        });
    last.nodes = members;
    last.add_with(plan, Activation::Reload, &|plan, stage| {
        for (resource, tiebreaker) in with_tiebreaker.iter().filter(|_| stage == Stage::Reloaded) {
            for node in resource.data_nodes() {
                let text = format!(
                    "remove the connection of {} to {}",
                    resource.name, tiebreaker.name
                );
                plan.call(
                    node,
                    "reconnect",
                    text,
                    call::Reconnect {
                        resource: resource.name.clone(),
                    },
                );
            }
        }
    });
    for NodeChange { node, .. } in leaving {
        plan.disable_units(node, [BOOT_UNIT.to_owned()]);
        plan.call(
            &node.name,
            "retire",
            "remove the placement and the resources of drbd.conf",
            call::Retire,
        );
    }
    Ok(())
}

/// The local one last, because a repeated run finds the others in its settings.
fn remove_members(plan: &mut Plan<'_>, survey: &Survey, members: &[(Machine, String, SocketAddr)]) {
    let nodes = members
        .iter()
        .filter(|(machine, ..)| matches!(machine, Machine::Node(_)));
    let script = remove_own_script(nodes.map(|(_, name, at)| (name.as_str(), *at)));
    let mut members = Vec::from(members);
    members.sort_by_key(|(machine, name, _)| {
        (
            matches!(machine, Machine::Node(_)),
            *name == survey.local().name,
        )
    });
    for (machine, name, _) in members {
        let action = match machine {
            Machine::Node(_) => Action::Script(machine, remove_script()),
            Machine::Other(_) => Action::TryScript(
                machine,
                script.clone(),
                format!(
                    "the removal of {UNIT} from {name}; disable it there if that machine returns"
                ),
            ),
        };
        plan.act(&name, "remove-etcd", "remove its etcd member", action);
    }
}
