//! Converts configurations from before liblxc 3.0.

use std::collections::BTreeMap;
use std::fmt;

use crate::config_file::ConfigFile;
use crate::legacy::{self, Legacy};

/// A change by [`ConfigFile::modernize`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Number of the line, from 1.
    pub line: usize,
    /// The previous key.
    pub key: String,
    /// What happened to it.
    pub now: ChangeKind,
}

/// What happened to a line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// It has this key.
    Key(String),
    /// It has the key `lxc.rootfs.path` and includes this driver, which was in a line of its own.
    Driver(String),
    /// It is a comment: no release since 3.0 has this setting.
    Comment,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.now {
            ChangeKind::Key(now) => write!(f, "{} is now {now}", self.key),
            ChangeKind::Driver(driver) => write!(
                f,
                "{} is now lxc.rootfs.path with the driver {driver}",
                self.key
            ),
            ChangeKind::Comment => write!(f, "{} is a comment now", self.key),
        }
    }
}

/// Drivers for `lxc.rootfs.backend` that liblxc still has.
const DRIVERS: &[&str] = &["btrfs", "dir", "loop", "lvm", "nbd", "rbd", "zfs"];

/// Keys that can have several values.
const LISTS: &[&str] = &["lxc.idmap"];

impl ConfigFile {
    /// Renames keys from before liblxc 3.0 where no decision is needed. Each line keeps its number.
    ///
    /// `lxc.network.type` without a number began another network; the first
    /// one becomes `lxc.net.0.type`. `lxc.rootfs.backend` becomes the driver in `lxc.rootfs.path`.
    /// A key without a replacement becomes a comment.
    ///
    /// Not changed, but reported by [`ConfigFile::check`]: networks without numbers beside others
    /// with numbers, or in more than one file; a driver without exactly one path in the same file;
    /// an old key whose new one also exists with another value; misspelt keys, except for the word
    /// `network`.
    ///
    /// `others` are the files that liblxc reads together with this one: included files, and files
    /// that include this one.
    pub fn modernize(&mut self, others: &[&ConfigFile]) -> Vec<Change> {
        let mut changes = BTreeMap::new();
        self.number_networks(others, &mut changes);
        let undecided = self.name_driver(others, &mut changes);
        let values = |file: &ConfigFile, key: &str| -> Vec<_> {
            let items = file.items().filter(|item| item.key == key);
            items.map(|item| item.value.to_owned()).collect()
        };
        for at in 0..self.lines.len() {
            let Some((key, value)) = self.lines[at].item() else {
                continue;
            };
            let (key, value) = (key.to_owned(), value.to_owned());
            if legacy::is_removed(&key) {
                self.lines[at].silence();
                changes.insert(at, (key, ChangeKind::Comment));
                continue;
            }
            let Some(now) = legacy::renamed(&key).filter(|_| key != "lxc.rootfs.backend") else {
                continue;
            };
            let list = LISTS.contains(&now.as_str()) || now.starts_with("lxc.prlimit");
            let differs = |file: &ConfigFile| values(file, &now).iter().any(|has| *has != value);
            let taken = !list && (differs(self) || others.iter().any(|file| differs(file)));
            if taken || (now == "lxc.rootfs.path" && undecided) {
                continue;
            }
            self.lines[at].rename(&now);
            changes.insert(at, (key, ChangeKind::Key(now)));
        }
        let changes = changes.into_iter().map(|(at, (key, now))| Change {
            line: at + 1,
            key,
            now,
        });
        changes.collect()
    }

    fn number_networks(
        &mut self,
        others: &[&ConfigFile],
        changes: &mut BTreeMap<usize, (String, ChangeKind)>,
    ) {
        let elsewhere = others
            .iter()
            .flat_map(|file| file.items())
            .any(|item| legacy::is_network(item.key));
        let items = self.lines.iter().enumerate();
        let items: Vec<_> = items
            .filter_map(|(at, line)| Some((at, line.item()?)))
            .map(|(at, (key, value))| (at, key.to_owned(), value.is_empty()))
            .collect();
        let legacy = items.iter().filter_map(|(_, key, _)| Legacy::parse(key));
        let unnumbered = legacy.into_iter().any(|legacy| legacy.number.is_none());
        if elsewhere && unnumbered {
            return;
        }
        let named = items.iter().map(|(_, key, empty)| (key.as_str(), *empty));
        let Some(numbered) = legacy::number(named) else {
            return;
        };
        for ((at, key, _), now) in items.into_iter().zip(numbered) {
            if let Some(now) = now {
                self.lines[at].rename(&now);
                changes.insert(at, (key, ChangeKind::Key(now)));
            }
        }
    }

