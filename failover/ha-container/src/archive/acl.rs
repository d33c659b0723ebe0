//! Converts the text of an ACL to the kernel's form. Names are those of the archive, never this host's.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};

use confined_fs::{Dir, Loss};
use node_ops::mounts::unescape;

use super::member::Member;
use crate::error::invalid;

const ACCOUNTS: [&str; 2] = ["etc/passwd", "etc/group"];
const LARGEST_ACCOUNTS: u64 = 64 << 20;
/// `POSIX_ACL_XATTR_VERSION` and `ACL_UNDEFINED_ID`, linux/posix_acl_xattr.h.
const VERSION: u32 = 2;
const NO_ID: u32 = u32::MAX;

/// The IDs of users, and of groups.
type Ids = [HashMap<Vec<u8>, u32>; 2];

#[derive(Default)]
pub(super) struct Names {
    /// Those of the machine that made the archive.
    owners: Ids,
    /// Those of the unpacked system. They are a guess, because tar writes the names of the machine on which it runs.
    accounts: Ids,
    /// What became of each name that is no owner's, with the first file that has it and the number of its entries.
    doubts: BTreeMap<String, (PathBuf, usize)>,
}

impl Names {
    /// A member's header names its owner as its ACLs would.
    pub(super) fn learn(&mut self, member: &Member) {
        let owner = member.attributes.owner.unwrap_or_default();
        for ((known, name), id) in self
            .owners
            .iter_mut()
            .zip(&member.owner_names)
            .zip([owner.user, owner.group])
        {
            if let Some(name) = name.as_ref().filter(|name| !known.contains_key(*name)) {
                known.insert(name.clone(), id);
            }
        }
    }

    /// Adds the accounts of the unpacked system.
    pub(super) fn read_accounts(&mut self, root: &Dir) {
        for (known, file) in self.accounts.iter_mut().zip(ACCOUNTS) {
            let text = root
                .inode(file)
                .and_then(|file| file.read(LARGEST_ACCOUNTS));
            for line in text
                .ok()
                .flatten()
                .unwrap_or_default()
                .split(|byte| *byte == b'\n')
            {
                let mut fields = line.split(|byte| *byte == b':');
                if let Some((name, id)) = fields.next().zip(fields.nth(1).and_then(number)) {
                    known.entry(name.to_vec()).or_insert(id);
                }
            }
        }
    }

    /// The entries that may now apply to another account than on the source, or that were dropped.
    pub(super) fn doubts(self) -> Vec<Loss> {
        let loss = |(what, (path, count))| match count {
            1 => Loss::new(path, what),
            _ => Loss::new(path, format!("{what}; {count} entries in all")),
        };
        self.doubts.into_iter().map(loss).collect()
    }

    fn id(&mut self, which: usize, name: &[u8], path: &Path) -> Option<u32> {
        let name = unescape(name);
        let find = |ids: &Ids| ids[which].get(name.as_encoded_bytes()).copied();
        if let Some(id) = find(&self.owners) {
            return Some(id);
        }
        let (id, file) = (find(&self.accounts), ACCOUNTS[which]);
        let name = name.to_string_lossy();
        let what = match id {
            Some(id) => format!(
                "the ID of {name} in its ACL: it now has {id} from the container's /{file}, which is wrong if tar ran on a host with another one"
            ),
            None => {
                format!("the entry for {name} in its ACL, who is not in the container's /{file}")
            }
        };
        self.doubts.entry(what).or_insert((path.to_owned(), 0)).1 += 1;
        id
    }

    /// The value of `system.posix_acl_access` or `system.posix_acl_default`.
    pub(super) fn encode(&mut self, text: &[u8], path: &Path) -> io::Result<Vec<u8>> {
        let lines = text.split(|byte| *byte == b'\n');
        let lines = lines.filter_map(|line| line.split(|byte| *byte == b'#').next());
        let entries = lines
            .flat_map(|line| line.split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii);
        let entries = entries
            .filter(|entry| !entry.is_empty())
            .filter_map(|entry| self.entry(entry, path).transpose());
        let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
        entries.sort_unstable();
        let mut value = VERSION.to_le_bytes().to_vec();
        for (tag, id, permissions) in entries {
            value.extend(
                [
                    &tag.to_le_bytes()[..],
                    &permissions.to_le_bytes(),
                    &id.to_le_bytes(),
                ]
                .concat(),
            );
        }
        Ok(value)
    }

    /// Tag, ID and permissions. star and libarchive append the ID as a fourth field. `None` for an unknown name.
    fn entry(&mut self, entry: &[u8], path: &Path) -> io::Result<Option<(u16, u32, u16)>> {
        let wrong = || {
            invalid(format!(
                "its ACL has the invalid entry {:?}",
                String::from_utf8_lossy(entry)
            ))
        };
        let fields: Vec<_> = entry.split(|byte| *byte == b':').collect();
        let (kind, name, permissions, id) =
            match *fields.strip_prefix(&[&b"default"[..]]).unwrap_or(&fields) {
                [kind, permissions] => (kind, &b""[..], permissions, None),
                [kind, name, permissions] => (kind, name, permissions, None),
                [kind, name, permissions, id] => (kind, name, permissions, number(id)),
                _ => return Err(wrong()),
            };
        let mut named = |which| id.or(number(name)).or_else(|| self.id(which, name, path));
        let (tag, id) = match (kind, name) {
            (b"user" | b"u", b"") => (0x01, Some(NO_ID)),
            (b"user" | b"u", _) => (0x02, named(0)),
            (b"group" | b"g", b"") => (0x04, Some(NO_ID)),
            (b"group" | b"g", _) => (0x08, named(1)),
            (b"mask" | b"m", b"") => (0x10, Some(NO_ID)),
            (b"other" | b"o", b"") => (0x20, Some(NO_ID)),
            _ => return Err(wrong()),
        };
        let bits = permissions.iter().try_fold(0, |bits, letter| match letter {
            b'r' => Some(bits | 4),
            b'w' => Some(bits | 2),
            b'x' => Some(bits | 1),
            b'-' => Some(bits),
            _ => None,
        });
        let bits = bits.ok_or_else(wrong)?;
        Ok(id.map(|id| (tag, id, bits)))
    }
}

fn number(digits: &[u8]) -> Option<u32> {
    str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn acl_names_resolve_by_the_archives_accounts_and_not_the_hosts() {
        let mut names = Names::default();
        names.owners[1].insert(b"web editors".into(), 1500);
        names.accounts[1].insert(b"guessed".into(), 1500);
        let mut encode = |entry: &str| {
            let text = format!("other::---\nuser::rwx,{entry}\nmask::rwx\n");
            names.encode(text.as_bytes(), Path::new("file"))
        };
        let expected = encode("group:1500:r-x").unwrap();
        assert_eq!(expected[12..20], [8, 0, 5, 0, 0xdc, 5, 0, 0]);
        for same in [
            "group:web\\040editors:r-x\t#effective:r--",
            "default:g:unknown:r-x:1500",
            "group:guessed:r-x",
        ] {
            assert_eq!(encode(same).unwrap(), expected, "{same}");
        }
        // This host knows root.
        assert_eq!(encode("group:root:rwx").unwrap(), encode("").unwrap());
        for wrong in ["group:1:rwz", "nobody"] {
            assert!(encode(wrong).is_err(), "{wrong}");
        }
        let [guessed, dropped] = names.doubts().try_into().unwrap();
        assert!(guessed.what.contains("guessed") && dropped.what.contains("root"));
    }
}
