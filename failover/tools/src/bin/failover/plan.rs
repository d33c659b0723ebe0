//! `failover plan`.

use ha_failover::operate::{self, EventBody, EventKind, EventRecord};
use ha_failover::{Cluster, Error, ErrorKind, Event, Result, WhatIf, exit};

use crate::cli::{Create, OnOff, PlanCommand};
use crate::output::Output;
use crate::request::{group_of, new_container, request_of, takeover_of};

/// Prints what a command would do, or why it would be refused.
pub(crate) fn run(
    cluster: &Cluster,
    request: &PlanCommand,
    what_if: Option<&str>,
    output: Output,
) -> Result<u8> {
    let what_if = &what_if.map(WhatIf::parse).transpose()?.unwrap_or_default();
    let supports_what_if = matches!(
        request,
        PlanCommand::Request(_) | PlanCommand::TakeoverAll { .. }
    );
    if !what_if.is_empty() && !supports_what_if {
        return Err(what_if_unsupported());
    }
    match request {
        // Without `--what-if` it is dispatched elsewhere.
        PlanCommand::Admin(_) => Err(what_if_unsupported()),
        PlanCommand::CreateContainer(what) if what.low_level().is_none() => {
            Err(what_if_unsupported())
        }
        PlanCommand::Maintenance {
            of,
            state: OnOff::On,
        } => Ok(print_by_resource(
            operate::plan_switch_from(cluster, of)?,
            output,
        )),
        PlanCommand::Maintenance { of, .. } => {
            output.say(&format!(
                "plan: end the maintenance of {of}, without a failback"
            ));
            Ok(exit::DONE)
        }
        PlanCommand::TakeoverAll { lost, risks } => {
            let takeover = takeover_of(risks)?;
            let plans = operate::plan_takeover_all(cluster, lost, &takeover, what_if)?;
            Ok(print_by_resource(plans, output))
        }
        PlanCommand::Drill(arguments) => {
            let text = crate::drill::plan(cluster, arguments)?;
            output.say(&text);
            let mut record = EventRecord::new(EventBody::Plan { plan: None, text });
            record.resource = Some(arguments.resource.clone());
            output.record(&record);
            Ok(exit::DONE)
        }
        PlanCommand::Check(command) => crate::checks::run(cluster, command, true, output),
        PlanCommand::Boot { resources } => Ok(print_by_resource(
            operate::plan_boot(cluster, resources)?,
            output,
        )),
        PlanCommand::Shutdown { resources } => Ok(print_by_resource(
            operate::plan_shutdown(cluster, resources)?,
            output,
        )),
        PlanCommand::CreateContainer(what) => {
            let Create { resource, name, .. } = what;
            operate::plan_create_container(cluster, resource, &new_container(what))?;
            let lxcpath = cluster.placement().resource(resource)?.lxcpath.display();
            let text = format!(
                "plan: create container {name} in {lxcpath} from {}",
                new_container(what).rootfs.display()
            );
            output.say(&text);
            let mut record = EventRecord::new(EventBody::Plan { plan: None, text });
            record.resource = Some(resource.clone());
            output.record(&record);
            Ok(exit::DONE)
        }
        PlanCommand::Switch(what) => {
            if let Some(from) = what.drained_node(cluster.name()) {
                return Ok(print_by_resource(
                    operate::plan_switch_from(cluster, from)?,
                    output,
                ));
            }
            let resource = what.resource.as_deref().unwrap_or_default();
            let planned = operate::plan_switch(cluster, resource, what.to.as_deref())?;
            Ok(print([planned], output))
        }
        PlanCommand::Request(command) => {
            let resource = command.resource();
            let request = request_of(cluster, command)?;
            let planned = operate::plan(cluster, resource, &request, what_if)?;
            let kind =
                planned.map_or_else(EventKind::Refused, |plan| EventKind::Planned(plan.into()));
            Ok(print(
                [Event::new(cluster.name(), Some(resource), kind)],
                output,
            ))
        }
        PlanCommand::Group(command) => {
            let (request, options) = group_of(command);
            let kinds = match operate::plan_group(cluster, &request, &options)? {
                Ok(plan) => vec![EventKind::GroupPlanned(plan.into())],
                Err(refusals) => refusals.into_iter().map(EventKind::Refused).collect(),
            };
            Ok(print(
                kinds
                    .into_iter()
                    .map(|kind| Event::new(cluster.name(), None, kind)),
                output,
            ))
        }
    }
}

fn what_if_unsupported() -> Error {
    let text = "`--what-if` works only with commands for one resource on this node, and with `takeover-all`";
    Error::new(ErrorKind::Usage, text)
        .remedy("for example `failover plan --what-if node1=lost takeover r0`")
}

fn print_by_resource(plans: Vec<Event>, output: Output) -> u8 {
    print(plans, output.by_resource())
}

/// The exit status says whether any plan is refused.
fn print(plans: impl IntoIterator<Item = Event>, mut output: Output) -> u8 {
    let mut status = exit::DONE;
    for event in plans {
        output.event(&event);
        if event.complains() {
            status = exit::REFUSED;
        }
    }
    status
}
