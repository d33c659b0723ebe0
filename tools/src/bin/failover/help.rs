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
        "Daily operation",
        "failover switch r0",
        &[
            (
                "status",
                "show the active node, the standbys and any problems",
            ),
            ("watch", "show a live view of all resources"),
            (
                "switch",
                "switch a resource over to another node (alias: switchover)",
            ),
            ("drill", "test a switchover and failback for data loss"),
            ("start", "start a resource that this node owns"),
            ("stop", "stop a resource, leaving no active node"),
            ("shell", "open a shell in a container"),
            ("restart", "restart one container"),
            ("stop-container", "stop one container and keep it stopped"),
            ("start-container", "start it again"),
            ("maintenance", "drain a node and keep resources off it"),
            ("disarm", "pause automatic failover"),
            ("arm", "enable automatic failover again"),
            ("resume", "unblock automatic recovery"),
            ("balance", "fail resources back to their preferred nodes"),
            ("wait-sync", "wait until the replicas are in sync"),
            ("verify", "compare the replicas online"),
            ("scrub", "check the active replica against its checksums"),
            ("why", "explain why a node cannot take over"),
            ("history", "list past operations and their downtime"),
            ("plan", "dry run: show what a command would do"),
        ],
    ),
    (
        "Recovery",
        "failover takeover r0",
        &[
            (
                "takeover",
                "manual failover: fence the peer, then start here",
            ),
            (
                "takeover-all",
                "manual failover of all resources of a failed node",
            ),
            (
                "resolve-split-brain",
                "discard one node's changes after a split brain",
            ),
            ("resync", "repair differences that an online verify found"),
            ("replace-disk", "rebuild a replica on a new disk"),
            ("replace-node", "rebuild a reinstalled node"),
            ("support-bundle", "collect diagnostics from all nodes"),
            ("explain", "describe a finding code"),
        ],
    ),
    (
        "Setup and reconfiguration",
        "failover adopt r0",
        &[
            ("create", "create a replicated store and its configuration"),
            ("apply", "distribute and reload the edited configuration"),
            ("init", "generate or check the placement file"),
            (
                "adopt",
                "adopt a running resource from drbdadm and lxc-start",
            ),
            ("hand-back", "hand a resource back to those tools"),
            ("partition", "create the partitions for DRBD on new disks"),
            (
                "prepare",
                "create metadata on blank disks, bring the resource up",
            ),
            ("initialize", "create the store on two new disks"),
            ("create-container", "create a container in the store"),
            ("remove-container", "remove a container from the cluster"),
            ("peer-key", "print the authorized_keys line for a peer"),
            ("reload", "apply configuration changes online"),
            ("grow", "grow the store online"),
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
            ("rollback", "roll a container back to a snapshot"),
            ("delete-snapshot", "delete a snapshot"),
            ("space", "show the store's space usage"),
        ],
    ),
    (
        "Single-node steps for units, scripts and clusters without ssh",
        "failover handover r0",
        &[
            (
                "boot",
                "at boot: bring resources up, start those this node owns",
            ),
            (
                "shutdown",
                "before shutdown: stop everything, remove it from the kernel",
            ),
            ("up", "attach the disks and connect, as Secondary"),
            ("down", "remove a resource from the kernel"),
            ("handover", "switchover step 1, on the standby"),
            ("release", "switchover step 2, on the active node"),
            ("evacuate", "both steps, for all resources of a node"),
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
         `failover help switch` describes a command in detail. Services log to the systemd journal.\n\n\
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
    }

    #[test]
    fn wording() {
        let mut program = command().term_width(100);
        program.build();
        let mut text = program.render_long_help().to_string();
        for command in program.get_subcommands().filter(|c| !c.is_hide_set()) {
            let mut command = command.clone().mut_args(|arg| {
                let shared = arg.is_global_set() || arg.get_id() == "help";
                arg.hide(shared)
            });
            text += &format!("\n=== {}\n", command.get_name());
            text += &command.render_help().to_string();
        }
        let lines: Vec<_> = text.lines().map(str::trim_end).collect();
        testkit::golden::check("tools/golden/failover-help.txt", lines.join("\n") + "\n");
    }
}
