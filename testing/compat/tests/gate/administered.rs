//! What an administrator's commands leave on a cluster since 0.2.1: how a release creates it, and how it must open.
//!
//! Most of these files count as absent when they cannot be read, so each check looks for an effect of their content.

use std::path::Path;

use serde_json::{Value, json};
use testkit::{BOTH, PLACEMENT_FILE};

use crate::build::{assert_no_breaks, frozen, is_since, read_json};
use crate::cluster::{Cluster, INSTALLED, LXCPATH};
use crate::freeze::save;
use crate::logins::admin_call;
use crate::session::documents;
use crate::stored::lost;
use crate::{backups, enabled, manifests, moves};

/// A directory on the host that the container `idle` mounts.
pub(crate) const SHARED: &str = "/run/shared";
/// A backup target that is not restored with the cluster.
const LOST_TARGET: &str = "/run/lost-backups";
const CHECKS: [&str; 2] = ["verify", "scrub"];

/// A file beside a container's configuration, which its snapshots save.
struct SideFile {
    path: &'static str,
    mode: &'static str,
    /// `{dir}` stands for the container's directory.
    text: &'static str,
}

const SIDE_FILES: [SideFile; 3] = [
    SideFile {
        path: "fstab",
        mode: "640",
        text: "tmpfs tmp tmpfs defaults 0 0\n",
    },
    SideFile {
        path: "extra.conf",
        mode: "644",
        text: "lxc.hook.clone = {dir}/hooks/clone\n",
    },
    SideFile {
        path: "hooks/clone",
        mode: "750",
        text: "#!/bin/sh\nexit 0\n",
    },
];
const SIDE_CONFIG: &str = "lxc.mount.fstab = {dir}/fstab\nlxc.include = {dir}/extra.conf\n";

pub(crate) fn add_side_files(cluster: &Cluster, container: &str) {
    let mut script = format!("set -e; cd {{dir}}; mkdir hooks; printf '{SIDE_CONFIG}' >>config");
    for SideFile { path, mode, text } in SIDE_FILES {
        script += &format!("; printf '{text}' >{path}; chmod {mode} {path}");
    }
    let dir = format!("{LXCPATH}/{container}");
    cluster.sh("node1", &script.replace("{dir}", &dir));
}

/// The container must have the side files, with their modes and with paths into its own directory.
pub(crate) fn assert_side_files(cluster: &Cluster, container: &str) {
    let dir = format!("{LXCPATH}/{container}");
    let paths = SIDE_FILES.map(|file| file.path).join(" ");
    let script =
        format!("cd {dir}; stat -c %a {paths}; cat {paths}; grep -e fstab -e extra config");
    let modes = SIDE_FILES.map(|file| format!("{}\n", file.mode)).concat();
    let expected = modes + &SIDE_FILES.map(|file| file.text).concat() + SIDE_CONFIG;
    assert_eq!(
        cluster.sh("node1", &script),
        expected.replace("{dir}", &dir)
    );
}

pub(crate) fn create_shared_directory(cluster: &Cluster) {
    for node in BOTH {
        cluster.sh(node, &format!("mkdir {SHARED}"));
    }
}

pub(crate) fn send_to_lost_target() -> String {
    format!("backup send --from /srv/store1/backups --to {LOST_TARGET} --files")
}

/// Adds the stopped container `idle` with a snapshot, and runs the checks. Needs the agents and ssh.
pub(crate) fn record(cluster: &Cluster, dir: &Path) {
    create_shared_directory(cluster);
    cluster.sh("node1", ": >/run/rootfs/bin/busybox");
    cluster.run(
        "node1",
        "failover create-container r0 idle --rootfs /run/rootfs --no-network --no-start",
    );
    add_side_files(cluster, "idle");
    cluster.shell(
        "node1",
        &format!(
            "cd {LXCPATH}/idle; echo 'lxc.mount.entry = {SHARED} mnt none bind,ro,create=dir' >>config
            btrfs subvolume create rootfs/nested; echo nested >rootfs/nested/data"
        ),
    );
    manifests::add(cluster);
    backups::add_mounted_data(cluster);
    enabled::record(cluster, dir);
    backups::record_received_container(cluster);
    moves::record(cluster);
    cluster.run_expecting(
        "node1",
        "failover checklist --tick capacity --by Ann",
        &[0, 10],
    );
    cluster.run_incomplete("node1", "failover snapshot r0 idle --name first");
    for check in CHECKS {
        cluster.run("node1", &format!("failover {check} r0 --rate 0"));
        let file = format!(".ha-failover/{check}.json");
        let record = cluster.sh("node1", &format!("cat /srv/store1/{file}"));
        save(&dir.join("store").join(file), record.as_bytes());
    }
    cluster.run_on_both("failover-agent enroll");
    // The standby stores the requirements that the active node publishes. A failed backup job degrades the status.
    cluster.run_expecting("node2", "failover status r0", &[0, 10]);
    let placement = cluster.sh("node1", &format!("cat {PLACEMENT_FILE}"));
    save(&dir.join("placement.toml"), placement.as_bytes());
}

