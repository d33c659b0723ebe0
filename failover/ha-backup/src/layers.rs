//! Finds the subvolume of a snapshot on which another can be sent as a difference, as with the layers of an image.
//!
//! It goes by the data that they share, because a rollback, a restore and an import all lose their lineage.

use std::collections::{BTreeSet, HashMap, VecDeque};

use bounded_read::Limit;
use btrfs_ops::{Content, SendOptions, SubvolId, Subvolume, SubvolumeInfo, origin};

use crate::error::Result;
use crate::survey::{Surveys, identity};

/// Of the subvolumes that have a sample, only the last ones are considered.
const HOLDERS: usize = 8;
const ATTEMPTS: usize = 3;
/// A parent must have at least this fraction of the data.
const WORTHWHILE: u64 = 32;

/// Compressed data is sent as it is, so that the copy takes no more of the store and of a disk limit than the original.
pub(crate) fn send_options(parent: Option<SubvolId>) -> SendOptions {
    // Linux 6.0 has added that.
    let version = bounded_read::read("/sys/fs/btrfs/features/send_stream_version", Limit::KERNEL);
    let options = match version.is_ok_and(|it| it.trim_ascii() != b"1") {
        true => SendOptions::new().compressed(),
        false => SendOptions::new(),
    };
    parent.into_iter().fold(options, SendOptions::parent)
}

/// The subvolumes of one snapshot that the receiver has.
#[derive(Default)]
pub(crate) struct Layers {
    all: Vec<(String, SubvolumeInfo)>,
    /// Those of the first of them; the others are surveyed when a parent is needed.
    samples: Vec<Vec<u64>>,
    holders: HashMap<u64, VecDeque<usize>>,
}

impl Layers {
    pub(crate) fn add(&mut self, name: &str, info: &SubvolumeInfo) {
        // The receiver could take another subvolume with the same UUID for the parent.
        if !info.inherits_received_uuid() {
            self.all.push((name.to_owned(), info.clone()));
        }
    }

    /// The one that shares the most with the subvolume `name`.
    pub(crate) fn parent(
        &mut self,
        name: &str,
        info: &SubvolumeInfo,
        surveys: &mut Surveys,
    ) -> Result<Option<SubvolId>> {
        if self.all.is_empty() {
            return Ok(None);
        }
        for (at, (name, info)) in self.all.iter().enumerate().skip(self.samples.len()) {
            let hashes: Vec<_> = surveys
                .get(name, info)?
                .samples
                .iter()
                .map(|sample| sample.0)
                .collect();
            for hash in &hashes {
                let holders = self.holders.entry(*hash).or_default();
                holders.push_front(at);
                holders.truncate(HOLDERS);
            }
            self.samples.push(hashes);
        }
        let own: HashMap<_, _> = surveys.get(name, info)?.samples.iter().copied().collect();
        let candidates: BTreeSet<_> = own
            .keys()
            .filter_map(|hash| self.holders.get(hash))
            .flatten()
            .collect();
        let shared = |at: usize| {
            self.samples[at]
                .iter()
                .filter_map(|hash| own.get(hash))
                .sum::<u64>()
        };
        let ranked: BTreeSet<_> = candidates
            .into_iter()
            .map(|at| (shared(*at), *at))
            .collect();
        let least = own.values().sum::<u64>() / WORTHWHILE;
        for (_, at) in ranked
            .into_iter()
            .rev()
            .take(ATTEMPTS)
            .filter(|(shared, _)| *shared > least)
        {
            let (other, parent) = &self.all[at];
            if origin(parent) != origin(info)
                && can_build_on(&surveys.open(name)?, &surveys.open(other)?)?
            {
                return Ok(Some(parent.id));
            }
        }
        Ok(None)
    }
}

/// The kernel takes inodes with the same number and generation for one file. In subvolumes that were both written in one
/// transaction they may be different files, and the stream would be wrong.
fn can_build_on(child: &Subvolume, parent: &Subvolume) -> Result<bool> {
    const ROOT_DIRECTORY: u64 = 256;
    let mut known = HashMap::new();
    parent.scan(|content| {
        if let Content::Inode(inode) = content {
            known.insert((inode.number, inode.generation), identity(&inode));
        }
    })?;
    let (mut agree, mut are_related) = (true, false);
    // The root directory comes first.
    child.scan(|content| {
        if let Content::Inode(inode) = content {
            let is_same = known
                .get(&(inode.number, inode.generation))
                .map(|other| *other == identity(&inode));
            match inode.number {
                ROOT_DIRECTORY => are_related = is_same == Some(true),
                // Creation times are coarse, so they count only between snapshots of one subvolume.
                _ => agree &= is_same.is_none_or(|is_same| is_same && are_related),
            }
        }
    })?;
    Ok(agree)
}
