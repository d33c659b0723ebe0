//! Allows one check of a store at a time, and lets other processes cancel it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use bounded_read::Limit;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node_ops::holders::ProcessHolder;

use crate::node::Node;
use crate::node::Records;
use crate::node::step::Retry;
use crate::state::lock;
use crate::state::lock::Lock;
use ha_core::error::{ErrorKind, Result};
use ha_core::files::{make_dirs, write_json};
use ha_core::model::records::checks::CheckKind;
use ha_core::model::records::lock::Working;
use ha_core::runtime;
use ha_core::stored;

/// How long a cancelled check may take to release the store.
const PATIENCE: Duration = Duration::from_secs(10);

impl Node {
    pub(super) fn lock_checks(&self, kind: CheckKind) -> Result<Lock> {
        let dir = self.records.checks_dir();
        make_dirs(&dir)?;
        let mut retry = Retry::within(PATIENCE);
        let lock = loop {
            match Lock::take(&dir, &format!("{kind} {}", self.resource.name)) {
                // The thread of a killed scrub stays in the kernel, and keeps the lock.
                Err(e)
                    if e.kind() == ErrorKind::Locked
                        && self.records.running_check().is_none()
                        && retry.again(self) =>
                {
                    self.cancel_scrub()
                }
                result => break result?,
            }
        };
        let _ = self
            .records
            .tidy(|| fs::remove_file(self.records.cancel_request()));
        Ok(lock)
    }

    /// Ends a running check and any other scrub, and waits until the check has released the store.
    pub fn cancel_checks(&self) {
        self.records.request_cancel();
        self.cancel_scrub();
        let mut retry = Retry::within(PATIENCE);
        while self.records.running_check().is_some() && retry.again(self) {}
        // It may be suspended, as by Ctrl-Z.
        let pid = self
            .records
            .running_check()
            .and_then(|check| check.pid.parse().ok());
        if let Some(pid) = pid.map(Pid::from_raw).filter(|pid| *pid != Pid::this()) {
            let _ = self.records.tidy(|| kill(pid, Signal::SIGKILL));
        }
    }

    /// Whether [`Node::cancel_checks`] makes this process release the store.
    pub(in crate::node) fn is_check(&self, process: &ProcessHolder) -> bool {
        if process.comm == "btrfs" {
            let argv = bounded_read::read(format!("/proc/{}/cmdline", process.pid), Limit::KERNEL);
            return argv
                .is_ok_and(|argv| argv.split(|byte| *byte == 0).any(|word| word == b"scrub"));
        }
        self.records
            .running_check()
            .is_some_and(|check| check.pid == process.pid.to_string())
    }

    fn cancel_scrub(&self) {
        if self.ensure_mounted().is_ok()
            && let Ok(store) = File::open(&self.resource.mount)
        {
            let _ = self.records.tidy(|| super::scrub::cancel(&store));
        }
    }
}

impl Records {
    /// The process that runs a verify or scrub of the resource.
    pub fn running_check(&self) -> Option<Working> {
        lock::find_holder(&self.checks_dir())
    }

    pub(super) fn check_is_cancelled(&self) -> bool {
        self.cancel_request().exists()
    }

    /// Asks a running check to stop, without waiting.
    pub(in crate::node) fn request_cancel(&self) {
        if self.running_check().is_some() {
            // `cancel_checks` kills a check that does not get the request.
            let _ = write_json(&self.cancel_request(), &std::process::id());
        }
    }

    fn checks_dir(&self) -> PathBuf {
        runtime::resolve(stored::CHECK_LOCKS.name).join(&self.resource)
    }

    fn cancel_request(&self) -> PathBuf {
        self.checks_dir().join("cancel")
    }
}
