//! Module parameters from `modprobe.d` and the kernel command line.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bounded_read::Limit;

use super::index::normal;

/// A file hides those of the same name in later directories (modprobe.d(5)).
const DIRECTORIES: [&str; 5] = ["etc", "run", "usr/local/lib", "usr/lib", "lib"];

/// The parameters that `modprobe` would pass to a module, in its order. Unreadable files are skipped.
pub(super) fn configured(root: &Path, module: &str) -> Vec<String> {
    let read = |path: &Path| {
        let bytes = bounded_read::read(path, Limit::CONFIG).unwrap_or_default();
        String::from_utf8_lossy(&bytes).replace("\\\n", "")
    };
    let mut files = BTreeMap::new();
    for dir in DIRECTORIES {
        let entries = fs::read_dir(root.join(dir).join("modprobe.d"));
        for entry in entries.into_iter().flatten().flatten() {
            if entry.path().extension().is_some_and(|e| e == "conf") {
                files.entry(entry.file_name()).or_insert(entry.path());
            }
        }
    }
    let mut found = Vec::new();
    for file in files.values() {
        for line in read(file).lines() {
            if let ["options", name, parameters @ ..] = &words(line)[..]
                && normal(name) == module
            {
                found.extend(parameters.iter().map(|&p| p.to_owned()));
            }
        }
    }
    for word in words(&read(&root.join("proc/cmdline"))) {
        if let Some((name, parameter)) = word.split_once('.')
            && normal(name) == module
        {
            found.push(parameter.to_owned());
        }
    }
    found
}

/// Splits at blanks outside quotes. Stops at a comment, and at a word that would hide later parameters from the kernel.
fn words(line: &str) -> Vec<&str> {
    let mut quoted = false;
    let words = line.split(|c: char| {
        quoted ^= c == '"';
        c.is_whitespace() && !quoted
    });
    let usable = |word: &&str| {
        let unclosed = word.matches('"').count() % 2 == 1;
        !(unclosed || word.starts_with('#') || word.contains('\0') || *word == "--")
    };
    words.filter(|w| !w.is_empty()).take_while(usable).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn options_are_merged_in_the_order_of_modprobe() {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [
            (
                "etc/modprobe.d/b.conf",
                "options a-b two=\"x y\" \\\n three # no\n",
            ),
            ("lib/modprobe.d/b.conf", "options a_b hidden=1\n"),
            (
                "lib/modprobe.d/a.conf",
                "options c no\noptions a_b one=1 open=\"x\n",
            ),
            ("etc/modprobe.d/c.conf.old", "options a_b old=1\n"),
            ("proc/cmdline", "quiet a_b.four=4 c.no=1 -- a_b.init=1\n"),
        ] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let expected = ["one=1", "two=\"x y\"", "three", "four=4"];
        assert_eq!(configured(root.path(), "a_b"), expected);
    }
}
