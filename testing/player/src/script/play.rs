//! Plays a script on lab nodes, and writes the transcript.

use std::io::Write;
use std::path::Path;
use std::time::Instant;

use testkit::{Cluster, DEADLINE, Run, side_by_side, try_poll};

use super::expect::Seen;
use super::session::Session;
use super::{Fault, Invocation, Place, Script, Shape, Step};
use crate::checks::Checks;

/// Where and with what a script is played.
#[derive(Clone, Copy, Debug)]
pub struct Player<'a> {
    /// The directory of `failover` and the other programs; an absolute path.
    pub programs: &'a Path,
    /// One of the script's clusters.
    pub shape: Shape,
}

/// The result of a script.
#[derive(Debug, PartialEq, Eq)]
pub enum Played {
    /// Every expectation has held.
    Passed,
    /// The step in this line has failed, and the later ones have not run.
    Failed {
        /// The number of the step's first line.
        line: usize,
        /// What has not held.
        unmet: Vec<String>,
    },
    /// This machine cannot run a lab.
    Skipped,
}

impl Player<'_> {
    /// Boots a new cluster and plays the script. Panics if the cluster cannot be set up.
    pub fn play(&self, script: &Script, transcript: &mut dyn Write) -> Played {
        // A closed pipe must not change the verdict.
        let mut show = |text: &str| _ = writeln!(transcript, "{text}");
        let begun = Instant::now();
        let booted = || format!("cluster {}\n[{:.1?}]", self.shape, begun.elapsed());
        if let Some(layout) = script.checked {
            let Some(mut checks) = Checks::new(*self, layout, script, &mut show) else {
                return Played::Skipped;
            };
            checks.show(&booted());
            return until_failure(script, |step| {
                Vec::from_iter(checks.step(step).iter().map(ToString::to_string))
            });
        }
        let Some(mut session) = Session::new(*self, script) else {
            return Played::Skipped;
        };
        show(&booted());
        let played = until_failure(script, |step| {
            show(&step.text);
            session.step(&step.action, &mut show)
        });
        if played != Played::Passed {
            session.show_agent_logs(&mut show);
        }
        played
    }
}

fn until_failure(script: &Script, mut play: impl FnMut(&Step) -> Vec<String>) -> Played {
    let mut results = script.steps.iter().map(|step| (step.line, play(step)));
    let failure = results.find(|(_, unmet)| !unmet.is_empty());
    failure.map_or(Played::Passed, |(line, unmet)| Played::Failed {
        line,
        unmet,
    })
}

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
