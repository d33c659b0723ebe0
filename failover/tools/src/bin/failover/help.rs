//! The help text with the list of commands, grouped by purpose.

use std::ffi::OsString;

use clap::{Command, CommandFactory};

use crate::cli::Cli;

mod examples;

/// A command, and its purpose in a few words.
type Entry = (&'static str, &'static str);

/// The topic, its title, an example and its commands.
type Group = (&'static str, &'static str, &'static str, &'static [Entry]);

const GROUPS: [Group; 7] = [
    (
        "setup",
        "Set up",
        "failover adopt r0",
        &[
            ("check-machines", "check the machines before `create`"),
            ("create", "create a replicated store and its configuration"),
            ("create-container", "create a container in the store"),
            (
                "enable",
                "set up fencing, automatic failover, monitoring or backups",
            ),
            ("disable", "reverse an `enable`"),
            ("checklist", "show what is still open for production"),
            (
                "adopt",
                "adopt a running resource from drbdadm and lxc-start",
            ),
            ("init", "generate or check the placement file"),
            ("hand-back", "hand a resource back to those tools"),
            ("peer-key", "print the authorized_keys line for a peer"),
            ("apply", "distribute and reload the edited configuration"),
        ],
    ),
    (
        "daily",
        "Observe and operate",
        "failover switch r0",
        &[
            (
                "status",
                "show the active node, the standbys and any problems",
            ),
            ("watch", "show a live view of all resources"),
            ("why", "explain why a node cannot take over"),
            ("history", "list past operations and their downtime"),
            ("plan", "dry run: show what a command would do"),
            (
                "switch",
                "switch a resource over to another node (alias: switchover)",
            ),
            ("maintenance", "drain a node and keep resources off it"),
            ("start", "start a resource that this node owns"),
            ("stop", "stop a resource, leaving no active node"),
            ("drill", "test a switchover and failback for data loss"),
        ],
    ),
    (
        "containers",
        "Containers and snapshots",
        "failover snapshot r0 web --name before-upgrade",
        &[
            ("containers", "list the containers and what they use"),
            ("logs", "show a container's console"),
            (
                "set-container",
                "change a container's limits or health check",
            ),
            ("move-container", "move a container to another store"),
            ("shell", "open a shell in a container"),
            ("restart", "restart one container"),
            ("stop-container", "stop one container and keep it stopped"),
            ("start-container", "start a stopped container"),
            ("remove-container", "remove a container from the cluster"),
            ("clone", "make a stopped copy of a container"),
            ("convert-container", "make a container fit for backups"),
            ("restore", "bring containers back from their backups"),
            ("snapshot", "take a snapshot of a container"),
            ("snapshots", "list the snapshots"),
            ("restore-snapshot", "create a new container from a snapshot"),
            ("rollback", "roll a container back to a snapshot"),
            ("delete-snapshot", "delete a snapshot"),
        ],
    ),
    (
        "storage",
        "Disks and replicas",
        "failover verify r0",
        &[
            ("space", "show the store's space usage"),
            ("grow", "grow the store online"),
            ("wait-sync", "wait until the replicas are in sync"),
            ("verify", "compare the replicas online"),
            ("scrub", "check the active replica against its checksums"),
            ("resync", "repair differences that an online verify found"),
            ("remove-store", "remove an empty store from the cluster"),
            ("replace-disk", "rebuild a replica on a new disk"),
            (
                "wipe-metadata",
                "remove DRBD's metadata, to set up the store again",
            ),
        ],
    ),
    (
        "recovery",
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
            ("replace-node", "rebuild a reinstalled node"),
            ("support-bundle", "collect diagnostics from all nodes"),
            ("explain", "describe a finding code"),
        ],
    ),
    (
        "automatic",
        "Automatic failover",
        "failover resume r0",
        &[
            ("disarm", "pause automatic failover"),
            ("arm", "enable automatic failover again"),
            ("resume", "retry automatic recovery now"),
            ("power", "switch a fenced node on, or show its power state"),
        ],
    ),
    (
        "low-level",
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
            ("partition", "partition new disks; prefer `create`"),
            ("prepare", "create metadata and come up; prefer `create`"),
            ("initialize", "create the file system; prefer `create`"),
            ("reload", "reload one node; prefer `apply`"),
            (
                "handover",
                "switchover step 1, on the standby; prefer `switch`",
            ),
            (
                "release",
                "switchover step 2, on the active node; prefer `switch`",
            ),
            (
                "evacuate",
                "both steps for a whole node; prefer `maintenance`",
            ),
            ("balance", "fail resources back to their preferred nodes"),
        ],
    ),
];

