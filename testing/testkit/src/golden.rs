//! Compares output with checked-in files. `GOLDEN=write` updates the files instead.

use std::fs;
use std::ops::Range;
use std::path::Path;

use crate::workspace::workspace_root;

/// Asserts that the file at `path`, relative to the workspace root, equals `actual`.
#[track_caller]
pub fn check(path: impl AsRef<Path>, actual: impl AsRef<str>) {
    check_range(path.as_ref(), actual.as_ref(), |text| Some(0..text.len()));
}

/// Like [`check`] for the text between two markers, line breaks included.
#[track_caller]
pub fn check_section(path: impl AsRef<Path>, begin: &str, end: &str, actual: impl AsRef<str>) {
    check_range(path.as_ref(), actual.as_ref(), |text| {
        section(text, begin, end)
    });
}

fn section(text: &str, begin: &str, end: &str) -> Option<Range<usize>> {
    let start = text.find(begin)? + begin.len();
    Some(start..start + text[start..].find(end)?)
}

#[track_caller]
fn check_range(path: &Path, actual: &str, locate: impl Fn(&str) -> Option<Range<usize>>) {
    // Tests in several threads or processes may update different sections of one file.
    let checkout = fs::File::open(workspace_root()).unwrap();
    checkout.lock().unwrap();
    let write = std::env::var_os("GOLDEN").is_some_and(|value| value == "write");
    let (file, name) = (workspace_root().join(path), path.display());
    let mut text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(_) if write && !file.exists() => String::new(),
        Err(error) => panic!("{name}: {error}; GOLDEN=write creates it"),
    };
    let Some(range) = locate(&text) else {
        panic!("{name} lacks a marker of the generated section");
    };
    let Some((line, old, new)) = first_difference(&text[range.clone()], actual) else {
        return;
    };
    let line = line + text[..range.start].matches('\n').count();
    assert!(
        write,
        "{name}:{line} differs; GOLDEN=write updates it\n  file: {old:?}\nactual: {new:?}"
    );
    text.replace_range(range, actual);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

/// The number of the first line that differs, and both versions of it.
fn first_difference<'a>(old: &'a str, new: &'a str) -> Option<(usize, &'a str, &'a str)> {
    let lines = |text: &'a str| text.split_inclusive('\n').chain([""]);
    let mut pairs = (1..).zip(lines(old).zip(lines(new)));
    pairs.find_map(|(number, (old, new))| (old != new).then_some((number, old, new)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_comparison_reports_the_first_added_or_removed_line() {
        assert_eq!(first_difference("a\n", "a\n"), None);
        assert_eq!(first_difference("a\n", "a\nb"), Some((2, "", "b")));
        assert_eq!(first_difference("a\nb", "a\n"), Some((2, "b", "")));
        assert_eq!(first_difference("a\n", "a"), Some((1, "a\n", "a")));
    }

    #[test]
    fn a_golden_section_ends_at_the_first_end_marker_after_its_start() {
        assert_eq!(section("] [ab] ]", "[", "]"), Some(3..5));
        assert_eq!(section("] [ab", "[", "]"), None);
    }
}
