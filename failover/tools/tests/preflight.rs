//! Ways to spoil a standby: either `status` reports it beforehand, or the failover works.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::BTreeSet;
use std::path::Path;

use testkit::{Cluster, DEADLINE, FAILOVER, PLACEMENT};
use uml_lab::{Command, Disk};

/// Names for the scripts below.
const PRELUDE: &str = r#"set -e
H=/run/host S=/var/lib/ha-failover P=/etc/ha-failover/placement.toml C=/srv/store1/containers/app/config
script() { printf '#!/bin/sh\n%s\n' "$2" >$1; chmod 755 $1; }
setting() { printf '%s\n' "$@" >>$H/local.conf; }
await() { until eval "$1" >/dev/null 2>&1; do sleep 0.5; done; }
"#;

/// The files that the container needs from either host.
const PROVISION: &str = r#"
rm -rf $H; mkdir -p $H/media "$H/my files" $H/listed $H/spare $H/log; cd $H
: >file; : >local.conf; : >nested.conf; echo "lxc.include = $H/nested.conf" >outer.conf
script hook true; script up true; ln -s /srv/store1/shared link
"#;

const NEEDS: &str = r#"
mkdir /srv/store1/shared
echo "$H/listed listed none bind,ro,create=dir 0 0" >/srv/store1/fstab
printf 'lxc.net.1.type = veth\nlxc.net.1.link = br9\n' >/srv/store1/net.conf
cat >>$C <<END
lxc.include = /srv/store1/net.conf
lxc.net.1.script.up = $H/up
lxc.mount.fstab = /srv/store1/fstab
lxc.mount.entry = $H/media media none bind,ro,create=dir 0 0
lxc.mount.entry = $H/my\040files files none bind,ro,create=dir 0 0
lxc.mount.entry = $H/file file none bind,ro,create=file 0 0
lxc.mount.entry = $H/link shared none bind,create=dir 0 0
lxc.mount.entry = $H/spare spare none bind,ro,optional,create=dir 0 0
lxc.hook.pre-start = $H/hook Swordfish
lxc.hook.clone = $H/spare/clone
lxc.environment = PASSWORD=Swordfish
lxc.console.logfile = $H/log/console
lxc.include = $H/outer.conf
lxc.include = $H/local.conf
END
"#;

const BRIDGE: &str = "ip link add br9 up type bridge";
const FENCE: &str = r#"script /run/fence 'exec /run/lab/power "$@"'; cp /run/fence /run/fence-off"#;
const READ_ONLY: &str = "mount -o remount,bind,ro $S";
const WRITABLE: &str = "mount -o remount,bind,rw $S";
/// Also uses up the journal's last block.
const FILL: &str = r"j=$S/r0/journal.jsonl; head -c $((4096 - $(stat -c %s $j) % 4096)) /dev/zero | tr '\0' '\n' >>$j
! cat /dev/zero >$S/filler";
const MISSING: &str = "requirement-missing";

