//! Checks the manual's links and table of contents, and compares its reference pages with the code.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ha_failover::{Code, Placement};

const EXAMPLE: &str = include_str!("../../ha-failover/examples/placement.toml");

fn root() -> PathBuf {
    testkit::workspace_root().to_owned()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn git(args: &[&str]) -> String {
    let output = Command::new("git")
        .args(args)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "git {args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// All Markdown files of the repository, including uncommitted ones.
fn pages() -> Vec<PathBuf> {
    let files = git(&[
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
        "*.md",
    ]);
    let pages = files.lines().map(|file| root().join(file));
    let pages: Vec<_> = pages.filter(|page| page.is_file()).collect();
    assert!(pages.len() > 50, "{pages:?}");
    pages
}

/// The lines of a page outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut code = false;
    text.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        !code && !fence
    })
}

/// The targets of a page's links.
fn links(text: &str) -> Vec<&str> {
    let ends = prose(text).flat_map(|line| line.split("](").skip(1));
    ends.filter_map(|rest| rest.split_once(')').map(|(target, _)| target))
        .collect()
}

/// The anchors that a page has: one for each heading.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|line| line.starts_with('#'));
    let anchor = |line: &str| -> String {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let letters = title.chars().map(|c| if c == ' ' { '-' } else { c });
        letters
            .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
            .collect()
    };
    headings.map(anchor).collect()
}

