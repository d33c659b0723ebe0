//! The help text with the list of commands, grouped by purpose.

use clap::{Command, CommandFactory};

use crate::cli::Cli;

mod examples;

/// A command, and its purpose in a few words.
type Entry = (&'static str, &'static str);

/// Title, an example, the commands.
type Group = (&'static str, &'static str, &'static [Entry]);

const GROUPS: [Group; 5] = [
    (
        "Every day",
        "failover switch r0",
        &[
            (
                "status",
                "which node serves, which could take over, what is wrong",
            ),
            ("watch", "the same for all resources on one screen"),
            ("switch", "move a resource to another node, from any node"),
            (
                "drill",
                "move it there and back, and count whether anything is lost",
            ),
            ("start", "serve what this node owns"),
            ("stop", "stop serving; then no node serves"),
            ("restart", "stop one container and start it again"),
            ("maintenance", "keep a node empty for a while"),
            ("disarm", "let failover-agent decide nothing for a while"),
            ("arm", "let it decide again"),
            ("resume", "let it try again what has failed"),
            (
                "balance",
                "move each resource back to its owner in the placement",
            ),
            (
                "wait-sync",
                "wait until both copies of the data are the same",
            ),
            ("why", "why a node could not serve now"),
            (
                "history",
                "what was done, by whom, how long the service was down",
            ),
            ("plan", "show what a command would do, without doing it"),
        ],
    ),
    (
        "When something broke",
        "failover takeover r0",
        &[
            (
                "takeover",
                "the other node is lost: prove that it is off, then serve here",
            ),
            (
                "takeover-all",
                "the same for everything that the lost node served",
            ),
            (
                "resolve-split-brain",
                "both nodes have written: discard the changes of one",
            ),
            (
                "resync",
                "two copies differ: replace this node's copy with the other one",
            ),
            ("explain", "what a code in a message means"),
        ],
    ),
    (
        "First set-up, and larger changes",
        "failover adopt r0",
        &[
            (
                "init",
                "write the placement file from what this machine has",
            ),
            (
                "adopt",
                "take over what drbdadm and lxc-start run, as it runs",
            ),
            ("hand-back", "return the management to these tools"),
            ("partition", "create the partitions for DRBD on new disks"),
            (
                "prepare",
                "create metadata on blank disks, bring the resource up",
            ),
            ("initialize", "create the store on two new disks"),
            ("create-container", "create a container in the store"),
            (
                "peer-key",
                "the line that lets the other node run operations here",
            ),
            ("reload", "apply a changed placement file while serving"),
            ("grow", "use larger disks while the containers run"),
            (
                "wipe-metadata",
                "remove DRBD's metadata, to set up the store again",
            ),
        ],
    ),
    (
        "Snapshots and space",
        "failover snapshot r0 web --name before-upgrade",
        &[
            ("snapshot", "take a snapshot of a container"),
            ("snapshots", "list the snapshots"),
            ("restore-snapshot", "create a new container from a snapshot"),
            ("delete-snapshot", "delete a snapshot"),
            ("space", "how the space of the store is used"),
        ],
    ),
    (
        "One node's part: for units, scripts, and nodes without ssh between them",
        "failover handover r0",
        &[
            ("boot", "at boot: bring up, then serve what this node owns"),
            (
                "shutdown",
                "before shutdown: stop everything, remove it from the kernel",
            ),
            ("up", "attach the disks and connect, as Secondary"),
            ("down", "remove a resource from the kernel"),
            (
                "handover",
                "first half of a move, on the node that will serve",
            ),
            ("release", "second half, on the node that serves"),
            ("evacuate", "both halves, for everything that a node serves"),
        ],
    ),
];

/// The command line, with its commands in groups.
pub(crate) fn command() -> Command {
    let command = examples::added_to(Cli::command());
    let mut text = String::new();
    for (title, example, commands) in GROUPS {
        text.push_str(&format!("{title}, for example `{example}`:\n"));
        for (name, does) in commands {
            text.push_str(&format!("  {name:20} {does}\n"));
        }
        text.push('\n');
    }
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{text}\
         `failover help switch` describes a command in detail. The output of programs that systemd runs is in its journal.\n\n\
         Options:\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let command = Cli::command();
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|g| g.2).map(|c| c.0).collect();
        listed.sort_unstable();
        let mut all: Vec<&str> = command
            .get_subcommands()
            .filter(|c| !c.is_hide_set())
            .map(Command::get_name)
            .collect();
        all.sort_unstable();
        assert_eq!(listed, all);
        for (title, example, commands) in GROUPS {
            let words: Vec<_> = example.split(' ').collect();
            assert!(commands.iter().any(|c| c.0 == words[1]), "{title}");
            assert!(
                command.clone().try_get_matches_from(words).is_ok(),
                "{example}"
            );
        }
        let help = super::command().render_help().to_string();
        assert!(
            help.contains("Every day") && help.contains("switch"),
            "{help}"
        );
    }
}
