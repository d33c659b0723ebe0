//! The etcd members and certificates that `enable automatic` sets up since 0.2.2, and the admin calls around them.
//!
//! Three members with TLS cost much CPU, so they run only for these last checks. All begin in manual mode, with node2
//! active and only its agent running.

use std::path::Path;

use serde_json::json;
use testkit::BOTH;

use crate::build::{Build, assert_no_breaks, frozen, last_release};
use crate::cluster::Cluster;
use crate::freeze::{self, download};
use crate::logins::{self, Step};
use crate::session::Session;
use crate::{reopen, services};

const MEMBERS: [&str; 3] = ["node1", "node2", "node3"];
const MEMBER_DIR: &str = "/etc/ha-failover-etcd";
const MEMBER_UNIT: &str = "ha-failover-etcd.service";
const CLIENT: &str = "/etc/ha-failover/etcd/client.pem";

const fn on_node1(name: &'static str, command: &'static str) -> Step {
    Step {
        client: "node1",
        server: "node2",
        ..logins::on_standby(name, command)
    }
}

const DISABLE: Step = on_node1("disable-automatic", "failover --json disable automatic");
/// It finds the members in their settings, issues certificates with the CA, and logs in to each member with them.
const RENEW: Step = on_node1(
    "enable-automatic",
    "failover --json enable automatic --witness-ssh node3",
);

/// Boots the stored cluster, and gives it a new etcd.
pub(crate) fn record(build: &Build, dir: &Path) {
    let cluster = freeze::resume(build);
    cluster.start_admin_sshd("node3", logins::TAP);
    reopen::enter_manual_mode(&cluster);
    // As the earlier checks do.
    cluster.run("node2", logins::REMOVE_IDLE);
    cluster.run("node2", "failover disable backups");
    cluster.run("node2", "failover switch r0 --to node2");
    cluster.end_agent("node1");

    logins::record_steps(&cluster, dir, &[DISABLE]);
    cluster.run(
        "node1",
        "failover enable automatic --witness witness=10.0.254.3 --witness-ssh node3 --timing relaxed --watchdog off",
    );
    for node in MEMBERS {
        let mut directories = vec![MEMBER_DIR, "/etc/systemd/system"];
        if BOTH.contains(&node) {
            directories.extend(["/etc/ha-failover", "/var/lib/ha-failover/.config"]);
        }
        services::save_settings(&cluster, node, &directories, dir);
    }
    cluster.sh("node3", "rm -r /run/tap");
    logins::record_steps(&cluster, dir, &[RENEW]);
    download(
        &cluster,
        "node3",
        "/run/tap",
        &dir.join(RENEW.name).join("witness"),
    );

    // No command of this cluster sends these to a peer. The release's server shows that they have its format.
    let calls = [
        json!({"address-for": "10.0.254.3"}),
        json!({"node-size": {"resource": "r0"}}),
        json!({"zero": {"device": "/dev/ubda", "from": 0}}),
        json!({"finish-container": {"resource": "r0", "name": "app"}}),
        json!({"reconnect": {"resource": "r0"}}),
        json!("arm"),
        json!("set-up-watchdog"),
        json!("retire"),
    ];
    cluster.put(
        "node1",
        "/run/calls",
        &calls.each_ref().map(|call| format!("{call}\n")).concat(),
    );
    cluster.sh("node2", "rm -r /run/tap");
    cluster.shell("node1", "ssh node2 failover serve-admin </run/calls");
    download(&cluster, "node2", "/run/tap", &dir.join("calls"));
    let answered = Session::all_in(&dir.join("calls"))[0].exchanges();
    assert_eq!(answered.len(), calls.len());
}

pub(crate) fn check(cluster: &Cluster, version: &str) {
    let dir = frozen(version).join("ensemble");
    logins::check_steps(cluster, version, "ensemble", &[DISABLE]);

    // The members' data has etcd's format and is not frozen, so they found their cluster again.
    let units = testkit::side_by_side(MEMBERS, |node| {
        let units = services::restore_settings(cluster, node, &dir);
        let found = format!("sed -i /_STATE=/s/existing/new/ {MEMBER_DIR}/etcd.conf");
        cluster.shell(
            node,
            &format!("{found}; systemctl enable --now {MEMBER_UNIT}"),
        );
        units
    });
    testkit::side_by_side(BOTH.into_iter().zip(units), |(node, units)| {
        cluster.eventually(node, "/usr/lib/ha-failover/failover-agent enroll");
        cluster.run(node, "failover reload r0");
        cluster.shell(node, &format!("systemctl enable --now {units}"));
        cluster.await_installed_agent(node, |status| status["resource"] == "r0");
    });
    cluster.await_redundant("node2");

    let client = || cluster.sh("node1", &format!("cat {CLIENT}"));
    let released = client();
    logins::check_steps(cluster, version, "ensemble", &[RENEW]);
    assert_ne!(client(), released);
    if version == last_release() {
        for session in Session::all_in(&dir.join("calls")) {
            assert_no_breaks(
                version,
                &logins::server_breaks(cluster, "node2", &session, ""),
            );
        }
    }
}
