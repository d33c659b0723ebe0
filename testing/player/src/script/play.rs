//! Plays a script on lab nodes, and writes the transcript.

use std::io::Write;
use std::path::Path;
use std::time::Instant;

use testkit::{Cluster, DEADLINE, side_by_side, try_poll};

use super::expect::Seen;
use super::{Action, Fault, Invocation, Place, Script, Shape, Step};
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
            let Some(mut checks) = Checks::new(*self, layout, &mut show) else {
                return Played::Skipped;
            };
            checks.show(&booted());
            return until_failure(script, |step| {
                Vec::from_iter(checks.step(step).iter().map(ToString::to_string))
            });
        }
        let Some(cluster) = &self.shape.boot(script, self.programs) else {
            return Played::Skipped;
        };
        show(&booted());
        until_failure(script, |step| {
            show(&step.text);
            match &step.action {
                Action::Run(command) => run(cluster, command, &mut show),
                Action::Fault(Fault::Boot(place)) if cluster.node(named(place)).is_running() => {
                    vec![format!("{} is running; kill it first", named(place))]
                }
                Action::Fault(Fault::Boot(place)) => {
                    cluster.reboot(named(place));
                    self.shape.prepare(cluster, named(place));
                    Vec::new()
                }
                Action::Fault(fault) => {
                    Vec::from_iter(inject(cluster, fault, &named).err().map(|e| e.to_string()))
                }
                Action::Attempt(_) | Action::Check(_) => unreachable!("only in a checked file"),
            }
        })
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

fn named(place: &Place) -> &'static str {
    match place {
        Place::Node(name) => name,
        Place::Active(_) | Place::Standby(_) => unreachable!("only in a checked file"),
    }
}

/// Injects one of the faults that the lab itself provides.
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
        Fault::Boot(_) | Fault::Reboot(_) | Fault::Damage(..) => unreachable!("{fault:?}"),
    }
    Ok(())
}

/// Runs a command on all of its nodes, and returns the unmet expectations.
pub(crate) fn run(
    cluster: &Cluster,
    command: &Invocation,
    show: &mut dyn FnMut(&str),
) -> Vec<String> {
    let begun = Instant::now();
    let results = side_by_side(&command.nodes, |node| {
        (run_on(cluster, node, command), begun.elapsed())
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
                command.expected.unmet(&seen)
            }
            Err(error) => vec![error.to_string()],
        };
        unmet.extend(failures.iter().map(|failure| format!("{node}: {failure}")));
    }
    unmet
}

fn run_on(cluster: &Cluster, node: &str, command: &Invocation) -> uml_lab::Result<Seen> {
    let once = || {
        let shell = cluster.shell_command("-ec", &command.script);
        let output = (cluster.node(node)).run(shell.env("LXCPATH", "/srv/store1/containers"))?;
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
