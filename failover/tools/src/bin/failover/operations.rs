//! The commands that run an operation and print its events.

use std::path::Path;
use std::time::{Duration, Instant};

use ha_failover::{Cluster, Event, Result, operate};
use tools::drill::picture::Picture;

use crate::cli::{Create, GroupCommand, RequestCommand, Risks, Switchover};
use crate::context::{absolute, leave_directory};
use crate::drill;
use crate::output::Output;
use crate::request::{group_of, new_container, request_of, takeover_of};

pub(crate) fn request(
    cluster: &Cluster,
    command: &RequestCommand,
    mut output: Output,
) -> Result<u8> {
    let request = request_of(cluster, command)?;
    leave_directory();
    let report = operate::run(
        cluster,
        command.resource(),
        &request,
        &mut output.observer(),
    )?;
    Ok(report.outcome.exit())
}

pub(crate) fn group(cluster: &Cluster, command: &GroupCommand, output: Output) -> Result<u8> {
    let (request, options) = group_of(command);
    leave_directory();
    let mut output = output.by_resource();
    let report = operate::group(cluster, &request, &options, &mut output.observer())?;
    Ok(output.group(&report))
}

pub(crate) fn switch(
    cluster: &Cluster,
    options: &Switchover,
    svg: Option<&Path>,
    output: Output,
) -> Result<u8> {
    let svg = svg.map(absolute);
    leave_directory();
    if let Some(from) = options.drained_node(cluster.name()) {
        let mut output = output.by_resource();
        let report = operate::switch_from(cluster, from, &mut output.observer())?;
        return Ok(output.group(&report));
    }
    let resource = options.resource.as_deref().unwrap_or_default();
    let mut output = output.by_node();
    let (start, mut timeline) = (Instant::now(), Picture::default());
    let mut observer = |event: &Event| {
        timeline.record(drill::millis(start), event);
        output.event(event);
    };
    let report = operate::switch(cluster, resource, options.to.as_deref(), &mut observer)?;
    if let Some(path) = svg {
        timeline.title = format!("Switchover of {resource}");
        drill::draw_or_complain(&timeline, &path);
    }
    Ok(report.outcome.exit())
}

pub(crate) fn takeover_all(
    cluster: &Cluster,
    failed: &str,
    risks: &Risks,
    output: Output,
) -> Result<u8> {
    leave_directory();
    let takeover = takeover_of(risks)?;
    let mut output = output.by_resource();
    let report = operate::takeover_all(cluster, failed, &takeover, &mut output.observer())?;
    Ok(output.group(&report))
}

pub(crate) fn wait_sync(
    cluster: &Cluster,
    resource: &str,
    timeout: Duration,
    mut output: Output,
) -> Result<u8> {
    let report = operate::wait_sync(cluster, resource, timeout, &mut output.observer())?;
    output.say("in sync: nothing is missing on this node");
    Ok(report.outcome.exit())
}

pub(crate) fn create_container(
    cluster: &Cluster,
    options: &Create,
    mut output: Output,
) -> Result<u8> {
    let Create {
        resource,
        name,
        deadline,
        ..
    } = options;
    let new = new_container(options);
    let report =
        operate::create_container(cluster, resource, &new, *deadline, &mut output.observer())?;
    let lxcpath = cluster.placement().resource(resource)?.lxcpath.display();
    output.say(&format!("container {name} was created in {lxcpath}"));
    Ok(report.outcome.exit())
}
