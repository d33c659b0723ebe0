//! Finds where an archive has its root file system, and the file that describes its container.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use super::input::Input;
use super::member::{Kind, Member, Members};
use crate::error::invalid;

const LARGEST_DESCRIPTION: u64 = 4 << 20;
/// `vzdump` writes its files first. In an archive that was packed again, they are looked for in so many bytes.
const PROXMOX_SEARCH: u64 = 64 << 20;
/// The top level of an image of Incus or LXD.
const IMAGE: [&str; 4] = ["metadata.yaml", "rootfs", "rootfs.img", "templates"];
pub(super) const PCT_CONF: &str = "etc/vzdump/pct.conf";
const INDEX: &str = "backup/index.yaml";
const EXPORTED_ROOT: &str = "backup/container/rootfs";

pub(crate) enum Description {
    Proxmox {
        config: Vec<u8>,
        has_firewall: bool,
        /// vzdump puts it first. Anywhere else, the container may have written it.
        is_first: bool,
    },
    Incus(Vec<u8>),
}

#[derive(Default)]
pub(crate) struct Survey {
    /// The directory of the archive that is the root file system; empty for its top level.
    pub(crate) root: PathBuf,
    pub(crate) description: Option<Description>,
}

impl Survey {
    /// Reads as little of the archive as that takes.
    pub(crate) fn of(archive: &Path) -> io::Result<Self> {
        let mut members = Members::new(Input::open(archive)?);
        let surveyed = Self::read(&mut members);
        // A failed decompressor explains a truncated stream.
        members.input().finish(false)?;
        surveyed
    }

    fn read(members: &mut Members<impl Read>) -> io::Result<Self> {
        let (mut survey, mut passed) = (Self::default(), 0_u64);
        let (mut pct_conf, mut has_firewall, mut first) = (None, false, None);
        // Whether the members so far fit no export, or begin as one does.
        let (mut is_plain, mut is_export) = (false, None);
        while let Some(member) = members.next()? {
            let path = relative(&member.path);
            let top = path.iter().next().and_then(|it| it.to_str());
            let Some(top) = top.filter(|_| path != Path::new("backup")) else {
                continue;
            };
            first.get_or_insert_with(|| path.clone());
            is_plain |= top != "backup" && !IMAGE.contains(&top);
            let is_export = *is_export.get_or_insert(path == Path::new(INDEX) || top == IMAGE[0]);
            if let Kind::File { size, .. } = member.kind {
                passed = passed.saturating_add(size);
            }
            passed = passed.saturating_add(4096);
            match path.to_str().unwrap_or_default() {
                // A later one is a file of the container, which its root may have written.
                PCT_CONF if pct_conf.is_none() => pct_conf = content(members, &member)?,
                "etc/vzdump/pct.fw" => {
                    has_firewall = content(members, &member)?.is_some_and(|it| !it.is_empty())
                }
                _ if is_plain && passed > PROXMOX_SEARCH => break,
                _ if is_plain => {}
                INDEX | "backup/container/backup.yaml" => {
                    let text = content(members, &member)?;
                    // Older indexes only list the snapshots.
                    let describes = |text: &Vec<u8>| {
                        path != Path::new(INDEX) || text.windows(8).any(|it| it == b"\nconfig:")
                    };
                    survey.description = text
                        .filter(describes)
                        .map(Description::Incus)
                        .or(survey.description);
                }
                "backup/container.bin" | "backup/virtual-machine.bin" if is_export => {
                    return Err(invalid(
                        "it is an optimized export; export the container again without --optimized-storage",
                    ));
                }
                "backup/virtual-machine.img" | "rootfs.img" if is_export => {
                    return Err(invalid("it holds a virtual machine, not a container"));
                }
                _ if path.starts_with(EXPORTED_ROOT) => survey.root = EXPORTED_ROOT.into(),
                _ if top == IMAGE[1] => survey.root = top.into(),
                _ => {}
            }
            let is_complete = survey.root == Path::new(IMAGE[1])
                || (survey.root != Path::new("") && survey.description.is_some());
            if is_export && !is_plain && is_complete {
                break;
            }
        }
        if is_plain {
            let description = pct_conf.map(|config| Description::Proxmox {
                config,
                has_firewall,
                is_first: first.is_some_and(|it| it == Path::new(PCT_CONF)),
            });
            survey = Self {
                description,
                ..Self::default()
            };
        }
        Ok(survey)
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
fn content(members: &mut Members<impl Read>, member: &Member) -> io::Result<Option<Vec<u8>>> {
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
