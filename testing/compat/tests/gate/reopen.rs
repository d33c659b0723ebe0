//! Boots the current programs on the disks, state directories, etcd keys and backups that a release left behind.

use std::collections::BTreeSet;

use serde_json::Value;
use testkit::BOTH;

use crate::build::{
    Build, assert_no_breaks, frozen, host_sh, is_since, last_release, read, read_json,
    releases_since,
};
use crate::cluster::{Cluster, LOGIN, LXCPATH};
use crate::{
    administered, agent, backups, enabled, ensemble, etcd, freeze, interface, logins, manifests,
    markers, moves, statusd,
};

pub(crate) fn restore_cluster(version: &str, build: &Build) -> Option<Cluster> {
    let dir = frozen(version).join("stored");
    let (drbd_conf, placement) = (
        read(dir.join("drbd.conf")),
        read(dir.join("placement.toml")),
    );
    let mut cluster = Cluster::boot("compat-reopen", &drbd_conf, &placement, build)?;
    if is_since(version, "0.2.2") {
        cluster.set_clocks(freeze::RESTORED_AT);
        enabled::restore(&cluster, &dir);
    }
    for node in BOTH {
        host_sh(
            r#"tar -xzOf "$1" | dd of="$2" bs=64K conv=sparse,notrunc status=none"#,
            &[
                &dir.join(format!("{node}.disk.tar.gz")),
                cluster.node(node).disk_path(0),
            ],
        );
        let copy = format!(
            "umask 077; cd '{}' && cp -r {node}/. /var/lib/ha-failover && cp -r backups /run",
            dir.display()
        );
        cluster.sh(node, &copy);
    }
    if cluster.automatic {
        etcd::restore(&cluster, &read_json(dir.join("etcd.json")));
    }
    Some(cluster)
}

/// The containers that [`check_data`] restores.
const RESTORED: [&str; 4] = ["one", "two", "local", "streamed"];

/// Restores every kind of snapshot and backup, and continues the incremental chain.
fn check_data(cluster: &Cluster, version: &str) {
    let restore = format!("backup restore app --lxcpath {LXCPATH}");
    let sources = [
        (
            "failover restore-snapshot r0 app first --into".to_owned(),
            "first\n",
        ),
        (
            "failover restore-snapshot r0 app second --into".to_owned(),
            "second\n",
        ),
        (
            format!("{restore} --from /srv/store1/backups --name"),
            "second\n",
        ),
        (format!("{restore} --from /run/backups --name"), "second\n"),
    ];
    for ((command, content), container) in sources.into_iter().zip(RESTORED) {
        cluster.run("node1", &format!("{command} {container}"));
        let read = |file| cluster.sh("node1", &format!("cat {LXCPATH}/{container}/{file}"));
        assert_eq!(read("rootfs/data"), content, "{command}");
        assert!(read("config").contains("lxc.signal.halt"), "{command}");
    }
    // Snapshots are ordered by their times, and this machine's clock may be behind the one that made the fixtures.
    if !is_since(version, "0.2.2") {
        cluster.sh("node1", "date -s 2037-01-01");
    }
    cluster.run(
        "node1",
        &format!("backup snapshot app --lxcpath {LXCPATH} --into /srv/store1/backups"),
    );
    let sent = cluster.run(
        "node1",
        "backup --json send --from /srv/store1/backups --to /run/backups --files --full-every never",
    );
    let sent: Vec<Value> = serde_json::from_str(&sent).unwrap();
    assert!(
        matches!(&sent[..], [only] if only["parent"].is_string()),
        "{sent:?}"
    );
}

