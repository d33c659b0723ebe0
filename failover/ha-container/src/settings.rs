//! The settings that are in effect after all lines of a configuration.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// Keys, or their beginnings, for which each line adds a value. For the others the last line counts.
const LISTS: [&str; 14] = [
    "lxc.apparmor.raw",
    "lxc.cap.",
    "lxc.cgroup.",
    "lxc.cgroup2.",
    "lxc.environment",
    "lxc.group",
    "lxc.hook.",
    "lxc.idmap",
    "lxc.include",
    "lxc.mount.auto",
    "lxc.mount.entry",
    "lxc.namespace.clone",
    "lxc.namespace.keep",
    "lxc.rootfs.path",
];
const NETWORK_LISTS: [&str; 3] = [".address", ".route", ".vlan.tagged.id"];

/// One line of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setting {
    /// The key.
    pub key: String,
    /// The value; never empty.
    pub value: OsString,
}

/// Drops the lines that a later one clears or replaces.
pub(crate) fn effective(lines: impl Iterator<Item = (String, OsString)>) -> Vec<Setting> {
    let mut kept: Vec<Setting> = Vec::new();
    for (key, value) in lines {
        if value.is_empty() {
            // An empty include is ignored.
            let below = format!("{key}.");
            kept.retain(|s| key == "lxc.include" || s.key != key && !s.key.starts_with(&below));
            continue;
        }
        if !is_list(&key) {
            kept.retain(|setting| setting.key != key);
        }
        kept.push(Setting { key, value });
    }
    kept
}

fn is_list(key: &str) -> bool {
    LISTS.iter().any(|list| key.starts_with(list))
        || key.starts_with("lxc.net.") && NETWORK_LISTS.iter().any(|list| key.ends_with(list))
}

/// Whether the value of this key is a shell command.
#[must_use]
pub fn is_command(key: &str) -> bool {
    (key.starts_with("lxc.hook.") && key != "lxc.hook.version")
        || (key.starts_with("lxc.net.") && key.contains(".script."))
}

/// The words of a shell command, including those after `=` and operators. Nothing is expanded.
#[must_use]
pub fn command_words(command: &[u8]) -> Vec<OsString> {
    let (mut words, mut word, mut quote) = (Vec::new(), Vec::new(), None);
    let mut bytes = command.iter().copied();
    while let Some(byte) = bytes.next() {
        match (quote, byte) {
            (Some(end), _) if byte == end => quote = None,
            (None, b'\'' | b'"') => quote = Some(byte),
            (None, _) if b" \t=;&|()<>".contains(&byte) => words.push(std::mem::take(&mut word)),
            (None | Some(b'"'), b'\\') => word.extend(bytes.next()),
            _ => word.push(byte),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words.into_iter().map(OsString::from_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_split_into_words_with_shell_quoting() {
        for (command, expected) in [
            ("/a/up.sh", vec!["/a/up.sh"]),
            (
                "env X=/b /bin/sh '/a b/up.sh' one",
                vec!["env", "X", "/b", "/bin/sh", "/a b/up.sh", "one"],
            ),
            (r#"/a\ b "/c\"d" >/e"#, vec!["/a b", r#"/c"d"#, "/e"]),
        ] {
            assert_eq!(command_words(command.as_bytes()), expected, "{command}");
        }
    }
}
