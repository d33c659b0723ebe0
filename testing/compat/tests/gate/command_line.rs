//! Commands and flags. `commands.txt` has sample command lines, each after its number of required arguments.
//!
//! The lines go to the real parsers with `--help` appended, so a hidden alias passes and nothing is executed. A final `--`
//! stands for the arguments after it.

use std::collections::BTreeSet;

use crate::build::{Build, assert_no_breaks, frozen, last_release, read};

const PROGRAMS: [&str; 5] = [
    "failover",
    "backup",
    "doctor",
    "failover-agent",
    "failover-statusd",
];

/// Aliases, and the hidden commands that other programs and `authorized_keys` name.
const UNLISTED: [&str; 8] = [
    "failover serve-peer",
    "failover serve-admin",
    "failover switchover",
    "failover plan switchover",
    "failover-agent switchover",
    "failover-agent discard",
    "backup thaw-if-killed",
    "backup is-mounted",
];

/// Derives the lines from the help of a release.
pub(crate) fn describe(build: &Build) -> BTreeSet<String> {
    let programs = PROGRAMS
        .into_iter()
        .filter(|name| build.bin.join(name).exists());
    let mut pending: Vec<_> = programs.map(str::to_owned).collect();
    for command in UNLISTED {
        let installed = pending
            .iter()
            .any(|program| command.starts_with(&format!("{program} ")));
        if installed && build.run(&format!("{command} --help")).status.success() {
            pending.push(command.into());
        }
    }
    let mut lines = BTreeSet::new();
    while let Some(command) = pending.pop() {
        let help = build.stdout(&format!("{command} -h"));
        // The first screen has only some commands.
        let all = (command == "failover")
            .then(|| build.run("failover help all"))
            .filter(|all| all.status.success());
        let help = all.map_or(help, |all| String::from_utf8(all.stdout).unwrap());
        pending.extend(subcommands(&help).map(|name| format!("{command} {name}")));
        let parameters = parameters(&help);
        // One line for each value of the longest enumeration.
        for n in 0..parameters.iter().map(Vec::len).max().unwrap_or(1) {
            let samples = parameters
                .iter()
                .map(|all| format!(" {}", all[n % all.len()]));
            lines.insert(format!(
                "{} {command}{}{}",
                required(&help),
                samples.collect::<String>(),
                trailing(&help).map_or("", |_| " --")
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

/// The name of the arguments after `--`.
fn trailing(help: &str) -> Option<&str> {
    let usage = help.lines().find(|line| line.starts_with("Usage:"))?;
    usage.split_once("[-- <")?.1.split('>').next()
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
    if let Some(name) = trailing(help) {
        entries.retain(|(syntax, _)| !syntax.starts_with(&format!("[{name}]")));
    }
    entries
        .iter()
        .map(|(syntax, text)| samples(syntax, text))
        .collect()
}

fn samples(syntax: &str, description: &str) -> Vec<String> {
    if let Some((short, long)) = syntax.split_once(", ") {
        let value = long.find(' ').map_or("", |at| &long[at..]);
        let spellings = [long, &format!("{short}{value}")];
        return spellings.map(|one| samples(one, description)).concat();
    }
    let Some((flag, placeholder)) = syntax.split_once(['<', '[']) else {
        return vec![syntax.to_owned()];
    };
    let values = match description.split_once("[possible values: ") {
        Some((_, list)) => list.split(']').next().unwrap(),
        None => match placeholder.trim_end_matches(['>', ']', '.']) {
            "TIME" => "30s",
            "POLICY" => "14d",
            "WHAT" => "link=cut",
            "N" | "BYTES" | "PORT" | "NUMBER" => "22",
            "RATE" => "0, 500K, 50M, 1G",
            "PROFILE" => "relaxed, balanced, fast",
            "PERIOD" => "day, week, month, never",
            "IP" => "10.1.0.1",
            "CIDR" => "10.1.0.20/24",
            "MAC" => "00:16:3e:00:00:14",
            "NODE=ADDRESS" | "NODE=DESTINATION" | "NAME=ADDRESS" => "node1=10.0.254.1",
            "[NODE:]NAME=VALUE" => "plug=1, node1:plug=1",
            "[[USER@]HOST:]/DIR" => "/x, host:/x, root@host:/x",
            "[HOST:]/DIR" => "/x, host:/x",
            "SIZE" => "512M, none",
            "CHECK" => "tcp:22, tcp:10.1.0.20:22, http://x/, exec:true",
            "RESOURCE=DEVICE" => "r0=/dev/x",
            "SECTION.NAME=VALUE" => "disk.c-max-rate=50M",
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
    let before_trailing = command.strip_suffix(" --");
    let output = build.run(&format!("{} --help", before_trailing.unwrap_or(command)));
    if !output.status.success() {
        return Err(format!(
            "{command}: {}",
            String::from_utf8_lossy(&output.stderr)
        ));
    }
    let help = String::from_utf8_lossy(&output.stdout);
    if before_trailing.is_some() && trailing(&help).is_none() {
        return Err(format!("{command}: takes no arguments after `--`"));
    }
    if required(&help) > required_then.parse().unwrap() {
        return Err(format!("{command}: more arguments are required"));
    }
    Ok(())
}

pub(crate) fn breaks(build: &Build) -> Vec<String> {
    let lines = read(frozen(last_release()).join("commands.txt"));
    assert!(!lines.is_empty());
    lines
        .lines()
        .filter_map(|line| check(build, line).err())
        .collect()
}

#[test]
fn released_command_lines_parse() {
    assert_no_breaks(last_release(), &breaks(&Build::current()));
}

#[test]
fn gate_detects_a_changed_command_line() {
    let build = Build::current();
    check(&build, "1 failover release r0 --alone --to node1").unwrap();
    for line in [
        "1 failover removed r0",
        "1 failover release r0 --removed",
        "1 failover release r0 --alone took-a-value",
        "1 failover release r0 --to --alone",
        "0 failover release r0",
        "1 failover disarm removed",
        "1 failover release r0 --",
        "0 doctor --drbd removed",
    ] {
        assert!(check(&build, line).is_err(), "{line}");
    }
}