/// The exit statuses and JSON fields of real commands, on the manually operated cluster that 0.1 stored.
pub(crate) fn answers(build: &Build) -> Option<BTreeSet<String>> {
    let cluster = restore_cluster("0.1", build)?;
    cluster.run_on_both("failover boot");
    cluster.await_redundant("node1");
    check_data(&cluster, "0.1");

    let metrics = cluster.run("node1", "backup status /run/backups --metrics");
    let mut lines: BTreeSet<_> = statusd::series(&metrics).collect();
    let mut ask = |situation: &str, node: &str, command: &str| {
        let output = cluster.output(node, command);
        let label = format!("{situation}: {command}:");
        lines.insert(format!("{label} exit {}", output.status.code().unwrap()));
        if command.contains("--json") {
            for document in serde_json::Deserializer::from_str(&output.stdout_text()).into_iter() {
                interface::describe_fields(&format!("{label} "), &document.unwrap(), &mut lines);
            }
        }
    };
    for command in [
        "failover --json history r0",
        "failover --json snapshots r0",
        "failover --json plan stop r0",
        "failover --json start absent",
        "failover --absent",
        "backup --json list /run/backups",
        "backup --json list /srv/store1/backups",
        "backup --json list /absent",
        "backup --json status /run/backups",
        "backup --json verify /run/backups",
        "backup --json prune /srv/store1/backups --policy 1d --dry-run",
        "drbd-helper fence-peer r0",
    ] {
        ask("active", "node1", command);
    }
    let status = "failover status r0 --here";
    ask("active", "node1", status);
    ask("standby", "node2", "failover --json start r0");
    cluster.run("node1", "failover stop r0");
    ask("stopped", "node1", status);
    ask("stopped", "node1", &format!("{status} --nagios"));
    cluster.run("node1", "failover start r0");
    cluster.run("node2", "failover down r0");
    cluster.await_link("node1", false);
    ask("without standby", "node1", status);
    ask("down", "node2", status);
    Some(lines)
}

#[test]
fn commands_on_a_cluster_saved_by_0_1_give_the_same_answers_as_the_last_release() {
    let Some(current) = answers(&Build::current()) else {
        return;
    };
    let released = read(frozen(last_release()).join("answers.txt"));
    assert_no_breaks(last_release(), &interface::missing(&released, &current));
}

/// Starts the agents, which must report what the released ones did, and lets them start the service on node1.
pub(crate) fn resume_agents(cluster: &Cluster, version: &str) {
    cluster.run_on_both("failover up r0");
    cluster.await_link("node1", true);
    for node in ["node2", "node1"] {
        cluster.start_installed_agent(node);
        let status = cluster.await_installed_agent(node, |status| {
            status["owner"].is_string() && status["disarmed"].is_object()
        });
        let before = read_json(frozen(format!("{version}/stored/{node}.agent-status.json")));
        for field in ["owner", "epoch", "current", "disarmed", "differs"] {
            assert_eq!(status[field], before[field], "{node}: {field}");
        }
        if node == "node2" {
            // From the note that the released agent of node1 has left.
            assert_eq!(status["serving"][0], "node1", "{status:#}");
        }
    }
    cluster.run("node1", "failover arm");
    cluster.await_installed_agent("node1", |status| status["text"] == "serves here");
}

pub(crate) fn end_maintenance(cluster: &Cluster) {
    cluster.run("node2", "failover maintenance node2 off");
    cluster.await_redundant("node1");
}

pub(crate) fn enter_manual_mode(cluster: &Cluster) {
    cluster.run("node2", "failover disarm ignore --reason 'Ann: tests'");
    for node in BOTH {
        cluster.await_installed_agent(node, |status| status["state"] == "manual");
    }
}

#[test]
fn agents_resume_from_the_state_of_0_2() {
    let Some(cluster) = restore_cluster("0.2", &Build::current()) else {
        return;
    };
    resume_agents(&cluster, "0.2");
    end_maintenance(&cluster);
    check_data(&cluster, "0.2");
}

