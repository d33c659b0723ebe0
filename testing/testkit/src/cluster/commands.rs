//! Runs `failover` and shell scripts on the nodes.

use std::time::Duration;

use uml_lab::Command;

use super::nodes::Cluster;
use super::run::{Run, Running};
use super::wait::{DEADLINE, poll, side_by_side};

impl Cluster {
    /// The command for a program under test.
    pub fn command(&self, program: &str, arguments: &[&str]) -> Command {
        Command::new(self.program(program))
            .args(arguments)
            .deadline(DEADLINE)
    }

    /// Runs `failover --json`.
    pub fn failover(&self, node: &str, arguments: &[&str]) -> Run {
        self.failover_within(node, arguments, DEADLINE)
    }

    /// Runs `failover --json` with its own time limit.
    pub fn failover_within(&self, node: &str, arguments: &[&str], deadline: Duration) -> Run {
        let command = self
            .command("failover", &["--json"])
            .args(arguments)
            .deadline(deadline);
        let output = self.node(node).run(command).unwrap();
        Run::parse(
            output.status.code(),
            &output.stdout_text(),
            output.stderr_text(),
        )
    }

    /// Runs `failover --json` and asserts exit status 0.
    #[track_caller]
    pub fn failover_ok(&self, node: &str, arguments: &[&str]) -> Run {
        self.failover(node, arguments)
            .ok(&format!("{node}: {}", arguments.join(" ")))
    }

    /// Starts `failover --json` without waiting for it.
    pub fn spawn(&self, node: &str, arguments: &[&str]) -> Running {
        let command = self.command("failover", &["--json"]).args(arguments);
        Running::new(self.node(node).spawn(command).unwrap())
    }

    /// Repeats a script, as [`shell`](Self::shell) runs it, until it succeeds.
    #[track_caller]
    pub fn eventually(&self, node: &str, script: &str) {
        poll(DEADLINE, || self.try_shell(node, script));
    }

    /// Runs a `failover` command on all nodes in parallel. It must succeed.
    pub fn on_all(&self, arguments: &[&str]) {
        side_by_side(&self.names, |node| self.failover(node, arguments).ok(node));
    }

    /// Runs both halves of a switchover; returns the output of `release` and of `handover`.
    pub fn hand_over(&self, from: &str, to: &str) -> (Run, Run) {
        let mut target = self.spawn(to, &["handover", "r0"]);
        target.until("await-peer-secondary");
        let source = self.failover(from, &["release", "r0"]);
        (source, target.wait())
    }

    /// Like [`hand_over`](Self::hand_over); both halves must succeed.
    #[track_caller]
    pub fn switch_over(&self, from: &str, to: &str) {
        let (source, target) = self.hand_over(from, to);
        source.ok("release");
        target.ok("handover");
    }

    /// Runs a Busybox script, which must succeed, and returns its standard output.
    #[track_caller]
    pub fn sh(&self, node: &str, script: &str) -> String {
        let command = Command::new("/bin/busybox")
            .args(["sh", "-c", script])
            .deadline(DEADLINE);
        let output = self.node(node).run(command).unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        output.stdout_text()
    }

    /// Like [`sh`](Self::sh), but ignores the exit status.
    pub fn try_sh(&self, node: &str, script: &str) -> String {
        let command = Command::new("/bin/busybox").args(["sh", "-c", script]);
        let output = self.node(node).run(command.deadline(DEADLINE)).unwrap();
        output.stdout_text()
    }

    /// Starts a detached program that appends its output to `log`.
    pub fn background(&self, node: &str, command: &str, log: &str) {
        let script = format!("/bin/busybox setsid {command} >>{log} 2>&1 </dev/null &");
        self.try_sh(node, &script);
    }

    /// Runs a script with the project's programs in `PATH`. Every command must succeed. Returns the output.
    #[track_caller]
    pub fn shell(&self, node: &str, script: &str) -> String {
        match self.try_shell(node, script) {
            Ok(output) => output,
            Err(trace) => panic!("{node}: {trace}"),
        }
    }

    /// Runs a script whose last command must succeed, and returns its standard output. A lost node is an error too.
    pub fn run_script(&self, node: &str, script: &str) -> uml_lab::Result<String> {
        let output = self.node(node).run_ok(self.shell_command("-c", script))?;
        Ok(output.stdout_text())
    }

    /// Runs a script, and returns both of its outputs whatever its exit status.
    pub fn script_output(
        &self,
        node: &str,
        script: &str,
        deadline: Duration,
    ) -> uml_lab::Result<String> {
        let command = self.shell_command("-c", script).deadline(deadline);
        let output = self.node(node).run(command)?;
        Ok(output.stdout_text() + &output.stderr_text())
    }

    /// The command for a script, with the programs under test in `PATH`.
    pub fn shell_command(&self, options: &str, script: &str) -> Command {
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.programs.display());
        let command = Command::new("/bin/sh").args([options, script]);
        command.env("PATH", path).deadline(DEADLINE)
    }

    fn try_shell(&self, node: &str, script: &str) -> Result<String, String> {
        let command = self.shell_command("-exc", script);
        let output = self.node(node).run(command).unwrap();
        if output.status.success() {
            Ok(output.stdout_text())
        } else {
            Err(output.stdout_text() + &output.stderr_text())
        }
    }
}
