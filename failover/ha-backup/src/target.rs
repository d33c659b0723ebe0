//! Destinations of backups.

use std::fmt;
use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::retention::Schedule;
use btrfs_ops::stream::verify;
use btrfs_ops::{ReceiveOptions, SendOptions, Subvolume, receive};
use node_ops::files::Replacement;
use node_ops::shown;
use serde::{Deserialize, Serialize};

use crate::availability;
use crate::backup_host::BackupHost;
use crate::catalogue::{Entry, entries_named};
use crate::error::{At, Context, Result};
use crate::file_host::{Cache, FileHost};
use crate::full_every::FullEvery;
use crate::layout::{
    CONFIG, STREAM, create_container_dir, require_btrfs, stream_path, with_config,
};
use crate::remote::Remote;
use crate::repository::{Location, Repository};

/// The destination of a send. [`Backups`](crate::Backups) restores from it.
#[derive(Clone, Debug)]
pub struct Target {
    pub(crate) dir: PathBuf,
    transport: Transport,
    pub(crate) retention: Option<Schedule>,
    pub(crate) is_new: bool,
}

/// Identifies a target across runs and nodes. This is a stored format.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TargetId {
    /// The same local path is a different target on each node of a cluster.
    host: String,
    dir: String,
}

#[derive(Clone, Debug)]
enum Transport {
    Btrfs,
    Files(FullEvery),
    Remote(BackupHost),
    RemoteFiles(FileHost, FullEvery),
}

impl Target {
    /// Stores subvolumes in a local Btrfs directory.
    #[must_use]
    pub fn btrfs(dir: impl Into<PathBuf>) -> Self {
        Self::new(dir.into(), Transport::Btrfs)
    }

    /// Stores stream files on any file system. Each file is verified before it gets its name.
    #[must_use]
    pub fn files(dir: impl Into<PathBuf>) -> Self {
        Self::new(dir.into(), Transport::Files(FullEvery::default()))
    }

