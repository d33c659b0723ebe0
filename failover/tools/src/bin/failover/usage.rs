//! Error messages for an invalid command line.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};

/// The message for a wrong command line.
///
/// clap's suggestions are left out: they are similar words, and after a typing error a similar word may stop a service
/// or destroy a disk. Only commands that change nothing are suggested.
pub(crate) fn error_message(error: clap::Error, arguments: &[OsString]) -> String {
    let error = tools::without_suggestions(error);
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return error.render().to_string();
    };
    let at = |word: &str| arguments.iter().position(|a| a == word);
    let of_plan = at("plan").is_some_and(|plan| at(word).is_some_and(|at| plan < at));
    let (plan, lists) = if of_plan {
        ("plan ", "`failover plan --help` lists what can be planned")
    } else {
        ("", "`failover help all` lists them")
    };
    let hint = READ_ONLY
        .iter()
        .find(|(name, _)| strsim::levenshtein(word, name) <= 2)
        .map(|(name, does)| format!("\n  `failover {name}` {does}; it changes nothing"));
    format!(
        "failover: there is no command `{plan}{word}`; {lists}{}\n",
        hint.unwrap_or_default()
    )
}

/// Commands that change nothing, which may be suggested.
const READ_ONLY: [(&str, &str); 8] = [
    ("status", "shows the active node"),
    ("watch", "shows all resources as they change"),
    ("why", "explains why a node cannot take over"),
    ("history", "lists past operations"),
    ("explain", "describes a finding code"),
    ("plan", "prints what a command would do"),
    ("snapshots", "lists the snapshots"),
    ("space", "shows space usage"),
];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::{CommandFactory, Parser};

    #[test]
    fn command_line_definition_passes_the_debug_asserts_of_clap() {
        Cli::command().debug_assert();
    }

    #[test]
    fn force_option_is_neither_accepted_nor_in_the_help() {
        let help = Cli::command().render_long_help().to_string();
        assert!(!help.contains("force"), "{help}");
        assert!(Cli::try_parse_from(["failover", "takeover", "r0", "--force"]).is_err());
        let cli = Cli::try_parse_from(["failover", "evacuate", "node1"]).unwrap();
        assert_eq!(cli.node, None, "the node to be emptied is not this one");
        let cli = Cli::try_parse_from(["failover", "plan", "release", "r0", "--json"]).unwrap();
        assert!(cli.json && matches!(cli.command, Command::Plan { .. }));
    }

    fn said(line: &[&str]) -> Option<String> {
        let line: Vec<OsString> = line.iter().map(OsString::from).collect();
        let error = Cli::try_parse_from(&line).err()?;
        Some(error_message(error, &line))
    }

    /// All words that one typing error makes of a word, and the words that a second error at the same place makes of
    /// these.
    fn typos(word: &str) -> Vec<String> {
        let letters: Vec<char> = word.chars().collect();
        let join = |parts: [&[char]; 3]| parts.concat().into_iter().collect::<String>();
        let mut all = Vec::new();
        for i in 0..letters.len() {
            for cut in 1..=2.min(letters.len() - i) {
                let rest = &letters[i + cut..];
                all.push(join([&letters[..i], &[], rest]));
                all.push(join([&letters[..i], &['x'; 2][..cut], rest]));
                let twice = [&letters[i..i + cut], &letters[i..i + cut]].concat();
                all.push(join([&letters[..i], &twice, rest]));
                let turned: Vec<char> = letters[i..i + cut].iter().rev().copied().collect();
                all.push(join([&letters[..i], &turned, rest]));
            }
        }
        all
    }

    #[test]
    fn typo_never_gets_a_suggestion_of_a_state_changing_command() {
        let command = Cli::command();
        let reads = [
            "status",
            "watch",
            "plan",
            "snapshots",
            "space",
            "wait-sync",
            "why",
            "history",
            "explain",
        ];
        let all: Vec<&str> = command
            .get_subcommands()
            .map(clap::Command::get_name)
            .collect();
        let acts: Vec<&str> = all.iter().copied().filter(|c| !reads.contains(c)).collect();
        assert!(
            acts.len() >= 20 && acts.contains(&"initialize") && acts.contains(&"stop"),
            "{acts:?}"
        );
        let mut tried = 0;
        for verb in &all {
            for typo in typos(verb)
                .into_iter()
                .chain([verb[..verb.len() - 1].to_owned()])
            {
                for line in [
                    vec!["failover", &typo, "r0"],
                    vec!["failover", "plan", &typo, "r0"],
                ] {
                    let known = all.contains(&typo.as_str()) || typo == "help" || typo.is_empty();
                    if known {
                        continue;
                    }
                    tried += 1;
                    let said = said(&line).unwrap_or_else(|| panic!("{line:?} was taken"));
                    assert!(said.contains(&format!("{typo}`")), "{line:?}: {said}");
                    let rest = said.replacen(&typo, "", 1);
                    let words = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
                    for word in words {
                        assert!(!acts.contains(&word), "{line:?}: {said}");
                    }
                }
            }
        }
        assert!(tried > 1000, "{tried}");
    }

    #[test]
    fn unknown_command_is_named_in_the_error_with_a_hint() {
        assert_eq!(
            said(&["failover", "begin", "r0"]).unwrap(),
            "failover: there is no command `begin`; `failover help all` lists them\n"
        );
        let hinted = said(&["failover", "--json", "stauts"]).unwrap();
        assert!(hinted.contains("\n  `failover status`"), "{hinted}");
        let planned = said(&["failover", "plan", "status", "r0"]).unwrap();
        assert!(
            planned.starts_with(
                "failover: there is no command `plan status`; `failover plan --help` lists"
            ) && planned.contains("`failover status`"),
            "{planned}"
        );
        // An option of a command that changes something is not suggested for one that changes nothing.
        for line in [
            &["failover", "status", "--attest", "x"][..],
            &["failover", "takeover", "r0", "--promote", "x"],
            &["failover", "partition", "r0", "--eras", "x"],
        ] {
            let said = said(line).unwrap();
            assert!(
                said.contains("unexpected argument") && !said.contains("tip:"),
                "{said}"
            );
        }
    }

    /// Collects texts between backquotes in the sources that look like a call of this program.
    fn named_commands(dir: &std::path::Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                named_commands(&path, found);
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            // Joins the continuation lines of string literals.
            let text: String = text.split("\\\n").map(str::trim_start).collect();
            let calls = text.split(concat!("`", "failover ")).skip(1);
            found.extend(calls.filter_map(|rest| Some(rest.split_once('`')?.0.to_owned())));
        }
    }

    #[test]
    fn every_command_quoted_in_a_message_parses() {
        let mut found = Vec::new();
        for dir in [
            "src",
            "../ha-core/src",
            "../ha-node/src",
            "../ha-failover/src",
            "../ha-admin/src",
            "../ha-agent/src",
            "../ha-pacemaker/src",
        ] {
            let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(dir);
            named_commands(&dir, &mut found);
        }
        assert!(found.len() > 150, "{}", found.len());
        let command = Cli::command();
        let mut wrong = Vec::new();
        // Pacemaker runs `ocf`, people do not.
        found.retain(|named| named.split(' ').next() != Some("ocf"));
        found.retain(|named| {
            crate::help::topic(&Vec::from_iter(named.split(' ').map(Into::into))).is_none()
        });
        for named in found {
            // A single word only mentions a command, and `...` stands for omitted arguments.
            if !named.contains(' ') {
                let known =
                    named.starts_with(['{', '-']) || command.find_subcommand(&named).is_some();
                wrong.extend((!known).then_some(named));
                continue;
            }
            if named.starts_with('{') || named.ends_with("...") {
                continue;
            }
            let mut line = vec!["failover".to_owned()];
            for (n, part) in named.replace("\\\"", "\"").split('"').enumerate() {
                if n % 2 == 1 {
                    line.push(part.to_owned());
                } else {
                    line.extend(part.split_whitespace().map(str::to_owned));
                }
            }
            let refused = Cli::try_parse_from(&line).is_err_and(|e| e.use_stderr());
            wrong.extend(refused.then_some(named));
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn switchover_is_an_alias_of_switch() {
        let parse = |line: &str| format!("{:?}", Cli::try_parse_from(line.split(' ')).unwrap());
        for line in [
            "failover switch r0 --to node2",
            "failover plan switch --all",
        ] {
            assert_eq!(parse(&line.replace("switch", "switchover")), parse(line));
        }
    }
}
