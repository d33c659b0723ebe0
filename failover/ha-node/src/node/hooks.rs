//! Runs the placement's hooks.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use node_ops::program::{self, Ended};

use super::Node;
use super::step::{Performed, failed};
use crate::node::Operation;
use ha_core::done::Done;
use ha_core::files::{make_dirs, read_json, write_json};
use ha_core::placement::HookCommand;
use ha_core::secret::Redactor;
use ha_core::stored;
use ha_core::{human, runtime};

const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Node {
    /// Why the last run of the `activate` hook failed.
    pub(super) fn hook_failure(&self) -> Option<String> {
        self.resource.hooks.activate.as_ref()?;
        read_json(&results().join(&self.resource.name)).ok()??
    }
}

impl Operation<'_> {
    pub(super) fn activate_hook(&self) -> Performed {
        // A rollback gets here even if it could not make this node active again.
        self.node.ensure_mounted()?;
        let result = self.run_hook("activate", self.resource.hooks.activate.as_ref());
        let failure = result.as_ref().err().map(|failure| &failure.message);
        // Only `status` depends on this record.
        let _ = make_dirs(&results())
            .and_then(|()| write_json(&results().join(&self.resource.name), &failure));
        result
    }

    pub(super) fn deactivate_hook(&self) -> Performed {
        self.run_hook("deactivate", self.resource.hooks.deactivate.as_ref())
    }

    fn run_hook(&self, key: &str, hook: Option<&HookCommand>) -> Performed {
        let Some(hook) = hook else {
            return Ok(Done::already());
        };
        let (begun, deadline) = (Instant::now(), self.resource.hooks.deadline);
        let left = || deadline.saturating_sub(begun.elapsed());
        let failure = |cause: String| {
            failed(format!(
                "the {key} hook {} on {} {cause}",
                hook.program(),
                self.node.name
            ))
            .remedy("check [resource.hooks] in the placement, and run the program manually")
        };
        let mut attempt = 1;
        loop {
            let ran = self.change("ran", || {
                program::run(&mut self.hook_command(key, hook), left())
            })?;
            let ran = ran.map_err(|e| failure(format!("cannot be run: {e}")))?;
            let mut cause = match ran.ended {
                Ended::Status(status) if status.success() => return Ok(Done::now()),
                Ended::Status(status) => format!("failed ({status})"),
                _ => format!("was killed after {}", human::duration(deadline)),
            };
            if attempt == ATTEMPTS || left() <= 2 * RETRY_PAUSE {
                if !ran.said.is_empty() {
                    cause += &format!(
                        ": {}",
                        Redactor::for_command(&hook.expose()).redact(&ran.said)
                    );
                }
                return Err(failure(cause));
            }
            attempt += 1;
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn hook_command(&self, key: &str, hook: &HookCommand) -> Command {
        let arguments = hook.expose().into_iter().skip(1);
        let epoch = self.records.state.ledger().map_or(0, |ledger| ledger.epoch);
        let mut command = Command::new(hook.program());
        command
            .args(arguments.map(|argument| argument.replace("{node}", &self.node.name)))
            .current_dir("/")
            .env("FAILOVER_HOOK", key)
            .env("FAILOVER_RESOURCE", &self.resource.name)
            .env("FAILOVER_NODE", &self.node.name)
            .env("FAILOVER_EPOCH", epoch.to_string());
        command
    }
}

fn results() -> PathBuf {
    runtime::resolve(stored::HOOKS.name)
}
