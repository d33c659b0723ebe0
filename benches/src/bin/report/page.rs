//! Tables and aims, made of the samples. The text around them is written by hand.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::measured::Measured;
use crate::programs::{
    BARE, COMMANDS, DETAILS, ETCD, PHASES, QUORUM, REACTOR, RECOVERY, SWITCH, TUNED,
    UNDER_PACEMAKER, WHOLE,
};
use crate::scale::{BY_HAND, BY_ITSELF, NOTICED, OPERATIONS, SWITCH_ALL};
use crate::{Part, REPORT};

/// The report and the README below `top`, as they should be by the samples.
pub(crate) fn pages(top: &Path) -> Result<[(PathBuf, String); 2]> {
    let dir = top.join(REPORT);
    let read = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        anyhow::Ok((path, text))
    };
    let (mut report, mut readme) = (read(dir.join("index.md"))?, read(top.join("README.md"))?);
    let mut summary = Vec::new();
    for &part in Part::value_variants() {
        let Some(measured) = Measured::load(part, &dir)? else {
            fill(&mut report, &part.name(), "Not measured yet.\n")?;
            continue;
        };
        fill(&mut report, &part.name(), &section(part, &measured))?;
        let what = match part {
            Part::Takeover => "node failure",
            Part::Move => "switchover",
            _ => continue,
        };
        for row in measured.names().filter(|row| !DETAILS.contains(row)) {
            let seconds = measured.median(row, WHOLE).map(|ms| ms / 1e3);
            summary.push(vec![
                what.to_owned(),
                row.to_owned(),
                number(seconds),
                measured.samples(row, WHOLE).len().to_string(),
            ]);
        }
    }
    fill(
        &mut readme,
        "measured",
        &table(
            &["event", "handled by", "median downtime, s", "runs"],
            summary,
        ),
    )?;
    Ok([report, readme])
}

/// Replaces what stands between two marks.
fn fill((path, page): &mut (PathBuf, String), mark: &str, text: &str) -> Result<()> {
    let (begin, end) = (
        format!("<!-- {mark} -->\n"),
        format!("<!-- end of {mark} -->"),
    );
    let found = page
        .split_once(&begin)
        .and_then(|(head, rest)| Some((head, rest.split_once(&end)?.1)));
    let (head, tail) =
        found.with_context(|| format!("{} lacks the marks of `{mark}`", path.display()))?;
    *page = format!("{head}{begin}\n{text}\n{end}{tail}");
    Ok(())
}

pub(crate) fn section(part: Part, measured: &Measured) -> String {
    let mut text = format!(
        "![a plot of the table below]({}.svg)\n\n{}\n{}\n",
        part.name(),
        figures(part, measured),
        aims(part, measured)
    );
    for (what, rows) in [
        ("Left out", &measured.left_out),
        ("Aborted", &measured.failed),
    ] {
        if !rows.is_empty() {
            text += &format!("**{what}:** {}.\n\n", rows.join("; "));
        }
    }
    text + &format!("{}; {}.\n", measured.run(), measured.versions.join(", "))
}

fn figures(part: Part, measured: &Measured) -> String {
    let cell = |row: &str, column: &str| match column.split_once(" p99") {
        Some((column, _)) => number(measured.percentile(row, column, 99)),
        None if column == "runs" => measured.samples(row, WHOLE).len().to_string(),
        None => number(measured.median(row, column)),
    };
    let grid =
        |corner: &str, rows: &[&str], columns: &[&str], cell: &dyn Fn(&str, &str) -> String| {
            let line = |row: &&str| {
                [row.to_string()]
                    .into_iter()
                    .chain(columns.iter().map(|column| cell(row, column)))
                    .collect()
            };
            table(
                &[&[corner], columns].concat(),
                rows.iter().map(line).collect(),
            )
        };
    let rows: Vec<_> = measured.names().collect();
    match part {
        Part::Takeover => {
            let sums = [RECOVERY, "recovery p99", WHOLE, "downtime p99", "runs"];
            grid(
                "ms, p50",
                &rows,
                &[&PHASES.map(|(phase, _)| phase)[..], &sums].concat(),
                &cell,
            )
        }
        Part::Move => grid(
            "ms, p50",
            &rows,
            &["stop", "start", WHOLE, "downtime p99", "runs"],
            &cell,
        ),
        Part::State => grid("query, resources", &rows, &measured.columns(), &cell),
        Part::Alarms => grid("settings", &rows, &measured.columns(), &cell),
        Part::Send => grid("way", &rows, &measured.columns(), &cell),
        Part::Stores | Part::Containers | Part::Nodes => {
            grid(&part.name(), &measured.columns(), &rows, &|column, row| {
                cell(row, column)
            })
        }
    }
}

#[derive(Clone, Copy)]
enum Aim {
    AtLeast(f64),
    AtMost(f64),
}

/// The most that the idle daemons may use, by number of stores.
const IDLE_LIMITS: [(&str, &str, f64); 5] = [
    ("100", "idle: agent, % CPU", 3.0),
    ("100", "idle: agent, MiB", 40.0),
    ("100", "idle: requests a second in etcd", 5.0),
    ("1", "idle: watch, % CPU", 1.0),
    ("100", "idle: watch, % CPU", 5.0),
];

