//! What a send stream does not tell about a snapshot: its inode flags, and the data that it shares with others.

use std::collections::{BinaryHeap, HashMap};
use std::path::{Path, PathBuf};

use btrfs_ops::{Content, InodeItem, Subvolume, SubvolumeInfo};
use ha_container::Bytes;
use serde::{Deserialize, Serialize};

use crate::catalogue::{Entry, State, components};
use crate::error::Result;
use crate::layout::{CONFIG_LIMIT, part_name};
use crate::manifest::{FileFlags, Manifest};

const CACHE: &str = ".surveys.json";
/// The flags of more files would make a snapshot's configuration too large.
const MOST_FLAGGED: usize = 100_000;
const LONGEST_PATHS: usize = 8 << 20;
const SAMPLES: usize = 64;
/// About what a file without data takes in a stream.
const INODE_BYTES: u64 = 512;
/// `FS_COMPR_FL`.
const COMPRESSION: u32 = 0x4;
/// `FS_NOCOMP_FL`. Where Btrfs compresses, it also sets it by itself, so it is dropped if many files have it.
const NO_COMPRESSION: u32 = 0x400;
const MOST_UNCOMPRESSED: usize = 1000;
/// `S_IFMT`, `S_IFDIR`, `S_IFREG` and `S_IFLNK`, linux/stat.h.
const TYPE: u32 = 0o170_000;
const DIRECTORY: u32 = 0o040_000;
const REGULAR: u32 = 0o100_000;
const LINK: u32 = 0o120_000;

/// The result of reading the metadata of one subvolume.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) flagged: Vec<FileFlags>,
    /// The number of further files with flags.
    pub(crate) unrecorded: usize,
    /// Hashes of some of its inodes and extents, each with the bytes that it stands for. Subvolumes that share data tend
    /// to have the same ones, because the choice depends on the hash.
    pub(crate) samples: Vec<(u64, u64)>,
}

impl Survey {
    fn of(subvolume: &Subvolume) -> Result<Self> {
        let (mut survey, mut flagged) = (Self::default(), Vec::new());
        let (mut uncompressed, mut compresses) = (Vec::new(), false);
        let (mut chosen, mut total) = (BinaryHeap::new(), 0_u64);
        subvolume.scan(|content| {
            let (hash, bytes) = match content {
                Content::Extent {
                    address,
                    bytes,
                    compressed,
                    ..
                } => {
                    compresses |= compressed;
                    (mix(address), bytes.max(1))
                }
                Content::Inode(inode) => {
                    // Other files inherit flags, but nothing reads or sets theirs.
                    let (kind, flags) = (inode.mode & TYPE, inode.flags);
                    let flags = flags * u32::from([REGULAR, DIRECTORY].contains(&kind));
                    if flags == COMPRESSION && kind == REGULAR {
                        // A stream carries it, as the property `compression`.
                    } else if flags == NO_COMPRESSION && kind == REGULAR {
                        if uncompressed.len() <= MOST_FLAGGED {
                            uncompressed.push((inode.number, flags));
                        }
                    } else if flags != 0 && flagged.len() < MOST_FLAGGED {
                        flagged.push((inode.number, flags));
                    } else if flags != 0 {
                        survey.unrecorded += 1;
                    }
                    (
                        mix(inode.number ^ identity(&inode)),
                        INODE_BYTES + inode.size.min(2048),
                    )
                }
                _ => return,
            };
            total = total.saturating_add(bytes);
            chosen.push((hash / bytes, hash, bytes));
            if chosen.len() > SAMPLES {
                chosen.pop();
            }
        })?;
        let least = if chosen.len() < SAMPLES {
            0
        } else {
            total / SAMPLES as u64
        };
        survey.samples = chosen
            .into_iter()
            .map(|(_, hash, bytes)| (hash, bytes.max(least)))
            .collect();
        if !compresses || uncompressed.len() <= MOST_UNCOMPRESSED {
            flagged.extend(uncompressed);
        }
        for (number, flags) in flagged {
            let path = subvolume.inode_path(number)?.map(|path| Bytes::of(&path));
            survey
                .flagged
                .extend(path.map(|path| FileFlags { path, flags }));
        }
        Ok(survey)
    }
}

