//! What the planner of a move between stores and the program that copies the container have in common.

use std::collections::BTreeMap;
use std::path::Path;

use bounded_read::Limit;
use confined_fs::Dir;
use serde::{Deserialize, Serialize};

/// With the container's name, this is the directory of its move in the source's lxcpath.
pub const OUTGOING: &str = ".moving-out.";
/// The same at the destination.
pub const INCOMING: &str = ".moving-in.";
/// The file in that directory that has the [`Progress`].
pub const RECORD: &str = "move.json";

/// The containers that have begun to move out of `lxcpath`, each with its destination, or with the
/// placeholder `STORE` if its record is unreadable.
#[must_use]
pub fn outgoing(lxcpath: &Path) -> BTreeMap<String, String> {
    let Ok(lxcpath) = Dir::open(lxcpath) else {
        return BTreeMap::new();
    };
    let names = lxcpath.names().unwrap_or_default().into_iter();
    let moves = names.filter_map(|name| {
        let container = name.to_str()?.strip_prefix(OUTGOING)?.to_owned();
        let to = recorded(&lxcpath, &container)?.map_or("STORE".into(), |it| it.to);
        Some((container, to))
    });
    moves.collect()
}

/// The destination of a container whose original in `lxcpath` is [retired](Stage::Retired).
#[must_use]
pub fn retired_to(lxcpath: &Path, container: &str) -> Option<String> {
    let progress = recorded(&Dir::open(lxcpath).ok()?, container)?.ok()?;
    (progress.stage == Stage::Retired).then_some(progress.to)
}

fn recorded(lxcpath: &Dir, container: &str) -> Option<serde_json::Result<Progress>> {
    let record = lxcpath.inode(format!("{OUTGOING}{container}/{RECORD}"));
    let text = record.ok()?.read(Limit::STATE.bytes()).ok().flatten();
    Some(serde_json::from_slice(&text.unwrap_or_default()))
}

/// What one transfer copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    /// The data of the other two scopes, while the container runs. The destination only keeps it as their base.
    Advance,
    /// The directory of the stopped container. The destination assembles it under a hidden name.
    Container,
    /// The container's snapshots, including those for backups. The destination puts them in their places.
    History,
}

/// How far a move has come, as the source store records it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The store has neither the container nor a move that has passed it on.
    #[default]
    Absent,
    /// The original is the container that may run. Any copy is disposable.
    AtSource,
    /// The original can no longer start, and the destination has a complete copy.
    Retired,
    /// The destination also has the snapshots, so the original may be deleted.
    Delivered,
}

/// The state of a move in its source store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// How far the move has come.
    pub stage: Stage,
    /// The store to which the container goes.
    pub to: String,
    /// Whether the container was stopped only for the move.
    pub should_run: bool,
    /// Whether its stop marker tells the move's stop from a later one by an operator.
    pub marks_its_stop: bool,
}

/// A reason why a container cannot move.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Obstacle {
    /// What is in the way.
    pub problem: String,
    /// What the operator can do about it.
    pub remedy: String,
}
