//! The first placement file.

use std::path::Path;

use ha_failover::status::status;
use ha_failover::{Cluster, Severity, Status, placement, setup};
use serde_json::json;
use tools::exit;

use crate::Result;
use crate::cli::Init;
use crate::output::Output;

/// Writes it, or prints what it would be, and says what it rests on.
pub(crate) fn write(path: &Path, init: &Init, output: &Output) -> Result<u8> {
    let conf = placement::Local::default().drbd_conf;
    let draft = setup::draft(&conf, &init.resources)?;
    let text = if init.print && !init.resources.is_empty() {
        draft.resources.clone()
    } else {
        draft.text()
    };
    if init.print {
        output.say(text.trim_end());
    } else {
        draft.write(path)?;
        output.say(&format!("{} is written", path.display()));
    }
    output.json(&json!({
        "placement": path, "written": !init.print, "text": text, "assumed": draft.assumed,
        "to_fill_in": draft.to_fill_in, "left_out": draft.left_out,
    }));
    for (title, lines) in [
        ("assumed", &draft.assumed),
        ("to be filled in", &draft.to_fill_in),
        ("LEFT OUT", &draft.left_out),
    ] {
        if lines.is_empty() {
            continue;
        }
        let lines: Vec<_> = lines.iter().map(|line| format!("  - {line}")).collect();
        let text = format!("{title}:\n{}", lines.join("\n"));
        // What is printed may go into a file.
        if init.print {
            output.complain(&text);
        } else {
            output.say(&text);
        }
    }
    if !init.print {
        output.say(
            "next: read it, copy it to the other nodes, and run `failover init --check` on each",
        );
    }
    Ok(exit::DONE)
}

/// Says what does not fit between a placement file and this machine.
pub(crate) fn check(cluster: &Cluster, output: &Output) -> Result<u8> {
    let all = setup::check(cluster, true)?;
    output.json(&json!({"node": cluster.name(), "placement": cluster.path(), "resources": all}));
    let mut ends = exit::DONE;
    for one in &all {
        let errors = one
            .findings
            .iter()
            .filter(|f| f.severity == Severity::Error);
        let fits = if errors.count() == 0 {
            "fits this machine"
        } else {
            ends = exit::REFUSED;
            "does not fit this machine"
        };
        let (resource, path) = (&one.resource, cluster.path().display());
        output.say(&format!("{resource}: {path} {fits}"));
        for finding in &one.findings {
            output.say(&format!("  {finding}"));
        }
    }
    Ok(ends)
}

/// For packages: whether nothing on this node needs this program, which otherwise says what does.
///
/// Without it DRBD would call a handler that is gone, and nothing could move or stop what runs.
pub(crate) fn may_be_removed(placement: &Path) -> u8 {
    // A node without a placement, or that is none of it, runs nothing by this program.
    let placed = |cluster: &Cluster| {
        let mut resources = cluster.placement().resources.iter();
        resources.any(|r| r.nodes.contains_key(cluster.name()))
    };
    let Some(cluster) = Cluster::load_to_stop(placement, None).ok().filter(placed) else {
        return exit::DONE;
    };
    let ours = |s: &&Status| {
        let ledger = &s.facts.ledger;
        let adopted = ledger.owner.is_some() && !ledger.handed_back;
        s.facts.drbd.is_some() && (adopted || s.facts.ledger_unseen())
    };
    let seen = match status(&cluster, None) {
        Ok(seen) => seen,
        Err(e) => {
            tools::complain(&format!(
                "failover stays until `failover status` shows that nothing needs it: {}",
                e.chain()
            ));
            return exit::REFUSED;
        }
    };
    let names: Vec<_> = seen
        .iter()
        .filter(ours)
        .map(|s| s.resource.name.as_str())
        .collect();
    let [first, ..] = names[..] else {
        return exit::DONE;
    };
    tools::complain(&format!(
        "failover runs on this node: {}. Before it is removed, leave each to drbdadm and lxc-start, as it runs: `failover hand-back {first}`; or move it away and run `failover down {first}`.",
        names.join(", ")
    ));
    exit::REFUSED
}
