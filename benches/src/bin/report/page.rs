//! Tables and ratios, made of the samples. The text around them is written by hand.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::measured::Measured;
use crate::programs::{
    AGED, BARE, COMMANDS, COMPARED, ETCD, FAILURES, FAST_ETCD, FAST_QUORUM, LEADER_FAILS,
    NO_HEARTBEAT, PHASES, QUORUM, REACTOR, RECOVERY, SWITCH, TUNED, UNDER_PACEMAKER, WHOLE,
};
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
    for &part in Part::value_variants()
        .iter()
        .filter(|part| part.is_published())
    {
        let Some(measured) = Measured::load(part, &dir)? else {
            fill(&mut report, &part.name(), "Not measured yet.\n")?;
            continue;
        };
        fill(&mut report, &part.name(), &section(part, &measured))?;
        summary.extend(headlines(part, &measured));
    }
    fill(&mut readme, "measured", &summary.join("\n"))?;
    Ok([report, readme])
}

/// The figures that the README repeats.
fn headlines(part: Part, measured: &Measured) -> Option<String> {
    let seconds = |row: &str| {
        if measured.unrecovered.iter().any(|it| it == row) {
            return "no recovery".to_owned();
        }
        number(measured.median(row, WHOLE).map(|ms| ms / 1e3))
    };
    match part {
        Part::Takeover => {
            let head = [
                "median downtime, s",
                "ha-failover, etcd",
                "ha-failover, DRBD 9 quorum",
                TUNED,
                REACTOR,
            ];
            let rows = FAILURES.map(|(_, prefix, event)| {
                let cells = COMPARED.map(|row| seconds(&format!("{prefix}{row}")));
                [&[event.to_owned()][..], &cells].concat()
            });
            Some(table(&head, rows.into()))
        }
        Part::Move => Some(format!(
            "A switchover takes {} s with `failover switch`, and {} s with the standard tools in a script.\n",
            seconds(SWITCH),
            seconds(COMMANDS)
        )),
        _ => None,
    }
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
        "![a plot of the table below]({}.svg)\n\n{}\n{}",
        part.name(),
        figures(part, measured),
        ratios(part, measured)
    );
    for (what, rows) in [
        ("No recovery without an operator", &measured.unrecovered),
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
        Part::Writes => grid("KiB per commit", &rows, &measured.columns(), &cell),
        Part::Database => grid("commits per second", &rows, &measured.columns(), &cell),
        Part::Create => grid("disks", &rows, &measured.columns(), &cell),
        Part::Send => grid("way", &rows, &measured.columns(), &cell),
        Part::Stores | Part::Containers | Part::Nodes => {
            // The profiles of steps and threads stay in the samples.
            let mut columns = measured.columns();
            columns.retain(|column| !column.contains(", % of "));
            grid(&part.name(), &columns, &rows, &|column, row| {
                cell(row, column)
            })
        }
    }
}

/// The comparisons of a part: a column, and the rows above and below the fraction bar.
fn comparisons(part: Part) -> Vec<(&'static str, String, String)> {
    let plain = match part {
        Part::Takeover => vec![
            (WHOLE, TUNED, ETCD),
            (WHOLE, TUNED, QUORUM),
            (WHOLE, TUNED, UNDER_PACEMAKER),
            (WHOLE, REACTOR, QUORUM),
            (WHOLE, LEADER_FAILS, ETCD),
            (WHOLE, NO_HEARTBEAT, ETCD),
            (WHOLE, AGED, ETCD),
        ],
        Part::Move => vec![(WHOLE, SWITCH, COMMANDS), (WHOLE, SWITCH, BARE)],
        Part::Send => vec![("ms", "btrfs send -f", "btrfs-ops, to a file")],
        _ => Vec::new(),
    };
    let plain =
        (plain.into_iter()).map(|(column, above, below)| (column, above.into(), below.into()));
    let failures = FAILURES.iter().filter(|_| matches!(part, Part::Takeover));
    let fast = failures.flat_map(|(_, prefix, _)| {
        [FAST_QUORUM, FAST_ETCD].map(|row| {
            (
                WHOLE,
                format!("{prefix}{row}"),
                format!("{prefix}{REACTOR}"),
            )
        })
    });
    plain.chain(fast).collect()
}

fn ratios(part: Part, measured: &Measured) -> String {
    let rows = comparisons(part)
        .into_iter()
        .filter_map(|(column, above, below)| {
            let ratio = measured.median(&above, column)? / measured.median(&below, column)?;
            Some(vec![
                format!("{column}: {above} / {below}"),
                number(Some(ratio)),
            ])
        });
    match Vec::from_iter(rows) {
        rows if rows.is_empty() => String::new(),
        rows => table(&["comparison", "ratio"], rows) + "\n",
    }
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
    fn report_and_readme_match_the_recorded_measurements() -> Result<()> {
        for (path, text) in pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))? {
            let same = std::fs::read_to_string(&path)? == text;
            assert!(same, "{}: run ./measure --draw", path.display());
        }
        Ok(())
    }

    #[test]
    fn ratio_table_omits_rows_without_measurements() {
        let mut measured = Measured::default();
        assert_eq!(ratios(Part::Takeover, &measured), "");
        for (row, ms) in [(TUNED, 6000.0), (ETCD, 600.0)] {
            measured.add(row, WHOLE, ms);
        }
        let text = ratios(Part::Takeover, &measured);
        let rows = Vec::from_iter(text.trim_end().lines().skip(2));
        assert_eq!(rows, [format!("| {WHOLE}: {TUNED} / {ETCD} | 10 |")]);
    }
}
