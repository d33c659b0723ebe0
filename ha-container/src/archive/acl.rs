//! Converts the text of an ACL to the kernel's form. Names are those of the archive, never this host's.

use std::collections::HashMap;
use std::io;

use confined_fs::Dir;
use node_ops::mounts::unescape;

use super::member::Member;
use crate::error::invalid;

const ACCOUNTS: [&str; 2] = ["etc/passwd", "etc/group"];
const LARGEST_ACCOUNTS: u64 = 64 << 20;
/// `POSIX_ACL_XATTR_VERSION` and `ACL_UNDEFINED_ID`, linux/posix_acl_xattr.h.
const VERSION: u32 = 2;
const NO_ID: u32 = u32::MAX;

/// The IDs of users, and of groups.
#[derive(Default)]
pub(super) struct Names([HashMap<Vec<u8>, u32>; 2]);

impl Names {
    /// A member's header names its owner as its ACLs would.
    pub(super) fn learn(&mut self, member: &Member) {
        let owner = member.attributes.owner.unwrap_or_default();
        for ((known, name), id) in self
            .0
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
        for (known, file) in self.0.iter_mut().zip(ACCOUNTS) {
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

    /// The value of `system.posix_acl_access` or `system.posix_acl_default`.
    pub(super) fn encode(&self, text: &[u8]) -> io::Result<Vec<u8>> {
        let lines = text.split(|byte| *byte == b'\n');
        let lines = lines.filter_map(|line| line.split(|byte| *byte == b'#').next());
        let entries = lines
            .flat_map(|line| line.split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii);
        let entries = entries
            .filter(|entry| !entry.is_empty())
            .map(|entry| self.entry(entry));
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

    /// Tag, ID and permissions. star and libarchive append the ID as a fourth field.
    fn entry(&self, entry: &[u8]) -> io::Result<(u16, u32, u16)> {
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
        let named = |which: usize| {
            let known = self.0[which]
                .get(unescape(name).as_encoded_bytes())
                .copied();
            id.or(number(name)).or(known).ok_or_else(|| {
                invalid(format!(
                    "its ACL names {:?}, who is not in the archive's /{}; import the directory instead, or add that name",
                    String::from_utf8_lossy(name),
                    ACCOUNTS[which]
                ))
            })
        };
        let (tag, id) = match (kind, name) {
            (b"user" | b"u", b"") => (0x01, NO_ID),
            (b"user" | b"u", _) => (0x02, named(0)?),
            (b"group" | b"g", b"") => (0x04, NO_ID),
            (b"group" | b"g", _) => (0x08, named(1)?),
            (b"mask" | b"m", b"") => (0x10, NO_ID),
            (b"other" | b"o", b"") => (0x20, NO_ID),
            _ => return Err(wrong()),
        };
        let bits = permissions.iter().try_fold(0, |bits, letter| match letter {
            b'r' => Some(bits | 4),
            b'w' => Some(bits | 2),
            b'x' => Some(bits | 1),
            b'-' => Some(bits),
            _ => None,
        });
        Ok((tag, id, bits.ok_or_else(wrong)?))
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
    fn names_are_those_of_the_archive() {
        let mut names = Names::default();
        names.0[1].insert(b"web editors".into(), 1500);
        let encode = |entry: &str| {
            names.encode(format!("other::---\nuser::rwx,{entry}\nmask::rwx\n").as_bytes())
        };
        let expected = encode("group:1500:r-x").unwrap();
        assert_eq!(expected[12..20], [8, 0, 5, 0, 0xdc, 5, 0, 0]);
        for same in [
            "group:web\\040editors:r-x\t#effective:r--",
            "default:g:unknown:r-x:1500",
        ] {
            assert_eq!(encode(same).unwrap(), expected, "{same}");
        }
        // This host knows root.
        for wrong in [
            "group:root:rwx",
            "user:web\\040editors:rwx",
            "group:1:rwz",
            "nobody",
        ] {
            assert!(encode(wrong).is_err(), "{wrong}");
        }
    }
}
