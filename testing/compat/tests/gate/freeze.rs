//! Generates the frozen files of the last release by running its own programs. Started by `testing/compat/freeze`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use testkit::BOTH;

use crate::build::{Build, assert_no_breaks, frozen, host_sh, last_release};
use crate::cluster::{Cluster, LOGIN, LXCPATH, placement};
use crate::{
    administered, agent, command_line, enabled, ensemble, etcd, interface, logins, markers, reopen,
};

/// Since 0.2.2, the nodes' clocks begin here when a cluster is stored, and an hour later when it is restored. Its
/// certificates and backup jobs then never age. The certificates have already expired, so every run proves that.
const STORED_AT: &str = "2021-01-01T00:00:00Z";
pub(crate) const RESTORED_AT: &str = "2021-01-01T01:00:00Z";

#[test]
#[ignore = "run by testing/compat/freeze"]
fn record_the_fixtures_of_a_release() {
    let version = last_release();
    if !std::env::var("FREEZE").is_ok_and(|wanted| wanted == version) {
        return testkit::skip("FREEZE does not name the last release");
    }
    let (build, dir) = (Build::release(version), frozen(version));
    let write = |name: &str, lines| save_lines(&dir.join(name), lines);
    write("commands.txt", command_line::describe(&build));
    assert_no_breaks(version, &command_line::breaks(&build));

    // Each run has other times and UUIDs, so these are generated only when they are missing.
    let record = |name: &str, into: &dyn Fn(&Path)| {
        if !dir.join(name).exists() {
            let staging = tempfile::tempdir_in(&dir).unwrap();
            into(staging.path());
            fs::rename(staging.path(), dir.join(name)).unwrap();
        }
    };
    record("stored", &|dir| record_cluster(&build, dir));
    record("stored/drill", &|dir| markers::record_drill(&build, dir));
    record("stored/faults", &|dir| markers::record_faults(&build, dir));
    record("stored/ahead", &|dir| markers::record_ahead(&build, dir));
    record("ensemble", &|dir| ensemble::record(&build, dir));
    record("protocols", &|dir| record_protocols(&build, dir));
    write("interface.txt", interface::describe(&build));
    write("answers.txt", reopen::answers(&build).unwrap());
}

/// Takes a cluster through backups, a switchover and a failover, shuts it down, and saves what it stored.
fn record_cluster(build: &Build, dir: &Path) {
    let drbd_conf = testkit::fenced().replace("net {", "net { verify-alg crc32c;");
    let placement = placement(true);
    fs::write(dir.join("drbd.conf"), &drbd_conf).unwrap();
    fs::write(dir.join("placement.toml"), &placement).unwrap();
    let mut cluster = Cluster::boot("compat-freeze", &drbd_conf, &placement, build).unwrap();
    cluster.set_clocks(STORED_AT);
    // The node's busybox is mounted over an empty file, which keeps the binary out of the fixtures.
    cluster.sh(
        "node1",
        ": >/run/rootfs/bin/busybox; \
        echo 'lxc.mount.entry = /bin/busybox bin/busybox none bind,ro' >>/run/app.config",
    );
    cluster.initialize();
    administered::add_side_files(&cluster, "app");

    // A full and an incremental backup.
    for content in ["first", "second"] {
        cluster.sh(
            "node1",
            &format!("echo {content} >{LXCPATH}/app/rootfs/data; mkdir -p /run/backups; sleep 1"),
        );
        cluster.run(
            "node1",
            &format!("failover snapshot r0 app --name {content}"),
        );
        cluster.run(
            "node1",
            &format!("backup snapshot --lxcpath {LXCPATH} --into /srv/store1/backups"),
        );
        cluster.run(
            "node1",
            "backup send --from /srv/store1/backups --to /run/backups --files",
        );
    }
    cluster.run("node1", &administered::send_to_lost_target());

    cluster.release_to("node2");
    for node in BOTH {
        cluster.start_installed_agent(node);
    }
    cluster.await_redundant("node2");
    cluster.fail("node2");
    cluster.reboot("node2");
    cluster.install("node2", build);
    cluster.rejoin("node2");

    for node in BOTH {
        cluster.start_admin_sshd(node, LOGIN);
    }
    administered::record(&cluster, dir);
    record_agents(&cluster, dir);
    download(&cluster, "node1", "/run/backups", &dir.join("backups"));
    let record = cluster.sh("node1", "cat /srv/store1/.ha-failover/owner.json");
    save(
        &dir.join("store/.ha-failover/owner.json"),
        record.as_bytes(),
    );
    for node in BOTH {
        cluster.run(node, "failover shutdown");
        download(&cluster, node, "/var/lib/ha-failover", &dir.join(node));
        host_sh(
            r#"cd "$2"; cp --sparse=always "$1" disk; tar --sparse --remove-files -czf "$3.disk.tar.gz" disk"#,
            &[cluster.node(node).disk_path(0), dir, Path::new(node)],
        );
    }
}

