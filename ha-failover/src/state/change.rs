//! Reads `ha-admin`'s record of the configuration that was last applied on this node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::lock::Working;
use crate::base::files::read_json;
use crate::base::runtime;

/// The part of the record that shows a change under way.
#[derive(Deserialize)]
struct Progress {
    pending: bool,
    pending_by: Option<String>,
}

/// The part of the record that has DRBD's configuration. It may hold secrets.
#[derive(Deserialize)]
pub(crate) struct Applied {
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

fn read<T: DeserializeOwned>(state_dir: &Path) -> Option<T> {
    read_json(&state_dir.join(".config/applied.json")).ok()?
}

/// A command that still runs holds the configuration's lock.
fn is_running() -> bool {
    Working::on(&runtime::resolve("admin")).is_some()
}

/// The containers whose move out of `lxcpath` was interrupted, each with its destination.
pub(crate) fn interrupted_moves(lxcpath: &Path) -> BTreeMap<String, String> {
    let read = || ha_container::migration::outgoing(lxcpath);
    // The second reading leaves out a move that has ended since the first.
    match read().is_empty() || is_running() {
        true => BTreeMap::new(),
        false => read(),
    }
}

/// The command that was interrupted, such as `apply`.
pub(crate) fn interrupted(state_dir: &Path) -> Option<String> {
    if is_running() {
        return None;
    }
    let change: Progress = read(state_dir)?;
    (change.pending && !is_running()).then(|| change.pending_by.unwrap_or_else(|| "apply".into()))
}

/// The last applied generation, unless a later change was begun and not completed.
pub(crate) fn applied(state_dir: &Path) -> Option<Applied> {
    read(state_dir).filter(|applied: &Applied| !applied.pending)
}