    /// Stores subvolumes on another host. `command` must run the `backup` program there.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if `command` is empty.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::Target;
    ///
    /// let target = Target::remote(["ssh", "backup-host", "backup"], "/backup/store1")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn remote(
        command: impl IntoIterator<Item = impl Into<String>>,
        dir: impl Into<PathBuf>,
    ) -> Result<Self> {
        let remote = Remote::new(command.into_iter().map(Into::into).collect())?;
        let dir = dir.into();
        let transport = Transport::Remote(BackupHost::new(remote, &dir));
        Ok(Self::new(dir, transport))
    }

    /// Stores stream files on another host, which needs only a POSIX shell and basic tools.
    ///
    /// `command` must run its arguments there, as `ssh HOST` does. One connection serves all
    /// requests; it is closed when the target and its clones are dropped. Each file gets its name
    /// only after its checksum on the host has been compared.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if `command` is empty.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::Target;
    ///
    /// let target = Target::remote_files(["ssh", "nas"], "/backup/store1")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn remote_files(
        command: impl IntoIterator<Item = impl Into<String>>,
        dir: impl Into<PathBuf>,
    ) -> Result<Self> {
        let remote = Remote::new(command.into_iter().map(Into::into).collect())?;
        let dir = dir.into();
        let transport = Transport::RemoteFiles(FileHost::new(remote, &dir), FullEvery::default());
        Ok(Self::new(dir, transport))
    }

    fn new(dir: PathBuf, transport: Transport) -> Self {
        Self {
            dir,
            transport,
            retention: None,
            is_new: false,
        }
    }

    /// Sets how often stream files start a new chain; monthly by default. Other targets have no chains.
    #[must_use]
    pub fn full_every(mut self, period: FullEvery) -> Self {
        if let Transport::Files(every) | Transport::RemoteFiles(_, every) = &mut self.transport {
            *every = period;
        }
        self
    }

    /// Sets how long a remote target may take to accept more data or to reply; 15 minutes by default.
    #[must_use]
    pub fn stall_deadline(mut self, deadline: Duration) -> Self {
        match &mut self.transport {
            Transport::Remote(host) => host.remote.stall_deadline = deadline,
            Transport::RemoteFiles(host, _) => host.remote.stall_deadline = deadline,
            Transport::Btrfs | Transport::Files(_) => {}
        }
        self
    }

    /// Sets the target's own retention policy. Pruning applies it, and sending skips the snapshots
    /// that it would delete. The newest snapshot is always sent and kept.
    #[must_use]
    pub fn retention(mut self, policy: Schedule) -> Self {
        self.retention = Some(policy);
        self
    }

    /// Checks that a host with [stream files](Self::remote_files) lets this login create the directory. Its parent is
    /// created. Other targets pass.
    ///
    /// # Errors
    ///
    /// `Remote` or `Stalled`, with the host's reason.
    pub fn probe(&self) -> Result<()> {
        match &self.transport {
            Transport::RemoteFiles(host, _) => host.probe(),
            _ => Ok(()),
        }
    }

    /// Accepts a missing or empty directory in the place of a target that held backups, and one that holds the backups of
    /// another store, which retention then deletes in time.
    #[must_use]
    pub fn accept_new(mut self, accept: bool) -> Self {
        self.is_new = accept;
        self
    }

    /// Uses what `repository` remembers of a host's [stream files](Self::remote_files): their headers and checksums. A send
    /// or prune of that repository does so by itself.
    #[must_use]
    pub fn cached_in(mut self, repository: impl AsRef<Path>) -> Self {
        if let Transport::RemoteFiles(host, _) = &mut self.transport {
            let dir = self.dir.components().collect::<PathBuf>();
            let target = format!("{}:{}", host.remote.host(), shown(&dir));
            host.cache = Cache::in_repository(repository.as_ref(), &target);
        }
        self
    }

    fn as_remote(&self) -> Option<&Remote> {
        match &self.transport {
            Transport::Remote(host) => Some(&host.remote),
            Transport::RemoteFiles(host, _) => Some(&host.remote),
            Transport::Btrfs | Transport::Files(_) => None,
        }
    }

    /// The command of a remote host that runs `backup`.
    pub(crate) fn remote_program(&self) -> Option<&Remote> {
        match &self.transport {
            Transport::Remote(host) => Some(&host.remote),
            Transport::Btrfs | Transport::Files(_) | Transport::RemoteFiles(..) => None,
        }
    }

    /// The target's directory, for one operation.
    pub(crate) fn repository(&self) -> Repository {
        let location = match &self.transport {
            Transport::Btrfs | Transport::Files(_) => Location::Local,
            Transport::Remote(host) => Location::Btrfs(host.fresh()),
            Transport::RemoteFiles(host, _) => Location::Files(host.clone()),
        };
        Repository {
            location,
            ..Repository::new(&self.dir)
        }
    }

    pub(crate) fn chain_period(&self) -> Option<FullEvery> {
        match self.transport {
            Transport::Files(every) | Transport::RemoteFiles(_, every) => Some(every),
            Transport::Btrfs | Transport::Remote(_) => None,
        }
    }

    pub(crate) fn id(&self) -> Result<TargetId> {
        let (host, dir) = match self.as_remote() {
            Some(remote) => (remote.host(), self.dir.clone()),
            None => (
                shown(&node_ops::host::hostname()?).to_string(),
                std::path::absolute(&self.dir).at(&self.dir)?,
            ),
        };
        let dir = shown(&dir.components().collect::<PathBuf>()).to_string();
        Ok(TargetId { host, dir })
    }

    /// On a remote host, `backup receive` checks this; a shell cannot.
    pub(crate) fn require_mounted(&self) -> Result<()> {
        match self.as_remote() {
            Some(_) => Ok(()),
            None => availability::require_mounted(&self.dir),
        }
    }

    pub(crate) fn holds_backups(&self) -> Result<bool> {
        match &self.transport {
            Transport::Btrfs | Transport::Files(_) => availability::holds_backups(&self.dir),
            Transport::RemoteFiles(host, _) => host.holds_backups(),
            Transport::Remote(host) => {
                let host = host.fresh();
                let mut containers = host.listing()?.iter().flat_map(|all| all.values());
                Ok(containers.any(|entries| !entries.is_empty()))
            }
        }
    }

    pub(crate) fn validate(&self) -> Result<()> {
        match self.transport {
            Transport::Btrfs => require_btrfs(&self.dir, "use a Btrfs directory, or stream files"),
            Transport::Files(_) | Transport::Remote(_) | Transport::RemoteFiles(..) => Ok(()),
        }
    }

    /// Returns `None` if the target does not exist.
    pub(crate) fn entries(&self, container: &str) -> Result<Option<Vec<Entry>>> {
        self.entries_named(container, "")
    }

    /// Like [`entries`](Self::entries), but may leave out those whose names do not begin with `prefix`.
    pub(crate) fn entries_named(
        &self,
        container: &str,
        prefix: &str,
    ) -> Result<Option<Vec<Entry>>> {
        if let Transport::Remote(host) = &self.transport {
            return host.entries(container, prefix);
        }
        if let Transport::RemoteFiles(host, _) = &self.transport {
            let exists = host.containers()?.is_some();
            return exists
                .then(|| host.entries_named(container, prefix))
                .transpose();
        }
        let exists = self.dir.try_exists().at(&self.dir)?;
        exists
            .then(|| entries_named(&self.dir.join(container), prefix))
            .transpose()
    }

    /// Sends one subvolume and returns the stream size. Only a root file system has a `config`.
    pub(crate) fn store(
        &self,
        container: &str,
        name: &str,
        config: Option<&[u8]>,
        snapshot: &Subvolume,
        options: &SendOptions,
    ) -> Result<u64> {
        if let Transport::Remote(host) = &self.transport {
            return host.store(
                (container, name),
                config.unwrap_or_default(),
                snapshot,
                options,
            );
        }
        if let Transport::RemoteFiles(host, _) = &self.transport {
            // First, so that every snapshot has its configuration.
            if let Some(config) = config {
                host.put(&format!("{container}/{name}{CONFIG}"), config)?;
            }
            let path = format!("{container}/{name}{STREAM}");
            return host.put_stream(&path, snapshot.send(options)?);
        }
        let into = create_container_dir(&self.dir, container)?;
        with_config(&into.join(name), config, || {
            if let Transport::Files(_) = self.transport {
                return stream_to_file(snapshot, options, &stream_path(&into, name));
            }
            let stream = snapshot.send(options)?;
            let dir = File::open(&into).at(&into)?;
            let received = receive(&dir, stream, &ReceiveOptions::new().name(name).sparse())?;
            Ok(received.bytes.0)
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_remote() {
            Some(remote) => write!(f, "{} via {remote}", shown(&self.dir)),
            None => write!(f, "{}", shown(&self.dir)),
        }
    }
}

fn stream_to_file(snapshot: &Subvolume, options: &SendOptions, path: &Path) -> Result<u64> {
    let mut new = Replacement::of(path)?;
    snapshot.send_to(&*new.file(), options)?;
    // Detect corruption now rather than during a restore.
    let file = new.file();
    file.rewind().at(path)?;
    let summary = verify(&*file).context(shown(path))?;
    new.commit()?;
    Ok(summary.bytes.0)
}
