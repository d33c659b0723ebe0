//! Tells the supervisor which of the host's links each store's containers use, with one thread for all stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use ha_failover::preflight;

use super::catalog::Catalog;
use super::exits::Exits;
use crate::error::Result;
use crate::host::Input;
use crate::runtime::{Notify, spawn};

const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Eq)]
enum Links {
    /// Those of the containers that run here.
    InUse(BTreeSet<String>),
    /// Those that the active node has last sent over ssh.
    Published(BTreeSet<String>),
}

/// Starts the thread, which works on the last catalog that was sent to it.
pub(super) fn follow(exits: Arc<Exits>, notify: Notify) -> Result<Sender<Arc<Catalog>>> {
    let (sender, catalogs) = mpsc::channel();
    spawn("ha-links", move || {
        let (mut catalog, mut reported) = (Arc::<Catalog>::default(), BTreeMap::new());
        loop {
            match catalogs.recv_timeout(INTERVAL) {
                Ok(new) => (catalog, reported) = (new, BTreeMap::new()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            for (name, entry) in catalog.iter() {
                let links = exits.links(&entry.resource).map_or_else(
                    || Links::Published(preflight::required_links(&entry.cluster, &entry.resource)),
                    Links::InUse,
                );
                let is_news = match (reported.insert(name.clone(), links.clone()), &links) {
                    // What the containers used until they stopped here is newer than what was published.
                    (Some(Links::InUse(_)), Links::Published(_)) => false,
                    (before, _) => before.as_ref() != Some(&links),
                };
                let (Links::InUse(links) | Links::Published(links)) = links;
                if is_news {
                    notify(Input::Links(name.clone(), links));
                }
            }
        }
    })?;
    Ok(sender)
}
