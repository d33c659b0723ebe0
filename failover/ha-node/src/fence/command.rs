//! A fencer that runs the placement's fence program.

use super::run::Invocation;
use ha_core::error::Result;
use ha_core::model::evidence::{Fencer, Power};
use ha_core::placement::Fence;
use ha_core::placement::FenceAction;

/// A fence agent that is a program: exit status 0 = on, 2 = off for `status`, 0 = done for `off`.
///
/// It runs in a session of its own, so that a ^C for this program does not reach it. After its
/// deadline it is killed with all processes that it started. The error contains the end of its
/// standard error, at most 2 KiB.
///
/// Concurrent identical calls share one run, because a node can have many resources and a fence
/// device allows few sessions.
///
/// Prefer [`fence::for_resource`](crate::fence::for_resource), which also cross-checks a reported
/// "off".
#[derive(Clone, Debug)]
pub struct CommandFencer {
    fence: Fence,
}

impl CommandFencer {
    /// Takes the placement's fence method; `None` when only an operator can attest.
    #[must_use]
    pub fn from_placement(fence: &Fence) -> Option<Self> {
        (*fence != Fence::Operator).then(|| CommandFencer {
            fence: fence.clone(),
        })
    }
}

impl Fencer for CommandFencer {
    fn status(&mut self, node: &str) -> Result<Power> {
        Invocation::new(&self.fence, FenceAction::Status, node)?.status()
    }

    fn off(&mut self, node: &str) -> Result<()> {
        Invocation::new(&self.fence, FenceAction::Off, node)?.off(node)
    }

    fn describe(&self) -> String {
        self.fence.off_command("{node}").unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::time::Duration;

    use super::*;
    use ha_core::model::evidence::FenceEvidence;

    fn agent(status: &str, off: &str) -> CommandFencer {
        agent_within(status, off, Duration::from_secs(20))
    }

    fn agent_within(status: &str, off: &str, deadline: Duration) -> CommandFencer {
        let sh = |script: &str| {
            ["/bin/sh", "-c", script, "{node}"]
                .map(str::to_owned)
                .to_vec()
        };
        CommandFencer {
            fence: Fence::Command {
                status: sh(status),
                off: sh(off),
                on: Vec::new(),
                deadline,
            },
        }
    }

    #[test]
    fn concurrent_status_queries_for_one_node_share_fence_agent_calls() {
        let dir = tempfile::tempdir().unwrap();
        let calls = dir.path().join("calls");
        let status = format!(
            "echo >>{}; sleep 1; [ $0 = alive ] || exit 2",
            calls.display()
        );
        std::thread::scope(|scope| {
            for _ in 0..10 {
                for (node, power) in [("alive", Power::On), ("lost", Power::Off)] {
                    let mut agent = agent(&status, "false");
                    scope.spawn(move || assert_eq!(agent.status(node).unwrap(), power));
                }
            }
        });
        assert!(std::fs::read(calls).unwrap().len() < 20);
    }

    #[test]
    fn fencing_yields_evidence_only_if_the_power_reads_back_as_off() {
        let dir = tempfile::tempdir().unwrap();
        let flag = dir.path().join("off");
        let status = format!("test -e {} && exit 2; exit 0", flag.display());
        let off = format!("echo $0 > {}", flag.display());
        let evidence = FenceEvidence::obtain(&mut agent(&status, &off), "node1").unwrap();
        assert!(!evidence.is_attested());
        assert!(evidence.to_string().starts_with("node1 was on, fenced by"));
        assert_eq!(std::fs::read_to_string(&flag).unwrap(), "node1\n");

        // An agent that reports success although the node stays on.
        let lie = FenceEvidence::obtain(&mut agent("exit 0", "exit 0"), "node1").unwrap_err();
        assert!(lie.to_string().contains("reads back as on"), "{lie}");
        // One that does not know the state.
        let shrug = FenceEvidence::obtain(&mut agent("exit 1", "exit 0"), "node1").unwrap_err();
        assert!(
            shrug.to_string().contains("unknown (exit status 1)"),
            "{shrug}"
        );
        // One that fails.
        assert!(FenceEvidence::obtain(&mut agent("exit 2", "exit 1"), "node1").is_err());
    }

    // Fault 49
    #[test]
    fn hanging_fence_agent_fails_at_the_deadline() {
        let mut slow = agent_within("exec sleep 600", "exit 0", Duration::from_millis(50));
        let error = FenceEvidence::obtain(&mut slow, "node1").unwrap_err();
        assert!(error.to_string().contains("no answer within"), "{error}");
    }

    #[test]
    fn fence_agent_failure_reports_exit_status_and_escaped_stderr() {
        let why = "printf 'login \\033[31mfailed\\n' >&2; exit 1";
        let expected = r"exit status 1; stderr: login \x1b[31mfailed";
        let off = FenceEvidence::obtain(&mut agent("exit 0", why), "node1").unwrap_err();
        assert!(off.to_string().contains(expected), "{off}");
        let status = FenceEvidence::obtain(&mut agent(why, "exit 0"), "node1").unwrap_err();
        assert!(status.to_string().contains(expected), "{status}");
    }
}
