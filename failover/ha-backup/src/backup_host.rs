//! Reads the backups on a remote host that runs `backup`. The other end is [`serve`](crate::serve).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::catalogue::Entry;
use crate::error::Result;
use crate::remote::{Remote, SERVE};
use crate::session::{Server, Session, SharedSession};

type Listing = Option<BTreeMap<String, Vec<Entry>>>;

/// It lists the host only once, so it must not outlive an operation.
#[derive(Clone)]
pub(crate) struct BackupHost {
    remote: Remote,
    dir: PathBuf,
    session: SharedSession,
    listing: OnceLock<Listing>,
}

impl Server for BackupHost {
    const VERB: &'static str = SERVE;

    fn remote(&self) -> &Remote {
        &self.remote
    }

    fn command(&self) -> Command {
        self.remote
            .command(&[Self::VERB, "--from"], &[self.dir.as_ref()])
    }

    fn preamble(&self, token: &str) -> Vec<u8> {
        format!("{token}\n").into_bytes()
    }
}

impl BackupHost {
    pub(crate) fn new(remote: Remote, dir: &Path) -> Self {
        Self {
            remote,
            dir: dir.to_owned(),
            session: SharedSession::default(),
            listing: OnceLock::new(),
        }
    }

    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Session) -> Result<T>) -> Result<T> {
        self.session.with(self, work)
    }

    /// `None` if the directory does not exist.
    pub(crate) fn listing(&self) -> Result<&Listing> {
        if let Some(listing) = self.listing.get() {
            return Ok(listing);
        }
        let listing = self.remote.list(&self.dir)?;
        Ok(self.listing.get_or_init(|| listing))
    }

    /// Has the host record something about a snapshot.
    pub(crate) fn tell(&self, verb: &str, container: &str, snapshot: &str) -> Result<()> {
        self.with(|session| {
            session.request(verb, 0, &format!("{container}/{snapshot}"))?;
            session.output().map(drop)
        })
    }
}

impl std::fmt::Debug for BackupHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.remote.fmt(f)
    }
}
