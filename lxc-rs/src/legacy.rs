//! Keys from before liblxc 3.0, and their new names.

use std::collections::BTreeSet;
use std::path::Path;

use crate::config_file::ConfigFile;
use crate::keys::{NET, is_part_of};

/// Keys before 3.0 and their replacements, from the upgrade notes.
/// `lxc.network` exists with and without a number and is handled separately.
pub(crate) const RENAMED: &[(&str, &str)] = &[
    ("lxc.aa_allow_incomplete", "lxc.apparmor.allow_incomplete"),
    ("lxc.aa_profile", "lxc.apparmor.profile"),
    ("lxc.console", "lxc.console.path"),
    ("lxc.devttydir", "lxc.tty.dir"),
    ("lxc.haltsignal", "lxc.signal.halt"),
    ("lxc.id_map", "lxc.idmap"),
    ("lxc.init_cmd", "lxc.init.cmd"),
    ("lxc.init_gid", "lxc.init.gid"),
    ("lxc.init_uid", "lxc.init.uid"),
    ("lxc.limit", "lxc.prlimit"),
    ("lxc.logfile", "lxc.log.file"),
    ("lxc.loglevel", "lxc.log.level"),
    ("lxc.mount", "lxc.mount.fstab"),
    ("lxc.pts", "lxc.pty.max"),
    ("lxc.rebootsignal", "lxc.signal.reboot"),
    ("lxc.rootfs", "lxc.rootfs.path"),
    ("lxc.rootfs.backend", "lxc.rootfs.path"),
    ("lxc.se_context", "lxc.selinux.context"),
    ("lxc.seccomp", "lxc.seccomp.profile"),
    ("lxc.stopsignal", "lxc.signal.stop"),
    ("lxc.syslog", "lxc.log.syslog"),
    ("lxc.tty", "lxc.tty.max"),
    ("lxc.utsname", "lxc.uts.name"),
];
/// Keys before 3.0 that had no effect any more.
pub(crate) const REMOVED: &[&str] = &["lxc.kmsg", "lxc.pivotdir"];
/// Parts of `lxc.network` with another name in `lxc.net`.
pub(crate) const PARTS: &[(&str, &str)] = &[("ipv4", "ipv4.address"), ("ipv6", "ipv6.address")];

/// The replacement of a key from before 3.0, except for networks.
pub(crate) fn renamed(key: &str) -> Option<String> {
    let exact = RENAMED.iter().find(|(old, _)| *old == key);
    let family = || {
        RENAMED
            .iter()
            .find(|(old, _)| *old == "lxc.limit" && is_part_of(key, old))
    };
    let (old, now) = exact.or_else(family)?;
    Some(format!("{now}{}", &key[old.len()..]))
}

pub(crate) fn is_removed(key: &str) -> bool {
    REMOVED.contains(&key)
}

/// Whether a key belongs to a network, in any release.
pub(crate) fn is_network(key: &str) -> bool {
    key == "lxc.net" || key.starts_with("lxc.net.") || Legacy::parse(key).is_some()
}

/// A key of `lxc.network`, or a misspelling of this word.
pub(crate) struct Legacy<'a> {
    pub(crate) number: Option<u32>,
    part: &'a str,
}

impl<'a> Legacy<'a> {
    pub(crate) fn parse(key: &'a str) -> Option<Self> {
        let rest = key.strip_prefix("lxc.")?;
        let (section, part) = rest.split_once('.').unwrap_or((rest, ""));
        let meant = section == "network"
            || (!part.is_empty() && strsim::levenshtein(section, "network") <= 2);
        if !meant {
            return None;
        }
        let (first, after) = part.split_once('.').unwrap_or((part, ""));
        Some(match first.parse::<u32>() {
            Ok(number) => Self {
                number: Some(number),
                part: after,
            },
            Err(_) => Self { number: None, part },
        })
    }

    /// The new name of the part.
    fn part(&self) -> Option<&'static str> {
        let renamed = PARTS.iter().find(|(old, _)| *old == self.part);
        let part = renamed.map_or(self.part, |(_, now)| *now);
        NET.iter().find(|known| **known == part).copied()
    }
}