/// What spoils the standby, what repairs it, the code of the refusal, and what `status` must name.
#[rustfmt::skip]
const SPOILED: &[(&str, &str, &str, &str)] = &[
    ("rmdir /srv/store1", "mkdir /srv/store1", "mount-point-missing", "/srv/store1"),
    (": >/srv/store1/x", "rm /srv/store1/x", "mount-point-not-empty", "/srv/store1"),
    ("mount -t tmpfs other /srv/store1", "umount /srv/store1", "mount-point-occupied", "other"),
    ("sed -i '/^mount =/a mount_options = [\"noexec\"]' $P", "sed -i /^mount_options/d $P", "mount-option-rejected", "`noexec`"),
    ("ip link del br0", "ip link add br0 up type bridge", "bridge-missing", "br0"),
    ("ip link del br9", BRIDGE, "bridge-missing", "br9"),
    ("ip link set br9 down", "ip link set br9 up", "bridge-missing", "`ip link set br9 up`"),
    ("setting lxc.net.1.link=lo", PROVISION, "bridge-missing", "lo "),
    ("setting lxc.net.2.type=macvlan lxc.net.2.link=eth7", PROVISION, MISSING, "eth7"),
    ("rmdir $H/media", PROVISION, MISSING, "/run/host/media"),
    ("rmdir $H/my*", PROVISION, MISSING, "/run/host/my files"),
    ("rm $H/file; mkdir $H/file", PROVISION, MISSING, "/run/host/file"),
    ("ln -sfn /nowhere $H/link", PROVISION, MISSING, "/run/host/link"),
    ("rmdir $H/listed", PROVISION, MISSING, "/run/host/listed"),
    ("rm $H/outer.conf", PROVISION, MISSING, "/run/host/outer.conf"),
    ("rm $H/nested.conf", PROVISION, MISSING, "/run/host/nested.conf"),
    ("rm $H/hook", PROVISION, MISSING, "lxc.hook.pre-start /run/host/hook"),
    ("chmod 644 $H/hook", PROVISION, MISSING, "/run/host/hook"),
    ("echo '#!/bin/absent' >$H/hook", PROVISION, MISSING, "/bin/absent"),
    ("rm $H/up", PROVISION, MISSING, "/run/host/up"),
    ("rmdir $H/log", PROVISION, MISSING, "/run/host/log"),
    ("setting lxc.seccomp.profile=$H/seccomp", PROVISION, MISSING, "/run/host/seccomp"),
    ("setting 'lxc.idmap=u 0 700000 65536'; : >/etc/subuid", PROVISION, MISSING, "`root:700000:65536`"),
    ("setting 'lxc.idmap=g 0 700000 65536'; echo root:700000:9 >/etc/subgid", PROVISION, MISSING, "/etc/subgid"),
    ("setting lxc.newer.key=1", PROVISION, "container-config", "lxc.newer.key"),
    ("setting lxc.tty.max=many", PROVISION, "container-config", "lxc.tty.max"),
    (READ_ONLY, WRITABLE, "state-dir-unusable", "Read-only file system"),
    (FILL, "rm $S/filler", "state-dir-unusable", "/var/lib/ha-failover"),
    ("mkdir -p /run/systemd/system", "rmdir /run/systemd/system", "not-at-boot", "systemctl enable"),
    ("script /run/fence 'echo login denied >&2; exit 1'", FENCE, "fence-device-unusable", "login denied"),
    ("script /run/fence 'exit 2'", FENCE, "fence-device-unusable", "node1"),
    ("rm /run/fence-off", FENCE, "fence-device-unusable", "/run/fence-off"),
];

/// Differences that must raise no alarm.
const HARMLESS: [&str; 4] = [
    "rmdir $H/spare",
    "ip link del br9; ip link add br8 up type bridge; setting lxc.net.1.link=br8",
    "rm $H/hook; setting lxc.hook.pre-start=",
    "echo damaged >$S/r0/requirements.json",
];

fn sh(cluster: &Cluster, node: &str, script: &str) -> String {
    let programs = Path::new(FAILOVER).parent().unwrap().display();
    let text = format!("{PRELUDE}PATH={programs}:$PATH\n{script}");
    let command = Command::new("/bin/sh").args(["-c", &text]);
    let output = cluster.node(node).run(command.deadline(DEADLINE)).unwrap();
    let said = output.stdout_text() + &output.stderr_text();
    assert!(output.status.success(), "{script}: {said}");
    said
}

#[track_caller]
fn expect(cluster: &Cluster, node: &str, command: &str, exit: u8, words: &str) -> String {
    let said = sh(
        cluster,
        node,
        &format!("set +e; {command} 2>&1; echo exit $?"),
    );
    let ends = said.ends_with(&format!("exit {exit}\n"));
    assert!(
        ends && said.contains(words),
        "{node}# {command}: expected {exit} and {words:?}: {said}"
    );
    said
}

/// After running `setup` in the same shell, node1 reports that node2 is ready to take over.
#[track_caller]
fn assert_ready(cluster: &Cluster, setup: &str) {
    let json = sh(
        cluster,
        "node1",
        &format!("{setup}\nfailover --json status"),
    );
    let status = testkit::Run::parse(Some(0), &json, String::new()).resource_status("status");
    testkit::assert_standby_ready(&status["everywhere"], "node1", "node2");
}

fn boot() -> Option<Cluster> {
    let ssh = "nodes.node1.ssh = 'node1'\nnodes.node2.ssh = 'node2'\n[resource.fence]";
    let placement = PLACEMENT
        .replace("[resource.fence]", ssh)
        .replacen("/run/lab/power", "/run/fence", 1)
        .replace("/run/lab/power", "/run/fence-off");
    let packages = [&testkit::SSH[..], &["etcd-server", "iproute2", "uidmap"]].concat();
    let conf = testkit::fenced();
    let disks = [Disk::new("192M")];
    let cluster = Cluster::builder("preflight", &conf, &placement)
        .disks(&disks)
        .packages(&packages)
        .boot()?;
    cluster.start_ssh();
    for name in testkit::BOTH {
        let small = "mount -t tmpfs -o size=2m,mode=700 var $S";
        sh(
            &cluster,
            name,
            &[small, PROVISION, BRIDGE, FENCE].join("\n"),
        );
    }
    cluster.serve();
    sh(&cluster, "node1", NEEDS);
    Some(cluster)
}

