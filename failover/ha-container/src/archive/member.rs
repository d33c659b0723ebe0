//! Splits a tar stream into its members.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use confined_fs::{Attributes, Flags, Owner, Special, Time};
use tar_core::parse::{Limits, ParseEvent, ParsedEntry, Parser};
use tar_core::{EntryType, PaxExtensions};

use super::input::Input;
use crate::error::invalid;

const BLOCK: usize = 512;
/// The limit for the headers of one member, with its sparse map.
const LARGEST_HEADERS: usize = 64 << 20;
/// The names that libarchive gives inode flags, with their `FS_*_FL`.
const FLAG_NAMES: [(&str, u32); 8] = [
    ("compress", 0x4),
    ("sync", 0x8),
    ("schg", 0x10),
    ("sappnd", 0x20),
    ("nodump", 0x40),
    ("noatime", 0x80),
    ("dirsync", 0x1_0000),
    ("nocow", 0x80_0000),
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// `data` has the offset and length of each part that is no hole.
    File {
        size: u64,
        data: Vec<(u64, u64)>,
    },
    Directory,
    HardLink(PathBuf),
    Special(Special),
    Other,
}

pub(super) struct Member {
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
    pub(super) attributes: Attributes,
    pub(super) flags: Flags,
    /// The names of its owner and group on the machine that made the archive.
    pub(super) owner_names: [Option<Vec<u8>>; 2],
    /// The name of the extended attribute, and the ACL as text.
    pub(super) acls: Vec<(&'static str, Vec<u8>)>,
    /// What it has that cannot be unpacked.
    pub(super) unsupported: Vec<String>,
}

pub(super) struct Members {
    input: Input,
    parser: Parser,
    /// What was read ahead.
    buffer: Vec<u8>,
    /// The unread content of the current member, with its padding.
    left: u64,
}

impl Members {
    pub(super) fn new(input: Input) -> Self {
        let mut parser = Parser::new(Limits {
            max_metadata_size: LARGEST_HEADERS as u32,
            max_sparse_entries: 1 << 20,
            ..Limits::default()
        });
        // It would refuse times before 1970. `Member::extend` checks the numbers that matter.
        parser.set_ignore_pax_errors(true);
        Self {
            input,
            parser,
            buffer: Vec::new(),
            left: 0,
        }
    }

    pub(super) fn input(&mut self) -> &mut Input {
        &mut self.input
    }

    /// Reads content of the current member.
    pub(super) fn read(&mut self, chunk: &mut [u8]) -> io::Result<()> {
        let left = self.left.checked_sub(chunk.len() as u64);
        self.left = left.ok_or_else(|| invalid("its sparse map exceeds its data"))?;
        let (ahead, rest) = chunk.split_at_mut(self.buffer.len().min(chunk.len()));
        ahead.copy_from_slice(&self.buffer[..ahead.len()]);
        self.buffer.drain(..ahead.len());
        self.input
            .read_exact(rest)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => truncated(),
                _ => error,
            })
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Member>> {
        let ahead = self.left.min(self.buffer.len() as u64);
        self.buffer.drain(..ahead as usize);
        self.input.skip(std::mem::take(&mut self.left) - ahead)?;
        loop {
            let event = self.parser.parse(&self.buffer);
            let event = event.map_err(|error| {
                invalid(format!("it is no tar archive, or is damaged: {error}"))
            })?;
            let (consumed, entry, size, data) = match event {
                ParseEvent::End { .. } => return Ok(None),
                ParseEvent::GlobalExtensions { consumed, .. } => {
                    self.buffer.drain(..consumed);
                    continue;
                }
                ParseEvent::NeedData { min_bytes } => match self.read_ahead(min_bytes)? {
                    true => continue,
                    // GNU tar accepts an end mark of one block.
                    false if self.buffer == [0; BLOCK] => return Ok(None),
                    false => return Err(truncated()),
                },
                ParseEvent::Entry { consumed, entry } => {
                    let size = entry.size;
                    (consumed, entry, size, vec![(0, size)])
                }
                ParseEvent::SparseEntry {
                    consumed,
                    entry,
                    sparse_map,
                    real_size,
                } => {
                    let data = sparse_map.iter().map(|part| (part.offset, part.length));
                    (consumed, entry, real_size, data.collect())
                }
            };
            let stored = data
                .iter()
                .try_fold(0_u64, |sum, part| sum.checked_add(part.1));
            let stored = stored.and_then(|stored| stored.checked_next_multiple_of(BLOCK as u64));
            let member = Member::new(&entry, Kind::File { size, data })?;
            // Some programs give links and directories a size, but no content.
            let has_content = matches!(member.kind, Kind::File { .. } | Kind::Other)
                || entry.entry_type == EntryType::Other(b'D');
            self.left = stored.ok_or_else(|| invalid("a member has an impossible size"))?
                * u64::from(has_content);
            self.buffer.drain(..consumed);
            return Ok(Some(member));
        }
    }

    /// Returns false at the end of the input. The buffer at least doubles, because the parser starts over each time.
    fn read_ahead(&mut self, wanted: usize) -> io::Result<bool> {
        let had = self.buffer.len();
        if wanted.max(had) > LARGEST_HEADERS {
            return Err(invalid("the headers of a member are larger than 64 MiB"));
        }
        let more = wanted.saturating_sub(had).max(had).max(BLOCK);
        Ok(self
            .input
            .by_ref()
            .take(more as u64)
            .read_to_end(&mut self.buffer)?
            > 0)
    }
}

fn truncated() -> io::Error {
    invalid("the archive is truncated, or is no tar archive")
}

