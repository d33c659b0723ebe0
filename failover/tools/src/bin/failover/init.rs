//! Setup and removal: `failover init`, `failover peer-key`, and the package's prerm check.

use std::path::Path;

use bounded_read::Limit;
use ha_failover::status::status;
use ha_failover::{Cluster, Error, ErrorKind, Result, Severity, Status, placement, setup};
use tools::exit;

use crate::cli::Init;
use crate::documents::Document;
use crate::output::Output;

/// Writes or prints the placement file, and lists its assumptions.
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
        output.say(&format!("wrote {}", path.display()));
    }
    output.json(&Document::Init {
        placement: &path.to_string_lossy(),
        written: !init.print,
        text: &text,
        assumed: &draft.assumed,
        to_fill_in: &draft.to_fill_in,
        left_out: &draft.left_out,
        changes: &draft.changes,
    });
    for (title, lines) in [
        ("assumed", &draft.assumed),
        ("to be filled in", &draft.to_fill_in),
        ("changed by the first switchover", &draft.changes),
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
            "next: review it, copy it to the other nodes, and run `failover init --check` on each",
        );
    }
    Ok(exit::DONE)
}

/// Checks the placement file against this machine.
pub(crate) fn check(cluster: &Cluster, output: &Output) -> Result<u8> {
    let all = setup::check(cluster, true)?;
    output.json(&Document::InitCheck {
        node: cluster.name(),
        placement: &cluster.path().to_string_lossy(),
        resources: &all,
    });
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

/// Refuses the removal of the package while it manages a resource on this node.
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
                "cannot remove failover until `failover status` shows that no resource needs it: {}",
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
        "failover manages {} on this node. Before removing it, hand each resource back to drbdadm and lxc-start with `failover hand-back {first}`, or switch over and run `failover down {first}`.",
        names.join(", ")
    ));
    exit::REFUSED
}

/// The line for root's authorized_keys: with this key only this program can run.
pub(crate) fn peer_key(key: &Path, output: &Output) -> Result<u8> {
    let wrong = |what: &str| {
        let text = format!("{}: {what}", key.display());
        Error::new(ErrorKind::Usage, text)
            .remedy("pass a copy of the peer's public key, such as its /root/.ssh/id_ed25519.pub")
    };
    let text = bounded_read::read_text(key, Limit::CREDENTIAL)
        .map_err(|e| wrong("cannot be read").caused_by(e))?;
    let mut lines = text.lines().filter(|l| !l.trim().is_empty());
    let public = |l: &&str| {
        let kind = l.split(' ').next().unwrap_or_default();
        let kinds = ["ssh-", "ecdsa-", "sk-"];
        kinds.iter().any(|k| kind.starts_with(k)) && !l.contains(['\r', '\0'])
    };
    let (Some(line), None) = (lines.next().filter(public), lines.next()) else {
        return Err(wrong("is not a public key"));
    };
    let program = std::env::current_exe().unwrap_or_else(|_| "/usr/sbin/failover".into());
    let line = format!(
        "restrict,command=\"{} serve-peer\" {line}",
        program.display()
    );
    output.json(&Document::PeerKey { line: &line });
    output.say(&line);
    Ok(exit::DONE)
}
