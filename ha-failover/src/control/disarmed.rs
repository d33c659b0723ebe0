//! What `failover disarm` and `failover arm` said last: whether `failover-agent` decides on this node.
//!
//! With etcd the agents read it there. Where DRBD's quorum decides there is no such place: each node stores it beside its
//! ledgers, and the nodes tell each other, when it is said and when a node is back. It survives reboots. No data depends
//! on it: DRBD lets only one part of the cluster write, whoever decides.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::base::error::{Error, ErrorKind, Result};
use crate::base::files::{make_dirs, read_json, write_json};
use crate::control::cluster::Cluster;
use crate::control::peer::{Ask, Session, Ssh};
use crate::placement::Resource;

const FILE: &str = "disarmed.json";

/// Within this time another node has answered.
const ANSWER: Duration = Duration::from_secs(20);

/// The record that people have switched the decisions off for a while, and how far.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Disarmed {
    /// What is still done meanwhile.
    pub mode: Mode,
    /// Who wants it, and why.
    pub reason: String,
    /// The node where that was said.
    pub on: String,
    /// When, by the clock of that node.
    pub since: String,
}

/// What is still done while the agents are disarmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// People decide: the agents do nothing.
    Ignore,
    /// What serves goes on. Nothing is taken over, moved or restarted, and people change nothing either.
    Freeze,
}

impl Disarmed {
    /// A record of this moment.
    #[must_use]
    pub fn new(mode: Mode, reason: &str, on: &str) -> Self {
        Disarmed {
            mode,
            reason: reason.to_owned(),
            on: on.to_owned(),
            since: crate::base::clock::wall_clock(),
        }
    }

    /// Something that cannot be read, e.g. of a later version: the careful meaning.
    #[must_use]
    pub fn unclear() -> Self {
        Disarmed {
            mode: Mode::Freeze,
            reason: "this version cannot read by whom and why".to_owned(),
            on: String::new(),
            since: "an unknown time".to_owned(),
        }
    }

    /// In a line.
    #[must_use]
    pub fn line(&self) -> String {
        let what = match self.mode {
            Mode::Freeze => "disarmed (freeze)",
            Mode::Ignore => "disarmed (ignore), people decide",
        };
        format!("{what} since {}: {}", self.since, self.reason)
    }
}

/// What was said last. Of two of them the greater one is newer. If two people said something at the same time on nodes that
/// did not reach each other, the more careful one holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Said {
    /// One more than that of everything that was known when it was said.
    number: u64,
    disarmed: Option<Disarmed>,
}

impl Said {
    fn read(state_dir: &Path) -> Result<Self> {
        Ok(read_json(&state_dir.join(FILE))?.unwrap_or_default())
    }

    /// Stores it if it is newer than what is stored, and returns what holds from now on.
    pub(crate) fn heard(self, state_dir: &Path) -> Result<Self> {
        let before = Self::read(state_dir)?;
        if self <= before {
            return Ok(before);
        }
        make_dirs(state_dir)?;
        write_json(&state_dir.join(FILE), &self)?;
        Ok(self)
    }
}

impl Disarmed {
    /// What holds on this node where DRBD's quorum decides.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when its file cannot be read.
    pub fn read(state_dir: &Path) -> Result<Option<Self>> {
        Ok(Said::read(state_dir)?.disarmed)
    }
}

/// The nodes that could serve a resource about which DRBD's quorum decides, each with such a resource; without this one.
fn others(cluster: &Cluster) -> BTreeMap<&str, &Resource> {
    let resources = cluster.placement().resources.iter();
    let nodes = resources
        .filter(|r| r.by_quorum())
        .flat_map(|r| r.others(cluster.name()).into_iter().map(move |n| (n, r)));
    nodes.collect()
}

