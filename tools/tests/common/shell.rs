//! Runs commands on the nodes as an operator types them.

use std::path::Path;
use std::time::{Duration, Instant};

use uml_lab::Command;

use crate::common::{Cluster, DEADLINE, FAILOVER};

pub(crate) const BOTH: [&str; 2] = ["node1", "node2"];

impl Cluster {
    /// Runs a script with the project's programs in `PATH`. Every command must succeed. Returns the output.
    #[track_caller]
    pub(crate) fn shell(&self, node: &str, script: &str) -> String {
        match self.try_shell(node, script) {
            Ok(output) => output,
            Err(trace) => panic!("{node}: {trace}"),
        }
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub(crate) fn eventually(&self, node: &str, script: &str) {
        let begun = Instant::now();
        while let Err(trace) = self.try_shell(node, script) {
            assert!(begun.elapsed() < DEADLINE, "{node}: {trace}");
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// Replaces the placement on both nodes.
    pub(crate) fn place(&self, placement: &str) {
        for node in BOTH {
            let file = "/etc/ha-failover/placement.toml";
            self.node(node).write_file(file, placement, 0o644).unwrap();
        }
    }

    fn try_shell(&self, node: &str, script: &str) -> Result<String, String> {
        let programs = Path::new(FAILOVER).parent().unwrap().display();
        let command = Command::new("/bin/sh")
            .args(["-exc", script])
            .env("PATH", format!("{programs}:/usr/sbin:/usr/bin:/sbin:/bin"))
            .deadline(DEADLINE);
        let output = self.node(node).run(command).unwrap();
        if output.status.success() {
            Ok(output.stdout_text())
        } else {
            Err(output.stdout_text() + &output.stderr_text())
        }
    }
}
