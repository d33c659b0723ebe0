//! Shell completion, for the scripts in `completion/`.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, ValueHint};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate, complete};
use ha_failover::placement::DEFAULT_PATH;
use ha_failover::{Code, Placement};

use crate::{answer, exit};

/// Tells the shell to complete file names.
const FILES: &str = ":files";
/// Stands for the names that an argument can take, and is followed by the argument's id.
const NAMES: &str = ":names ";

/// The names that an argument can take, by its id.
#[must_use]
pub fn names(id: &str) -> Vec<String> {
    if id == "code" {
        return Code::ALL.iter().map(ToString::to_string).collect();
    }
    // The arguments of this program are the words that were typed.
    let named = std::env::args_os()
        .skip_while(|word| word != "--placement")
        .nth(1);
    let path = named.unwrap_or_else(|| DEFAULT_PATH.into());
    let placement = Placement::load_or_last(Path::new(&path), None);
    placement.map_or(Vec::new(), |placement| names_in(&placement, id))
}

fn names_in(placement: &Placement, id: &str) -> Vec<String> {
    let resources = || placement.resources.iter();
    let names: BTreeSet<String> = match id {
        "resource" | "resources" => resources().map(|r| r.name.clone()).collect(),
        "container" => resources()
            .flat_map(|r| r.containers.iter().map(|c| c.name.clone()))
            .collect(),
        "to" | "from" | "node" | "of" | "lost" | "empty" | "victim" => {
            resources().flat_map(|r| r.nodes.keys().cloned()).collect()
        }
        "snapshot" => resources()
            .flat_map(ha_node::node::snapshot_names)
            .collect(),
        _ => BTreeSet::new(),
    };
    names.into_iter().collect()
}

/// Prints the completions of the last word.
pub(crate) fn print(
    program: Command,
    names: &dyn Fn(&str) -> Vec<String>,
    arguments: &[OsString],
) -> ExitCode {
    let words = arguments
        .iter()
        .map(|word| word.to_string_lossy().into_owned());
    let name = program.get_name().to_owned();
    let text = proposals(program, &words.collect::<Vec<_>>(), names).join("\n");
    if text.is_empty() {
        return ExitCode::SUCCESS;
    }
    answer(&name, &text, exit::DONE).into()
}

fn proposals(
    program: Command,
    words: &[String],
    names: &dyn Fn(&str) -> Vec<String>,
) -> Vec<String> {
    let mut program = with_placeholders(program)
        .disable_help_subcommand(true)
        .no_binary_name(true);
    // bash makes a word of each `=`.
    let typed = words
        .last()
        .filter(|word| *word != "=")
        .map_or("", String::as_str);
    let before = words[..words.len().saturating_sub(1)]
        .iter()
        .filter(|word| *word != "=");
    let line: Vec<OsString> = before.map(OsString::from).chain([typed.into()]).collect();
    let last = line.len() - 1;
    let candidates = complete(&mut program, line, last, None).unwrap_or_default();
    let mut all = Vec::new();
    for candidate in candidates.iter().filter(|it| !it.is_hide_set()) {
        let word = candidate.get_value().to_string_lossy();
        if let Some((prefix, id)) = word.split_once(NAMES) {
            all.extend(names(id).iter().map(|name| format!("{prefix}{name}")));
        } else if word.ends_with(FILES) {
            all.extend((word == FILES).then(|| FILES.to_owned()));
        } else if !word.starts_with('-') || (word.starts_with("--") && !typed.is_empty()) {
            // The description is the first sentence of the help.
            let help = candidate
                .get_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            let help = help.lines().flat_map(|line| line.split(". ")).next();
            all.push(format!("{word}\t{}", help.unwrap_or_default()));
        }
    }
    all.retain(|word| word.starts_with(typed) || word == FILES);
    all
}

/// Makes each argument without fixed values complete to [`FILES`] or [`NAMES`].
fn with_placeholders(command: Command) -> Command {
    command.mut_subcommands(with_placeholders).mut_args(|arg| {
        let placeholder = match arg.get_value_hint() {
            _ if !arg.get_possible_values().is_empty() => return arg,
            ValueHint::Unknown | ValueHint::Other => format!("{NAMES}{}", arg.get_id()),
            _ => FILES.to_owned(),
        };
        arg.add(ArgValueCompleter::new(move |_: &OsStr| {
            vec![CompletionCandidate::new(&placeholder)]
        }))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use clap::{Arg, value_parser};

    fn program() -> Command {
        let resource = || Arg::new("resource");
        Command::new("failover")
            .arg(
                Arg::new("placement")
                    .long("placement")
                    .global(true)
                    .value_parser(value_parser!(std::path::PathBuf)),
            )
            .arg(Arg::new("json").long("json").global(true).num_args(0))
            .subcommand(
                Command::new("status")
                    .about("Tells it. All of it")
                    .arg(resource()),
            )
            .subcommand(Command::new("start").arg(resource()))
            .subcommand(Command::new("hidden").hide(true))
            .subcommand(
                Command::new("switch")
                    .arg(resource())
                    .arg(Arg::new("to").long("to")),
            )
    }

    #[test]
    fn completion_offers_resources_containers_nodes_and_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().display();
        let text = format!(
            "version = 1\n[[resource]]\nname = \"r0\"\nmount = \"{store}\"\nlxcpath = \"{store}/containers\"\nowner = \"node1\"\n\
             nodes.node1.address = \"10.0.0.1\"\nnodes.node2.address = \"10.0.0.2\"\n[[resource.container]]\nname = \"web\"\n"
        );
        let placement = Placement::parse(&text, "test").unwrap();
        for snapshot in ["web/before", "web/after", "db/before"] {
            let path = dir.path().join(".ha-failover/snapshots").join(snapshot);
            std::fs::create_dir_all(path).unwrap();
        }
        for (id, expected) in [
            ("resource", "r0"),
            ("container", "web"),
            ("to", "node1 node2"),
            ("snapshot", "after before"),
            ("reason", ""),
        ] {
            assert_eq!(names_in(&placement, id).join(" "), expected, "{id}");
        }
    }

    #[test]
    fn completion_proposes_commands_options_and_values_for_the_typed_prefix() {
        let names = |id: &str| match id {
            "resource" => vec!["r0".into(), "r1".into()],
            "to" => vec!["node2".into()],
            _ => Vec::new(),
        };
        for (line, expected) in [
            ("s", "status\tTells it|start\t|switch\t"),
            ("hid", ""),
            ("status ", "r0|r1"),
            ("--json status r1", "r1"),
            ("status r0 ", ""),
            ("switch r0 --t", "--to\t"),
            ("switch r0 --to ", "node2"),
            ("switch --to = n", "node2"),
            ("switch --to node2 ", "r0|r1"),
            ("status --placement ", ":files"),
            ("--placement x sta", "status\tTells it|start\t"),
        ] {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let found = proposals(program(), &words, &names).join("|");
            assert_eq!(found, expected, "{line}");
        }
    }
}
