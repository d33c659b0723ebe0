//! Types commands on the nodes, prints the transcript, and waits for conditions.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use crate::log;
use crate::node::{Machine, Node};
use crate::rack::Rack;
use crate::vm::{Output, Vm};

/// For one question or condition. Generous, because the host may be busy.
const LIMIT: Duration = Duration::from_secs(600);
/// For a typed command. A drill starts MariaDB four times.
const COMMAND_LIMIT: Duration = Duration::from_secs(1800);
/// How often a wait reports what it is still missing.
const PROGRESS: Duration = Duration::from_secs(45);

pub(crate) struct Operator<'a> {
    pub(crate) rack: &'a Rack<'a>,
    /// Offer to retry a failed step.
    pub(crate) pause: bool,
}

impl Operator<'_> {
    pub(crate) fn run(&self, node: impl Into<Machine>, command: &str) -> Result<()> {
        self.expect(node, command, &[0])
    }

    /// Runs a command that must exit with one of `statuses`.
    pub(crate) fn expect(
        &self,
        node: impl Into<Machine>,
        command: &str,
        statuses: &[u8],
    ) -> Result<()> {
        self.each(&[node.into()], command, statuses)
    }

    /// Runs a command, and up to twice again while it fails with one of `causes` in its output.
    pub(crate) fn insist(&self, node: Node, command: &str, causes: &[&str]) -> Result<()> {
        for _ in 0..2 {
            log(format!("{node}# {command}"));
            let Output { status, text } = self.rack.vm(node).exec(command, COMMAND_LIMIT)?;
            show(node.into(), &text);
            if status == 0 {
                return self.rack.check();
            }
            ensure!(
                causes.iter().any(|cause| text.contains(cause)),
                "`{command}` on {node} exited with status {status}"
            );
            thread::sleep(PROGRESS);
        }
        self.run(node, command)
    }

    /// Runs a command on a terminal, and types the answer to its question.
    pub(crate) fn answer(&self, node: Node, command: &str, answer: &str) -> Result<()> {
        self.run(
            node,
            &format!("echo {answer} | script -qec '{command}' /dev/null"),
        )
    }

    /// Runs a command on both nodes in parallel.
    pub(crate) fn both(&self, command: &str) -> Result<()> {
        self.each(&Node::BOTH.map(Machine::Node), command, &[0])
    }

    /// Runs a command on several machines in parallel.
    pub(crate) fn each(&self, machines: &[Machine], command: &str, statuses: &[u8]) -> Result<()> {
        self.step(|| {
            thread::scope(|scope| {
                let threads = Vec::from_iter(machines.iter().map(|&machine| {
                    let vm = self.rack.vm(machine);
                    scope.spawn(move || typed(vm, machine, command, statuses))
                }));
                threads.into_iter().try_for_each(|thread| {
                    thread.join().map_err(|_| anyhow!("a thread panicked"))?
                })
            })
        })
    }

    /// Runs a command outside of the transcript.
    pub(crate) fn ask(&self, node: impl Into<Machine>, command: &str) -> Result<Output> {
        self.rack.vm(node).exec(command, LIMIT)
    }

    /// Repeats a read-only command until it succeeds.
    pub(crate) fn poll(&self, node: impl Into<Machine>, command: &str) -> Result<()> {
        let node = node.into();
        self.wait(&format!("`{command}` on {node}"), || {
            let Output { status, text } = self.ask(node, command)?;
            ensure!(status == 0, "exit status {status}: {}", text.trim());
            show(node, &text);
            Ok(())
        })
    }

    pub(crate) fn wait(&self, what: &str, probe: impl Fn() -> Result<()>) -> Result<()> {
        log(format!("waiting for {what}"));
        self.step(|| {
            let start = Instant::now();
            let mut reported = start;
            loop {
                self.rack.check()?;
                let Err(error) = probe() else { return Ok(()) };
                if start.elapsed() > LIMIT {
                    return Err(error).context(format!("waited {LIMIT:?} for {what}"));
                }
                if reported.elapsed() > PROGRESS {
                    log(format!("still waiting: {error:#}"));
                    reported = Instant::now();
                }
                thread::sleep(Duration::from_secs(2));
            }
        })
    }

    fn step(&self, step: impl Fn() -> Result<()>) -> Result<()> {
        loop {
            let result = step();
            let Err(error) = self.rack.check().and(result) else {
                return Ok(());
            };
            if !self.pause {
                return Err(error);
            }
            log(format!("FAILED: {error:#}"));
            println!(
                "To log in: {}\nEnter retries the step, Ctrl-D gives up.",
                self.rack.how_to_log_in()
            );
            if std::io::stdin().read_line(&mut String::new())? == 0 {
                return Err(error);
            }
        }
    }
}

fn typed(vm: &Vm<'_>, node: Machine, command: &str, statuses: &[u8]) -> Result<()> {
    log(format!("{node}# {command}"));
    let Output { status, text } = vm.exec(command, COMMAND_LIMIT)?;
    show(node, &text);
    ensure!(
        statuses.contains(&status),
        "`{command}` on {node} exited with status {status}, expected {statuses:?}"
    );
    Ok(())
}

fn show(node: Machine, text: &str) {
    let _whole = std::io::stdout().lock();
    for line in text.lines() {
        // Of a progress display, only its last state.
        let line = line.trim_end().rsplit('\r').next().unwrap_or_default();
        println!("        {node} | {line}");
    }
}
