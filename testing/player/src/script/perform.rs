//! Injects a fault or runs a command on lab nodes.

use std::time::Instant;

use testkit::{Cluster, DEADLINE, Run, side_by_side, try_poll};

use super::expect::Seen;
use super::{Fault, Invocation, Place};

/// Injects or ends a fault that needs no knowledge of how the nodes are set up.
pub(crate) fn inject(
    cluster: &Cluster,
    fault: &Fault,
    resolve: &dyn Fn(&Place) -> &'static str,
) -> uml_lab::Result<()> {
    let node = |place| cluster.node(resolve(place));
    match fault {
        Fault::Kill(place) => node(place).kill()?,
        Fault::Hang(place) => node(place).hang()?,
        Fault::Resume(place) => node(place).resume()?,
        Fault::Clock(place, ahead) => node(place).shift_clock(i64::from(*ahead) * 1000)?,
        Fault::Cut(one, other) if resolve(one) == resolve(other) => {}
        Fault::Cut(one, other) => cluster.cut(resolve(one), resolve(other)),
        Fault::Heal => cluster.lab.wire("repl").heal_all(),
        Fault::Named(text) => {
            let name = |word| match str::split_once(word, '.') {
                Some((store, "active")) => resolve(&Place::Active(store.to_owned())),
                Some((store, "standby")) => resolve(&Place::Standby(store.to_owned())),
                _ => word,
            };
            let text = Vec::from_iter(text.split_whitespace().map(name)).join(" ");
            // A role and a name may have become the two ends of a link on one node, which cannot fail.
            if let Ok(fault) = text.parse() {
                cluster.inject(&fault)?;
            }
        }
        Fault::Repair => cluster.repair_all()?,
        Fault::Boot(_) | Fault::Reboot(_) | Fault::Damage(..) => unreachable!("{fault:?}"),
    }
    Ok(())
}

/// Runs a command on all of its nodes, and returns the unmet expectations. `store` is the mount point of `r0`.
pub(crate) fn run(
    cluster: &Cluster,
    command: &Invocation,
    store: &str,
    show: &mut dyn FnMut(&str),
) -> Vec<String> {
    let begun = Instant::now();
    let results = side_by_side(&command.nodes, |node| {
        (run_on(cluster, node, command, store), begun.elapsed())
    });
    let mut unmet = Vec::new();
    for (node, (result, took)) in command.nodes.iter().zip(results) {
        let failures = match result {
            Ok(seen) => {
                (seen.stdout.lines().chain(seen.stderr.lines())).for_each(&mut *show);
                let status = seen
                    .status
                    .map_or("a signal".into(), |status| format!("exit {status}"));
                show(&format!("[{node}: {status}, {took:.1?}]"));
                let mut unmet = command.expected.unmet(&seen);
                unmet.extend(schema_violation(&command.script, &seen));
                unmet
            }
            Err(error) => vec![error.to_string()],
        };
        unmet.extend(failures.iter().map(|failure| format!("{node}: {failure}")));
    }
    unmet
}

/// Validates the documents that `failover --json` has printed. A script that has more commands may also print text, and
/// is left out if it has other sources of JSON.
fn schema_violation(script: &str, seen: &Seen) -> Option<String> {
    let has_other_json = ["jq ", "backup --json", "doctor --json"].map(|it| script.contains(it));
    if !script.contains("failover --json ") || has_other_json.contains(&true) {
        return None;
    }
    let is_single = script.starts_with("failover ") && !script.contains([';', '|', '&', '>', '\n']);
    let is_document = |line: &&str| is_single || line.starts_with("{\"");
    let documents = Vec::from_iter(seen.stdout.lines().filter(is_document)).join("\n");
    std::panic::catch_unwind(|| Run::parse(seen.status, &documents, String::new()))
        .is_err()
        .then(|| "the output does not match the schema; the message above says where".into())
}

fn run_on(
    cluster: &Cluster,
    node: &str,
    command: &Invocation,
    store: &str,
) -> uml_lab::Result<Seen> {
    let once = || {
        let shell = cluster.shell_command("-ec", &command.script);
        let shell = shell
            .env("STORE", store)
            .env("LXCPATH", format!("{store}/containers"));
        let output = cluster.node(node).run(shell)?;
        Ok(Seen {
            status: output.status.code(),
            stdout: output.stdout_text(),
            stderr: output.stderr_text(),
        })
    };
    if !command.expected.eventually {
        return once();
    }
    let last = try_poll(DEADLINE, || match once() {
        Ok(seen) if !command.expected.unmet(&seen).is_empty() => Err(Ok(seen)),
        result => Ok(result),
    });
    last.unwrap_or_else(|result| result)
}
