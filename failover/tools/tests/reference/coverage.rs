//! Compares the keys and values of the configuration reference with `coverage.txt`.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{BACKUP, HANDLERS, NOTIFY, PLACEMENT};

const TABLE: &str = include_str!("coverage.txt");
const HANDLERS_MANUAL: &str = include_str!("../../man/ha-failover-handlers.5");

fn is_key(word: &str) -> bool {
    !word.is_empty()
        && word
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// Splits a line into a table header or assignment, commented out or not, and its comment.
fn split(line: &str) -> (&str, &str) {
    let line = line.trim_start_matches(['#', ' ']);
    let (code, comment) = line.split_once(" #").unwrap_or((line, ""));
    let is_variable = code.split_once('=').is_some_and(|(key, _)| is_key(key));
    if is_variable || code.parse::<toml::Table>().is_ok() {
        (code.trim_end(), comment)
    } else {
        ("", line)
    }
}

/// The file with its commented-out examples enabled.
pub(crate) fn uncommented(text: &str) -> String {
    text.lines()
        .flat_map(|line| [split(line).0, "\n"])
        .collect()
}

/// Each `file table.key = value` of a file, including the quoted alternatives in a key's comment, and each `key = "value"` in
/// its prose.
fn documented(file: &str, text: &str) -> BTreeSet<String> {
    let (mut all, mut table) = (BTreeSet::new(), String::new());
    for (code, comment) in text.lines().map(split) {
        let parts: Vec<_> = comment.split('"').collect();
        let assignment = code
            .split_once('=')
            .map(|(k, v)| (format!("{table}{}", k.trim()), v.trim()));
        for [before, quoted] in parts.as_chunks().0 {
            let named = before
                .strip_suffix(" = ")
                .and_then(|text| text.rsplit([' ', '`']).next());
            if let Some(key) = named.or(assignment.as_ref().map(|(key, _)| key.as_str())) {
                all.insert(format!("{file} {key} = \"{quoted}\""));
            }
        }
        if let Some((key, value)) = assignment {
            all.insert(format!("{file} {key} = {value}").trim_end().to_owned());
        } else if !code.is_empty() {
            table = format!("{}.", code.trim_matches(['[', ']']));
        }
    }
    all
}

/// Whether this is `PROGRAM::TEST` of a test that boots a cluster, or the name of a scenario file.
fn is_test_on_nodes(test: &str) -> bool {
    let Some((file, name)) = test.split_once("::") else {
        return Path::new("../../testing/scenarios").join(test).is_file();
    };
    let source = std::fs::read_to_string(format!("tests/{file}.rs")).expect(test);
    let before = source
        .split_once(&format!("\nfn {name}()"))
        .map(|(before, _)| before);
    before.is_some_and(|text| text.lines().rev().take(3).any(|line| line == "#[test]"))
        && source.contains("Cluster::")
}

#[test]
fn every_documented_key_and_value_has_a_test() {
    let files = [
        ("placement", PLACEMENT),
        ("handlers", HANDLERS),
        ("notify", NOTIFY),
        ("backup", BACKUP),
    ];
    let mut wanted: BTreeSet<_> = files
        .iter()
        .flat_map(|(file, text)| documented(file, text))
        .collect();
    let keys = HANDLERS_MANUAL
        .lines()
        .filter_map(|line| line.strip_prefix(".It Li "));
    wanted.extend(keys.map(|key| format!("handlers {key}")));

    let mut covered = BTreeSet::new();
    for section in TABLE.split("\n[").skip(1) {
        let (test, rows) = section.split_once("]\n").unwrap();
        assert!(is_test_on_nodes(test), "{test} is not a test on nodes");
        let rows = rows
            .lines()
            .filter(|row| !row.is_empty() && !row.starts_with('#'));
        covered.extend(rows.map(str::to_owned));
    }
    let untested = wanted
        .difference(&covered)
        .map(|row| format!("no test: {row}\n"));
    let stale = covered
        .difference(&wanted)
        .map(|row| format!("not documented: {row}\n"));
    let problems: String = untested.chain(stale).collect();
    assert!(
        problems.is_empty(),
        "update failover/tools/tests/reference/coverage.txt:\n{problems}"
    );
}

#[test]
fn coverage_check_counts_keys_and_values_in_comments_as_documented() {
    let text = "# With `mode = \"b\"` it is \"fast\".\n# [[a.b]]\n# key = \"x\"   # or \"y\"\n";
    let found = Vec::from_iter(documented("f", text));
    assert_eq!(
        found,
        ["f a.b.key = \"x\"", "f a.b.key = \"y\"", "f mode = \"b\""]
    );
}
