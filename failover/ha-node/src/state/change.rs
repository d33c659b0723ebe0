//! Reads `ha-admin`'s record of the configuration that was last applied on this node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::state::lock;
use ha_core::error::Result;
use ha_core::files::read_mirrored;
use ha_core::finding::{Code, Finding, Severity};
use ha_core::remedy::{Subcommand as Run, advice};
use ha_core::runtime;
use ha_core::stored;

/// The fields of `applied.json` that show whether a configuration change is unfinished.
#[derive(Deserialize)]
struct ChangeProgress {
    pending: bool,
    pending_by: Option<String>,
}

/// The fields of `applied.json` that hold DRBD's configuration, which may contain secrets.
#[derive(Deserialize)]
pub(crate) struct AppliedConfig {
    pending: bool,
    pub(crate) files: DrbdFiles,
    pub(crate) generation: Generation,
}

#[derive(Deserialize)]
pub(crate) struct DrbdFiles {
    pub(crate) drbd_conf: PathBuf,
    /// The texts of drbd.conf and of the files that it includes.
    pub(crate) drbd: BTreeMap<PathBuf, String>,
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Generation {
    id: String,
}

fn read_applied<T: DeserializeOwned>(state_dir: &Path) -> Result<Option<T>> {
    let directory = state_dir.join(stored::CONFIGURATION_DIR);
    read_mirrored(&directory.join(stored::APPLIED.name))
}

/// The warning for an `applied.json` that is unreadable, like its copy.
#[must_use]
pub fn unreadable_applied_record(state_dir: &Path, node: &str) -> Option<Finding> {
    let error = read_applied::<AppliedConfig>(state_dir).err()?.chain();
    Some(Finding::new(
        Severity::Warning,
        Code::CannotBeRead,
        "the applied configuration",
        format!("{error}; drbd.conf is used even if it has an edit that was not applied"),
        advice!("run {}", Run::Apply.alone().on(node)),
    ))
}

/// Whether a command that changes the configuration is running, which shows in its holding the
/// configuration's lock.
pub(crate) fn is_admin_command_running() -> bool {
    lock::find_holder(&runtime::resolve(stored::ADMIN_LOCK.name)).is_some()
}

/// Returns the containers whose move out of `lxcpath` was interrupted, each with its destination.
pub(crate) fn interrupted_moves(lxcpath: &Path) -> BTreeMap<String, String> {
    let read_outgoing_moves = || ha_container::migration::outgoing(lxcpath);
    // The moves are read again after the lock was tested, so that a move that has completed in
    // between is not reported as interrupted.
    match read_outgoing_moves().is_empty() || is_admin_command_running() {
        true => BTreeMap::new(),
        false => read_outgoing_moves(),
    }
}

/// Returns the name of the command, such as `apply`, whose configuration change was interrupted.
pub(crate) fn interrupted_command(state_dir: &Path) -> Option<String> {
    if is_admin_command_running() {
        return None;
    }
    let change: ChangeProgress = read_applied(state_dir).ok()??;
    (change.pending && !is_admin_command_running())
        .then(|| change.pending_by.unwrap_or_else(|| "apply".into()))
}

/// Returns the configuration that was last applied, unless a later change was begun and not
/// completed.
pub(crate) fn last_applied_config(state_dir: &Path) -> Option<AppliedConfig> {
    read_applied(state_dir)
        .ok()?
        .filter(|applied: &AppliedConfig| !applied.pending)
}