/// The new keys for the lines of old networks, in order; `None` for a line that
/// is not an item or has no replacement. Each type without a number begins a
/// network. The whole result is `None` if a person has to decide the numbers,
/// or if two networks would become one.
pub(crate) fn number<'a>(
    items: impl Iterator<Item = (&'a str, bool)> + Clone,
) -> Option<Vec<Option<String>>> {
    // The numbers, in the form of either release, and how many types there are.
    let mut numbers = BTreeSet::new();
    let (mut unnumbered, mut types) = (false, 0);
    for (key, empty) in items.clone() {
        let (number, part) = match Legacy::parse(key) {
            Some(old) => (old.number, old.part),
            None => match key
                .strip_prefix("lxc.net.")
                .and_then(|net| net.split_once('.'))
            {
                Some((number, part)) => (number.parse().ok(), part),
                None => continue,
            },
        };
        numbers.extend(number);
        unnumbered |= number.is_none() && !part.is_empty();
        types += usize::from(part == "type" && !empty);
    }
    // If some lines have numbers, lines without one belong to the only network.
    let only = match numbers.first() {
        Some(_) if unnumbered && (numbers.len() > 1 || types > 1) => return None,
        number => number.copied().filter(|_| unnumbered),
    };
    let mut next: u32 = 0;
    let mut typed = BTreeSet::new();
    let mut numbered = Vec::new();
    for (key, empty) in items {
        let Some(old) = Legacy::parse(key) else {
            if key == "lxc.net" {
                (next, typed) = (0, BTreeSet::new());
            }
            let net = key
                .strip_prefix("lxc.net.")
                .and_then(|net| net.split_once('.'));
            if let Some((number, "type")) = net
                && let Ok(number) = number.parse::<u32>()
                && !empty
                && !typed.insert(number)
            {
                return None;
            }
            numbered.push(None);
            continue;
        };
        if old.part.is_empty() {
            // It can only be cleared.
            numbered.push(match old.number {
                _ if !empty => None,
                Some(number) => Some(format!("lxc.net.{number}")),
                None => {
                    (next, typed) = (0, BTreeSet::new());
                    Some("lxc.net".to_owned())
                }
            });
            continue;
        }
        let is_type = old.part == "type";
        let number = match old.number.or(only) {
            Some(number) => number,
            None if is_type && !empty => {
                next += 1;
                next - 1
            }
            // It cleared all networks, or there is none yet.
            None if is_type || next == 0 => return None,
            None => next - 1,
        };
        if is_type && !typed.insert(number) {
            return None;
        }
        numbered.push(old.part().map(|part| format!("lxc.net.{number}.{part}")));
    }
    Some(numbered)
}

/// The replacement for a line of an old network.
pub(crate) enum New {
    Key(String),
    Undecided,
    /// It has no successor.
    None,
}

/// The numbers of the old networks in a file and its includes.
pub(crate) struct Numbers(Option<Vec<Option<String>>>);

impl Numbers {
    pub(crate) fn of(config: &ConfigFile, root: &Path) -> Self {
        let items = config.expanded(root);
        let networks = items.iter().filter(|item| is_network(&item.key));
        let mut files: Vec<_> = networks.map(|item| &item.file).collect();
        files.dedup();
        let mut legacy = items.iter().filter_map(|item| Legacy::parse(&item.key));
        let unnumbered = legacy.any(|old| old.number.is_none());
        if unnumbered && files.len() > 1 {
            return Self(None);
        }
        let named = items
            .iter()
            .map(|item| (item.key.as_str(), item.value.is_empty()));
        let numbered = number(named).map(|numbered| {
            let legacy = items.iter().zip(numbered);
            let legacy = legacy.filter(|(item, _)| Legacy::parse(&item.key).is_some());
            legacy.map(|(_, now)| now).collect()
        });
        Self(numbered)
    }

    /// The replacement for the line at this index.
    pub(crate) fn now(&self, at: usize) -> New {
        match &self.0 {
            None => New::Undecided,
            Some(numbered) => match numbered.get(at) {
                Some(Some(now)) => New::Key(now.clone()),
                _ => New::None,
            },
        }
    }
}
