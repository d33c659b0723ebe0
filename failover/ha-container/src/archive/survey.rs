//! Finds what an import must know of an archive beforehand: where its root file system is, the file that describes its
//! container, and who owns its files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};

use lxc_rs::{IdMap, IdShift};

use super::input::Input;
use super::member::{Kind, Member, Members};
use crate::error::{Result, invalid};

const LARGEST_DESCRIPTION: u64 = 4 << 20;
/// `vzdump` writes its files first. In an archive that was packed again, they are looked for in so many bytes. A survey
/// also decompresses little more, because that takes as long as the import.
const SEARCHED: u64 = 64 << 20;
/// Further owners are checked during the import.
const MOST_OWNERS: usize = 1 << 16;
const SYSTEM_DIRS: [&str; 4] = ["bin", "etc", "sbin", "usr"];
const INITS: [&str; 4] = ["bin/init", "sbin/init", "usr/bin/init", "usr/sbin/init"];
/// The top level of an image of Incus or LXD.
const IMAGE: [&str; 4] = ["metadata.yaml", "rootfs", "rootfs.img", "templates"];
pub(super) const PCT_CONF: &str = "etc/vzdump/pct.conf";
pub(super) const PCT_FW: &str = "etc/vzdump/pct.fw";
const INDEX: &str = "backup/index.yaml";
const EXPORTED_ROOT: &str = "backup/container/rootfs";

#[derive(Debug)]
pub(crate) enum Description {
    Proxmox {
        config: Vec<u8>,
        has_firewall: bool,
        /// vzdump puts it first. Anywhere else, the container may have written it.
        is_first: bool,
    },
    Incus(Vec<u8>),
}

/// A tar archive whose headers have been read: all of them, or the first ones if it is large and compressed.
#[derive(Debug, Default)]
pub struct Archive {
    pub(crate) path: PathBuf,
    /// The directory of the archive that is the root file system; empty for its top level.
    pub(crate) root: PathBuf,
    pub(crate) description: Option<Description>,
    contents: Contents,
    is_whole: bool,
}

/// What was seen of the root file system.
#[derive(Debug, Default)]
struct Contents {
    /// Each user and group, with its first file.
    owners: BTreeMap<(u32, u32), PathBuf>,
    /// The owners of the root directory and of the [`SYSTEM_DIRS`].
    system_owners: BTreeMap<String, (u32, u32)>,
    has_init: bool,
    has_systemd: bool,
}

impl Contents {
    fn add(&mut self, path: &Path, member: &Member) {
        let owner = member.attributes.owner.unwrap_or_default();
        let (owner, name) = ((owner.user, owner.group), path.to_str().unwrap_or("?"));
        if self.owners.len() < MOST_OWNERS {
            self.owners.entry(owner).or_insert_with(|| path.to_owned());
        }
        if name.is_empty() || SYSTEM_DIRS.contains(&name) {
            self.system_owners.insert(name.to_owned(), owner);
        }
        self.has_init |= INITS.contains(&name);
        self.has_systemd |= name.ends_with("lib/systemd/systemd");
    }

    fn tells_whether_shifted(&self) -> bool {
        self.system_owners.keys().any(|name| !name.is_empty())
    }
}

impl Archive {
    /// Reads the headers.
    ///
    /// # Errors
    ///
    /// If it cannot be read, is damaged, or holds a virtual machine or a storage driver's image.
    pub fn survey(path: &Path) -> Result<Self> {
        let mut members = Members::new(Input::open(path)?);
        let surveyed = Self::read(&mut members);
        // A failed decompressor explains a truncated stream.
        members.input().finish(false)?;
        Ok(Self {
            path: path.to_owned(),
            ..surveyed?
        })
    }

    /// The file that was read.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it has systemd, or may have it in the part that was not read.
    #[must_use]
    pub fn may_have_systemd(&self) -> bool {
        self.contents.has_systemd || !self.is_whole
    }

    /// The same for `/sbin/init`.
    #[must_use]
    pub fn may_have_init(&self) -> bool {
        self.contents.has_init || !self.is_whole
    }

    /// Checks that a container with this map can have the owners that were seen.
    ///
    /// # Errors
    ///
    /// With a file whose owner the map lacks.
    pub fn check_owners(&self, map: &IdMap) -> Result<()> {
        let shift = self.shift(map);
        for (&(user, group), path) in &self.contents.owners {
            let mapped = shift.user(user).and_then(|_| shift.group(group));
            mapped.map_err(|error| confined_fs::Error::new(Path::new("/").join(path), error))?;
        }
        Ok(())
    }

