//! The pages fit together, and the reference says what the code does.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use ha_failover::{Code, Placement};
use serde_json::Value;

const EXAMPLE: &str = include_str!("../../ha-failover/examples/placement.toml");

fn root() -> PathBuf {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR"));
    tools.parent().unwrap().to_owned()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The pages of the repository: in docs, and at the top of it and of each crate.
fn pages() -> Vec<PathBuf> {
    let files = |dir: &Path| -> Vec<PathBuf> {
        let entries = fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    };
    let mut pages = files(&root());
    let crates: Vec<_> = pages.iter().map(|dir| dir.join("README.md")).collect();
    pages.extend(crates);
    pages.extend(files(&root().join("docs")));
    pages.extend(files(&root().join("docs/report")));
    pages.retain(|path| path.extension().is_some_and(|e| e == "md") && path.is_file());
    assert!(pages.len() > 30, "{pages:?}");
    pages
}

/// The lines of a page that are no code.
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
fn every_link_leads_somewhere() {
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

/// Compares the part of a page between two marks with what the code says, or writes it.
fn generated(page: &str, mark: &str, wanted: &str) {
    let path = root().join("docs").join(page);
    let text = read(&path);
    let [begin, end] = ["begin", "end"].map(|at| format!("<!-- {mark}: {at} -->\n"));
    let (head, rest) = text.split_once(&begin).unwrap();
    let (_, tail) = rest.split_once(&end).unwrap();
    let wanted = format!("{head}{begin}{wanted}{end}{tail}");
    if std::env::var_os("BOOK").is_some() {
        fs::write(&path, wanted).unwrap();
    } else {
        assert!(
            text == wanted,
            "docs/{page} is old: run this test with BOOK=write"
        );
    }
}

/// A comment `Fault N: what | simulated by | expected` above a test makes a row; it goes on in indented lines. `Fault N`
/// alone adds a test to that row.
#[test]
fn the_faults() {
    let mut git = std::process::Command::new("git");
    git.args(["grep", "-lE", "^ *(//|#) Fault [0-9]"])
        .current_dir(root());
    let files = String::from_utf8(git.output().unwrap().stdout).unwrap();
    let mut rows: BTreeMap<u32, (String, Vec<String>)> = BTreeMap::new();
    for file in files.lines() {
        let mut above = Vec::new();
        for line in read(&root().join(file)).lines().map(str::trim) {
            let comment = line.trim_start_matches(['/', '#']);
            if let Some(fault) = comment.strip_prefix(" Fault ") {
                let (number, cells) = fault.split_once(": ").unwrap_or((fault, ""));
                above.push(number.parse().unwrap());
                rows.entry(number.parse().unwrap()).or_default().0 += cells;
            } else if let Some((more, number)) = comment.strip_prefix("  ").zip(above.last()) {
                rows.get_mut(number).unwrap().0 += more;
            } else if let Some(test) = line.strip_suffix("() {") {
                let test = format!("`{}` in `{file}`", test.trim_start_matches("fn "));
                for number in above.drain(..) {
                    rows.get_mut(&number).unwrap().1.push(test.clone());
                }
            }
        }
    }
    let mut table =
        String::from("| fault | simulated by | expected result | test |\n|---|---|---|---|\n");
    for (number, (cells, tests)) in rows {
        assert_eq!(cells.split(" | ").count(), 3, "fault {number}: {cells}");
        let _ = writeln!(table, "| {cells} | {} |", tests.join("; "));
    }
    generated("faults.md", "faults", &table);
}

#[test]
fn the_codes() {
    let mut table = String::from("| code | meaning |\n|---|---|\n");
    for code in Code::ALL {
        let _ = writeln!(
            table,
            "| `{code}` | {} |",
            code.meaning().replace('|', "\\|")
        );
    }
    generated("codes.md", "codes", &table);
}

#[test]
fn the_exit_statuses() {
    let page = read(&root().join("docs/reference/exit-statuses.md"));
    let code = include_str!("../../ha-failover/src/base/exit.rs").lines();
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
fn the_placement_file() {
    generated(
        "placement.md",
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

/// Collects the fields of a document, with their types. `*` stands for the names of nodes and containers.
fn fields(path: &str, value: &Value, found: &mut BTreeMap<String, BTreeSet<&'static str>>) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "true or false",
        Value::Number(_) => "number",
        Value::String(_) => "text",
        Value::Array(all) => {
            for one in all {
                fields(&format!("{path}[]"), one, found);
            }
            return;
        }
        Value::Object(all) => {
            let named = path.ends_with("nodes") || path.ends_with("containers");
            for (key, value) in all {
                let key = if named { "*" } else { key };
                let dot = if path.is_empty() { "" } else { "." };
                fields(&format!("{path}{dot}{key}"), value, found);
            }
            return;
        }
    };
    found.entry(path.to_owned()).or_default().insert(kind);
}

#[test]
fn the_document_of_watch() {
    let states = include_str!("../src/bin/failover/watch/states.jsonl").lines();
    let mut found = BTreeMap::new();
    for state in states {
        let state: Value = serde_json::from_str(state).unwrap();
        fields("", &state["picture"], &mut found);
    }
    let mut table = String::from("| field | |\n|---|---|\n");
    for (field, kinds) in found {
        let kinds: Vec<_> = kinds.into_iter().collect();
        let _ = writeln!(table, "| `{field}` | {} |", kinds.join(", "));
    }
    generated("json.md", "watch", &table);
}
