//! Shell completion, for the scripts in `completion/`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{Arg, Command, ValueHint};
use ha_failover::placement::DEFAULT_PATH;
use ha_failover::{Code, Placement};

use crate::{answer, exit};

/// Tells the shell to complete file names.
const FILES: &str = ":files";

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
            .flat_map(ha_failover::node::snapshot_names)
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
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let (typed, before) = words
        .split_last()
        .map_or(("", &[][..]), |(last, rest)| (last.as_str(), rest));
    let mut command = &program;
    // The positional arguments that are there, and the option that waits for its value.
    let (mut given, mut waits): (usize, Option<&Arg>) = (0, None);
    for word in before {
        // bash makes a word of each `=`.
        if word == "=" {
            continue;
        }
        if waits.take().is_some() {
            continue;
        }
        if word.starts_with('-') {
            waits = option(command, word);
        } else if let Some(sub) = command.find_subcommand(word).filter(|_| given == 0) {
            command = sub;
        } else {
            given += 1;
        }
    }
    let typed = if typed == "=" { "" } else { typed };
    let mut all = match waits {
        Some(arg) => values(arg, names),
        None if typed.starts_with('-') => options(command),
        None => {
            let subcommands = command
                .get_subcommands()
                .filter(|c| !c.is_hide_set() && given == 0);
            let subcommands = subcommands.map(|c| described(c.get_name(), c.get_about()));
            // The last one may take all that follows.
            let next = command.get_positionals().nth(given);
            let next = next.or_else(|| command.get_positionals().last().filter(|arg| many(arg)));
            let values = next.iter().flat_map(|arg| values(arg, names));
            subcommands.chain(values).collect()
        }
    };
    all.retain(|word| word.starts_with(typed) || word == FILES);
    all
}

fn many(arg: &Arg) -> bool {
    arg.get_num_args().is_some_and(|n| n.max_values() > 1)
}

/// The option of this name, if its value is the next word.
fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let long = word.strip_prefix("--");
    let mut all = command.get_arguments();
    all.find(|arg| long.is_some() && arg.get_long() == long && arg.get_action().takes_values())
}

fn options(command: &Command) -> Vec<String> {
    let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let named =
        shown.filter_map(|arg| Some(described(&format!("--{}", arg.get_long()?), arg.get_help())));
    named.collect()
}

fn values(arg: &Arg, names: &dyn Fn(&str) -> Vec<String>) -> Vec<String> {
    let possible = arg.get_possible_values();
    if !possible.is_empty() {
        return possible.iter().map(|v| v.get_name().to_owned()).collect();
    }
    match arg.get_value_hint() {
        ValueHint::Unknown | ValueHint::Other => names(arg.get_id().as_str()),
        _ => vec![FILES.into()],
    }
}

/// A word with what it means behind a tab, up to its first full stop.
fn described(word: &str, means: Option<&clap::builder::StyledStr>) -> String {
    let means = means.map(ToString::to_string).unwrap_or_default();
    let means = means.lines().next().unwrap_or_default();
    let means = means.split_once(". ").map_or(means, |(first, _)| first);
    format!("{word}\t{means}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use clap::value_parser;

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
