//! The interfaces that a node's files define.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use super::error::{Error, Result};
use super::files::{TextFile, sorted_entries};
use super::report::Position;

/// How deeply files may include others.
const MAX_INCLUDE_DEPTH: u32 = 16;

/// `etc/network/interfaces`, and its included files.
pub(super) struct Network {
    /// The file itself first.
    pub(super) files: Vec<TextFile>,
    /// Bridges that are not defined for ifupdown.
    others: BTreeSet<String>,
    /// Their interfaces of any kind.
    pub(super) links: BTreeSet<String>,
}

impl Network {
    /// `None` without the file: then the node uses another method, which is not
    /// checked.
    pub(super) fn read(root: &Path) -> Result<Option<Network>> {
        let Some(main) = TextFile::read(root.join("etc/network/interfaces"))? else {
            return Ok(None);
        };
        let mut network = Network {
            files: Vec::new(),
            others: BTreeSet::new(),
            links: BTreeSet::new(),
        };
        network.source(root, main, 0)?;
        let networkd = root.join("etc/systemd/network");
        network.of_sections(&networkd, "netdev", ["Kind", "Name"])?;
        network.of_sections(&networkd, "network", ["Kind", "Name"])?;
        let manager = root.join("etc/NetworkManager/system-connections");
        network.of_sections(&manager, "nmconnection", ["type", "interface-name"])?;
        network.of_netplan(root)?;
        network.of_lxc_net(root)?;
        Ok(Some(network))
    }

    fn source(&mut self, root: &Path, file: TextFile, depth: u32) -> Result<()> {
        let dir = file.file.parent().unwrap_or(root).to_owned();
        let below = |path: &str| match path.strip_prefix('/') {
            Some(path) => root.join(path),
            None => dir.join(path),
        };
        let mut sourced = Vec::new();
        for (_, line) in file.each() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("source") => {
                    for pattern in words {
                        sourced.extend(matching(&below(pattern)));
                    }
                }
                Some("source-directory") => {
                    for path in words.flat_map(|path| matching(&below(path))) {
                        let mut files = sorted_entries(&path)?;
                        files.retain(|file| is_interfaces_name(file));
                        sourced.extend(files);
                    }
                }
                _ => {}
            }
        }
        self.files.push(file);
        for path in sourced {
            let known = self.files.iter().any(|file| file.file == path);
            if depth < MAX_INCLUDE_DEPTH
                && !known
                && path.is_file()
                && let Some(file) = TextFile::read(path)?
            {
                self.source(root, file, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Bridges in files with sections and `key=value` lines, one per file.
    fn of_sections(&mut self, dir: &Path, extension: &str, [kind, name]: [&str; 2]) -> Result<()> {
        for path in sorted_entries(dir)? {
            if path.extension().is_none_or(|other| other != extension) {
                continue;
            }
            let Some(file) = TextFile::read(path)? else {
                continue;
            };
            let value = |wanted: &str| {
                let mut items = file.each().filter_map(|(_, line)| line.split_once('='));
                items.find_map(|(key, value)| {
                    (key.trim() == wanted).then(|| value.trim().to_owned())
                })
            };
            self.links.extend(value(name));
            if matches!(value(kind).as_deref(), Some("bridge" | "ovs-bridge")) {
                self.others.extend(value(name));
            }
        }
        Ok(())
    }

    /// The keys below each `bridges:` in netplan's files.
    fn of_netplan(&mut self, root: &Path) -> Result<()> {
        for path in sorted_entries(&root.join("etc/netplan"))? {
            if path.extension().is_none_or(|other| other != "yaml") {
                continue;
            }
            let text = bounded_read::read_to_string(&path, Limit::CONFIG)
                .map_err(|e| Error::io(&path, e))?;
            // The indentation of `bridges:`, and of the names below it.
            let (mut above, mut names) = (None, None);
            let mut bridges = false;
            for line in text.lines() {
                let item = line.trim_start();
                if item.is_empty() || item.starts_with('#') {
                    continue;
                }
                let depth = line.len() - item.len();
                if above.is_some_and(|above| depth <= above) {
                    (above, names) = (None, None);
                }
                let Some((key, _)) = item.split_once(':') else {
                    continue;
                };
                if above.is_some() && depth == *names.get_or_insert(depth) {
                    let name = key.trim_matches(['"', '\'']).to_owned();
                    self.others.extend(bridges.then(|| name.clone()));
                    self.links.insert(name);
                } else if above.is_none()
                    && ["bridges", "bonds", "vlans", "ethernets"].contains(&key)
                {
                    bridges = key == "bridges";
                    above = Some(depth);
                }
            }
        }
        Ok(())
    }

    /// The bridge of LXC's own service.
    fn of_lxc_net(&mut self, root: &Path) -> Result<()> {
        let Some(file) = TextFile::read(root.join("etc/default/lxc-net"))? else {
            return Ok(());
        };
        let value = |wanted: &str| {
            let items = file.each().filter_map(|(_, line)| line.split_once('='));
            let (_, value) = items.filter(|(key, _)| key.trim() == wanted).last()?;
            Some(value.trim().trim_matches(['"', '\'']).to_owned())
        };
        if value("USE_LXC_BRIDGE").is_none_or(|used| used == "true") {
            let bridge = value("LXC_BRIDGE").unwrap_or_else(|| "lxcbr0".into());
            self.others.insert(bridge);
        }
        Ok(())
    }

    /// Whether a file defines the interface.
    pub(super) fn has(&self, interface: &str) -> bool {
        let mut lines = self.files.iter().flat_map(TextFile::each);
        lines.any(|(_, line)| is_stanza(line, interface)) || self.others.contains(interface)
    }

    /// Where a missing interface should be defined.
    pub(super) fn place(&self) -> Option<Position> {
        Some(self.files.first()?.place(1, ""))
    }

    /// The port of a bridge, if it has one.
    pub(super) fn port(&self, bridge: &str) -> Option<String> {
        self.files.iter().find_map(|file| {
            let lines = file.each().map(|(_, line)| line);
            let inside = lines.skip_while(|line| !is_stanza(line, bridge)).skip(1);
            let mut inside = inside.take_while(|line| !line.starts_with("iface "));
            inside.find_map(|line| {
                let mut words = line.split_whitespace();
                let ports = ["bridge_ports", "bridge-ports"].contains(&words.next()?);
                let port = words.next().filter(|port| ports && *port != "none")?;
                Some(port.to_owned())
            })
        })
    }
}

pub(super) fn is_stanza(line: &str, interface: &str) -> bool {
    let mut words = line.split_whitespace();
    words.next() == Some("iface") && words.next() == Some(interface)
}

/// Whether `source-directory` reads a file of this name.
fn is_interfaces_name(file: &Path) -> bool {
    let name = file.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        name.bytes().all(fits)
    })
}