pub(crate) fn stored(version: &str, file: &str) -> Value {
    read_json(frozen(version).join("stored").join(file))
}

/// The last document that a command prints.
pub(crate) fn query(cluster: &Cluster, node: &str, arguments: &str) -> Value {
    let output = cluster.output(node, &format!("failover --json {arguments}"));
    let document = documents(&output.stdout_text()).pop();
    document.unwrap_or_else(|| panic!("{arguments}: {}", output.stderr_text()))
}

#[track_caller]
fn assert_finding(findings: &Value, code: &str, detail: &str) {
    let mut all = findings.as_array().into_iter().flatten();
    let found = all.any(|one| one["code"] == code && one.to_string().contains(detail));
    assert!(found, "no {code} with {detail} in {findings:#}");
}

/// Before `up`. With a later generation in the released record, the disk must count as an older copy.
pub(crate) fn check_disk_identity(cluster: &Cluster, version: &str) {
    const LATER: u64 = 987_654_321;
    let mut record = stored(version, "node1/r0/disks.json");
    *record.pointer_mut("/0/content/btrfs/generation").unwrap() = LATER.into();
    let script = format!(
        "cd /var/lib/ha-failover/r0; cp disks.json /run; echo '{record}' >disks.json
        {INSTALLED}/failover --json plan up r0; cp /run/disks.json ."
    );
    let plan = documents(&cluster.sh("node1", &script)).remove(0);
    assert_finding(&plan["findings"], "disk-data-mismatch", &LATER.to_string());
}

/// Before the store is mounted, only the stored requirements tell the standby that it lacks a directory.
pub(crate) fn check_requirements(cluster: &Cluster, version: &str) {
    let findings = || {
        let mut status = query(cluster, "node2", "status r0 --here");
        status["resources"][0]["preflight"]["findings"].take()
    };
    if is_since(version, "0.2.3") {
        assert!(!findings().to_string().contains(SHARED));
    }
    assert_finding(
        &with_idle_required(cluster, findings),
        "requirement-missing",
        SHARED,
    );
}

/// Since 0.2.3, the stored requirements name the containers that are kept stopped, which need nothing. Runs `check` while
/// those of node2 name none.
pub(crate) fn with_idle_required<T>(cluster: &Cluster, check: impl FnOnce() -> T) -> T {
    const FILE: &str = "/var/lib/ha-failover/r0/requirements.json";
    let script = format!(r#"cp {FILE} /run; sed -i 's/"kept_stopped":[^]]*],//' {FILE}"#);
    cluster.sh("node2", &script);
    let result = check();
    cluster.sh("node2", &format!("cp /run/requirements.json {FILE}"));
    result
}

/// With node1 active.
pub(crate) fn check_records(cluster: &Cluster, version: &str) {
    let config = admin_call(cluster, "node1", &json!("read-config"));
    let applied = stored(version, "node1/.config/applied.json");
    let mut breaks = lost("applied", &applied, &config["applied"]);
    for check in CHECKS {
        let record = stored(version, &format!("store/.ha-failover/{check}.json"));
        assert!(record["last"].is_object());
        let shown = query(cluster, "node1", &format!("{check} r0 --last"));
        breaks.extend(lost(check, &record["last"], &shown["result"]));
    }
    assert_no_breaks(version, &breaks);

    let status = query(cluster, "node1", "status r0 --here");
    let idle = &status["resources"][0]["facts"]["containers"]["idle"];
    assert_eq!(idle["kept_stopped"], true, "{idle:#}");

    // An unknown target would be created. An unreadable list fails the later sends.
    let sent = cluster.output("node1", &send_to_lost_target());
    assert_eq!(sent.status.code(), Some(1), "{sent:?}");
    testkit::assert_names(sent.stderr_text(), &[LOST_TARGET]);
}

/// Since 0.2.3. A file of ticks that cannot be read leaves its items open.
pub(crate) fn check_ticks(cluster: &Cluster, version: &str) {
    let ticks = stored(version, "node1/.config/ticks.json");
    assert_eq!(ticks["capacity"]["by"], "Ann");
    let examined = admin_call(cluster, "node1", &json!({"examine": {"doctor": false}}));
    assert_no_breaks(version, &lost("ticks", &ticks, &examined["ticks"]));
}

/// Rolls `idle` back, after the loss of its side files and of the data in its nested subvolume.
pub(crate) fn check_rollback(cluster: &Cluster, version: &str) {
    let damage = "rm -r hooks fstab rootfs/nested/data; : >extra.conf; sed -i /fstab/d config";
    cluster.sh("node1", &format!("set -e; cd {LXCPATH}/idle; {damage}"));
    if is_since(version, "0.2.2") {
        manifests::remove(cluster);
    }
    cluster.run("node1", "failover rollback r0 idle first");
    if is_since(version, "0.2.2") {
        manifests::assert_kept(cluster, "idle");
    }
    assert_side_files(cluster, "idle");
    let nested = cluster.sh("node1", &format!("cat {LXCPATH}/idle/rootfs/nested/data"));
    assert_eq!(nested, "nested\n");
}