#[test]
fn preflight_faults_degrade_the_status_and_refuse_a_switchover_but_not_a_failover() {
    let Some(cluster) = boot() else {
        return;
    };
    assert_ready(&cluster, "");
    let starts = cluster.epochs("node1");
    for (scene, name) in [
        (one_fault_of_each_code as fn(&Cluster), "table"),
        (every_command_notices_an_edit, "edit"),
        (a_peer_before_0_2_3_is_refused, "0.2.2"),
        (status_does_not_wait_for_a_slow_fence_device, "cache"),
        (a_peer_that_was_off_is_tested_again, "off"),
    ] {
        scene(&cluster);
        assert_eq!(
            cluster.epochs("node1"),
            starts,
            "{name} restarted the container"
        );
    }
    a_failing_node_can_be_left(&cluster);
    under_the_agent(&cluster);
}

#[test]
#[ignore = "deep"]
fn deep_every_preflight_fault_on_the_standby_degrades_the_status() {
    if let Some(cluster) = boot() {
        each_fault_degrades_and_refuses(&cluster, SPOILED);
    }
}

fn one_fault_of_each_code(cluster: &Cluster) {
    let mut sample = SPOILED.to_vec();
    sample.dedup_by_key(|(_, _, code, _)| *code);
    each_fault_degrades_and_refuses(cluster, &sample);
}

fn each_fault_degrades_and_refuses(cluster: &Cluster, faults: &[(&str, &str, &str, &str)]) {
    let mut refused = BTreeSet::new();
    let askers = [("node1", "node2"), ("node2", "node1")].into_iter().cycle();
    for (&(spoil, repair, code, words), (looks, moves)) in faults.iter().zip(askers) {
        sh(cluster, "node2", spoil);
        let run = cluster.failover(looks, &["status"]);
        assert_eq!(run.status, Some(10), "{spoil}: {run:#?}");
        let overview = &run.resource_status(spoil)["everywhere"];
        let standby = &overview["nodes"]["node2"];
        let reasons = format!("{} {}", overview["degraded"], standby["cannot_serve"]);
        testkit::assert_names(reasons, &[words]);
        // The code alone decides about a switchover.
        if refused.insert(code) {
            let run = cluster.failover(moves, &["switch", "r0"]);
            let mut codes = run.codes();
            codes.retain(|code| code != "placement-differs");
            codes.dedup();
            assert!(
                codes == [code] && run.steps().is_empty(),
                "{spoil}: {run:#?}"
            );
        } else {
            let findings = standby["preflight"]["findings"].as_array().unwrap();
            assert!(
                findings.iter().any(|f| f["code"] == code),
                "{spoil}: {standby:#}"
            );
        }
        sh(cluster, "node2", repair);
    }
    for (spoil, repair, words) in [
        (
            "mv /run/ssh/users /run/users",
            "mv /run/users /run/ssh/users",
            "sshd",
        ),
        ("sed -i s/10s/11s/ $P", "sed -i s/11s/10s/ $P", "placement"),
    ] {
        sh(cluster, "node2", spoil);
        expect(cluster, "node1", "failover status", 10, words);
        sh(cluster, "node2", repair);
    }
    cluster.failover("node1", &["status"]).ok("all repaired");
}

fn every_command_notices_an_edit(cluster: &Cluster) {
    let entry = "lxc.mount.entry = /run/new new none bind,ro,create=dir";
    sh(
        cluster,
        "node1",
        &format!("mkdir /run/new; echo '{entry}' >>$C"),
    );
    for (node, command, exit) in [
        ("node2", "failover status", 10),
        ("node2", "failover status --here", 10),
        ("node1", "failover status --nagios", 1),
        ("node1", "failover why r0 node2", 3),
        ("node1", "failover plan switch r0", 3),
        ("node1", "failover switch --all", 3),
        ("node2", "failover evacuate node1", 3),
        ("node2", "failover handover r0", 3),
        ("node2", "failover init --check", 3),
        ("node1", "failover init --check", 0),
        ("node1", "doctor", 3),
    ] {
        expect(cluster, node, command, exit, "/run/new");
    }
    let monitor = r#"
        printf '[[notify]]\nrun = ["/bin/sh", "-c", "cat >>/run/notices"]\n' >/etc/ha-failover/notify.toml
        failover watch --socket /run/watch.sock >/dev/null & watch=$!
        failover-statusd --socket /run/watch.sock & statusd=$!
        await 'grep /run/new /run/notices'
        busybox wget -qO- http://127.0.0.1:9964/metrics; kill $watch $statusd"#;
    let metrics = sh(cluster, "node2", monitor);
    for metric in [
        r#"standby_ready{resource="r0"} 0"#,
        r#"state="degraded"} 1"#,
        r#"finding{resource="r0",code="requirement-missing"} 1"#,
    ] {
        assert!(metrics.contains(metric), "{metric}: {metrics}");
    }
    expect(
        cluster,
        "node2",
        "grep -r Swordfish $S /run/ha-failover",
        1,
        "",
    );
    sh(cluster, "node1", "sed -i '$d' $C");
    let status = cluster
        .failover_ok("node2", &["status", "r0"])
        .resource_status("status");
    let report = &status["everywhere"]["nodes"]["node2"]["preflight"];
    assert!(report["fence_age_s"].is_u64(), "{status:#}");
    assert!(!status.to_string().contains("/run/new"), "{status:#}");
}

