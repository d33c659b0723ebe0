//! The backups on a remote host that runs `backup`. The other end is [`serve`](crate::serve).

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};

use bounded_read::Limit;
use btrfs_ops::{SendOptions, Subvolume};
use serde::de::DeserializeOwned;

use crate::catalogue::Entry;
use crate::error::{At, Result};
use crate::remote::{Remote, SERVE};
use crate::serve::GREETING;
use crate::session::{Server, Session, SharedSession};

type Listing = Option<BTreeMap<String, Vec<Entry>>>;

/// Clones share one session. The listing is read only once, so an operation takes a [fresh](Self::fresh) clone.
#[derive(Clone)]
pub(crate) struct BackupHost {
    pub(crate) remote: Remote,
    dir: PathBuf,
    session: SharedSession,
    listing: OnceLock<Listing>,
    /// Whether a session also lists and receives. Up to release 0.2.3, each of those is a command of its own.
    serves_all: Arc<OnceLock<bool>>,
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
            serves_all: Arc::default(),
        }
    }

    pub(crate) fn fresh(&self) -> Self {
        Self {
            listing: OnceLock::new(),
            ..self.clone()
        }
    }

    fn serves_all(&self) -> Result<bool> {
        if let Some(known) = self.serves_all.get() {
            return Ok(*known);
        }
        let greets = match self.with(|session| Ok(session.greeting().ends_with(GREETING))) {
            Err(error) if error.is_stall() => return Err(error),
            // The separate commands report a host that cannot be reached.
            greets => greets.unwrap_or(false),
        };
        Ok(*self.serves_all.get_or_init(|| greets))
    }

    /// Asks for a JSON document; `None` if the directory does not exist.
    fn query<T: DeserializeOwned>(&self, verb: &str, path: &str) -> Result<Option<T>> {
        self.with(|session| {
            session.request(verb, 0, path)?;
            session.data(|data| {
                let text = bounded_read::read_from(data, Limit::OUTPUT).at(&self.dir)?;
                serde_json::from_slice(&text).at(&self.dir)
            })
        })
    }

    /// As `Target::entries_named`.
    pub(crate) fn entries(&self, container: &str, prefix: &str) -> Result<Option<Vec<Entry>>> {
        if self.serves_all()? {
            return self.query("entries", &format!("{container}/{prefix}"));
        }
        let listing = self.remote.list(&self.dir)?;
        Ok(listing.map(|mut all| all.remove(container).unwrap_or_default()))
    }

    /// Sends one subvolume, and returns the size of its stream.
    pub(crate) fn store(
        &self,
        (container, name): (&str, &str),
        config: &[u8],
        snapshot: &Subvolume,
        options: &SendOptions,
    ) -> Result<u64> {
        if !self.serves_all()? {
            let into = self.dir.join(container);
            return self.remote.send(&into, name, config, snapshot, options);
        }
        let stream = snapshot.send(options)?;
        self.with(|session| {
            let length = config.len() as u64;
            session.request("receive", length, &format!("{container}/{name}"))?;
            let sent = session.write_pieces(config.chain(stream))?;
            session.output()?;
            Ok(sent - length)
        })
    }

    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Session) -> Result<T>) -> Result<T> {
        self.session.with(self, work)
    }

    /// `None` if the directory does not exist.
    pub(crate) fn listing(&self) -> Result<&Listing> {
        if let Some(listing) = self.listing.get() {
            return Ok(listing);
        }
        let listing = match self.serves_all()? {
            true => self.query("list", "all/")?,
            false => self.remote.list(&self.dir)?,
        };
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