#[test]
fn every_relative_link_and_anchor_in_the_docs_resolves() {
    let mut wrong = Vec::new();
    let mut seen = 0;
    for page in pages() {
        let text = read(&page);
        for link in links(&text) {
            if link.contains("://") || link.contains("::") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.parent().unwrap().join(file),
            };
            let found =
                target.exists() && (anchor.is_empty() || anchors(&read(&target)).contains(anchor));
            seen += 1;
            if !found {
                wrong.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(wrong.is_empty() && seen > 100, "{seen}: {wrong:#?}");
}

#[test]
fn every_page_is_in_the_book() {
    let docs = root().join("docs");
    let summary = read(&docs.join("SUMMARY.md"));
    let listed = links(&summary).into_iter();
    let listed: BTreeSet<_> = listed
        .map(|l| docs.join(l).canonicalize().unwrap())
        .collect();
    let mut missing = pages();
    missing.retain(|page| page.starts_with(&docs) && !page.ends_with("SUMMARY.md"));
    missing.retain(|page| !listed.contains(&page.canonicalize().unwrap()));
    assert!(missing.is_empty(), "not in docs/SUMMARY.md: {missing:?}");
}

/// Compares a marked section of a page with its generated content. `GOLDEN=write` updates the page.
fn generated(page: &str, mark: &str, content: &str) {
    let [begin, end] = ["begin", "end"].map(|at| format!("<!-- {mark}: {at} -->\n"));
    testkit::golden::check_section(format!("docs/{page}"), &begin, &end, content);
}

/// A comment `Fault N` marks a test of row N. Every row needs a test, and every mark a row.
#[test]
fn every_row_of_the_fault_table_has_a_test_and_every_fault_mark_a_row() {
    let marks = git(&["grep", "--untracked", "-oE", "^ *(//|#) Fault [0-9]+"]);
    let mut tests: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for mark in marks.lines() {
        let (file, _) = mark.split_once(':').unwrap();
        let (_, number) = mark.rsplit_once(' ').unwrap();
        let file = file.trim_start_matches("failover/tools/tests/");
        tests.entry(number).or_default().insert(format!("`{file}`"));
    }
    let page = read(&root().join("docs/internals/faults.md"));
    let mut table = String::from("| N | fault | expected result | tests |\n|---|---|---|---|\n");
    for row in page.lines().filter(|line| line.starts_with('|')).skip(2) {
        let (description, _) = row.rsplit_once(" | ").unwrap();
        let number = row.split(' ').nth(1).unwrap();
        let files = tests
            .remove(number)
            .unwrap_or_else(|| panic!("no test for {row}"));
        let _ = writeln!(
            table,
            "{description} | {} |",
            Vec::from_iter(files).join(", ")
        );
    }
    assert!(tests.is_empty(), "faults without a row: {tests:?}");
    generated("internals/faults.md", "faults", &table);
}

#[test]
fn codes_reference_matches_the_finding_codes() {
    let mut table = String::from("| code | meaning |\n|---|---|\n");
    for code in Code::ALL {
        let _ = writeln!(
            table,
            "| `{code}` | {} |",
            code.meaning().replace('|', "\\|")
        );
    }
    generated("reference/codes.md", "codes", &table);
}

#[test]
fn exit_status_reference_lists_exactly_the_defined_statuses() {
    let page = read(&root().join("docs/reference/exit-statuses.md"));
    let code = include_str!("../../ha-core/src/base/exit.rs").lines();
    let statuses = code.filter_map(|line| line.strip_prefix("pub const ")?.split_once(": u8 = "));
    let mut seen = 0;
    for (name, number) in statuses {
        let row = format!("\n| {} |", number.trim_end_matches(';'));
        assert!(page.contains(&row), "{name} = {number}");
        seen += 1;
    }
    let rows = page.matches("\n| ").count() - 1;
    assert_eq!(
        seen, rows,
        "the page has a status that the code does not have"
    );
}

/// The keys of a table of the placement file, as the parser names them.
fn keys(table: &str) -> Vec<String> {
    let error = Placement::parse(&format!("{table}no_such_key = 1"), "").unwrap_err();
    let text = error.to_string();
    let (_, expected) = text
        .split_once("expected ")
        .unwrap_or_else(|| panic!("{table}: {text}"));
    let expected = expected.split(": ").next().unwrap();
    let words = expected.split('`').skip(1).step_by(2);
    words.map(str::to_owned).collect()
}

#[test]
fn placement_reference_shows_the_example_and_every_key() {
    generated(
        "reference/placement.md",
        "placement",
        &format!("```toml\n{EXAMPLE}```\n"),
    );
    let page = read(&root().join("docs/reference/placement.md"));
    let has = |key: &str| {
        page.match_indices(key).any(|(at, _)| {
            let before = page[..at].chars().next_back();
            let after = page[at + key.len()..].trim_start().chars().next();
            !before.is_some_and(|c| c.is_alphanumeric() || c == '_')
                && after.is_some_and(|c| "=.]`".contains(c))
        })
    };
    let mut seen = 0;
    for table in [
        "",
        "[local]\n",
        "[[resource]]\n",
        "[[resource]]\n[[resource.node]]\n",
        "[[resource]]\n[resource.fence]\n",
        "[[resource]]\n[resource.automatic]\n",
        "[[resource]]\n[resource.deadlines]\n",
        "[[resource]]\n[[resource.container]]\n",
        "[[resource]]\n[[resource.container]]\n[[resource.container.address]]\n",
        "[[resource]]\n[[resource.container]]\n[resource.container.ready]\n",
    ] {
        for key in keys(table) {
            assert!(
                has(&key),
                "docs/reference/placement.md does not show `{key}` of {table:?}"
            );
            seen += 1;
        }
    }
    assert!(seen > 50, "{seen}");
}

#[test]
fn page_of_stored_files_matches_their_table() {
    use ha_core::stored::{self, Place};
    let mut tables = String::new();
    for files in stored::ALL.chunk_by(|a, b| a.place == b.place) {
        let directory = match files[0].place {
            Place::Node => "STATE",
            Place::Configuration => "STATE/.config",
            Place::Resource => "STATE/RESOURCE",
            Place::Store => "MOUNT/.ha-failover",
            Place::Containers => "LXCPATH",
            Place::Backups => "BACKUPS",
            Place::Rescue => "RESCUE",
            Place::Runtime => "/run/ha-failover",
        };
        tables += &format!(
            "\n## `{directory}`\n\n| file | content | lifetime | if it is unreadable |\n|---|---|---|---|\n"
        );
        for file in files {
            let name = file.name.trim_start_matches("/run/ha-failover/");
            let version = file.version.map(|version| format!(", version {version}"));
            tables += &format!(
                "| `{name}`{} | {} | {} | {} |\n",
                version.unwrap_or_default(),
                file.content,
                file.lifetime,
                file.if_unreadable
            );
        }
    }
    testkit::golden::check_section(
        "docs/reference/files.md",
        "<!-- files: begin -->\n",
        "<!-- files: end -->\n",
        tables + "\n",
    );
}