    /// Writes the driver in front of the path. True if there is a driver and it is not clear which
    /// path it belongs to.
    fn name_driver(
        &mut self,
        others: &[&ConfigFile],
        changes: &mut BTreeMap<usize, (String, ChangeKind)>,
    ) -> bool {
        let is = |key: &str| ["lxc.rootfs", "lxc.rootfs.path"].contains(&key);
        let find = |wanted: &dyn Fn(&str) -> bool| -> Vec<usize> {
            let lines = self.lines.iter().enumerate();
            let found = lines.filter(|(_, line)| line.item().is_some_and(|(key, _)| wanted(key)));
            found.map(|(at, _)| at).collect()
        };
        let (paths, drivers) = (find(&is), find(&|key| key == "lxc.rootfs.backend"));
        let mut foreign = others.iter().flat_map(|file| file.items());
        let elsewhere = foreign.any(|item| is(item.key) || item.key == "lxc.rootfs.backend");
        let (path, driver) = match (&paths[..], &drivers[..]) {
            (_, []) => {
                let mut foreign = others.iter().flat_map(|file| file.items());
                return foreign.any(|item| item.key == "lxc.rootfs.backend");
            }
            ([path], [driver]) if !elsewhere => (*path, *driver),
            _ => return true,
        };
        let value = |at: usize| self.lines[at].item().and_then(|(_, value)| value.to_str());
        let (Some(old), Some(name)) = (value(path), value(driver)) else {
            return true;
        };
        let name = name.to_owned();
        let new = match old.split_once(':') {
            Some((said, _)) if said == name => old.to_owned(),
            None if !old.is_empty() && DRIVERS.contains(&name.as_str()) => format!("{name}:{old}"),
            _ => return true,
        };
        let key = self.lines[path].item().map(|(key, _)| key.to_owned());
        self.lines[path].rename("lxc.rootfs.path");
        self.lines[path].set(new.as_ref());
        self.lines[driver].silence();
        changes.insert(path, (key.unwrap_or_default(), ChangeKind::Driver(name)));
        changes.insert(
            driver,
            ("lxc.rootfs.backend".to_owned(), ChangeKind::Comment),
        );
        false
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    fn modern(text: &str, others: &[&str]) -> String {
        let others: Vec<_> = others
            .iter()
            .map(|text| ConfigFile::parse(text.as_bytes()))
            .collect();
        let mut file = ConfigFile::parse(text.as_bytes());
        let changes = file.modernize(&others.iter().collect::<Vec<_>>());
        let text_lines: Vec<_> = text.lines().map(str::to_owned).collect();
        for change in &changes {
            assert!(
                text_lines[change.line - 1].contains(&change.key),
                "{change:?}"
            );
        }
        file.to_string()
    }

    #[test]
    fn each_legacy_network_type_line_starts_a_new_network_index() {
        assert_eq!(
            modern(
                "lxc.network.type = veth\nlxc.network.link=br0\n# out\nlxc.betwork.type = macvlan\n\
                lxc.network.macvlan.mode = bridge\nlxc.network.ipv4 = 10.0.0.1/24\n",
                &["lxc.uts.name = x\n"]
            ),
            "lxc.net.0.type = veth\nlxc.net.0.link=br0\n# out\nlxc.net.1.type = macvlan\n\
            lxc.net.1.macvlan.mode = bridge\nlxc.net.1.ipv4.address = 10.0.0.1/24\n"
        );
        assert_eq!(
            modern(
                "lxc.network.1.type = veth\nlxc.network.1.ipv6 = ::1\n",
                &["lxc.net.0.type = veth\n"]
            ),
            "lxc.net.1.type = veth\nlxc.net.1.ipv6.address = ::1\n"
        );
        // A misspelling in one line of the only network.
        assert_eq!(
            modern("lxc.net.3.type = veth\nlxc.betwork.link = br0\n", &[]),
            "lxc.net.3.type = veth\nlxc.net.3.link = br0\n"
        );
        assert_eq!(
            modern("lxc.betwork.type = veth\nlxc.net.0.link = br0\n", &[]),
            "lxc.net.0.type = veth\nlxc.net.0.link = br0\n"
        );
        // All networks so far are cleared, and the next one is the first.
        assert_eq!(
            modern(
                "lxc.network.type = veth\nlxc.network =\nlxc.network.type = empty\n",
                &[]
            ),
            "lxc.net.0.type = veth\nlxc.net =\nlxc.net.0.type = empty\n"
        );
    }

    #[test]
    fn ambiguous_legacy_keys_are_left_unchanged() {
        for text in [
            "lxc.network.link = br0\nlxc.network.type = veth\n",
            "lxc.network.type = veth\nlxc.net.0.type = veth\n",
            "lxc.network.type = veth\nlxc.network.1.type = veth\n",
            "lxc.network.type =\n",
            "lxc.network.0.type = veth\nlxc.net.0.type = macvlan\n",
            "lxc.network.0.type = veth\nlxc.network.0.type = macvlan\n",
            "lxc.net.0.type = veth\nlxc.net.1.type = veth\nlxc.network.link = br0\n",
            "lxc.rootfs = /a\nlxc.rootfs.backend = aufs\n",
            "lxc.rootfs = /a\nlxc.rootfs = /b\nlxc.rootfs.backend = btrfs\n",
            "lxc.rootfs = dir:/a\nlxc.rootfs.backend = btrfs\n",
            "lxc.rootfs.backend = btrfs\n",
            "lxc.utsname = a\nlxc.uts.name = b\n",
            "lxc.cap.dropp = x\nlxc.net.0.tpye = veth\nhello\n",
        ] {
            assert_eq!(modern(text, &[]), text);
        }
        for (text, other) in [
            ("lxc.network.type = veth\n", "lxc.network.type = veth\n"),
            ("lxc.network.type = veth\n", "lxc.net.0.type = veth\n"),
            ("lxc.rootfs = /a\n", "lxc.rootfs.backend = btrfs\n"),
            (
                "lxc.rootfs = /a\nlxc.rootfs.backend = btrfs\n",
                "lxc.rootfs = /b\n",
            ),
            ("lxc.utsname = a\n", "lxc.uts.name = b\n"),
        ] {
            assert_eq!(modern(text, &[other]), text, "{other}");
        }
    }

    #[test]
    fn the_legacy_rootfs_backend_becomes_a_prefix_of_the_rootfs_path() {
        for (text, now) in [
            (
                "lxc.rootfs = /a\nlxc.rootfs.backend = btrfs\n",
                "lxc.rootfs.path = btrfs:/a\n# lxc.rootfs.backend = btrfs\n",
            ),
            (
                "lxc.rootfs.backend = btrfs\nlxc.rootfs.path = \"/a b\"\n",
                "# lxc.rootfs.backend = btrfs\nlxc.rootfs.path = \"btrfs:/a b\"\n",
            ),
            (
                "lxc.rootfs = btrfs:/a\nlxc.rootfs.backend = btrfs\n",
                "lxc.rootfs.path = btrfs:/a\n# lxc.rootfs.backend = btrfs\n",
            ),
            ("lxc.rootfs = /a\n", "lxc.rootfs.path = /a\n"),
            (
                "lxc.limit.nofile = 9\nlxc.prlimit.nproc = 1\nlxc.kmsg = 0\nlxc.id_map = u 0 1 2\nlxc.idmap = g 0 1 2\n",
                "lxc.prlimit.nofile = 9\nlxc.prlimit.nproc = 1\n# lxc.kmsg = 0\nlxc.idmap = u 0 1 2\nlxc.idmap = g 0 1 2\n",
            ),
        ] {
            assert_eq!(modern(text, &[]), now);
            assert_eq!(modern(now, &[]), now);
        }
    }
}
