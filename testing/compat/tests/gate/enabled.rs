//! What `enable fencing`, `enable monitoring`, `enable backups` and the backup jobs leave on a cluster since 0.2.2.

use std::path::Path;

use ha_failover::journal::{Entry, Journal};
use serde_json::{Value, json};
use testkit::BOTH;

use crate::administered::{query, stored};
use crate::build::{assert_no_breaks, frozen, last_release, read, releases_since};
use crate::cluster::{Cluster, LXCPATH};
use crate::freeze::download;
use crate::logins::{self, Step, admin_call, on_standby};
use crate::services::{self, FENCE_AGENT, NOTIFICATIONS, RECEIVER, SECRET};
use crate::session::LOCAL_BACKUP_LOGIN;
use crate::stored::lost;

/// The directory of `enable backups`. node1 is its host.
pub(crate) const TARGET: &str = "/run/target";
const JOBS: &str = "store/.ha-failover/backups";
const CONFIG: &str = "/var/lib/ha-failover/.config";
const BACKUP_KEY: &str = "/etc/ha-failover/backup/id_ed25519";

const ENABLE_FENCING: &str = "failover --json enable fencing --agent /run/fence-agent --username admin \
                              --password-file /run/secret --parameter 'plug={node}'";
const ENABLE_BACKUPS: &str = "failover --json enable backups --to node1:/run/target";

/// They follow [`logins::STEPS`], whose backups the first one reads. The first two change nothing.
const STEPS: [Step; 7] = [
    Step {
        client: "node1",
        ..on_standby(
            "backup-restore-test",
            "backup --json restore-test app --from /srv/store1/remote --via 'ssh node1 backup' \
             --lxcpath /srv/store1/containers",
        )
    },
    on_standby("checklist", "failover --json checklist"),
    // The edits reach node1 only if the released digests and serial numbers show that its files are older.
    Step {
        prepare: "cd /etc/ha-failover; echo '# edited' >>notify.toml; echo CONTAINERS=app >>backup/r0.conf",
        ..on_standby("apply", "failover --json apply")
    },
    on_standby("enable-fencing", ENABLE_FENCING),
    // Without options it tests the released receiver.
    on_standby("enable-monitoring", "failover --json enable monitoring"),
    on_standby("enable-backups", ENABLE_BACKUPS),
    on_standby("disable-backups", "failover --json disable backups"),
];

/// Runs the three commands and each backup job. The container `gone` is removed after its backup.
pub(crate) fn record(cluster: &Cluster, dir: &Path) {
    services::install(cluster);
    for node in BOTH {
        cluster.sh(node, "systemctl enable failover-agent.service");
    }
    services::start_receivers(cluster);
    cluster.run("node1", ENABLE_FENCING);
    cluster.run(
        "node1",
        &format!("failover enable monitoring --notify webhook=http://{RECEIVER}/ --token-file /run/secret"),
    );
    cluster.run(
        "node1",
        "failover restore-snapshot r0 app first --into gone",
    );
    cluster.run_incomplete("node1", ENABLE_BACKUPS);
    let send = "backup send --from /srv/store1/backups --to /run/backups --files";
    cluster.run_incomplete("node1", send);
    cluster.shell(
        "node1",
        &format!("cd {LXCPATH}; btrfs subvolume delete gone/rootfs; rm -r gone"),
    );
    for command in [send, "backup run send r0", "backup run prune r0"] {
        cluster.run_incomplete("node1", command);
    }
    // `idle` has no init, so this job leaves the record of a failure.
    let tested = cluster.output("node1", "backup run restore-test r0");
    assert_eq!(tested.status.code(), Some(1), "{tested:?}");

    let jobs = "/srv/store1/.ha-failover/backups";
    download(cluster, "node1", jobs, &dir.join(JOBS));
    download(cluster, "node1", TARGET, &dir.join("target"));
    for node in BOTH {
        services::save_settings(cluster, node, &["/etc/ha-failover"], dir);
    }
}

pub(crate) fn restore(cluster: &Cluster, dir: &Path) {
    services::install(cluster);
    testkit::side_by_side(BOTH, |node| {
        let units = services::restore_settings(cluster, node, dir);
        cluster.sh(node, &format!("systemctl enable {units}"));
    });
    let copy = format!("umask 077; cp -r '{}/target' {TARGET}", dir.display());
    cluster.sh("node1", &copy);
}

/// The record of a drill comes from another run, because a drill leaves its container's programs on the disks.
fn put_drill_record(cluster: &Cluster, version: &str) {
    let drill = read(frozen(version).join("stored/drill/drill.json"));
    cluster.put("node1", "/var/lib/ha-failover/r0/drill.json", &drill);
}

pub(crate) fn record_steps(cluster: &Cluster, dir: &Path) {
    put_drill_record(cluster, last_release());
    services::start_receivers(cluster);
    logins::record_steps(cluster, dir, &STEPS);
}

