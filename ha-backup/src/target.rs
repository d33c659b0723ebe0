//! Destinations of backups.

use std::fmt;
use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};

use btrfs_ops::stream::verify;
use btrfs_ops::{ReceiveOptions, SendOptions, Subvolume, receive};
use node_ops::files::Replacement;
use node_ops::shown;

use crate::catalogue::{Entry, entries};
use crate::error::{At, Context, Result};
use crate::layout::{create_container_dir, require_btrfs, stream_path, with_config};
use crate::remote::Remote;

/// The destination of a send. Its directory is a repository too, which you can restore from.
#[derive(Clone, Debug)]
pub struct Target {
    dir: PathBuf,
    transport: Transport,
}

#[derive(Clone, Debug)]
enum Transport {
    Btrfs,
    Files,
    Remote(Remote),
}

impl Target {
    /// Stores subvolumes in a local Btrfs directory.
    #[must_use]
    pub fn btrfs(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            transport: Transport::Btrfs,
        }
    }

    /// Stores stream files on any file system. Each file is verified before it gets its name.
    #[must_use]
    pub fn files(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            transport: Transport::Files,
        }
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
        Ok(Self {
            dir: dir.into(),
            transport: Transport::Remote(remote),
        })
    }

    pub(crate) fn validate(&self) -> Result<()> {
        match self.transport {
            Transport::Btrfs => require_btrfs(&self.dir, "use a Btrfs directory, or stream files"),
            Transport::Files | Transport::Remote(_) => Ok(()),
        }
    }

    /// Returns `None` if the target does not exist.
    pub(crate) fn entries(&self, container: &str) -> Result<Option<Vec<Entry>>> {
        if let Transport::Remote(remote) = &self.transport {
            return remote.list(&self.dir, container);
        }
        let exists = self.dir.try_exists().at(&self.dir)?;
        exists
            .then(|| entries(&self.dir.join(container)))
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
        if let Transport::Remote(remote) = &self.transport {
            let into = self.dir.join(container);
            return remote.send(&into, name, config.unwrap_or_default(), snapshot, options);
        }
        let into = create_container_dir(&self.dir, container)?;
        with_config(&into.join(name), config, || {
            if let Transport::Files = self.transport {
                return stream_to_file(snapshot, options, &stream_path(&into, name));
            }
            let stream = snapshot.send(options)?;
            let dir = File::open(&into).at(&into)?;
            let received = receive(&dir, stream, &ReceiveOptions::new().name(name))?;
            Ok(received.bytes.0)
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.transport {
            Transport::Remote(remote) => write!(f, "{} via {remote}", shown(&self.dir)),
            Transport::Btrfs | Transport::Files => write!(f, "{}", shown(&self.dir)),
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
