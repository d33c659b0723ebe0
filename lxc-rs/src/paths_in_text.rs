//! Finds and replaces the paths below a directory in a configuration or an fstab.

use std::collections::BTreeSet;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::config_file::Line;
use crate::mount_table::{escape, unescape};
use crate::path::canonical_prefix;

/// Spells each path that leads into `dir` through a link as a path below `dir`. LXC's programs write the lxcpath as the
/// user has typed it.
pub(crate) fn respell(text: &[u8], dir: &Path) -> Vec<u8> {
    let real = canonical_prefix(dir);
    // Other paths are not looked up, because their file systems may hang.
    let has_name = |path: &&Path| {
        [dir, &real]
            .map(Path::file_name)
            .contains(&path.file_name())
    };
    let words = text.split(|byte| *byte == b'=' || SEPARATORS.contains(byte));
    let spelling = |word: &[u8]| {
        let word = unescape(word);
        let named = word.ancestors().filter(has_name);
        let found = named.filter(|path| *path == dir || canonical_prefix(path) == real);
        found.last().map(|path| path.as_os_str().to_owned())
    };
    let paths = words.filter(|word| word.starts_with(b"/"));
    let spellings = BTreeSet::from_iter(paths.filter_map(spelling));
    (spellings.iter()).fold(text.to_vec(), |text, from| {
        rebase(&text, Path::new(from), dir)
    })
}

/// Replaces paths below the directory `from` by paths below `to`, everywhere in
/// a configuration.
pub(crate) fn rebase(text: &[u8], from: &Path, to: &Path) -> Vec<u8> {
    let rebased = |line: &[u8]| {
        let [from, to] = [from, to].map(|dir| spelled_in(line, dir));
        let mut line = line.to_vec();
        for at in occurrences(&line, &from).into_iter().rev() {
            line.splice(
                at..at + from.as_os_str().len(),
                to.as_os_str().as_bytes().to_vec(),
            );
        }
        line
    };
    text.split_inclusive(|byte| *byte == b'\n')
        .flat_map(rebased)
        .collect()
}

/// Whether a line is an entry of an fstab, in which paths have escapes.
pub(crate) fn is_mount(line: &[u8]) -> bool {
    let parsed = Line::parse(line);
    let (key, _) = parsed.item().unwrap_or_default();
    key == "lxc.mount.entry" || !key.starts_with("lxc.")
}

/// A path as this line would have it.
pub(crate) fn spelled_in(line: &[u8], path: &Path) -> PathBuf {
    match is_mount(line) {
        true => escape(path),
        false => path.to_owned(),
    }
}

/// Where a text names paths below the directory `dir`.
pub(crate) fn paths_below(text: &[u8], dir: &Path) -> Vec<Range<usize>> {
    let whole = |at: usize| {
        let below = at + dir.as_os_str().len();
        let rest = text[below..]
            .iter()
            .take_while(|byte| !SEPARATORS.contains(byte));
        at..below + rest.count()
    };
    occurrences(text, dir).into_iter().map(whole).collect()
}

/// The paths below `dir` that a line of a configuration or an fstab names, under any spelling of `dir`.
pub(crate) fn named_below(line: &[u8], dir: &Path) -> Vec<PathBuf> {
    let line = respell(line, dir);
    let paths = paths_below(&line, &spelled_in(&line, dir)).into_iter();
    paths.map(|at| unescape(&line[at])).collect()
}

/// What surrounds a path in a configuration.
const SEPARATORS: &[u8] = b" \t\r\n:,\"'";

/// Where a text has the path `dir`, as whole components.
fn occurrences(text: &[u8], dir: &Path) -> Vec<usize> {
    let (dir, mut found, mut from) = (dir.as_os_str().as_bytes(), Vec::new(), 0);
    while let Some(at) = find(&text[from..], dir).map(|at| from + at) {
        from = at + dir.len();
        let is = |byte: Option<&u8>, or| {
            byte.is_none_or(|byte| *byte == or || SEPARATORS.contains(byte))
        };
        if is(text[..at].last(), b'=') && is(text.get(from), b'/') {
            found.push(at);
        }
    }
    found
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn rebase_rewrites_paths_below_the_directory_but_not_similar_ones() {
        let text = b"lxc.rootfs.path = btrfs:/srv/m1/rootfs\nlxc.hook.start=/srv/m1/h a:/srv/m1\n\
            lxc.mount.entry = /srv/m10/x y /mnt/srv/m1/z\n";
        let moved = rebase(text, Path::new("/srv/m1"), Path::new("/srv/web"));
        assert_eq!(
            String::from_utf8(moved).unwrap(),
            "lxc.rootfs.path = btrfs:/srv/web/rootfs\nlxc.hook.start=/srv/web/h a:/srv/web\n\
            lxc.mount.entry = /srv/m10/x y /mnt/srv/m1/z\n"
        );
    }
}