/// With node1 active, before any command has changed the configuration or run a job.
pub(crate) fn check_records(cluster: &Cluster, version: &str) {
    let named = admin_call(cluster, "node1", &json!({"read-named-files": []}));
    let common = stored(version, "node1/.config/common-files.json");
    let mut breaks = lost("common files", &common, &named["common"]);

    let status = query(cluster, "node1", "status r0 --here");
    let jobs = status["resources"][0]["facts"]["backups"].as_array();
    for kind in ["snapshot", "send", "prune", "restore-test"] {
        let record = stored(version, &format!("{JOBS}/r0.{kind}.json"));
        let job = jobs.into_iter().flatten().find(|job| job["kind"] == kind);
        let job = job.unwrap_or(&Value::Null);
        for field in ["node", "last_success", "max_age_s", "failure", "incomplete"] {
            breaks.extend(lost(
                &format!("{kind}.{field}"),
                &record[field],
                &job[field],
            ));
        }
        // Without a success, that depends on the time of the first run.
        breaks.extend(lost(
            &format!("{kind}.overdue"),
            &json!(false),
            &job["overdue"],
        ));
    }
    assert_no_breaks(version, &breaks);

    let tested = admin_call(cluster, "node1", &json!("test-fence-devices"));
    assert!(tested[0].is_string(), "{FENCE_AGENT} refuses the password");

    let status = cluster.output("node1", &format!("backup --json status {TARGET}/r0"));
    let status: Value = status.stdout_text().parse().unwrap();
    let copies = status["copies"].as_array().unwrap();
    let of = |name| copies.iter().find(|it| it["container"] == name).unwrap();
    let test = stored(version, "target/r0/app/restore-test.json");
    assert!(test["snapshot"].is_string());
    assert_eq!(of("app")["tested"], test["snapshot"]);
    assert_eq!(of("gone")["removed"], true, "{status:#}");
}

/// Runs the logins to the backup host on the node itself. Other logins need a copy of the real client.
pub(crate) fn keep_backup_logins_local(cluster: &Cluster) {
    let others = r#"[ -e /run/real-ssh ] || exit 255; exec /run/real-ssh "$@""#;
    let script = format!("#!/bin/sh\n{LOCAL_BACKUP_LOGIN}\n{others}\n");
    for node in BOTH {
        cluster.put(node, "/usr/bin/ssh", &script);
    }
}

/// After a new snapshot of `app`, which must reach the stored target.
pub(crate) fn check_send_and_drill_record(cluster: &Cluster, version: &str) {
    keep_backup_logins_local(cluster);
    let streams = || cluster.sh("node1", &format!("ls {TARGET}/r0/app/*.stream"));
    let before = streams().lines().count();
    cluster.run("node1", "backup run send r0");
    assert_eq!(streams().lines().count(), before + 1);

    put_drill_record(cluster, version);
    let examined = admin_call(cluster, "node1", &json!({"examine": {"doctor": false}}));
    let drill = stored(version, "drill/drill.json");
    assert_no_breaks(version, &lost("drill", &drill, &examined["drills"]["r0"]));
}

/// Changes the stored configuration, in manual mode. On the last release's cluster, that follows [`logins::STEPS`].
pub(crate) fn check_changes(cluster: &Cluster, version: &str) {
    services::start_receivers(cluster);
    let first = if version == last_release() { 0 } else { 2 };
    logins::check_steps(cluster, version, "protocols", &STEPS[first..]);

    for node in BOTH {
        let headers = cluster.sh(node, &format!("cat {NOTIFICATIONS}"));
        testkit::assert_names(headers, &[&format!("Bearer {SECRET}")]);
    }
    // The clients ran on node2. `disable backups` has kept a copy of the key that `enable backups` had left there.
    let file = |name: &str| cluster.sh("node2", &format!("cat {CONFIG}/{name}"));
    let key = frozen(version).join(format!("stored/test-only/node2{BACKUP_KEY}"));
    assert_eq!(file("id_ed25519.previous"), read(key));

    let released = stored(version, "node2/.config/applied.json")["generation"].take();
    let current = file("applied.json").parse::<Value>().unwrap()["generation"].take();
    let mut ancestors = vec![released["id"].clone()];
    ancestors.extend_from_slice(released["parents"].as_array().unwrap());
    assert!(
        current["parents"].as_array().unwrap().ends_with(&ancestors)
            && current["number"].as_u64() > released["number"].as_u64(),
        "{current} does not follow {released}"
    );
}

/// The product only appends to this journal, which it opens to do so.
#[test]
fn released_configuration_journal_is_read_without_losing_a_field() {
    for version in releases_since("0.2.2") {
        let dir = frozen(version).join("stored/node1/.config");
        let records = Journal::in_dir(&dir).read().unwrap().records;
        let mut breaks = Vec::new();
        for (n, line) in read(dir.join("journal.jsonl")).lines().enumerate() {
            let mut stored: Value = line.parse().unwrap();
            stored.as_object_mut().unwrap().remove("redacted");
            breaks.extend(lost(
                &format!("line {}", n + 1),
                &stored,
                &json!(records.get(n)),
            ));
        }
        assert_no_breaks(version, &breaks);
        let begun = records
            .iter()
            .filter(|it| matches!(it.entry, Entry::Begin { .. }));
        let ended = records
            .iter()
            .filter(|it| matches!(it.entry, Entry::End { .. }));
        let counts = (begun.count(), ended.count());
        assert!(counts.0 >= 3 && counts.0 == counts.1, "{counts:?}");
    }
}

/// systemd's links keep these names over an upgrade.
#[test]
fn systemd_units_enabled_by_a_release_are_still_shipped() {
    let current = crate::build::Build::current();
    for version in releases_since("0.2.2") {
        let units = read(frozen(version).join("stored/test-only/node1.units"));
        assert!(!units.is_empty());
        for unit in units.lines() {
            current.source_file(
                &["failover/tools/systemd", "failover/statusd/systemd"],
                &unit.replace("@r0", "@"),
            );
        }
    }
}