/// The release `first` and the later ones, except for the last, which has its own test.
fn earlier_releases_since(first: &'static str) -> impl Iterator<Item = &'static str> {
    releases_since(first).filter(|version| *version != last_release())
}

#[test]
fn clusters_saved_by_earlier_releases_since_0_2_1_resume_with_their_data() {
    for version in earlier_releases_since("0.2.1") {
        let Some(cluster) = check_start(version) else {
            return;
        };
        end_maintenance(&cluster);
        check_records(&cluster, version);
        check_restores(&cluster, version);
    }
}

/// The test of the last release does the same in each run of CI, with recorded logins.
#[test]
#[ignore = "runs three etcd members with TLS for each release"]
fn deep_configurations_saved_by_earlier_releases_can_be_changed_and_renewed() {
    for version in earlier_releases_since("0.2.2") {
        let Some(cluster) = check_start(version) else {
            return;
        };
        for node in ["node1", "node2", "node3"] {
            cluster.start_admin_sshd(node, LOGIN);
            cluster.sh(node, "cp /usr/bin/ssh /run/real-ssh");
        }
        end_maintenance(&cluster);
        enter_manual_mode(&cluster);
        cluster.run("node2", logins::REMOVE_IDLE);
        enabled::keep_backup_logins_local(&cluster);
        enabled::check_changes(&cluster, version);
        cluster.run("node2", "failover switch r0 --to node2");
        cluster.end_agent("node1");
        ensemble::check(&cluster, version);
    }
}

/// One cluster serves all checks, because booting it costs more than they do.
#[test]
fn cluster_saved_by_the_last_release_resumes_and_its_messages_are_understood() {
    let version = last_release();
    let Some(cluster) = check_start(version) else {
        return;
    };
    let mut keys = agent::request_switchovers(&cluster);
    end_maintenance(&cluster);
    agent::check_obstacle(&cluster);
    check_records(&cluster, version);

    enter_manual_mode(&cluster);
    keys.extend(etcd::keys(&cluster, 0));
    assert_no_breaks(version, &agent::key_breaks(&keys));
    logins::check_steps(&cluster, version, "protocols", &logins::STEPS);
    // Not earlier: it adds a backup, which the steps would notice.
    check_restores(&cluster, version);
    enabled::check_changes(&cluster, version);

    assert_no_breaks(version, &logins::switchover_breaks(&cluster));
    testkit::wait_until("node2 runs the container", || {
        cluster.serving() == ["node2"]
    });
    cluster.end_agent("node1");
    ensemble::check(&cluster, version);
}

/// Boots the stored cluster, checks the files that count before the store is mounted, and lets the agents start it.
fn check_start(version: &str) -> Option<Cluster> {
    let cluster = restore_cluster(version, &Build::current())?;
    administered::check_disk_identity(&cluster, version);
    administered::check_requirements(&cluster, version);
    administered::create_shared_directory(&cluster);
    if is_since(version, "0.2.3") {
        markers::check_ahead(&cluster, version);
    }
    if is_since(version, "0.2.2") {
        markers::check(&cluster, version);
    }
    resume_agents(&cluster, version);
    Some(cluster)
}

/// Reads the records on the active node, before any command has changed them, and rolls a container back.
fn check_records(cluster: &Cluster, version: &str) {
    administered::check_records(cluster, version);
    if is_since(version, "0.2.2") {
        enabled::check_records(cluster, version);
    }
    if is_since(version, "0.2.3") {
        backups::check_records(cluster, version);
    }
    administered::check_rollback(cluster, version);
}

/// Restores the snapshots and backups, continues their chains, and completes the interrupted move.
fn check_restores(cluster: &Cluster, version: &str) {
    check_data(cluster, version);
    for container in RESTORED {
        administered::assert_side_files(cluster, container);
    }
    if is_since(version, "0.2.2") {
        manifests::check_restore(cluster);
        enabled::check_send_and_drill_record(cluster, version);
    }
    if is_since(version, "0.2.3") {
        // It reads the backup target, which is reachable only now.
        administered::check_ticks(cluster, version);
        backups::assert_mounted_data(cluster, "copy");
        backups::check_received_container(cluster);
        moves::check(cluster);
    }
}
