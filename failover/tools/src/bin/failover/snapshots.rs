//! `failover snapshots` and `failover space`: the contents of a store.

use ha_core::human;
use ha_failover::{Error, ErrorKind, Node, Result};
use node_ops::shown;
use tools::exit;

use crate::documents::Document;
use crate::output::Output;

/// A name that sorts by time: `20261231T235959Z`.
pub(crate) fn name_of_now() -> String {
    let now = ha_core::clock::wall_clock();
    let digits: String = now
        .chars()
        .take(19)
        .filter(|c| c.is_ascii_alphanumeric())
        .collect();
    format!("{digits}Z")
}

pub(crate) fn list(mut node: Node, only: Option<&str>, output: &Output) -> Result<u8> {
    let facts = node.facts()?;
    facts.as_root("snapshots")?;
    if facts.mount.store.is_none() {
        let mount = node.resource().mount.display();
        return Err(Error::new(
            ErrorKind::Observe,
            format!(
                "{mount}: the store of {} is not mounted here",
                node.resource().name
            ),
        )
        .remedy("run it on the active node"));
    }
    let mut snapshots = facts.snapshots;
    let (mut scheduled, problem) = match ha_admin::scheduled_snapshots(&node.resource().name) {
        Ok(it) => (
            it.snapshots,
            it.target_problem.map(|it| format!("the target: {it}")),
        ),
        Err(error) => (
            Default::default(),
            Some(format!("the backups: {}", error.chain())),
        ),
    };
    if let Some(only) = only {
        if !snapshots.contains_key(only)
            && !scheduled.contains_key(only)
            && !facts.containers.contains_key(only)
        {
            let names: Vec<_> = facts.containers.keys().map(String::as_str).collect();
            return Err(Error::new(
                ErrorKind::Usage,
                format!("{} has no container `{only}`", node.resource().name),
            )
            .remedy(format!("it has: {}", names.join(", "))));
        }
        snapshots.retain(|container, _| container == only);
        scheduled.retain(|container, _| container == only);
    }
    output.json(&Document::Snapshots {
        resource: &node.resource().name,
        snapshots: &snapshots,
        scheduled: &scheduled,
        problem: problem.as_deref(),
    });
    if snapshots.values().all(Vec::is_empty) && scheduled.is_empty() && problem.is_none() {
        let of = only.unwrap_or(&node.resource().name);
        output.say(&format!("no snapshots of {of}"));
    }
    for (container, all) in &snapshots {
        for snapshot in all {
            let about = match &snapshot.taken {
                Some(taken) => format!("{taken}  epoch {} on {}", snapshot.epoch, snapshot.node),
                None => format!(
                    "incomplete, because it was interrupted; run `failover delete-snapshot {} {container} {}`",
                    node.resource().name,
                    snapshot.name
                ),
            };
            output.say(&format!("{container}  {}  {about}", snapshot.name));
        }
    }
    for (container, all) in &scheduled {
        for snapshot in all {
            let place = match (snapshot.in_store, snapshot.on_target) {
                (true, true) => "in the store and on the target",
                (true, false) => "in the store",
                (false, true) => "on the target",
                (false, false) => "damaged or unfinished",
            };
            let lacks = match &snapshot.omitted[..] {
                [] => String::new(),
                omitted => format!("; NOT INCLUDED: {}", shown(&omitted.join(", "))),
            };
            output.say(&format!(
                "{}  {}  {place}{lacks}",
                shown(container),
                snapshot.name
            ));
        }
    }
    if let Some(problem) = problem {
        tools::complain(&format!("failover: cannot list {problem}"));
    }
    Ok(exit::DONE)
}

pub(crate) fn space(mut node: Node, output: &Output) -> Result<u8> {
    let space = match node.space() {
        Ok(space) => space,
        Err(e) => {
            node.facts()?.as_root("space")?;
            return Err(e);
        }
    };
    output.json(&Document::Space {
        resource: &node.resource().name,
        space: &space,
    });
    output.say(&format!(
        "{} total, {} unallocated",
        human::bytes(space.total),
        human::bytes(space.unallocated)
    ));
    for row in &space.groups {
        output.say(&format!(
            "  {}: {} used of {} allocated",
            row.kind,
            human::bytes(row.used),
            human::bytes(row.allocated)
        ));
    }
    if space.reserve_used > 0 {
        output.say(&format!(
            "  ALARM: {} of the metadata reserve are in use: delete snapshots or files soon",
            human::bytes(space.reserve_used)
        ));
    }
    for error in &space.device_errors {
        output.say(&format!("  ALARM: {error}"));
    }
    for (container, count) in &space.snapshots {
        output.say(&format!("  {container}: {count} snapshots"));
    }
    Ok(exit::DONE)
}

#[cfg(test)]
mod tests {
    #[test]
    fn default_snapshot_name_is_a_fixed_width_utc_timestamp() {
        let name = super::name_of_now();
        assert_eq!(
            (name.len(), name.as_bytes()[8], name.as_bytes()[15]),
            (16, b'T', b'Z'),
            "{name}"
        );
    }
}