fn verdict(what: &str, value: Option<f64>, aim: Aim) -> Vec<String> {
    let (aim, reached) = match aim {
        Aim::AtLeast(least) => (format!("at least {least}"), value.map(|v| v >= least)),
        Aim::AtMost(most) => (format!("at most {most}"), value.map(|v| v <= most)),
    };
    let result = reached.map_or(
        "not measured",
        |yes| if yes { "reached" } else { "**missed**" },
    );
    vec![what.to_owned(), number(value), aim, result.to_owned()]
}

fn aims(part: Part, measured: &Measured) -> String {
    let mut rows = Vec::new();
    let mut judge = |what: &str, above: (&str, &str), below: (&str, &str), aim| {
        // Interleaved runs have a ratio of their own, from which drift has cancelled out.
        let paired = measured.median(above.0, "ratio");
        let [above, below] = [above, below].map(|(row, column)| measured.median(row, column));
        let ratio = paired.or(above.zip(below).map(|(above, below)| above / below));
        rows.push(verdict(what, ratio, aim));
    };
    match part {
        Part::Alarms => return String::new(),
        Part::Takeover => {
            judge(
                &format!("{WHOLE}: {QUORUM} / {REACTOR}"),
                (QUORUM, WHOLE),
                (REACTOR, WHOLE),
                Aim::AtMost(0.5),
            );
            for (column, least) in [(RECOVERY, 5.0), (WHOLE, 2.0)] {
                for ours in [ETCD, QUORUM, UNDER_PACEMAKER] {
                    let least = if (ours, column) == (ETCD, WHOLE) {
                        10.0
                    } else {
                        least
                    };
                    judge(
                        &format!("{column}: {TUNED} / {ours}"),
                        (TUNED, column),
                        (ours, column),
                        Aim::AtLeast(least),
                    );
                }
            }
        }
        Part::Move => {
            for (rival, most) in [(COMMANDS, 0.6), (BARE, 1.15)] {
                judge(
                    &format!("{SWITCH} / {rival}"),
                    (SWITCH, WHOLE),
                    (rival, WHOLE),
                    Aim::AtMost(most),
                );
            }
        }
        Part::Stores | Part::Containers | Part::Nodes => {
            // From 10 on: what one takes is mostly the same for any number, and would hide the growth.
            let (many, few, linear) = if part == Part::Nodes {
                ("5", "2", 2.5)
            } else {
                ("100", "10", 10.0)
            };
            for column in OPERATIONS {
                let in_bulk = part == Part::Stores && [SWITCH_ALL, BY_HAND].contains(&column);
                let what = column.trim_end_matches(", s");
                judge(
                    &format!("{what}: {many} / {few}"),
                    (many, column),
                    (few, column),
                    Aim::AtMost(if in_bulk { 11.0 } else { linear }),
                );
            }
            if part == Part::Stores {
                for column in [BY_ITSELF, NOTICED] {
                    let what = column.trim_end_matches(", s");
                    judge(
                        &format!("{what}: 10 / 1"),
                        ("10", column),
                        ("1", column),
                        Aim::AtMost(1.5),
                    );
                }
                judge(
                    "slowest store after detection / takeover-all: 100",
                    (many, NOTICED),
                    (many, BY_HAND),
                    Aim::AtMost(1.3),
                );
                rows.extend(IDLE_LIMITS.map(|(row, column, most)| {
                    verdict(
                        &format!("{column}: {row}"),
                        measured.median(row, column),
                        Aim::AtMost(most),
                    )
                }));
            }
        }
        Part::State => {
            for row in measured.names() {
                judge(
                    &format!("{row} / C loop"),
                    (row, "ms"),
                    (row, "C loop, ms"),
                    Aim::AtMost(1.15),
                );
            }
        }
        Part::Send => judge(
            "btrfs send -f / btrfs-ops",
            ("btrfs send -f", "ms"),
            ("btrfs-ops, to a file", "ms"),
            Aim::AtLeast(1.0),
        ),
    }
    table(&["ratio", "measured", "target", "result"], rows)
}

fn table(head: &[&str], rows: Vec<Vec<String>>) -> String {
    let head = format!("| {} |\n|{}\n", head.join(" | "), "---|".repeat(head.len()));
    rows.iter()
        .fold(head, |text, row| format!("{text}| {} |\n", row.join(" | ")))
}

/// With about three digits.
pub(crate) fn number(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(value) if value >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        Some(value @ 10.0..) => format!("{value:.1}"),
        Some(value) => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_and_readme_say_what_was_measured() -> Result<()> {
        for (path, text) in pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))? {
            let same = std::fs::read_to_string(&path)? == text;
            assert!(same, "{}: run ./measure --draw", path.display());
        }
        Ok(())
    }

    #[test]
    fn an_aim_is_reached_missed_or_not_measured() {
        let mut measured = Measured::default();
        for (row, ms) in [(TUNED, 6000.0), (ETCD, 600.0), (QUORUM, 4000.0)] {
            measured.add(row, WHOLE, ms);
        }
        let text = aims(Part::Takeover, &measured);
        for line in [
            "etcd | 10 | at least 10 | reached",
            "quorum | 1.50 | at least 2 | **missed**",
            "Pacemaker | - | at least 2 | not measured",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
