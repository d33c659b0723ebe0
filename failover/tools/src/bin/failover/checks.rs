//! `failover verify` and `failover scrub`.

use std::io::IsTerminal;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ha_core::human;
use ha_failover::operate::integrity::{
    self, Affected, CheckKind, CheckOptions, CheckResult, Integrity,
};
use ha_failover::operate::{EventBody, EventKind, EventRecord};
use ha_failover::watch::Job;
use ha_failover::{Cluster, Event, Result, exit};

use crate::cli::checks::CheckCommand;
use crate::context::leave_directory;
use crate::documents::Document;
use crate::output::Output;

/// The exit statuses, most serious first.
const SEVERITY: [u8; 4] = [exit::DEGRADED, exit::ERROR, exit::REFUSED, exit::UNDONE];

pub(crate) fn run(
    cluster: &Cluster,
    command: &CheckCommand,
    dry_run: bool,
    mut output: Output,
) -> Result<u8> {
    leave_directory();
    let arguments = command.options();
    let mut options = CheckOptions::new(CheckKind::Verify);
    options.rate = NonZeroU64::new(arguments.rate);
    if let CheckCommand::Scrub { repair, .. } = command {
        (options.kind, options.repair) = (CheckKind::Scrub, *repair);
    }
    let (resources, interval) = match &arguments.resource {
        Some(name) => (
            vec![cluster.placement().resource(name)?],
            arguments.if_older,
        ),
        None => {
            let all = cluster.placement().resources.iter();
            (
                all.filter(|r| r.has_data(cluster.name())).collect(),
                Some(arguments.if_older.unwrap_or_default()),
            )
        }
    };
    if arguments.resource.is_none() && arguments.if_older.is_none() {
        let elsewhere = |name| {
            integrity::is_due(cluster, name, options.kind, std::time::Duration::ZERO)
                .is_ok_and(|due| !due)
        };
        if resources.iter().all(|resource| elsewhere(&resource.name)) {
            let error = ha_failover::Error::new(
                ha_failover::ErrorKind::Usage,
                format!("no store is active on {}", cluster.name()),
            );
            return Ok(output
                .error(&error.remedy("name a store, which is then checked on its active node")));
        }
    }
    let one = |name: &str, output: &mut Output| {
        if let Some(interval) = interval
            && !integrity::is_due(cluster, name, options.kind, interval)?
        {
            output.say(&format!(
                "{name}: skipped: not active on this node, or not due"
            ));
            Ok(exit::DONE)
        } else if arguments.last {
            let result = integrity::last(cluster, name, options.kind)?;
            Ok(show(
                name,
                result.as_ref(),
                (exit::DONE, "no result yet"),
                output,
            ))
        } else if let CheckCommand::Verify {
            overwrite_peers: Some(consent),
            ..
        } = command
        {
            let consent = ha_failover::Attestation::new(consent)?;
            show_plan(
                name,
                format!("plan: overwrite the differing blocks of {name} on all peers"),
                output,
            );
            if dry_run || integrity::overwrite_peers(cluster, name, &consent)? {
                return Ok(exit::DONE);
            }
            output.say(&format!(
                "{name}: a peer is not in sync yet; it is resynced when it connects"
            ));
            Ok(exit::DEGRADED)
        } else if arguments.cancel {
            show_plan(
                name,
                format!("plan: cancel the verify or scrub of {name}"),
                output,
            );
            if !dry_run {
                integrity::cancel(cluster, name)?;
            }
            Ok(exit::DONE)
        } else {
            check(cluster, name, options, dry_run, output)
        }
    };
    let statuses: Vec<_> = resources
        .iter()
        .take_while(|_| !cluster.interrupted().load(Ordering::SeqCst))
        .map(|resource| one(&resource.name, &mut output).unwrap_or_else(|e| output.error(&e)))
        .collect();
    Ok(SEVERITY
        .into_iter()
        .find(|status| statuses.contains(status))
        .unwrap_or(exit::DONE))
}

fn check(
    cluster: &Cluster,
    resource: &str,
    options: CheckOptions,
    dry_run: bool,
    output: &mut Output,
) -> Result<u8> {
    let plan = match integrity::plan(cluster, resource, options)? {
        Ok(plan) => plan,
        Err(refusal) => {
            output.event(&Event::new(
                cluster.name(),
                Some(resource),
                EventKind::Refused(refusal),
            ));
            return Ok(exit::REFUSED);
        }
    };
    show_plan(resource, plan.to_string(), output);
    if dry_run {
        return Ok(exit::DONE);
    }
    let interval = Duration::from_secs(if std::io::stdout().is_terminal() {
        5
    } else {
        60
    });
    let mut shown: Option<(_, Instant)> = None;
    let result = plan.run(&mut |job| {
        if shown.is_none_or(|(kind, at)| kind != job.kind || at.elapsed() >= interval) {
            shown = Some((job.kind, Instant::now()));
            show_progress(resource, job, output);
        }
    })?;
    Ok(show(
        resource,
        result.as_ref(),
        (exit::UNDONE, "cancelled; run it again to resume"),
        output,
    ))
}