/// The paths that match a shell pattern, sorted.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for part in pattern.components() {
        let part = part.as_os_str();
        let wild = part.to_str().filter(|part| part.contains(['*', '?', '[']));
        let Some(wild) = wild else {
            found.iter_mut().for_each(|path| path.push(part));
            continue;
        };
        let wild: Vec<char> = wild.chars().collect();
        let entries = |dir: &PathBuf| {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            let mut names: Vec<_> = entries
                .filter_map(|entry| entry.file_name().into_string().ok())
                .filter(|name| !name.starts_with('.') || wild.first() == Some(&'.'))
                .filter(|name| fits(&wild, &name.chars().collect::<Vec<_>>()))
                .map(|name| dir.join(name))
                .collect();
            names.sort();
            names
        };
        found = found.iter().flat_map(entries).collect();
    }
    found
}

/// Whether a name matches a pattern of `*`, `?` and `[...]`.
fn fits(pattern: &[char], name: &[char]) -> bool {
    let mut at = (pattern, name);
    // Only the last `*` ever needs to consume more.
    let mut last_star = None;
    loop {
        let next = match at {
            ([], []) => return true,
            (['*', rest @ ..], name) => Some(*last_star.insert((rest, name))),
            (pattern, [letter, name @ ..]) => consume(pattern, letter).map(|rest| (rest, name)),
            (_, []) => None,
        };
        at = match (next, last_star) {
            (Some(next), _) => next,
            (None, Some((pattern, [_, name @ ..]))) => *last_star.insert((pattern, name)),
            (None, _) => return false,
        };
    }
}

/// The rest of the pattern, if its first element matches `letter`.
fn consume<'a>(pattern: &'a [char], letter: &char) -> Option<&'a [char]> {
    let (first, rest) = pattern.split_first()?;
    match first {
        '?' => Some(rest),
        '[' => {
            let Some(end) = rest.iter().position(|letter| *letter == ']') else {
                return (letter == first).then_some(rest);
            };
            let (not, set) = match rest.first() {
                Some('!' | '^') => (true, rest.get(1..end).unwrap_or_default()),
                _ => (false, &rest[..end]),
            };
            let ranged =
                |set: &[char]| matches!(set, [low, '-', high] if (low..=high).contains(&letter));
            let within = set.contains(letter) || set.windows(3).any(ranged);
            (within != not).then(|| &rest[end + 1..])
        }
        _ => (letter == first).then_some(rest),
    }
}

#[cfg(test)]
mod tests {

    #[test]
    fn glob_patterns_match_stars_question_marks_and_character_classes() {
        let fits = |pattern: &str, name: &str| {
            let letters = |text: &str| text.chars().collect::<Vec<_>>();
            super::fits(&letters(pattern), &letters(name))
        };
        for (pattern, name) in [
            ("*", "br0"),
            ("br?", "br0"),
            ("*.cfg", "a.cfg"),
            ("[a-c]*", "br"),
            ("[!x]r0", "br0"),
        ] {
            assert!(fits(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("br?", "br"),
            ("*.cfg", "a.cfg~"),
            ("[!b]*", "br"),
            ("", "x"),
            ("[", ""),
        ] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
    }
}
