//! Collects what explains a failure.

use super::nodes::Cluster;
use super::wait::DEADLINE;

/// The key makes the kernel list its blocked tasks, which may push all else out of its log.
const LOGS: &str = "tail -n 200 /run/agent.log /run/etcd.log 2>/dev/null
dmesg | tail -n 60; dmesg --clear; echo w >/proc/sysrq-trigger; dmesg";
const LOAD: &str = "cd /proc; cat loadavg meminfo [0-9]*/stat";

impl Cluster {
    /// The status, logs and load of each node that answers, and the load of the host.
    pub fn diagnosis(&self) -> String {
        let mut lines = Vec::new();
        let status = format!("'{}' status --here", self.program("failover").display());
        for node in self
            .lab
            .nodes()
            .iter()
            .filter(|it| it.is_running() && !it.is_hung())
        {
            let ask = |script: &str| {
                let output = self.script_output(node.name(), script, DEADLINE / 4);
                output.unwrap_or_else(|error| error.to_string())
            };
            let status = self.names.contains(&node.name()).then(|| ask(&status));
            let said = status.unwrap_or_default() + &ask(LOGS) + &load(&ask(LOAD));
            lines.extend(
                said.lines()
                    .map(|line| format!("{:<6} | {line}", node.name())),
            );
        }
        for name in ["loadavg", "pressure/cpu", "pressure/io", "pressure/memory"] {
            let text = std::fs::read_to_string(format!("/proc/{name}")).unwrap_or_default();
            lines.push(format!(
                "host   | {name} {}",
                text.trim().replace('\n', "; ")
            ));
        }
        lines.join("\n")
    }
}

/// One line out of `loadavg`, `meminfo` and the `stat` of all processes: with those that have used the processor most.
fn load(text: &str) -> String {
    let process = |line: &str| {
        let (name, rest) = line.split_once(" (")?.1.rsplit_once(") ")?;
        // proc_pid_stat(5) counts from 1, and the rest begins with the third field.
        let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<u64>().ok();
        Some((
            field(14)? + field(15)?,
            field(20)?,
            field(24)?,
            name.to_owned(),
        ))
    };
    let mut all: Vec<_> = text.lines().filter_map(process).collect();
    all.sort();
    let most = all.iter().rev().take(5);
    let most: Vec<_> = most
        .map(|(ticks, threads, pages, name)| {
            let (seconds, mib) = (ticks / 100, pages / 256);
            format!("{name} {seconds} s, {threads} threads, {mib} MiB")
        })
        .collect();
    let memory = ["MemAvailable:", "AnonPages:", "Shmem:", "SUnreclaim:"];
    let lines = text.lines();
    let memory = lines.filter(|line| memory.iter().any(|name| line.starts_with(name)));
    let memory: Vec<_> = memory.flat_map(str::split_whitespace).collect();
    format!(
        "load {}; {}; {}",
        text.lines().next().unwrap_or_default(),
        memory.join(" "),
        most.join("; ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_summary_lists_the_busiest_process_first() {
        let text = "\
0.50 0.40 0.30 1/70 99
MemTotal:         500000 kB
MemAvailable:      28000 kB
1 (init) S 0 1 1 0 -1 4194560 10 0 0 0 50 60 7 7 20 0 1 0 5 4096000 256 0
9 (a (b) c) R 1 9 9 0 -1 4194304 10 0 0 0 300 400 7 7 20 0 12 0 5 4096000 1024 0
12 (cut short) S 1 12
";
        assert_eq!(
            load(text),
            "load 0.50 0.40 0.30 1/70 99; MemAvailable: 28000 kB; a (b) c 7 s, 12 threads, 4 MiB; init 1 s, 1 threads, 1 MiB"
        );
    }
}
