//! Accesses the files of a repository, on this host or on another.

use std::io::{self, Read};
use std::{fmt, fs};

use bounded_read::Limit;
use node_ops::{files, shown};

use crate::catalogue::{Entry, State, entries};
use crate::error::{At, Context, Result, ensure, error};
use crate::event::{Observer, observe_read, observe_reader};
use crate::layout::{REMOVED, STREAM, TEST_RECORD, snapshot_name, snapshot_time};
use crate::repository::{Location, Repository};
use crate::session::{Server, Session};
use crate::test_record::TestRecord;

/// The send streams of one container.
pub(crate) struct Streams<'a> {
    pub(crate) repository: &'a Repository,
    pub(crate) container: &'a str,
}

impl Streams<'_> {
    /// Calls `read` with the stream of `TIME` or `TIME.N`. Errors name the file.
    ///
    /// Unless it `is_first`, a host may send a subvolume as the difference to one that was read since the first.
    pub(crate) fn read<T>(
        &self,
        name: &str,
        is_first: bool,
        observer: &mut dyn Observer,
        read: impl FnOnce(&mut dyn Read) -> Result<T>,
    ) -> Result<T> {
        let relative = format!("{}/{name}{STREAM}", self.container);
        let path = self.repository.dir.join(&relative);
        let read = |stream: &mut dyn Read| read(stream).context(shown(&path));
        if let Location::Local = self.repository.location {
            return observe_read(observer, &path, read);
        }
        let found = self.repository.with_session(|session| {
            session.request("get", (!is_first).into(), &relative)?;
            session.data(|data| observe_reader(observer, &path, None, data, read))
        })?;
        found.ok_or_else(|| error!(Damaged, "{}: no such file on the target", shown(&path)))
    }
}

impl Repository {
    /// The directory and its host, for messages.
    pub(crate) fn place(&self) -> impl fmt::Display {
        let dir = shown(&self.dir);
        match &self.location {
            Location::Local => dir.to_string(),
            Location::Files(host) => format!("{dir} via {}", host.remote()),
            Location::Btrfs(host) => format!("{dir} via {}", host.remote()),
        }
    }

    /// The containers that have a directory.
    pub(crate) fn containers(&self) -> Result<Vec<String>> {
        let names = match &self.location {
            Location::Local => self.subdirectories()?,
            Location::Files(host) => host.containers()?,
            Location::Btrfs(host) => {
                let listing = host.listing()?.as_ref();
                listing.map(|all| all.keys().cloned().collect())
            }
        };
        let mut names =
            names.ok_or_else(|| error!(NoRepository, "{}: no such directory", self.place()))?;
        names.retain(|name| !name.starts_with('.'));
        // One level too deep: a directory with the name of a snapshot is a snapshot.
        ensure!(
            names.iter().all(|name| snapshot_time(name).is_none()),
            NotRepository,
            "{} holds the snapshots of one container; use its parent directory",
            self.place()
        );
        names.sort();
        Ok(names)
    }

    /// The snapshots of a container, oldest first.
    pub(crate) fn entries(&self, container: &str) -> Result<Vec<Entry>> {
        match &self.location {
            Location::Local => entries(&self.dir.join(container)),
            Location::Files(host) => host.entries(container),
            Location::Btrfs(host) => {
                let listed = host.listing()?.as_ref().and_then(|all| all.get(container));
                Ok(listed.cloned().unwrap_or_default())
            }
        }
    }

    /// The entries as a restore gets them: a remote host serves its subvolumes as streams, and chooses their parents.
    pub(crate) fn as_served(&self, mut entries: Vec<Entry>) -> Vec<Entry> {
        if let Location::Local = self.location {
            return entries;
        }
        for entry in &mut entries {
            let parts = entry.parts.iter_mut().map(|part| &mut part.state);
            for state in parts.chain([&mut entry.state]) {
                if let State::Subvolume(_) = state {
                    *state = State::Stream {
                        bytes: 0,
                        uuid: state.origin(),
                        parent: None,
                        ctransid: None,
                        parent_ctransid: None,
                    };
                }
            }
        }
        entries
    }

    /// Reads a small file; `None` if it does not exist.
    pub(crate) fn read(
        &self,
        container: &str,
        name: &str,
        limit: Limit,
    ) -> Result<Option<Vec<u8>>> {
        if let Location::Local = self.location {
            let path = self.dir.join(container).join(name);
            return match bounded_read::read(&path, limit) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
                bytes => bytes.map(Some).at(&path),
            };
        }
        self.with_session(|session| session.get(&format!("{container}/{name}"), limit))
    }

    pub(crate) fn test_record(&self, container: &str) -> Result<TestRecord> {
        let text = self.read(container, TEST_RECORD, Limit::STATE)?;
        Ok(TestRecord::parse(text.as_deref()))
    }

    /// Records that a snapshot has just passed a restore test.
    pub(crate) fn record_test(&self, container: &str, snapshot: &str) -> Result<()> {
        if let Location::Btrfs(host) = &self.location {
            return host.tell("tested", container, snapshot);
        }
        self.update_test_record(container, |record| {
            record.snapshot = snapshot.to_owned();
            record.at = snapshot_name(jiff::Timestamp::now());
        })
    }

    /// A host that runs `backup` does that by itself.
    pub(crate) fn update_test_record(
        &self,
        container: &str,
        change: impl FnOnce(&mut TestRecord),
    ) -> Result<()> {
        let before = self.test_record(container)?;
        let mut record = before.clone();
        change(&mut record);
        let path = self.dir.join(container).join(TEST_RECORD);
        let text = serde_json::to_vec(&record).at(&path)?;
        match &self.location {
            _ if record == before => Ok(()),
            Location::Files(host) => host.put(&format!("{container}/{TEST_RECORD}"), &text),
            _ => Ok(files::replace(&path, &text)?),
        }
    }

    /// Sets [`Entry::removed`].
    pub(crate) fn mark_removed(
        &self,
        container: &str,
        snapshot: &str,
        removed: bool,
    ) -> Result<()> {
        let name = format!("{snapshot}{REMOVED}");
        let path = self.dir.join(container).join(&name);
        match (&self.location, removed) {
            (Location::Local, true) => Ok(files::replace(&path, &[])?),
            (Location::Local, false) => match fs::remove_file(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result.at(&path),
            },
            (Location::Files(host), true) => host.put(&format!("{container}/{name}"), &[]),
            (Location::Files(host), false) => host.remove(container, &[name]),
            (Location::Btrfs(host), true) => host.tell("removed", container, snapshot),
            (Location::Btrfs(host), false) => host.tell("present", container, snapshot),
        }
    }

    pub(crate) fn with_session<T>(
        &self,
        work: impl FnOnce(&mut Session) -> Result<T>,
    ) -> Result<T> {
        match &self.location {
            Location::Local => Err(error!(InvalidInput, "{} is not remote", self.place())),
            Location::Files(host) => host.with(work),
            Location::Btrfs(host) => host.with(work),
        }
    }

    fn subdirectories(&self) -> Result<Option<Vec<String>>> {
        let dir = &self.dir;
        let entries = match fs::read_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            entries => entries.at(dir)?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.at(dir)?;
            if entry.file_type().at(dir)?.is_dir() {
                names.extend(entry.file_name().into_string());
            }
        }
        Ok(Some(names))
    }
}