/// The commands of `failover --help`.
const FIRST_SCREEN: [(&str, &[&str]); 3] = [
    (
        "Set up",
        &["create", "create-container", "enable", "checklist", "adopt"],
    ),
    ("Observe", &["status", "containers", "why"]),
    (
        "Operate",
        &["switch", "takeover", "maintenance", "apply", "plan"],
    ),
];

fn line((name, does): &Entry) -> String {
    format!("  {name:20} {does}\n")
}

fn section((_, title, example, commands): &Group) -> String {
    format!(
        "{title}, for example `{example}`:\n{}\n",
        String::from_iter(commands.iter().map(line))
    )
}

/// The command line, with all commands and options in its help.
pub(crate) fn command() -> Command {
    let text = String::from_iter(GROUPS.iter().map(section));
    examples::added_to(crate::container_names::described(Cli::command())).help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{text}\
         `failover help switch` describes a command in detail. Services log to the systemd journal.\n\n\
         Options:\n{{options}}{{after-help}}"
    ))
}

/// The same with a short help.
pub(crate) fn with_first_screen() -> Command {
    let mut text = String::new();
    for (title, names) in FIRST_SCREEN {
        let entry = |name: &&str| {
            GROUPS
                .iter()
                .flat_map(|group| group.3)
                .find(|entry| entry.0 == *name)
        };
        text += &format!(
            "{title}:\n{}",
            String::from_iter(names.iter().filter_map(entry).map(line))
        );
    }
    command().help_template(format!(
        "High availability for LXC containers on DRBD and Btrfs.\n\n{{usage-heading}} {{usage}}\n\n{text}\n\
         More:\n  \
         failover help TOPIC  {}\n  \
         failover help all    all commands, the options and the exit statuses\n  \
         failover help switch one command in detail\n\n\
         Options:\n  --json, --reason TEXT, --placement FILE, --node NAME, --help, --version\n",
        GROUPS.map(|group| group.0).join(", ")
    ))
}

/// The text for the arguments `help TOPIC`.
pub(crate) fn topic(arguments: &[OsString]) -> Option<String> {
    match arguments {
        [help, topic] if help == "help" && topic == "all" => {
            Some(command().render_long_help().to_string())
        }
        [help, topic] if help == "help" => {
            GROUPS.iter().find(|group| topic == group.0).map(section)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn help_lists_every_visible_command_in_exactly_one_group() {
        let command = Cli::command();
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|g| g.3).map(|c| c.0).collect();
        listed.sort_unstable();
        let mut all: Vec<&str> = command
            .get_subcommands()
            .filter(|c| !c.is_hide_set())
            .map(Command::get_name)
            .collect();
        all.sort_unstable();
        assert_eq!(listed, all);
        for (topic, title, example, commands) in GROUPS {
            // That topic is older than the command, which it lists.
            assert!(!all.contains(&topic) || topic == "containers", "{topic}");
            let words: Vec<_> = example.split(' ').collect();
            assert!(commands.iter().any(|c| c.0 == words[1]), "{title}");
            assert!(
                command.clone().try_get_matches_from(words).is_ok(),
                "{example}"
            );
        }
    }

    #[test]
    fn help_text_matches_the_golden_file() {
        let mut program = command().term_width(100);
        program.build();
        let mut text = with_first_screen()
            .term_width(100)
            .render_long_help()
            .to_string();
        assert!(text.lines().count() <= 30, "{text}");
        text += &format!("\n=== help all\n{}", program.render_long_help());
        for command in program.get_subcommands().filter(|c| !c.is_hide_set()) {
            let mut command = command.clone().mut_args(|arg| {
                let shared = arg.is_global_set() || arg.get_id() == "help";
                arg.hide(shared)
            });
            text += &format!("\n=== {}\n", command.get_name());
            text += &command.render_help().to_string();
        }
        let lines: Vec<_> = text.lines().map(str::trim_end).collect();
        testkit::golden::check(
            "failover/tools/golden/failover-help.txt",
            lines.join("\n") + "\n",
        );
    }
}
