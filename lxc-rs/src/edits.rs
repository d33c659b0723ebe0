//! Makes the changes of a handle in the text of its configuration. liblxc edits its own copy of the text wrongly: it
//! misses indented and included lines, and takes `lxc.net.10` for a part of `lxc.net.1`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::config_file::{ConfigFile, Line};
use crate::wire::Edit;

impl ConfigFile {
    pub(crate) fn apply(&mut self, edit: &Edit) -> io::Result<()> {
        match edit {
            Edit::Set { key, value } if !value.is_empty() => {
                self.append(
                    &String::from_utf8_lossy(key),
                    OsStr::from_bytes(&quoted(value)),
                );
            }
            Edit::Set { key, .. } | Edit::Clear { key } => {
                self.clear(&String::from_utf8_lossy(key))
            }
            Edit::Load { file } => {
                for item in Self::read(OsStr::from_bytes(file))?.items() {
                    self.append(item.key, OsStr::from_bytes(&quoted(item.value.as_bytes())));
                }
            }
        }
        Ok(())
    }

    fn clear(&mut self, key: &str) {
        self.lines
            .retain(|line| line.item().is_none_or(|(own, _)| !clears(key, own)));
        let included = self.expanded(Path::new("/"));
        if included.iter().any(|item| clears(key, &item.key)) {
            self.append(key, "");
        }
    }
}

/// Adds the pair of quotes that reading removes, if the value would otherwise lose its own quotes or blanks.
fn quoted(value: &[u8]) -> Vec<u8> {
    let line = Line::parse(&[b"key = ", value].concat());
    match line
        .item()
        .is_some_and(|(_, read)| read.as_bytes() == value)
    {
        true => value.to_vec(),
        false => [b"\"", value, b"\""].concat(),
    }
}

/// Whether clearing `key` also clears `other`.
fn clears(key: &str, other: &str) -> bool {
    const FAMILIES: [&str; 7] = [
        "cgroup", "cgroup2", "hook", "net", "prlimit", "proc", "sysctl",
    ];
    const NO_MEMBERS: [&str; 3] = ["lxc.cgroup.dir", "lxc.cgroup.relative", "lxc.hook.version"];
    let is_family = key.strip_prefix("lxc.").is_some_and(|name| {
        let network = name.strip_prefix("net.");
        FAMILIES.contains(&name) || network.is_some_and(|index| index.parse::<u32>().is_ok())
    });
    let is_below = other
        .strip_prefix(key)
        .is_some_and(|rest| rest.starts_with('.'));
    other == key || is_family && is_below && !NO_MEMBERS.iter().any(|it| other.starts_with(it))
}
