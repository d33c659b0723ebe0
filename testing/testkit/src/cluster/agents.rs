//! Runs `failover-agent` and etcd on the nodes.

use std::fmt::Display;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::config::BOTH;
use super::nodes::{Cluster, address};
use super::wait::{DEADLINE, poll};

/// The path of the watchdog device on every node.
pub const WATCHDOG: &str = "/dev/failover-watchdog";

/// A stand-in for `systemctl` that reports a stop job, rather than a restart, for the agent.
pub const SYSTEMCTL_STOPPING_AGENT: &str =
    "#!/bin/sh\n[ $1 != list-jobs ] || echo 7 failover-agent.service stop running\n";

/// The script that starts a node's member of an etcd cluster. `members` are names and addresses.
pub fn etcd_script(node: &str, members: &[(&str, impl Display)], options: &str) -> String {
    let (_, own) = members.iter().find(|(name, _)| *name == node).unwrap();
    let peers = members
        .iter()
        .map(|(name, address)| format!("{name}=http://{address}:2380"));
    let (own, peers) = (format!("http://{own}"), Vec::from_iter(peers).join(","));
    // The timer slack keeps Go's scheduler from spinning in a user-mode kernel.
    format!(
        "echo 20000000 >/proc/$$/timerslack_ns; setsid /usr/bin/etcd --name={node} --data-dir=/var/lib/etcd/data \
         --listen-client-urls={own}:2379 --advertise-client-urls={own}:2379 --listen-peer-urls={own}:2380 \
         --initial-advertise-peer-urls={own}:2380 --initial-cluster={peers} {options} --logger=zap --log-level=warn \
         >>/run/etcd.log 2>&1 </dev/null &"
    )
}

impl Cluster {
    /// Starts an etcd cluster with a member on each of these nodes. Clients connect to port 2379.
    pub fn start_etcd(&self, members: &[&str]) {
        members
            .iter()
            .for_each(|node| self.start_etcd_member(node, members));
    }

    /// Starts one member of that cluster, for example after a reboot.
    pub fn start_etcd_member(&self, node: &str, members: &[&str]) {
        let members = Vec::from_iter(members.iter().map(|name| (*name, address(name))));
        // Members on a busy host miss the default heartbeats.
        let timeouts = if members.len() > 1 {
            "--heartbeat-interval=300 --election-timeout=3000"
        } else {
            ""
        };
        self.shell(node, &etcd_script(node, &members, timeouts));
    }

    /// Loads the software watchdog as [`WATCHDOG`].
    pub fn load_watchdog(&self, node: &str) {
        self.try_load_watchdog(node).unwrap();
    }

    /// Like [`load_watchdog`](Self::load_watchdog), for a node that its peer may fence meanwhile.
    pub fn try_load_watchdog(&self, node: &str) -> uml_lab::Result<()> {
        self.node(node).load_module("softdog", ["nowayout=0"])?;
        let link = format!("ln -sf /dev/$(ls /sys/class/watchdog) {WATCHDOG}");
        self.run_script(node, &link).map(drop)
    }

    /// Starts the agent, which logs to `/run/agent.log`.
    pub fn start_agent(&self, node: &str) {
        self.start_agent_with(node, "");
    }

    /// Starts the agent with options.
    pub fn start_agent_with(&self, node: &str, options: &str) {
        let command = format!("'{}' {options}", self.program("failover-agent").display());
        self.background(node, &command, "/run/agent.log");
    }

    /// Sends the agent a signal. After `KILL`, waits for its exit.
    pub fn kill_agent(&self, node: &str, signal: &str) {
        let pid = "$(/bin/busybox pidof failover-agent)";
        self.try_sh(node, &format!("kill -{signal} {pid}"));
        // Its lock keeps the next one away until its last thread has ended.
        if signal == "KILL" {
            self.await_agent_exit(node);
        }
    }

    /// Terminates the agent as `systemctl restart` does.
    pub fn end_agent(&self, node: &str) {
        self.kill_agent(node, "TERM");
        self.await_agent_exit(node);
    }

    /// Runs `failover-agent`; returns its exit status and both outputs.
    pub fn agent(&self, node: &str, arguments: &[&str]) -> (Option<i32>, String) {
        let command = self
            .command("failover-agent", arguments)
            .deadline(DEADLINE * 3);
        let output = self.node(node).run(command).unwrap();
        (
            output.status.code(),
            output.stdout_text() + &output.stderr_text(),
        )
    }

    /// The agent's status of the first resource; null if it does not answer.
    pub fn agent_status(&self, node: &str) -> Value {
        let (_, text) = self.agent(node, &["status"]);
        serde_json::from_str::<Value>(&text).map_or(Value::Null, |all| all[0].clone())
    }

    /// Terminates the agent as `systemctl stop` does.
    pub fn stop_agent(&self, node: &str) {
        self.put(node, "/usr/bin/systemctl", SYSTEMCTL_STOPPING_AGENT);
        self.end_agent(node);
    }

    /// Waits until no agent runs on the node.
    #[track_caller]
    pub fn await_agent_exit(&self, node: &str) {
        poll(2 * DEADLINE, || {
            let pids = self.try_sh(node, "pidof failover-agent");
            pids.is_empty()
                .then_some(())
                .ok_or_else(|| format!("{node}: the agent still runs"))
        });
    }

    /// Waits until the agent's status meets a condition, and returns how long that took.
    #[track_caller]
    pub fn await_agent(&self, what: &str, node: &str, wanted: impl Fn(&Value) -> bool) -> Duration {
        let begun = Instant::now();
        poll(2 * DEADLINE, || {
            let status = self.agent_status(node);
            wanted(&status)
                .then_some(())
                .ok_or_else(|| format!("{node}: waiting for {what}: {status:#}"))
        });
        eprintln!("{what}: {:.1?}", begun.elapsed());
        begun.elapsed()
    }

    /// Waits until the agent reports this `state`.
    #[track_caller]
    pub fn await_agent_state(&self, node: &str, state: &str) {
        self.await_agent(state, node, |status| status["state"] == state);
    }

    /// Waits until the node's agent has recorded it as active and has finished starting the containers.
    #[track_caller]
    pub fn await_active(&self, node: &str) {
        self.await_agent("active", node, |status| {
            status["served_by"] == node && status["state"] == "active"
        });
    }

    /// Waits until both agents know that `active` runs the service and that both replicas are up to date and
    /// confirmed. The standby may be at its failover limit.
    #[track_caller]
    pub fn await_protected(&self, active: &str) {
        for node in BOTH {
            self.await_agent("protected", node, |status| {
                let is_at_limit = status["obstacle"]["why"]
                    .as_str()
                    .map(|why| why.contains("failover limit"));
                status["served_by"] == active
                    && status["current"] == json!(BOTH)
                    && is_at_limit.unwrap_or(true)
            });
        }
    }

    /// Waits until a field of the agent's status contains a text.
    #[track_caller]
    pub fn await_agent_text(&self, node: &str, key: &str, words: &str) {
        self.await_agent(words, node, |shown| {
            shown[key].as_str().is_some_and(|text| text.contains(words))
        });
    }
}
