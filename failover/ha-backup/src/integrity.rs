//! Finds damaged stream files on a target, and records them there, so that nothing more is built on them.

use std::collections::BTreeSet;
use std::fs::{self, File};

use btrfs_ops::stream::verify;
use node_ops::shown;

use crate::catalogue::{State, components};
use crate::error::{At, Error, Result, ensure};
use crate::layout::{STREAM, stream_path};
use crate::repository::{Location, Repository, name_list};

impl Repository {
    /// Checks all stream files of the selected containers.
    pub(crate) fn check_streams(&self) -> Result<()> {
        let mut failures = Vec::new();
        for container in self.selected()? {
            failures.extend(self.check_streams_of(&container).err());
            if failures.last().is_some_and(Error::is_stall) {
                break;
            }
        }
        Error::combine(&mut failures)
    }

    fn check_streams_of(&self, container: &str) -> Result<()> {
        let (dir, entries) = (self.dir.join(container), self.entries(container)?);
        let streams = components(&entries).filter(|(_, it)| matches!(it, State::Stream { .. }));
        let names = streams.map(|(name, _)| name);
        let is_intact = |name: &str| {
            File::open(stream_path(&dir, name)).is_ok_and(|file| verify(&file).is_ok())
        };
        let corrupt: BTreeSet<_> = match &self.location {
            Location::Local => names.filter(|name| !is_intact(name)).collect(),
            Location::Files(host) => host.corrupt_streams(container, names)?,
            // Btrfs has checksums of its own.
            Location::Btrfs(_) => return Ok(()),
        };
        self.update_test_record(container, |record| record.corrupt.clone_from(&corrupt))?;
        ensure!(
            corrupt.is_empty(),
            Damaged,
            "{}: these stream files in {} do not match their checksums: {}; check that disk. The next send replaces those that the store still has, \
             or begins a new chain",
            shown(container),
            self.place(),
            name_list(corrupt.iter().map(String::as_str))
        );
        Ok(())
    }

    /// Deletes a stream file that cannot be restored, so that it can be sent again.
    pub(crate) fn discard_stream(&self, container: &str, name: &str) -> Result<()> {
        let path = stream_path(&self.dir.join(container), name);
        match &self.location {
            Location::Files(host) => host.remove(container, &[format!("{name}{STREAM}")])?,
            _ => fs::remove_file(&path).at(&path)?,
        }
        self.update_test_record(container, |record| _ = record.corrupt.remove(name))
    }
}