/// A hash of what never changes in the life of a file.
pub(crate) fn identity(inode: &InodeItem) -> u64 {
    let kind = inode.mode & TYPE;
    let target = if kind == LINK {
        inode.size
    } else {
        inode.device
    };
    let (seconds, nanoseconds) = inode.created;
    [seconds, nanoseconds.into(), kind.into(), target]
        .into_iter()
        .fold(0, |hash, word| mix(hash ^ word))
}

/// SplitMix64. The cache needs a hash that is the same in every build.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

/// The surveys of one container's snapshots. A subvolume that has not changed since its last snapshot is not read again.
pub(crate) struct Surveys {
    dir: PathBuf,
    /// Those of the last run; read on demand.
    cached: Option<HashMap<String, Survey>>,
    used: HashMap<String, Survey>,
}

impl Surveys {
    /// For the container's directory in a repository.
    pub(crate) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            cached: None,
            used: HashMap::new(),
        }
    }

    pub(crate) fn open(&self, name: &str) -> Result<Subvolume> {
        Ok(Subvolume::open(self.dir.join(name))?)
    }

    pub(crate) fn get(&mut self, name: &str, info: &SubvolumeInfo) -> Result<&Survey> {
        let original = info
            .parent_uuid
            .filter(|_| info.received_uuid.is_none())
            .or(info.uuid);
        let key = format!(
            "{} {}",
            original.map_or_else(|| name.to_owned(), |uuid| uuid.to_string()),
            info.ctransid
        );
        if !self.used.contains_key(&key) {
            let read = || {
                serde_json::from_slice(
                    &bounded_read::read(self.dir.join(CACHE), CONFIG_LIMIT).ok()?,
                )
                .ok()
            };
            let cached = self
                .cached
                .get_or_insert_with(|| read().unwrap_or_default())
                .remove(&key);
            let survey = cached.map_or_else(|| Survey::of(&self.open(name)?), Ok)?;
            self.used.insert(key.clone(), survey);
        }
        Ok(&self.used[&key])
    }

    /// Adds the inode flags of a snapshot to its manifest, unless that has them from an earlier send. Returns whether the
    /// manifest has changed.
    pub(crate) fn record_flags(&mut self, entry: &Entry, manifest: &mut Manifest) -> Result<bool> {
        let has_flags = |manifest: &Manifest| {
            !manifest.flags.is_empty() || manifest.mounted.iter().any(|it| !it.flags.is_empty())
        };
        if has_flags(manifest) {
            return Ok(false);
        }
        let states: HashMap<_, _> = components(std::slice::from_ref(entry)).collect();
        let mounted = manifest.mounted.iter_mut();
        let mounted =
            mounted.map(|it| (part_name(&entry.name, it.part), &it.nested, &mut it.flags));
        let root = (entry.name.clone(), &manifest.nested, &mut manifest.flags);
        let (mut recorded, mut unrecorded, mut room) = (0, 0, LONGEST_PATHS);
        for (top, nested, flags) in [root].into_iter().chain(mounted) {
            let nested = nested
                .iter()
                .map(|it| (part_name(&entry.name, it.part), it.path.path()));
            for (name, place) in [(top, Path::new(""))].into_iter().chain(nested) {
                let Some(State::Subvolume(info)) = states.get(&name) else {
                    continue;
                };
                let survey = self.get(&name, info)?;
                unrecorded += survey.unrecorded;
                for file in &survey.flagged {
                    let path = Bytes::of(&place.join(file.path.path()));
                    let Some(left) = room
                        .checked_sub(path.0.len())
                        .filter(|_| recorded < MOST_FLAGGED)
                    else {
                        unrecorded += 1;
                        continue;
                    };
                    (room, recorded) = (left, recorded + 1);
                    flags.push(FileFlags { path, ..*file });
                }
            }
        }
        let more = (unrecorded > 0).then(|| {
            format!("the inode flags of {unrecorded} files, beyond the limit of {MOST_FLAGGED}")
        });
        manifest.omitted.extend(more);
        Ok(has_flags(manifest) || unrecorded > 0)
    }

    /// Keeps the surveys of nested subvolumes for the next run, if the repository is writable.
    pub(crate) fn save(&self) {
        if let Ok(text) = serde_json::to_vec(&self.used) {
            let _ = node_ops::files::replace(&self.dir.join(CACHE), &text);
        }
    }
}