fn show_plan(resource: &str, text: String, output: &Output) {
    output.say(&text);
    let mut record = EventRecord::new(EventBody::Plan { plan: None, text });
    record.resource = Some(resource.to_owned());
    output.record(&record);
}

fn show_progress(resource: &str, job: &Job, output: &Output) {
    output.json(&Document::CheckProgress { resource, job });
    let estimate = job.speed().zip(job.seconds());
    let estimate =
        estimate.map(|(speed, left)| format!(", {speed}, {} left", human::seconds(left)));
    output.say(&format!(
        "  {}: {} % of {}{}",
        job.kind,
        job.percent(),
        human::kib(job.total),
        estimate.unwrap_or_default()
    ));
}

/// Prints a result and returns its exit status. `otherwise` applies if there is none.
fn show(
    resource: &str,
    result: Option<&CheckResult>,
    otherwise: (u8, &str),
    output: &Output,
) -> u8 {
    let (exit, text) = match result {
        Some(result) if result.summary.clean => (exit::DONE, describe(resource, result)),
        Some(result) => (exit::DEGRADED, describe(resource, result)),
        None => (otherwise.0, otherwise.1.to_owned()),
    };
    output.json(&Document::Check {
        resource,
        result,
        exit,
    });
    output.say(&format!("{resource}: {text}"));
    exit
}

fn describe(resource: &str, result: &CheckResult) -> String {
    let (node, peers) = (
        &result.summary.node,
        Vec::from_iter(result.peers.clone()).join(", "),
    );
    let mut lines = vec![result.summary.to_string()];
    if result.summary.clean && !result.resynced.is_empty() {
        lines[0] += " in used space";
    }
    lines.extend(affected(
        &result.differences,
        &format!("differ between {node} and {peers}"),
    ));
    lines.extend(affected(&result.damage, &format!("are damaged on {node}")));
    if result.repaired > 0 {
        lines.push(format!("repaired blocks: {}", result.repaired));
    }
    let resync = format!("`failover resync {resource} --accept \"who: why\"`");
    if !result.resynced.is_empty() {
        let resynced = Vec::from_iter(result.resynced.clone()).join(", ");
        lines.push(format!(
            "The differing blocks are unused or intact on {node}, and were resynced to {resynced}."
        ));
    }
    let is_open = result.resynced != result.peers || result.active_replica == Integrity::Damaged;
    lines.extend((!result.summary.clean && is_open).then(|| match result.active_replica {
        Integrity::Damaged if result.resynced == result.peers && result.damage.metadata_bytes == result.damage.bytes => {
            format!("`failover scrub {resource} --repair` rewrites metadata from its second copy.")
        }
        Integrity::Damaged if !result.resynced.is_empty() => "The damaged blocks are the same on all nodes: restore the files from a backup.".to_owned(),
        Integrity::Intact => format!("The replica on {node} is intact. To overwrite the differing blocks on {peers}, run {resync} there."),
        Integrity::Damaged if peers.is_empty() => format!("`failover verify {resource}` shows whether a peer has another version of these blocks. If not, restore the files from a backup."),
        Integrity::Damaged => format!("The replica on {node} is damaged, so {peers} is not resynced from it, and stays disconnected after a reboot. While it is still connected, take its blocks: stop {resource} and run {resync} on {node}. Otherwise copy the files from its disk or from a backup."),
        Integrity::Inconclusive => format!("All checksums on {node} match, but they may not cover every differing block. Check that data with its application, then run {resync} on the node with the wrong replica."),
        _ if result.differences.unused_bytes == result.differences.bytes => format!("To overwrite these blocks on {peers}, run {resync} there."),
        _ => format!("`failover scrub {resource}` shows whether the replica on {node} is intact."),
    }));
    lines.join("\n  ")
}

fn affected(blocks: &Affected, what: &str) -> Vec<String> {
    if blocks.bytes == 0 {
        return Vec::new();
    }
    let mut lines = vec![format!("{} {what}:", human::bytes(blocks.bytes))];
    lines.extend(blocks.files.iter().map(|file| {
        format!(
            "  {}{}",
            file.path,
            if file.checksummed {
                ""
            } else {
                " (no checksums)"
            }
        )
    }));
    for (bytes, kind) in [
        (blocks.metadata_bytes, "of Btrfs metadata"),
        (blocks.unused_bytes, "of free space"),
        (
            blocks.unknown_bytes,
            "of unknown use, so more files may be affected",
        ),
    ] {
        lines.extend((bytes > 0).then(|| format!("  {} {kind}", human::bytes(bytes))));
    }
    lines
}
