//! `failover drill`, and writing timelines.

use std::path::Path;
use std::time::Instant;

use ha_failover::operate::EventBody;
use ha_failover::{Cluster, Error, ErrorKind, Event, Result};
use node_ops::files;
use tools::drill::picture::Picture;
use tools::drill::{self, DrillEvent, DrillOutcome, Options};
use tools::exit;

use crate::cli::Drill;
use crate::context::{absolute, leave_directory};
use crate::documents::Document;
use crate::output::Output;

fn options(arguments: &Drill) -> Options {
    Options::default()
        .port(arguments.port)
        .power_off(arguments.with_power_off)
}

pub(crate) fn plan(cluster: &Cluster, arguments: &Drill) -> Result<String> {
    if arguments.clean {
        return drill::plan_clean(cluster, &arguments.resource);
    }
    drill::plan(cluster, &arguments.resource, &options(arguments))
}

pub(crate) fn run(cluster: &Cluster, arguments: &Drill, output: &mut Output) -> Result<u8> {
    let svg = arguments.svg.as_deref().map(absolute);
    leave_directory();
    let resource = &arguments.resource;
    if arguments.clean {
        drill::clean(cluster, resource)?;
        output.say(&format!("no drill container remains in {resource}"));
        return Ok(exit::DONE);
    }
    let outcome = drill::run(
        cluster,
        resource,
        &options(arguments),
        &mut |event| match event {
            DrillEvent::Planned(plan) => output.say(plan),
            DrillEvent::Phase(phase) => output.say(&format!("\n== {phase}")),
            DrillEvent::Operation(event) if output.is_brief() && !is_result(event) => {
                output.pass_over(event)
            }
            DrillEvent::Operation(event) => output.event(event),
            DrillEvent::Failed(error) => {
                output.error(error);
            }
            _ => {}
        },
    )?;
    if let DrillOutcome::Completed { report, timeline } = &outcome {
        output.json(&Document::Drill(report));
        output.say(&format!("\n== verdict\n{report}"));
        if let Some(path) = svg {
            draw_or_complain(timeline, &path);
        }
    }
    Ok(outcome.exit())
}

fn is_result(event: &Event) -> bool {
    event.complains() || matches!(event.record().body, EventBody::End(_))
}

/// Writes a timeline to a world-readable SVG file.
pub(crate) fn draw(picture: &Picture, path: &Path) -> Result<()> {
    let write = || {
        let mut file = files::Replacement::of(path)?.mode(0o644);
        file.write(picture.to_svg().as_bytes())?;
        file.commit()
    };
    write().map_err(|e| Error::new(ErrorKind::Observe, "cannot write the timeline").caused_by(e))
}

/// Like [`draw`], but only warns: the exit status must reflect the operation.
pub(crate) fn draw_or_complain(picture: &Picture, path: &Path) {
    if let Err(e) = draw(picture, path) {
        tools::complain(&format!("failover: {}", e.chain()));
    }
}

pub(crate) fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