fn record_agents(cluster: &Cluster, dir: &Path) {
    cluster.run(
        "node1",
        "failover watch --socket /run/watch.sock >/dev/null 2>&1 & echo $! >/run/watch.pid",
    );
    cluster.eventually("node1", "test -S /run/watch.sock");
    cluster
        .node("node1")
        .run_test("freeze::inner_helper_process_saves_a_snapshot_from_the_watch_socket")
        .unwrap();
    let recording = cluster.sh("node1", "kill $(cat /run/watch.pid); cat /run/watch.json");
    save(&dir.join("watch.json"), recording.as_bytes());

    cluster.run(
        "node2",
        "failover maintenance node2 on --reason 'Ann: new memory'",
    );
    cluster.run("node1", "failover disarm freeze --reason 'Ann: upgrade'");
    for node in BOTH {
        let status = cluster.await_installed_agent(node, |status| status["disarmed"].is_object());
        save(
            &dir.join(format!("{node}.agent-status.json")),
            format!("{status:#}\n").as_bytes(),
        );
    }
    for node in BOTH {
        cluster.end_agent(node);
    }
    let keys = etcd::dump(cluster, 0);
    save(&dir.join("etcd.json"), format!("{keys:#}\n").as_bytes());
}

/// Boots the stored cluster with the release's programs and tapped logins, until node1 is active and node2 could take over.
pub(crate) fn resume(build: &Build) -> Cluster {
    let version = last_release();
    let cluster = reopen::restore_cluster(version, build).unwrap();
    administered::create_shared_directory(&cluster);
    reopen::resume_agents(&cluster, version);
    for node in BOTH {
        cluster.start_admin_sshd(node, logins::TAP);
    }
    reopen::end_maintenance(&cluster);
    cluster
}

/// Records what the release's programs tell each other.
///
/// `reopen::check_protocols` repeats the part in manual mode, in the same order.
fn record_protocols(build: &Build, dir: &Path) {
    let cluster = resume(build);
    agent::start_tap(&cluster);
    agent::record_obstacle(&cluster, dir);
    administered::check_rollback(&cluster, last_release());

    reopen::enter_manual_mode(&cluster);
    logins::record_steps(&cluster, dir, &logins::STEPS);
    enabled::record_steps(&cluster, dir);
    logins::record_switchover(&cluster, dir);

    agent::record_switchovers(&cluster, dir);
    cluster.end_agent("node1");
    agent::record_calls(&cluster, dir);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_saves_a_snapshot_from_the_watch_socket() {
    use std::io::{BufRead, BufReader};
    let socket = std::os::unix::net::UnixStream::connect("/run/watch.sock").unwrap();
    // The first lines lack what is gathered in the background.
    let line = BufReader::new(socket).lines().nth(5).unwrap().unwrap();
    fs::write("/run/watch.json", line + "\n").unwrap();
}

/// Copies a directory, without the zeros that reserve space in a state directory.
pub(crate) fn download(cluster: &Cluster, node: &str, from: &str, to: &Path) {
    for file in cluster
        .sh(
            node,
            &format!("cd {from} && find . -type f ! -name .reserved-space"),
        )
        .lines()
    {
        let content = cluster.node(node).read_file(format!("{from}/{file}"));
        save(&to.join(file.trim_start_matches("./")), &content.unwrap());
    }
}

pub(crate) fn save_lines(path: &Path, lines: BTreeSet<String>) {
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    save(path, text.as_bytes());
}

pub(crate) fn save(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}
