//! An example for the help text of each command.

use clap::Command;

/// A command, and one or more lines that show how to call it.
const EXAMPLES: &[(&str, &str)] = &[
    (
        "create",
        "failover create r0 node1=10.0.254.1 node2=10.0.254.2 --disk /dev/sdb",
    ),
    ("apply", "failover apply"),
    (
        "enable",
        "failover enable fencing --agent fence_ipmilan --username admin node1=10.0.253.1 node2=10.0.253.2\n\
         failover enable automatic --witness witness=10.0.0.3\n\
         failover enable monitoring --notify ntfy=https://ntfy.example/cluster\n\
         failover enable backups --to backup-host:/srv/backups",
    ),
    (
        "disable",
        "failover disable fencing\nfailover disable automatic\nfailover disable monitoring\nfailover disable backups",
    ),
    (
        "checklist",
        "failover checklist\nfailover checklist --tick capacity,reboots --by Ann",
    ),
    (
        "check-machines",
        "failover check-machines node1=10.0.254.1 node2=10.0.254.2 --disk /dev/sdb --witness witness=10.0.0.3",
    ),
    ("containers", "failover containers"),
    ("logs", "failover logs web --follow"),
    (
        "set-container",
        "failover set-container r0 web --memory 2G --cpus 1.5 --ready tcp:443",
    ),
    ("move-container", "failover move-container r0 web --to r1"),
    ("remove-store", "failover remove-store r1"),
    (
        "replace-disk",
        "failover replace-disk r0 node2 --disk /dev/sdc",
    ),
    ("replace-node", "failover replace-node node2"),
    ("status", "failover status r0"),
    ("watch", "failover watch --allow-actions"),
    ("drill", "failover drill r0 --svg drill.svg"),
    ("takeover-all", "failover takeover-all node1"),
    (
        "maintenance",
        "failover maintenance node1 on --reason \"Ann: new memory\"\nfailover maintenance node1 off",
    ),
    (
        "disarm",
        "failover disarm freeze --reason \"Ann: a new switch\"\nfailover arm",
    ),
    ("arm", "failover arm"),
    ("resume", "failover resume r0"),
    (
        "power",
        "failover power status node2\nfailover power on node2",
    ),
    ("restart", "failover restart r0 web"),
    ("stop-container", "failover stop-container r0 web"),
    ("start-container", "failover start-container r0 web"),
    ("rollback", "failover rollback r0 web before-upgrade"),
    (
        "shell",
        "failover shell web\nfailover shell web -- systemctl status",
    ),
    (
        "remove-container",
        "failover remove-container r0 db --erase \"Ann: replaced by db2\"",
    ),
    (
        "clone",
        "failover clone r0 db db-test --address 10.1.0.21/24",
    ),
    ("convert-container", "failover convert-container r0 db"),
    (
        "restore",
        "failover restore r0 db\nfailover restore r0 --from backup-host:/srv/backups",
    ),
    ("support-bundle", "failover support-bundle"),
    ("verify", "failover verify r0 --rate 200M"),
    ("scrub", "failover scrub r0 --last"),
    ("explain", "failover explain data-may-be-stale"),
    ("why", "failover why r0 node2"),
    ("history", "failover history r0"),
    (
        "peer-key",
        "failover peer-key id_ed25519.pub >>/root/.ssh/authorized_keys",
    ),
    (
        "plan",
        "failover plan switch r0\nfailover plan --what-if node1=lost takeover r0",
    ),
    ("boot", "failover boot"),
    ("shutdown", "failover shutdown"),
    ("snapshots", "failover snapshots r0 web"),
    ("space", "failover space r0"),
    ("wait-sync", "failover wait-sync r0 --deadline 30m"),
    (
        "create-container",
        "failover create-container r0 web -t download -- -d debian -r bookworm -a amd64\nfailover create-container r0 db --archive db.tar.xz --address 10.1.0.21/24",
    ),
    (
        "evacuate",
        "failover evacuate node1        # first on node2, then on node1",
    ),
    (
        "balance",
        "failover balance --take        # first on the receiving node\nfailover balance --give        # then on its peer",
    ),
    (
        "partition",
        "failover partition r0 --erase \"Ann: the disks are from the old server\"",
    ),
    (
        "wipe-metadata",
        "failover wipe-metadata r0 --erase \"Ann: r0 was only a test\"",
    ),
    (
        "grow",
        "failover grow r0               # first on the standby",
    ),
    (
        "adopt",
        "failover adopt r0              # first on the active node",
    ),
    ("hand-back", "failover hand-back r0"),
    (
        "resync",
        "failover resync r0 --accept \"Ann: node1 has the correct replica\"",
    ),
    ("reload", "failover reload r0"),
    (
        "resolve-split-brain",
        "failover resolve-split-brain r0 --victim node2 --keep /root/r0 --accept \"Ann: node1 has the orders\"",
    ),
    ("snapshot", "failover snapshot r0 web --name before-upgrade"),
    (
        "restore-snapshot",
        "failover restore-snapshot r0 web before-upgrade --into web-old",
    ),
    (
        "delete-snapshot",
        "failover delete-snapshot r0 web before-upgrade",
    ),
    ("prepare", "failover prepare r0"),
    ("up", "failover up r0"),
    ("down", "failover down r0"),
    ("initialize", "failover initialize r0 --wait-sync"),
    ("start", "failover start r0"),
    ("stop", "failover stop r0"),
    (
        "release",
        "failover release r0            # after `failover handover r0` on the standby",
    ),
    (
        "handover",
        "failover handover r0           # then `failover release r0` on the active node",
    ),
    (
        "takeover",
        "failover takeover r0\nfailover takeover r0 --attest \"Ann: pulled both cords of node1\"",
    ),
];

/// Adds its example to the help text of each command.
pub(super) fn added_to(mut all: Command) -> Command {
    for &(name, lines) in EXAMPLES {
        if all.find_subcommand(name).is_none() {
            continue;
        }
        all = all.mut_subcommand(name, |command| {
            let before = command.get_after_help().map(|text| format!("{text}\n\n"));
            let lines = lines.replace('\n', "\n  ");
            command.after_help(format!("{}Example:\n  {lines}", before.unwrap_or_default()))
        });
    }
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;

    /// The arguments of a line, as a shell splits them; a comment is left out.
    fn arguments(line: &str) -> Vec<String> {
        let line = line
            .split(" #")
            .next()
            .unwrap()
            .split(" >>")
            .next()
            .unwrap();
        let quoted = line.split('"').enumerate();
        quoted
            .flat_map(|(i, part)| match i % 2 {
                0 => part.split_whitespace().map(ToOwned::to_owned).collect(),
                _ => vec![part.to_owned()],
            })
            .collect()
    }

    #[test]
    fn every_command_has_an_example_that_is_accepted() {
        let all = added_to(Cli::command());
        for command in all.get_subcommands().filter(|c| !c.is_hide_set()) {
            let text = command.get_after_help().unwrap().to_string();
            let (_, examples) = text.split_once("Example").unwrap();
            let lines = examples.lines().filter(|l| l.starts_with("  failover "));
            for (at, line) in lines.enumerate() {
                let arguments = arguments(line);
                // Others may show how to go on.
                assert!(at > 0 || arguments[1] == command.get_name(), "{line}");
                let read = Cli::command().try_get_matches_from(&arguments);
                assert!(read.is_ok(), "{line}: {read:?}");
            }
        }
    }
}
