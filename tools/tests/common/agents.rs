//! Starts, asks and ends `failover-agent` on the nodes, whatever its engine.
#![allow(dead_code, reason = "each file uses its part")]

use std::time::{Duration, Instant};

use serde_json::Value;
use uml_lab::Command;

use crate::common::{Cluster, DEADLINE};

pub(crate) const AGENT: &str = env!("CARGO_BIN_EXE_failover-agent");

impl Cluster {
    /// Runs a script there, which may fail, and gives what it prints.
    pub(crate) fn try_sh(&self, node: &str, script: &str) -> String {
        let command = Command::new("/bin/busybox").args(["sh", "-c", script]);
        let output = self.node(node).run(command.deadline(DEADLINE)).unwrap();
        output.stdout_text()
    }

    /// Starts a program that outlives the test's interest in it.
    pub(crate) fn background(&self, node: &str, command: &str, log: &str) {
        let script = format!("/bin/busybox setsid {command} >>{log} 2>&1 </dev/null &");
        self.try_sh(node, &script);
    }

    pub(crate) fn start_agent(&self, node: &str) {
        self.start_agent_with(node, "");
    }

    pub(crate) fn start_agent_with(&self, node: &str, options: &str) {
        self.background(node, &format!("{AGENT} {options}"), "/run/agent.log");
    }

    /// Sends an agent a signal. After `KILL` it has ended.
    pub(crate) fn kill_agent(&self, node: &str, signal: &str) {
        let pid = "$(/bin/busybox pidof failover-agent)";
        self.try_sh(node, &format!("kill -{signal} {pid}"));
        // Its lock keeps the next one away until its last thread has ended.
        if signal == "KILL" {
            self.until_agent_ended(node);
        }
    }

    /// Ends an agent as for a restart.
    pub(crate) fn end_agent(&self, node: &str) {
        self.kill_agent(node, "TERM");
        self.until_agent_ended(node);
    }

    /// Waits until no agent runs there.
    pub(crate) fn until_agent_ended(&self, node: &str) {
        let begun = Instant::now();
        while !self
            .try_sh(node, "/bin/busybox pidof failover-agent")
            .is_empty()
        {
            assert!(begun.elapsed() < 2 * DEADLINE, "{node}: the agent goes on");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Runs the agent's program with arguments: its exit status, and all that it prints.
    pub(crate) fn agent(&self, node: &str, arguments: &[&str]) -> (Option<i32>, String) {
        let command = Command::new(AGENT).args(arguments).deadline(DEADLINE * 3);
        let output = self.node(node).run(command).unwrap();
        (
            output.status.code(),
            output.stdout_text() + &output.stderr_text(),
        )
    }

    /// What the agent shows of the first resource.
    pub(crate) fn shown(&self, node: &str) -> Value {
        let (_, text) = self.agent(node, &["status"]);
        serde_json::from_str::<Value>(&text).map_or(Value::Null, |all| all[0].clone())
    }

    pub(crate) fn until(
        &self,
        what: &str,
        node: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Duration {
        let begun = Instant::now();
        loop {
            let shown = self.shown(node);
            if wanted(&shown) {
                eprintln!("{what}: {:.1} s", begun.elapsed().as_secs_f32());
                return begun.elapsed();
            }
            assert!(
                begun.elapsed() < 2 * DEADLINE,
                "{node}: {what}: not so: {shown:#}"
            );
            std::thread::sleep(Duration::from_millis(400));
        }
    }

    /// Waits until a part of what the agent shows has these words.
    pub(crate) fn until_it_says(&self, node: &str, key: &str, words: &str) {
        self.until(words, node, |shown| {
            shown[key].as_str().is_some_and(|text| text.contains(words))
        });
    }

    /// Prints what the agents and the kernels have said, if the test is failing.
    pub(crate) fn tell_of_agents(&self) {
        for name in ["node1", "node2", "node3"]
            .iter()
            .filter(|_| std::thread::panicking())
        {
            let script =
                "/bin/busybox cat /run/agent.log; /bin/busybox dmesg | /bin/busybox tail -n 60";
            let command = Command::new("/bin/busybox").args(["sh", "-c", script]);
            if let Ok(output) = self.node(name).run(command.deadline(DEADLINE / 4)) {
                eprintln!("{name}: {}", output.stdout_text());
            }
        }
    }
}