/// Tells one node what this one knows, and takes in what that one knows, if it is newer. Blocks for at most 40 s.
///
/// # Errors
///
/// [`ErrorKind::Peer`] when it does not answer, or has no `ssh` in the placement; [`ErrorKind::State`].
pub fn agree(cluster: &Cluster, resource: &Resource, node: &str) -> Result<()> {
    let state_dir = &cluster.placement().local.state_dir;
    if resource.nodes.get(node).is_none_or(|n| n.ssh.is_none()) {
        let text = format!("{node}: the placement has no `ssh` for it");
        return Err(Error::new(ErrorKind::Peer, text).remedy("run the same command there"));
    }
    let said = Said::read(state_dir)?;
    let mut session = Session::open(&Ssh::to(resource, node))?;
    let told = session.settle(&Ask::Disarmed { said }, ANSWER)?;
    let theirs = told.into_iter().next().unwrap_or_default();
    let theirs: Said = serde_json::from_value(theirs["said"].clone()).map_err(|e| {
        Error::new(
            ErrorKind::Peer,
            format!("{node}: its answer is not understood"),
        )
        .caused_by(e)
    })?;
    theirs.heard(state_dir).map(drop)
}

/// The other side of [`agree`].
pub(crate) fn answer(cluster: &Cluster, said: Said) -> Result<serde_json::Value> {
    let said = said.heard(&cluster.placement().local.state_dir)?;
    Ok(json!({"event": "disarmed", "said": said}))
}

/// Disarms the agents of all resources about which DRBD's quorum decides, or arms them again.
///
/// # Errors
///
/// [`ErrorKind::Peer`] when a node could not be told: it holds on all others then. [`ErrorKind::State`].
pub(crate) fn say(cluster: &Cluster, disarmed: Option<Disarmed>) -> Result<()> {
    let state_dir = &cluster.placement().local.state_dir;
    let others = others(cluster);
    // If another node knew something newer, that is answered, and this is said again after it.
    for _ in 0..3 {
        let number = Said::read(state_dir)?.number.saturating_add(1);
        let disarmed = disarmed.clone();
        let said = Said { number, disarmed }.heard(state_dir)?;
        let told = std::thread::scope(|scope| {
            let tells = others.iter().map(|(node, resource)| {
                let tell = move || agree(cluster, resource, node);
                (*node, scope.spawn(tell))
            });
            let tells: Vec<_> = tells.collect();
            let told = tells.into_iter().map(|(node, tell)| {
                let ended = tell.join();
                let ended = ended.unwrap_or_else(|_| Err(Error::new(ErrorKind::Peer, "not asked")));
                (node, ended)
            });
            told.collect::<Vec<_>>()
        });
        if Said::read(state_dir)? != said {
            continue;
        }
        let missed = told
            .into_iter()
            .filter_map(|(node, told)| Some((node, told.err()?)));
        let missed: Vec<_> = missed.collect();
        let Some((first, _)) = missed.first() else {
            return Ok(());
        };
        let why: Vec<_> = missed.iter().map(|(_, e)| e.chain()).collect();
        let text = format!("it holds on all nodes but these: {}", why.join("; "));
        return Err(Error::new(ErrorKind::Peer, text).remedy(format!(
            "if {first} is off, it hears of it when it is back. If it runs, run the same command there"
        )));
    }
    let text = "others say something else at the same time: look at `failover status`";
    Err(Error::new(ErrorKind::Peer, text))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn said(number: u64, mode: Option<Mode>) -> Said {
        let disarmed = mode.map(|mode| Disarmed::new(mode, "Ann: a new switch", "node1"));
        Said { number, disarmed }
    }

    #[test]
    fn what_was_said_last_holds() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        assert_eq!(Disarmed::read(&state).unwrap(), None);
        let first = said(1, Some(Mode::Ignore));
        assert_eq!(first.clone().heard(&state).unwrap(), first);
        // Older, and the same again.
        assert_eq!(said(0, None).heard(&state).unwrap(), first);
        assert_eq!(first.clone().heard(&state).unwrap(), first);
        assert_eq!(Disarmed::read(&state).unwrap(), first.disarmed);
        let armed = said(2, None);
        assert_eq!(armed.clone().heard(&state).unwrap(), armed);
        assert_eq!(Disarmed::read(&state).unwrap(), None);
    }

    #[test]
    fn of_two_at_the_same_time_the_careful_one_holds() {
        let [armed, ignore, freeze] =
            [None, Some(Mode::Ignore), Some(Mode::Freeze)].map(|m| said(3, m));
        assert!(armed < ignore && ignore < freeze && freeze < said(4, None));
    }
}
