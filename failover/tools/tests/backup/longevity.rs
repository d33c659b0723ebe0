//! What unattended backups meet over the years: growing chains, missing disks and hung hosts.

use serde_json::{Value, json};
use testkit::{scenario, scenarios};
use uml_lab::{Lab, Node};

use crate::fixture::*;

#[test]
fn old_chains_are_pruned_and_a_missing_disk_or_stalled_host_is_an_error() {
    scenario::run(
        || boot_one_node("backup-years"),
        reset,
        scenarios![
            old_chains_are_pruned,
            a_missing_disk_is_an_error,
            a_stalled_host_is_given_up
        ],
    );
}

const SEND: [&str; 4] = ["send", "--from", SNAPSHOTS, "--to"];
const PRUNE: [&str; 5] = ["prune", SNAPSHOTS, "--policy", "min all", "--to"];

fn assert_fails(node: &Node, command: &[&str], target: &[&str], cause: &str) {
    let (status, report) = run(node, &[command, target].concat());
    assert!(
        status == Some(1) && text(&report["error"]).contains(cause),
        "{command:?} {target:?}: {report}"
    );
}

fn old_chains_are_pruned(lab: &Lab) {
    let one = &lab.node("node1");
    let root = format!("{STORE}/app/rootfs");
    sh(one, &format!("btrfs -q subvolume create {root}/db"));
    let take_on = |day: &str| {
        sh(
            one,
            &format!("date -us '{day} 12:00'; printf {day} | tee {root}/data >{root}/db/data"),
        );
        text(&take(one)["snapshot"])
    };
    // One letter for each stream: the nested subvolume, then the root file system.
    let kinds = |sent: Value| -> String {
        let rows = sent.as_array().unwrap().iter();
        rows.map(|row| if row["parent"].is_null() { 'F' } else { 'i' })
            .collect()
    };
    // An endless chain, as release 0.2.0 wrote it, ends with the next send.
    take_on("2020-01-15");
    take_on("2021-01-15");
    assert_eq!(
        kinds(send_to(one, &[FILES, "--files", "--full-every", "never"])),
        "FFii"
    );
    let names = [
        "2021-01-16",
        "2021-02-07",
        "2021-02-20",
        "2021-03-07",
        "2021-03-08",
        "2021-03-09",
    ]
    .map(take_on);
    assert_eq!(kinds(send_to(one, &[FILES, "--files"])), "FFFFiiFFiiii");

    let target = [FILES, "--files", "--target-policy", "2m"];
    backup(one, &[&PRUNE[..], &target].concat());
    assert_eq!(
        names_of(&backup(one, &["list", FILES]), "app"),
        [&names[1..2], &names[3..]].concat()
    );
    assert_eq!(
        send_to(one, &target),
        json!([]),
        "pruned backups are not sent again"
    );
    for (name, day) in [(&names[1], "2021-02-07"), (&names[5], "2021-03-09")] {
        backup(
            one,
            &[&restore_args(FILES, day)[..], &["--snapshot", name]].concat(),
        );
        assert_eq!(
            sh(one, &format!("cd {STORE}/{day}/rootfs; cat data db/data")),
            day.repeat(2)
        );
    }
}

fn a_missing_disk_is_an_error(lab: &Lab) {
    let one = &lab.node("node1");
    take(one);
    let targets = [
        &["/srv/second", "--files"][..],
        &[TARGET],
        &["/srv/second/remote", "--via", BACKUP],
    ];
    for target in targets {
        send_to(one, target);
    }
    sh(one, "umount /srv/second");
    for target in targets {
        assert_fails(one, &SEND, target, "missing or empty");
        assert_fails(one, &PRUNE, target, "missing or empty");
    }
    sh(
        one,
        "echo '/dev/ubdb /srv/second/ btrfs nofail 0 0' >/etc/fstab",
    );
    for target in [
        &["/srv/second/first", "--files", "--new-target"],
        &["/srv/second/first", "--via", BACKUP],
    ] {
        assert_fails(one, &SEND, target, "not mounted");
    }
    assert_eq!(sh(one, "ls -A /srv/second"), "");

    sh(one, "mkfs.btrfs -qfK /dev/ubdb; mount /srv/second");
    assert_fails(one, &SEND, &[TARGET], "missing or empty");
    send_to(one, &[TARGET, "--new-target"]);
    assert_eq!(send_to(one, &[TARGET]), json!([]));
    // After a failover the same path is on another node. A read-only store can be sent as well.
    sh(
        one,
        "busybox hostname node2; mount -o remount,ro /srv/store",
    );
    send_to(one, targets[0]);
    sh(one, "busybox hostname node1; : >/etc/fstab");
}

fn a_stalled_host_is_given_up(lab: &Lab) {
    let one = &lab.node("node1");
    take_two(one);
    let lists = "[ $1 = receive ] || exec echo {}";
    // It hangs at the login, during the transfer, and after it.
    for before in ["", lists, &format!("{lists}; cat >/dev/null")] {
        let script = format!("{before}\necho $$ >>/run/hung; exec sleep 1000");
        one.write_file("/run/host", script, 0o644).unwrap();
        one.write_file("/run/hung", "", 0o644).unwrap();
        assert_fails(
            one,
            &SEND,
            &["/x", "--via", "sh /run/host", "--stall-deadline", "2s"],
            "no progress",
        );
        sh(
            one,
            "test $(wc -l </run/hung) -le 1; for pid in $(cat /run/hung); do test ! -e /proc/$pid; done",
        );
    }
    assert_fails(one, &SEND, &["/x", "--via", "cat -- /dev/zero"], "64 MiB");
}
