//! Plays a script on lab nodes, and writes the transcript.

use std::io::Write;
use std::path::Path;
use std::time::Instant;

use uml_lab::Node;

use super::expect::Seen;
use super::{Action, Invocation, Script, Shape};
use crate::{Cluster, DEADLINE, try_poll};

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
        let Some(cluster) = &self.shape.boot(script, self.programs) else {
            return Played::Skipped;
        };
        show(&format!(
            "cluster {}\n[{:.1?}]",
            self.shape,
            begun.elapsed()
        ));
        for step in &script.steps {
            show(&step.text);
            let on_node = |name, fault: fn(&Node) -> uml_lab::Result<()>| {
                Vec::from_iter(fault(&cluster.node(name)).err().map(|e| e.to_string()))
            };
            let unmet = match step.action {
                Action::Run(ref command) => run(cluster, command, &mut show),
                Action::Kill(node) => on_node(node, Node::kill),
                Action::Hang(node) => on_node(node, Node::hang),
                Action::Resume(node) => on_node(node, Node::resume),
                Action::Boot(node) if cluster.node(node).is_running() => {
                    vec![format!("{node} is running; kill it first")]
                }
                Action::Boot(node) => {
                    cluster.reboot(node);
                    self.shape.prepare(cluster, node);
                    Vec::new()
                }
                Action::Cut(one, other) => {
                    cluster.cut(one, other);
                    Vec::new()
                }
                Action::Heal => {
                    cluster.lab.wire("repl").heal_all();
                    Vec::new()
                }
            };
            if !unmet.is_empty() {
                let line = step.line;
                return Played::Failed { line, unmet };
            }
        }
        Played::Passed
    }
}

/// Runs a command on all of its nodes, and returns the unmet expectations.
fn run(cluster: &Cluster, command: &Invocation, show: &mut dyn FnMut(&str)) -> Vec<String> {
    let begun = Instant::now();
    let results = std::thread::scope(|scope| {
        let nodes = command.nodes.iter();
        let threads =
            nodes.map(|node| scope.spawn(|| (run_on(cluster, node, command), begun.elapsed())));
        Vec::from_iter(
            Vec::from_iter(threads)
                .into_iter()
                .map(|thread| thread.join().unwrap()),
        )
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
