//! Commands and flags. `commands.txt` has sample command lines, each after its number of required arguments.
//!
//! The lines go to the real parsers with `--help` appended, so a hidden alias passes and nothing is executed.

use std::collections::BTreeSet;

use crate::build::{Build, assert_no_breaks, frozen, read, releases};

const PROGRAMS: [&str; 5] = [
    "failover",
    "backup",
    "doctor",
    "failover-agent",
    "failover-statusd",
];

/// Derives the lines from the help of a release.
pub(crate) fn describe(build: &Build) -> BTreeSet<String> {
    let programs = PROGRAMS
        .into_iter()
        .filter(|name| build.bin.join(name).exists());
    let mut pending: Vec<_> = programs.map(str::to_owned).collect();
    // Hidden, but named in authorized_keys.
    if build.run("failover serve-peer --help").status.success() {
        pending.push("failover serve-peer".into());
    }
    let mut lines = BTreeSet::new();
    while let Some(command) = pending.pop() {
        let help = build.stdout(&format!("{command} -h"));
        pending.extend(subcommands(&help).map(|name| format!("{command} {name}")));
        let parameters = parameters(&help);
        // One line for each value of the longest enumeration.
        for n in 0..parameters.iter().map(Vec::len).max().unwrap_or(1) {
            let samples = parameters
                .iter()
                .map(|all| format!(" {}", all[n % all.len()]));
            lines.insert(format!(
                "{} {command}{}",
                required(&help),
                samples.collect::<String>()
            ));
        }
    }
    lines
}

fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let lines = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    lines
        .take_while(|line| *line != "Options:")
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| name.starts_with(char::is_lowercase) && *name != "help")
}

/// The sample uses of each argument and flag.
fn parameters(help: &str) -> Vec<Vec<String>> {
    let sections = help.split("\n\n").filter_map(|section| {
        section
            .strip_prefix("Arguments:\n")
            .or(section.strip_prefix("Options:\n"))
    });
    let mut entries: Vec<(&str, String)> = Vec::new();
    for line in sections.flat_map(str::lines) {
        let text = line.trim_start();
        if line.len() - text.len() <= 6 {
            entries.push((text.split("  ").next().unwrap(), String::new()));
        }
        entries.last_mut().unwrap().1.extend([" ", text]);
    }
    entries.retain(|(syntax, _)| !["-h, --help", "-V, --version"].contains(syntax));
    entries
        .iter()
        .map(|(syntax, text)| samples(syntax, text))
        .collect()
}

fn samples(syntax: &str, description: &str) -> Vec<String> {
    let Some((flag, placeholder)) = syntax.split_once(['<', '[']) else {
        return vec![syntax.to_owned()];
    };
    let values = match description.split_once("[possible values: ") {
        Some((_, list)) => list.split(']').next().unwrap(),
        None => match placeholder.trim_end_matches(['>', ']', '.']) {
            "TIME" => "30s",
            "POLICY" => "14d",
            "WHAT" => "link=cut",
            "N" | "BYTES" | "PORT" => "22",
            "NAME=DIR" => "node1=.",
            "ADDRESS:PORT" => "127.0.0.1:0",
            _ => "x",
        },
    };
    values
        .split(", ")
        .map(|value| format!("{flag}{value}"))
        .collect()
}

fn required(help: &str) -> usize {
    let usage = help.lines().find(|line| line.starts_with("Usage:"));
    // A choice such as `<--a <X>|--b <Y>>` is one argument.
    let words = usage.unwrap().split(' ');
    words
        .filter(|word| word.starts_with('<') && !word.contains(">|") && !word.ends_with(">>"))
        .count()
}

fn check(build: &Build, line: &str) -> Result<(), String> {
    let (required_then, command) = line.split_once(' ').unwrap();
    let output = build.run(&format!("{command} --help"));
    if !output.status.success() {
        return Err(format!(
            "{command}: {}",
            String::from_utf8_lossy(&output.stderr)
        ));
    }
    if required(&String::from_utf8_lossy(&output.stdout)) > required_then.parse().unwrap() {
        return Err(format!("{command}: more arguments are required"));
    }
    Ok(())
}

pub(crate) fn breaks(build: &Build, version: &str) -> Vec<String> {
    let lines = read(frozen(version).join("commands.txt"));
    assert!(!lines.is_empty());
    lines
        .lines()
        .filter_map(|line| check(build, line).err())
        .collect()
}

#[test]
fn released_command_lines_parse() {
    for version in releases() {
        assert_no_breaks(version, &breaks(&Build::current(), version));
    }
}

#[test]
fn detects_a_changed_command_line() {
    let build = Build::current();
    check(&build, "1 failover release r0 --alone --to node1").unwrap();
    for line in [
        "1 failover removed r0",
        "1 failover release r0 --removed",
        "1 failover release r0 --alone took-a-value",
        "1 failover release r0 --to --alone",
        "0 failover release r0",
        "1 failover disarm removed",
        "0 doctor --drbd removed",
    ] {
        assert!(check(&build, line).is_err(), "{line}");
    }
}