fn a_peer_before_0_2_3_is_refused(cluster: &Cluster) {
    let said = expect(cluster, "node1", "ssh node2 </dev/null", 0, "ha-failover");
    assert!(!said.contains("error"), "{said}");
    let hello = r#"{"hello":"ha-failover","schema":2,"version":"0.2.2"}"#;
    let command = format!(r#"printf '%s\n' '{hello}' '{{"ask":"status"}}' | ssh node2"#);
    let said = expect(cluster, "node1", &command, 1, "to 0.2.3 first");
    assert!(!said.contains("canonical"), "{said}");
}

fn status_does_not_wait_for_a_slow_fence_device(cluster: &Cluster) {
    let slow =
        "script /run/fence 'echo >>/run/calls; until [ -e /run/answer ]; do sleep 0.5; done'";
    sh(cluster, "node2", slow);
    expect(
        cluster,
        "node2",
        "failover status --here",
        10,
        "has not answered",
    );
    // The background check stores the answer, and later queries reuse it.
    sh(cluster, "node2", "await '[ $(wc -l </run/calls) = 2 ]'");
    let cached = ": >/run/answer; await '! busybox pidof failover'; rm /run/calls; failover status; test ! -e /run/calls";
    sh(cluster, "node2", cached);
    sh(cluster, "node2", FENCE);
}

/// The device reports a peer that has just failed as off, and no query sees the disconnect.
fn a_peer_that_was_off_is_tested_again(cluster: &Cluster) {
    let off = ": >/run/off; script /run/fence '[ ! -e /run/off ] || exit 2'";
    sh(cluster, "node2", off);
    expect(cluster, "node2", "failover status", 10, "node1 as off");
    sh(cluster, "node2", "rm /run/off; sleep 5; failover status");
    sh(cluster, "node2", FENCE);
}

fn a_failing_node_can_be_left(cluster: &Cluster) {
    sh(cluster, "node2", &HARMLESS.join("\n"));
    assert_ready(cluster, "");
    sh(cluster, "node1", READ_ONLY);
    expect(
        cluster,
        "node2",
        "failover status",
        10,
        "Read-only file system",
    );
    sh(cluster, "node2", "script /run/fence 'exit 1'");
    expect(cluster, "node2", "failover switch r0", 0, "");
    cluster.assert_serves("node2");
    sh(cluster, "node1", WRITABLE);
    sh(cluster, "node2", FENCE);
}

/// Preflight refuses a switchover, but a failover still runs, on a full disk too.
fn under_the_agent(cluster: &Cluster) {
    let url = "http://10.0.254.1:2379";
    cluster.start_etcd(&["node1"]);
    let automatic = format!(
        r#"printf '[resource.automatic]\nengine = "etcd"\nendpoints = ["{url}"]\nsingle_witness = true\nlease = "20s"\n' >>$P"#
    );
    for node in ["node2", "node1"] {
        sh(cluster, node, &automatic);
        cluster.start_agent(node);
    }
    cluster.await_agent("both are current", "node1", |shown| {
        shown["current"]
            .as_array()
            .is_some_and(|all| all.len() == 2)
    });
    sh(cluster, "node1", "sed -i '/^stop_deadline/s/10s/11s/' $P");
    let restart = "systemctl restart failover-agent";
    expect(cluster, "node2", "failover status", 10, restart);
    for command in ["switch r0", "switch --all", "plan switch r0"] {
        expect(
            cluster,
            "node2",
            &format!("failover {command}"),
            3,
            "agent-placement-stale",
        );
    }
    sh(
        cluster,
        "node1",
        "sed -i '/^stop_deadline/s/11s/10s/' $P; ip link set br9 down",
    );
    sh(cluster, "node1", FILL);
    expect(cluster, "node1", "failover status", 10, "NO STANDBY");
    cluster.node("node2").kill().unwrap();
    cluster.await_agent_state("node1", "active");
    cluster.assert_serves("node1");
}
