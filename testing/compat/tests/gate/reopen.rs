//! Boots the current programs on the disks, state directories, etcd keys and backups that a release left behind.

use std::collections::BTreeSet;

use serde_json::Value;
use testkit::BOTH;

use crate::build::{
    Build, assert_no_breaks, frozen, host_sh, is_since_0_2_2, read, read_json, releases,
    releases_since_0_2, releases_since_0_2_1,
};
use crate::cluster::{Cluster, LXCPATH};
use crate::{
    administered, agent, datagrams, enabled, ensemble, etcd, freeze, interface, logins, manifests,
    markers, statusd,
};

pub(crate) fn restore_cluster(version: &str, build: &Build) -> Option<Cluster> {
    let dir = frozen(version).join("stored");
    let (drbd_conf, placement) = (
        read(dir.join("drbd.conf")),
        read(dir.join("placement.toml")),
    );
    let mut cluster = Cluster::boot("compat-reopen", &drbd_conf, &placement, build)?;
    if is_since_0_2_2(version) {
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
    if !is_since_0_2_2(version) {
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
fn commands_on_a_cluster_saved_by_0_1_give_the_same_answers_as_earlier_releases() {
    let Some(current) = answers(&Build::current()) else {
        return;
    };
    for version in releases_since_0_2() {
        let released = read(frozen(version).join("answers.txt"));
        assert_no_breaks(version, &interface::missing(&released, &current));
    }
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

/// Those since 0.2.1, except for the last one, which has its own test so that both can run in parallel.
#[test]
fn clusters_saved_by_releases_since_0_2_1_resume_and_their_messages_are_understood() {
    let earlier = releases_since_0_2_1().filter(|&version| Some(version) != releases().last());
    earlier.for_each(check_release);
}

#[test]
fn cluster_saved_by_the_last_release_resumes_and_its_messages_are_understood() {
    check_release(releases().last().unwrap());
}

/// One cluster serves all checks, because booting it costs more than they do.
fn check_release(version: &str) {
    let Some(cluster) = restore_cluster(version, &Build::current()) else {
        return;
    };
    let has_enable = is_since_0_2_2(version);
    administered::check_disk_identity(&cluster, version);
    administered::check_requirements(&cluster);
    administered::create_shared_directory(&cluster);
    if has_enable {
        markers::check(&cluster, version);
    }
    resume_agents(&cluster, version);
    let keys = agent::request_switchovers(&cluster, version);
    end_maintenance(&cluster);
    administered::check_records(&cluster, version);
    if has_enable {
        enabled::check_records(&cluster, version);
        agent::check_obstacle(&cluster, version);
    }
    administered::check_rollback(&cluster, version);
    check_protocols(&cluster, version, keys);
    if has_enable {
        ensemble::check(&cluster, version);
    }
}

fn check_protocols(cluster: &Cluster, version: &str, mut keys: Vec<etcd::Key>) {
    datagrams::start_capture(cluster);
    enter_manual_mode(cluster);
    keys.extend(etcd::keys(cluster, 0));
    let mut breaks = agent::key_breaks(version, &keys);
    breaks.extend(logins::step_breaks(
        cluster,
        &frozen(version).join("protocols"),
        &logins::STEPS,
    ));
    assert_no_breaks(version, &breaks);

    // Not earlier: it adds a backup and sets the clock, which the steps would notice.
    check_data(cluster, version);
    for container in RESTORED {
        administered::assert_side_files(cluster, container);
    }
    if is_since_0_2_2(version) {
        manifests::check_restore(cluster);
        enabled::check_steps(cluster, version);
    }

    datagrams::resync(cluster);
    assert_no_breaks(version, &logins::switchover_breaks(cluster, version));
    testkit::wait_until("node2 runs the container", || {
        cluster.serving() == ["node2"]
    });
    cluster.end_agent("node1");
    datagrams::assert_all_seen(cluster, version);
}