    pub(crate) fn shift<'m>(&self, map: &'m IdMap) -> IdShift<'m> {
        IdShift::new(map, |name| self.contents.system_owners.get(name).copied())
    }

    fn read(members: &mut Members) -> io::Result<Self> {
        let is_compressed = matches!(members.input(), Input::Compressed { .. });
        let (mut layout, mut passed) = (Layout::default(), 0_u64);
        // Those of the archive's top level, and those of the root directory of an export.
        let (mut plain, mut exported) = (Contents::default(), Contents::default());
        let is_whole = loop {
            let Some(member) = members.next()? else {
                break true;
            };
            let path = relative(&member.path);
            if let Kind::File { size, .. } = member.kind {
                passed = passed.saturating_add(size);
            }
            passed = passed.saturating_add(4096);
            if !layout.is_settled {
                layout.learn(members, &member, &path, passed)?;
            }
            plain.add(&path, &member);
            if let Some(path) = layout.root.and_then(|root| path.strip_prefix(root).ok()) {
                exported.add(path, &member);
            }
            let seen = if layout.is_plain { &plain } else { &exported };
            if is_compressed
                && passed > SEARCHED
                && layout.is_settled
                && seen.tells_whether_shifted()
            {
                break false;
            }
        };
        let (root, contents) = match layout.root.filter(|_| !layout.is_plain) {
            Some(root) => (root.into(), exported),
            None => (PathBuf::new(), plain),
        };
        Ok(Self {
            path: PathBuf::new(),
            root,
            description: layout.description(),
            contents,
            is_whole,
        })
    }
}

/// What the members so far tell of the program that has made the archive.
#[derive(Default)]
struct Layout {
    first: Option<PathBuf>,
    /// They fit no export of Incus or LXD.
    is_plain: bool,
    /// The root file system of such an export.
    root: Option<&'static str>,
    yaml: Option<Vec<u8>>,
    pct_conf: Option<Vec<u8>>,
    has_firewall: bool,
    /// Later members change none of this.
    is_settled: bool,
}

impl Layout {
    fn learn(
        &mut self,
        members: &mut Members,
        member: &Member,
        path: &Path,
        passed: u64,
    ) -> io::Result<()> {
        let top = path.iter().next().and_then(|it| it.to_str());
        let Some(top) = top.filter(|_| path != Path::new("backup")) else {
            return Ok(());
        };
        let first = self.first.get_or_insert_with(|| path.to_owned());
        let is_export = first == Path::new(INDEX) || first.starts_with(IMAGE[0]);
        self.is_plain |= top != "backup" && !IMAGE.contains(&top);
        match path.to_str().unwrap_or_default() {
            // A later one is a file of the container, which its root may have written.
            PCT_CONF if self.pct_conf.is_none() => self.pct_conf = content(members, member)?,
            PCT_FW => {
                self.has_firewall = content(members, member)?.is_some_and(|it| !it.is_empty())
            }
            _ if self.is_plain => self.is_settled = passed > SEARCHED,
            INDEX | "backup/container/backup.yaml" => {
                // Older indexes only list the snapshots.
                let describes = |text: &Vec<u8>| {
                    path != Path::new(INDEX) || text.windows(8).any(|it| it == b"\nconfig:")
                };
                let text = content(members, member)?.filter(describes);
                self.yaml = text.or(self.yaml.take());
            }
            "backup/container.bin" | "backup/virtual-machine.bin" if is_export => {
                return Err(invalid(
                    "it is an optimized export; export the container again without --optimized-storage",
                ));
            }
            "backup/virtual-machine.img" | "rootfs.img" if is_export => {
                return Err(invalid("it holds a virtual machine, not a container"));
            }
            _ if path.starts_with(EXPORTED_ROOT) => self.root = Some(EXPORTED_ROOT),
            _ if top == IMAGE[1] => self.root = Some(IMAGE[1]),
            _ => {}
        }
        let is_complete = self
            .root
            .is_some_and(|it| it == IMAGE[1] || self.yaml.is_some());
        self.is_settled |= is_export && !self.is_plain && is_complete;
        Ok(())
    }

    fn description(self) -> Option<Description> {
        if !self.is_plain {
            return self.yaml.map(Description::Incus);
        }
        Some(Description::Proxmox {
            config: self.pct_conf?,
            has_firewall: self.has_firewall,
            is_first: self.first.is_some_and(|it| it == Path::new(PCT_CONF)),
        })
    }
}

/// A member's path without a leading `/` or `./`.
pub(super) fn relative(path: &Path) -> PathBuf {
    let parts = path.components();
    parts
        .filter(|it| matches!(it, Component::Normal(_) | Component::ParentDir))
        .collect()
}

/// `None` if the member is no ordinary file.
fn content(members: &mut Members, member: &Member) -> io::Result<Option<Vec<u8>>> {
    let Kind::File { size, ref data } = member.kind else {
        return Ok(None);
    };
    if size > LARGEST_DESCRIPTION || data[..] != [(0, size)] {
        let path = node_ops::shown(&member.path);
        return Err(invalid(format!("{path} is sparse, or larger than 4 MiB")));
    }
    let mut text = vec![0; size as usize];
    members.read(&mut text)?;
    Ok(Some(text))
}
