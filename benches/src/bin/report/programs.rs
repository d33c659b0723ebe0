//! What other programs measure: the story of `./demo`, and the benches.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::measured::Measured;
use crate::{Options, program, scratch};

pub(crate) const ETCD: &str = "default, with etcd";
pub(crate) const QUORUM: &str = "default, with quorum";
pub(crate) const FAST_ETCD: &str = "fast, with etcd";
pub(crate) const FAST_QUORUM: &str = "fast, with quorum";
pub(crate) const AGED: &str = "etcd, aged";
const AGED_AND_BUSY: &str = "etcd, aged, 30 containers";
pub(crate) const LEADER_FAILS: &str = "etcd, leader fails too";
pub(crate) const NO_HEARTBEAT: &str = "etcd, no heartbeat";
pub(crate) const UNDER_PACEMAKER: &str = "under Pacemaker";
pub(crate) const TUNED: &str = "Pacemaker, tuned";
pub(crate) const REACTOR: &str = "drbd-reactor";
pub(crate) const SWITCH: &str = "failover switch";
pub(crate) const COMMANDS: &str = "manual procedure";
pub(crate) const BARE: &str = "the bare calls, from C";

/// How the active node fails: the value of the story's `--failure`, the prefix of its rows, and its name in the README.
pub(crate) const FAILURES: [(&str, &str, &str); 3] = [
    ("power-loss", "", "the active node loses power"),
    ("hang", "hang: ", "it hangs"),
    (
        "power-loss-with-fence-device",
        "no BMC: ",
        "it loses power with its BMC",
    ),
];
/// The rows of the README. They and the fast ones are measured for every failure.
pub(crate) const COMPARED: [&str; 4] = [ETCD, QUORUM, TUNED, REACTOR];

/// The time without an answer.
pub(crate) const WHOLE: &str = "downtime";
/// The same without the detection.
pub(crate) const RECOVERY: &str = "recovery";
/// The parts of a takeover, and what the story sees at the end of each.
pub(crate) const PHASES: [(&str, &str); 6] = [
    ("detection", "noticed"),
    ("decision", "decided"),
    ("fencing", "fenced"),
    ("promotion", "promoted"),
    ("mount", "mounted"),
    ("start", "answered"),
];

pub(crate) fn takeovers(options: &Options, measured: &mut Measured) {
    let all = [
        (ETCD, "etcd", "default"),
        (LEADER_FAILS, "etcd", "heartbeat --lose-etcd-leader"),
        (NO_HEARTBEAT, "etcd", "manual"),
        (AGED, "etcd", "default --aged 1"),
        (AGED_AND_BUSY, "etcd", "default --aged 30"),
        (FAST_ETCD, "etcd", "fast"),
        (QUORUM, "quorum", "default"),
        (FAST_QUORUM, "quorum", "fast"),
        (UNDER_PACEMAKER, "pacemaker", "tuned"),
        (TUNED, "pacemaker-usual", "tuned"),
        (REACTOR, "reactor", "tuned"),
    ];
    let (rows, runs) = if options.quick {
        (&[(ETCD, "etcd", "patient")][..], 1)
    } else {
        (&all[..], options.runs)
    };
    let failures = if options.quick {
        &FAILURES[..1]
    } else {
        &FAILURES
    };
    for &(failure, prefix, _) in failures {
        let rows = rows.iter().filter(|(row, _, timeouts)| {
            prefix.is_empty() || COMPARED.contains(row) || *timeouts == "fast"
        });
        for &(name, engine, timeouts) in rows {
            let (row, drbd9) = (
                format!("{prefix}{name}"),
                ["quorum", "reactor"].contains(&engine),
            );
            if drbd9 && options.drbd9().is_none() {
                measured.leave_out(&row, "no LAB_KERNEL");
            } else if name == REACTOR && std::env::var_os("RIVAL_REACTOR").is_none() {
                measured.leave_out(&row, "no RIVAL_REACTOR");
            } else {
                let arguments = format!(
                    "--losses {runs} --failure {failure} --engine {engine} --timeouts {timeouts}"
                );
                measured.attempt(&row, |measured| {
                    let ending = story(&arguments, drbd9, options)?;
                    let losses = ending["losses"]["all"].as_array().context("no losses")?;
                    losses
                        .iter()
                        .try_for_each(|loss| split(&row, loss, measured))
                });
            }
        }
    }
}

pub(crate) const PAUSE: &str = "longest pause, ms";

/// A lost write fails the row. The control shows that this load and this count can reveal a false alarm.
pub(crate) fn false_alarms(options: &Options, measured: &mut Measured) {
    let short = options.load.min(120);
    let all = [
        (ETCD, "etcd", "default", options.load),
        (QUORUM, "quorum", "default", options.load),
        (FAST_ETCD, "etcd", "fast", options.load),
        (FAST_QUORUM, "quorum", "fast", options.load),
        ("control, with etcd", "etcd", "hasty", short),
        ("control, with quorum", "quorum", "hasty", short),
    ];
    let quick = [(ETCD, "etcd", "default", 10)];
    for &(row, engine, timeouts, seconds) in if options.quick { &quick[..] } else { &all } {
        let drbd9 = engine == "quorum";
        if drbd9 && options.drbd9().is_none() {
            measured.leave_out(row, "no LAB_KERNEL");
            continue;
        }
        measured.attempt(row, |measured| {
            let arguments =
                format!("--losses 0 --load {seconds} --engine {engine} --timeouts {timeouts}");
            let ending = story(&arguments, drbd9, options)?;
            for (column, field) in [
                ("load, s", "seconds"),
                ("bulk TCP, MiB", "flood_mib"),
                ("false alarms", "count"),
                (PAUSE, "longest_pause_ms"),
            ] {
                let value = ending["losses"]["false_alarms"][field].as_f64();
                measured.add(row, column, value.context(field)?);
            }
            let alarmed = ending["losses"]["false_alarms"]["count"] != 0;
            ensure!(
                alarmed == (timeouts == "hasty"),
                "only the control must have false alarms"
            );
            Ok(())
        });
    }
}