impl Member {
    fn new(entry: &ParsedEntry<'_>, file: Kind) -> io::Result<Self> {
        let path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes));
        let target = || path(entry.link_target.as_deref().unwrap_or_default());
        let (major, minor) = (entry.dev_major.unwrap_or(0), entry.dev_minor.unwrap_or(0));
        let mut unsupported = Vec::new();
        let kind = match entry.entry_type {
            EntryType::Regular if entry.path.ends_with(b"/") => Kind::Directory,
            EntryType::Regular | EntryType::Continuous | EntryType::GnuSparse => file,
            EntryType::Directory | EntryType::Other(b'D') => Kind::Directory,
            EntryType::Link => Kind::HardLink(target()),
            EntryType::Symlink => Kind::Special(Special::Link(target())),
            EntryType::Char => Kind::Special(Special::Character(major, minor)),
            EntryType::Block => Kind::Special(Special::Block(major, minor)),
            EntryType::Fifo => Kind::Special(Special::Fifo),
            // The label of a volume.
            EntryType::Other(b'V') => Kind::Other,
            other => {
                unsupported.push(format!("a member of the unknown type {other:?}"));
                Kind::Other
            }
        };
        let wrong = |what: &str| {
            io::Error::from(confined_fs::Error::new(
                path(&entry.path),
                invalid(format!("its {what} is invalid")),
            ))
        };
        let id = |id: u64| u32::try_from(id).map_err(|_| wrong("owner"));
        let modified = Time {
            seconds: entry.mtime.cast_signed(),
            nanoseconds: 0,
        };
        let mut member = Self {
            path: path(&entry.path),
            kind,
            attributes: Attributes {
                owner: Some(Owner {
                    user: id(entry.uid)?,
                    group: id(entry.gid)?,
                }),
                mode: entry.mode,
                accessed: modified,
                modified,
                xattrs: Vec::new(),
            },
            flags: Flags::NONE,
            owner_names: [&entry.uname, &entry.gname]
                .map(|name| name.as_deref().map(<[u8]>::to_vec)),
            acls: Vec::new(),
            unsupported,
        };
        for record in PaxExtensions::new(entry.pax.unwrap_or_default()) {
            let record = record.map_err(|_| wrong("extended header"))?;
            let key = record.key_bytes();
            member
                .extend(key, record.value_bytes())
                .ok_or_else(|| wrong(&String::from_utf8_lossy(key)))?;
        }
        // The attribute has the IDs themselves.
        let xattrs = &member.attributes.xattrs;
        member
            .acls
            .retain(|(acl, _)| xattrs.iter().all(|(name, _)| name != acl));
        if !xattrs.is_empty() {
            member.unsupported.retain(|what| what != OTHER_XATTRS);
        }
        Ok(member)
    }

    /// Applies a record of an extended header; `None` if it is invalid.
    fn extend(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let text = || str::from_utf8(value).ok();
        match key {
            b"size" | b"uid" | b"gid" => _ = text()?.parse::<u64>().ok()?,
            b"mtime" => self.attributes.modified = time(text()?)?,
            b"atime" => self.attributes.accessed = time(text()?)?,
            b"SCHILY.acl.access" | b"SCHILY.acl.default" if value.is_empty() => {}
            b"SCHILY.acl.access" => self.acls.push(("system.posix_acl_access", value.to_vec())),
            b"SCHILY.acl.default" => self.acls.push(("system.posix_acl_default", value.to_vec())),
            b"SCHILY.acl.ace" => self.unsupported.push("an NFSv4 ACL".to_owned()),
            b"RHT.security.selinux" => self
                .attributes
                .xattrs
                .push(("security.selinux".into(), value.to_vec())),
            b"SCHILY.fflags" => {
                for name in text()?.split(',').filter(|name| !name.is_empty()) {
                    match FLAG_NAMES.iter().find(|(known, _)| *known == name) {
                        Some((_, bit)) => self.flags = Flags::from_bits(self.flags.bits() | bit),
                        None => self.unsupported.push(format!("inode flag {name}")),
                    }
                }
            }
            _ if key.starts_with(b"LIBARCHIVE.xattr.") => {
                self.unsupported.push(OTHER_XATTRS.to_owned())
            }
            _ => {
                let name = key.strip_prefix(b"SCHILY.xattr.").map(percent_decoded);
                self.attributes
                    .xattrs
                    .extend(name.map(|name| (name, value.to_vec())));
            }
        }
        Some(())
    }
}

/// libarchive writes them in both forms by default.
const OTHER_XATTRS: &str = "an extended attribute in libarchive's own format";

fn time(text: &str) -> Option<Time> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction
        .chars()
        .chain(std::iter::repeat('0'))
        .take(9)
        .collect();
    let (seconds, nanoseconds) = (
        whole.parse::<i64>().ok()?,
        digits.parse::<u32>().ok()?.cast_signed(),
    );
    Some(match whole.starts_with('-') && nanoseconds > 0 {
        true => Time {
            seconds: seconds.checked_sub(1)?,
            nanoseconds: 1_000_000_000 - nanoseconds,
        },
        false => Time {
            seconds,
            nanoseconds,
        },
    })
}

/// GNU tar escapes `=` and `%` in the name of an attribute.
fn percent_decoded(mut rest: &[u8]) -> OsString {
    let mut name = Vec::new();
    loop {
        let (byte, tail) = match rest {
            [b'%', b'3', b'D', tail @ ..] => (b'=', tail),
            [b'%', b'2', b'5', tail @ ..] => (b'%', tail),
            [byte, tail @ ..] => (*byte, tail),
            [] => return OsString::from_vec(name),
        };
        name.push(byte);
        rest = tail;
    }
}