fn split(row: &str, loss: &Value, measured: &mut Measured) -> Result<()> {
    if loss["answered"].is_null() {
        measured.unrecovered.push(row.to_owned());
        return Ok(());
    }
    let at = |what: &str| {
        loss[what]
            .as_f64()
            .with_context(|| format!("not {what}: {loss}"))
    };
    let mut before = 0.0;
    for (phase, end) in PHASES {
        // With a quorum nobody asks the power switch.
        if loss[end].is_null() && matches!(end, "decided" | "fenced") {
            continue;
        }
        let end = at(end)?.max(before);
        measured.add(row, phase, end - before);
        before = end;
    }
    measured.add(row, WHOLE, before);
    measured.add(row, RECOVERY, before - at("noticed")?);
    Ok(())
}

pub(crate) fn moves(options: &Options, measured: &mut Measured) {
    let add = |measured: &mut Measured, row, cause: &str, ending: &Value| {
        let all = ending["downtimes"].as_array().context("no downtimes")?;
        for downtime in all.iter().filter(|downtime| downtime["cause"] == cause) {
            measured.add(row, WHOLE, downtime["ms"].as_f64().context("no time")?);
        }
        anyhow::Ok(())
    };
    measured.attempt(SWITCH, |measured| {
        let rounds = if options.quick {
            1
        } else {
            options.runs.div_ceil(2)
        };
        let ending = story(&format!("--by-hand {rounds}"), false, options)?;
        for (row, cause, way) in [
            (SWITCH, "planned", "failover"),
            (BARE, "bare", "bare"),
            (COMMANDS, "by-hand", "by_hand"),
        ] {
            add(measured, row, cause, &ending)?;
            for step in ["stop", "start"] {
                let ms = ending["comparison"][way][step].as_f64();
                measured.add(row, step, ms.context("the story has compared nothing")?);
            }
        }
        Ok(())
    });
    if !options.quick {
        measured.attempt(TUNED, |measured| {
            let arguments = format!(
                "--losses 0 --moves {} --engine pacemaker-usual --timeouts tuned",
                options.runs
            );
            add(
                measured,
                TUNED,
                "planned",
                &story(&arguments, false, options)?,
            )
        });
    }
}

/// Plays a story, which must keep its promise, and returns its ending.
fn story(arguments: &str, drbd9: bool, options: &Options) -> Result<Value> {
    let log = scratch()?.join(arguments.replace("--", "").replace(' ', "-") + ".log");
    let json = log.with_extension("json");
    let mut story = Command::new(program("story")?);
    story
        .args(arguments.split(' '))
        .args(["--verbose", "--json"])
        .arg(&json);
    if let Some((kernel, modules)) = options.drbd9().filter(|_| drbd9) {
        story.env("LAB_KERNEL", kernel).env("LAB_MODULES", modules);
    }
    let status = story.stdout(File::create(&log)?).status()?;
    if !status.success() {
        // It has printed its error on standard error.
        bail!(
            "./demo {arguments}: {status}; its output is in {}",
            log.display()
        );
    }
    Ok(serde_json::from_slice(&fs::read(json)?)?)
}

/// Runs a bench, and takes what it prints with [`benches::figure`].
pub(crate) fn bench(
    name: &str,
    arguments: &[&str],
    options: &Options,
    measured: &mut Measured,
) -> Result<()> {
    let output = Command::new("cargo")
        .args(["bench", "-q", "--workspace", "--all-features", "--profile"])
        .arg(if options.quick { "dev" } else { "release" })
        .args(["--bench", name, "--"])
        .args(arguments)
        .args(options.quick.then_some("--test"))
        .env("FIGURES", "1")
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "bench {name}: {}", output.status);
    for line in String::from_utf8(output.stdout)?.lines() {
        if let ["figure", row, column, value] = line.split('\t').collect::<Vec<_>>()[..] {
            measured.add(row, column, value.parse()?);
        }
    }
    ensure!(
        !measured.rows.is_empty(),
        "bench {name} has printed no figure"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_time_splits_into_phases_of_which_only_fencing_may_be_missing() -> Result<()> {
        let mut loss = serde_json::json!({"noticed": 1500, "promoted": 1600, "mounted": 1800, "answered": 2500});
        let mut measured = Measured::default();
        split(QUORUM, &loss, &mut measured)?;
        let parts = PHASES.map(|(phase, _)| measured.median(QUORUM, phase));
        assert_eq!(
            parts,
            [
                Some(1500.0),
                None,
                None,
                Some(100.0),
                Some(200.0),
                Some(700.0)
            ]
        );
        assert_eq!(measured.median(QUORUM, RECOVERY), Some(1000.0));
        loss["mounted"].take();
        assert!(split(QUORUM, &loss, &mut measured).is_err());
        loss["answered"].take();
        split(TUNED, &loss, &mut measured)?;
        assert_eq!(measured.unrecovered, [TUNED]);
        Ok(())
    }
}
