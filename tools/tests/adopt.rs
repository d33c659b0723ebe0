//! A cluster that is managed with drbdadm and lxc-start is adopted, moved, and handed back to these tools, while its
//! container keeps running.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{BOTH, Cluster, PLACEMENT, SYSTEMD, WRITER, conf_with};

const LXCPATH: &str = "/srv/store1/containers";

/// The set-up as its operator made it, with standard tools.
const PREPARE: &str = "\
set -e
cd /
drbdadm create-md --force r0 </dev/null
drbdadm up r0
mkdir -p /srv/store1
";
/// It waits for the connection: after `primary --force` during the handshake DRBD 8.4 may never begin the first resync
/// (docs/introduction/limits.md).
const SERVE: &str = "\
set -e
drbdadm wait-connect r0
drbdadm primary --force r0
/sbin/mkfs.btrfs -q /dev/drbd0
mount -t btrfs /dev/drbd0 /srv/store1
mkdir -p /srv/store1/containers/app
/bin/btrfs -q subvolume create /srv/store1/containers/app/rootfs
cp -a /run/rootfs/. /srv/store1/containers/app/rootfs/
cp /run/app.config /srv/store1/containers/app/config
echo 'lxc.rootfs.path = btrfs:/srv/store1/containers/app/rootfs' >> /srv/store1/containers/app/config
lxc-start -P /srv/store1/containers -n app
lxc-wait -P /srv/store1/containers -n app -s RUNNING -t 60
";

fn sh(cluster: &Cluster, node: &str, script: &str) -> String {
    let path = "PATH=/usr/sbin:/usr/bin:/sbin:/bin; export PATH";
    let script = format!("{path}\n{script}");
    let command = uml_lab::Command::new("/bin/sh")
        .args(["-c", &script])
        .deadline(5 * testkit::DEADLINE);
    cluster.node(node).run_ok(command).unwrap().stdout_text()
}

fn init_pid(cluster: &Cluster, node: &str) -> String {
    let text = sh(cluster, node, &format!("lxc-info -P {LXCPATH} -n app -pH"));
    assert!(text.trim().parse::<u32>().is_ok(), "{text}");
    text
}

fn helper(cluster: &Cluster, node: &str) -> String {
    let path = "/sys/module/drbd/parameters/usermode_helper";
    String::from_utf8(cluster.node(node).read_file(path).unwrap()).unwrap()
}

/// Removes everything that shows another manager of the store.
fn clear(cluster: &Cluster, node: &str) {
    // The nodes use the host's root directory, including its enabled units.
    sh(
        cluster,
        node,
        "rm -rf /etc/systemd/system/*.wants /etc/rc?.d; :> /etc/fstab",
    );
}

const FILE: &str = "/etc/ha-failover/placement.toml";

/// The placement is what `init` writes on the node that serves, and a copy of that on the other one.
fn place(cluster: &Cluster) {
    let write = |node: &str| cluster.failover(node, &["init"]);
    let kept = write("node1");
    assert_eq!(kept.status, Some(1), "there is one already: {kept:#?}");
    for node in ["node1", "node2"] {
        sh(cluster, node, &format!("rm {FILE}"));
    }
    let elsewhere = write("node2");
    let why = elsewhere.events[0]["message"].as_str().unwrap();
    assert!(
        why.contains("`failover init --print r0` on node1"),
        "{elsewhere:#?}"
    );
    let written = write("node1").ok("init").events[0].clone();
    assert!(
        written["left_out"].as_array().unwrap().is_empty(),
        "{written:#}"
    );
    let text = cluster.node("node1").read_file(FILE).unwrap();
    let placement =
        ha_failover::Placement::parse(std::str::from_utf8(&text).unwrap(), FILE).unwrap();
    let r0 = placement.resource("r0").unwrap();
    assert_eq!(r0.lxcpath.to_str(), Some(LXCPATH));
    assert_eq!(r0.data_nodes(), ["node1", "node2"]);
    assert_eq!(r0.containers[0].addresses[0].ip.to_string(), "10.1.0.20");
    cluster.node("node2").write_file(FILE, text, 0o644).unwrap();
    for node in ["node1", "node2"] {
        cluster.failover(node, &["init", "--check"]).ok("it fits");
        let status = cluster.status(node);
        assert_eq!(status["verdict"], "not-managed", "{status:#}");
    }
}

/// What the package asks before it is removed from a node.
fn may_be_removed(cluster: &Cluster, node: &str) -> bool {
    let command = uml_lab::Command::new(testkit::FAILOVER).arg("--may-be-removed");
    let output = cluster.node(node).run(command).unwrap();
    let said = output.stderr_text();
    let refused = output.status.code() == Some(3) && said.contains("`failover hand-back r0`");
    assert!(refused || output.status.success(), "{output:?}");
    !refused
}

/// A disk of drbd.conf that is not there is named, with those that are.
fn without_its_disk(cluster: &Cluster, node: &str, conf: &str) {
    let file = "/etc/drbd.conf";
    let other = conf.replace("/dev/ubda;", "/dev/sdz1;");
    cluster.node(node).write_file(file, other, 0o600).unwrap();
    let checked = cluster.failover(node, &["init", "--check"]);
    cluster.node(node).write_file(file, conf, 0o600).unwrap();
    assert_eq!(checked.status, Some(3), "{checked:#?}");
    let findings = checked.events[0]["resources"][0]["findings"].clone();
    let missing = findings
        .as_array()
        .unwrap()
        .iter()
        .find(|f| f["subject"] == "/dev/sdz1");
    let said = missing.unwrap()["evidence"].as_str().unwrap();
    assert!(said.contains("/dev/ubda (160 MiB)"), "{findings:#}");
}

#[test]
fn taken_over_and_handed_back_without_a_gap() {
    let conf = conf_with("");
    let packages = ["drbd-utils"];
    let Some(cluster) = Cluster::builder("failover-adopt", &conf, PLACEMENT)
        .disks(&["160M".into()])
        .packages(&packages)
        .boot()
    else {
        return;
    };
    for name in BOTH {
        let node = cluster.node(name);
        node.load_module("drbd", ["usermode_helper=/bin/true"])
            .unwrap();
        clear(&cluster, name);
        if name == "node2" {
            without_its_disk(&cluster, name, &conf);
        }
        sh(&cluster, name, PREPARE);
    }
    cluster
        .node("node1")
        .write_file("/run/rootfs/rc", WRITER, 0o644)
        .unwrap();
    let nobody = cluster.failover("node1", &["adopt", "r0"]);
    assert_eq!(nobody.status, Some(3), "{nobody:#?}");
    sh(&cluster, "node1", SERVE);
    cluster.await_more_numbers("node1", 0);
    let pid = init_pid(&cluster, "node1");
    place(&cluster);
    assert_eq!(init_pid(&cluster, "node1"), pid);

    other_managers_prevent_adoption(&cluster);
    adopt_without_a_restart(&cluster);
    switch_over_after_adoption(&cluster);
    hand_back_without_a_restart(&cluster);
    adopt_again_on_the_other_node(&cluster);
}

/// Before it is adopted this tool does not act on it.
fn other_managers_prevent_adoption(cluster: &Cluster) {
    let conf = conf_with("");
    let pid = init_pid(cluster, "node1");
    for command in ["start", "release", "handover"] {
        let refused = cluster.failover("node1", &[command, "r0"]);
        assert_eq!(refused.status, Some(3), "{command}: {refused:#?}");
    }
    // Other managers are reported, and so are differences between the files and the running state.
    sh(cluster, "node1", "mkdir -p /etc/systemd/system/multi-user.target.wants /etc/drbd-reactor.d
        cd /etc/systemd/system/multi-user.target.wants; : > drbd.service; : > lxc.service; : > pacemaker.service
        echo '/dev/drbd0 /srv/store1 btrfs defaults 0 0' > /etc/fstab
        printf '[[promoter]]\\n[promoter.resources.r0]\\nstart = []\\n' > /etc/drbd-reactor.d/r0.toml
        echo 'lxc.start.auto = 1' >> /srv/store1/containers/app/config");
    cluster
        .node("node1")
        .write_file(
            "/etc/drbd.conf",
            conf.replace("resync-rate 200M", "resync-rate 100M"),
            0o600,
        )
        .unwrap();
    let refused = cluster.failover("node1", &["adopt", "r0"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    let codes = refused.codes();
    for code in [
        "drbd-service",
        "pacemaker",
        "fstab-automount",
        "drbd-reactor",
        "resource-differs",
    ] {
        assert!(codes.contains(&code.to_owned()), "{code}: {codes:?}");
    }
    assert!(
        !codes.contains(&"lxc-service".to_owned()),
        "a warning: {codes:?}"
    );
    assert_eq!(
        helper(cluster, "node1"),
        "/bin/true\n",
        "nothing was changed"
    );
    clear(cluster, "node1");
    // lxc.start.auto stays: it is only a warning.
    sh(cluster, "node1", "rm /etc/drbd-reactor.d/r0.toml");
    cluster
        .node("node1")
        .write_file("/etc/drbd.conf", conf.as_str(), 0o600)
        .unwrap();
    assert_eq!(init_pid(cluster, "node1"), pid);
}

/// Adopted, with interruptions on both nodes.
fn adopt_without_a_restart(cluster: &Cluster) {
    let pid = init_pid(cluster, "node1");
    let before = cluster.numbers("node1");
    for at in ["after:set-helper", "after:claim"] {
        let killed = cluster.failover("node1", &["adopt", "r0", "--die-at", at]);
        assert_eq!(killed.status, None, "{at}: {killed:#?}");
        cluster.assert_dead("node1", at);
    }
    let adopted = cluster
        .failover("node1", &["adopt", "r0"])
        .ok("adopt")
        .show("adopt");
    eprintln!("the rerun did {:?}", adopted.steps());
    cluster
        .failover("node2", &["adopt", "r0"])
        .ok("adopt, node2");
    for node in BOTH {
        let again = cluster.failover(node, &["adopt", "r0"]).ok("again");
        assert!(again.steps().is_empty(), "{again:#?}");
        // drbdadm created metadata for one peer, with which only DRBD 9 may skip its activity log.
        let version = "/sys/module/drbd/version";
        let version = cluster.node(node).read_file(version).unwrap();
        let warned = again
            .warnings()
            .iter()
            .any(|code| code == "activity-log-may-be-skipped");
        assert_eq!(warned, version.starts_with(b"9."), "{node}: {again:#?}");
        let ledger = cluster.status(node)["facts"]["ledger"].clone();
        assert_eq!(ledger["owner"], "node1", "{ledger}");
        assert_eq!(ledger["helper_before"], "/bin/true", "{ledger}");
        assert!(helper(cluster, node).contains("drbd-helper"));
        assert!(!may_be_removed(cluster, node));
    }
    assert_eq!(
        init_pid(cluster, "node1"),
        pid,
        "the container was not touched"
    );
    let record = "/srv/store1/.ha-failover/owner.json";
    let record = cluster.node("node1").read_file(record).unwrap();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap();
    assert_eq!(
        (&record["owner"], &record["epoch"]),
        (&"node1".into(), &1.into())
    );
    cluster.await_more_numbers("node1", before);
    cluster.assert_serves("node1");
}

/// Now it is managed here: it can be moved by a handover, and taken over after a loss.
fn switch_over_after_adoption(cluster: &Cluster) {
    cluster.on_all(&["wait-sync", "r0"]);
    let (source, target) = cluster.hand_over("node1", "node2");
    source.ok("release").show("release");
    target.ok("handover").show("handover");
    cluster.assert_serves("node2");
}

/// Handed back to the previous tools.
fn hand_back_without_a_restart(cluster: &Cluster) {
    let pid = init_pid(cluster, "node2");
    let before = cluster.numbers("node2");
    for at in ["before:set-helper", "before:record-handed-back"] {
        let killed = cluster.failover("node2", &["hand-back", "r0", "--die-at", at]);
        assert_eq!(killed.status, None, "{at}: {killed:#?}");
        cluster.assert_dead("node2", at);
    }
    cluster.on_all(&["hand-back", "r0"]);
    for node in BOTH {
        assert_eq!(helper(cluster, node), "/bin/true\n");
        assert!(may_be_removed(cluster, node));
        for command in ["start", "release", "up", "down"] {
            let refused = cluster.failover(node, &[command, "r0"]);
            assert_eq!(refused.codes(), ["handed-back"], "{command}: {refused:#?}");
        }
        let boot = cluster.failover(node, &["boot"]).ok("boot");
        assert!(boot.steps().is_empty(), "{boot:#?}");
        cluster.failover(node, &["shutdown"]).ok("shutdown");
        assert_eq!(
            sh(cluster, node, "drbdadm -d adjust r0"),
            "",
            "nothing to adjust"
        );
        let note = sh(cluster, node, "cat /var/lib/drbd/drbd-minor-0.lkbd");
        assert!(
            note.starts_with(&format!("{}\t/dev/ubda", 160 << 20)),
            "{note}"
        );
    }
    assert_eq!(
        init_pid(cluster, "node2"),
        pid,
        "the container was not touched"
    );
    cluster.await_more_numbers("node2", before);
    let status = sh(
        cluster,
        "node2",
        "drbdadm status r0 || drbdadm cstate r0; drbdadm role r0",
    );
    assert!(status.contains("Primary"), "{status}");
    let info = sh(
        cluster,
        "node2",
        &format!("lxc-info -P {LXCPATH} -n app -sH"),
    );
    assert_eq!(info.trim(), "RUNNING");
}

/// They stop it, move it, and start it; and it can be adopted in its new place.
fn adopt_again_on_the_other_node(cluster: &Cluster) {
    let before = cluster.acknowledged("node2");
    sh(
        cluster,
        "node2",
        &format!(
            "set -e; lxc-stop -P {LXCPATH} -n app -t 20; umount /srv/store1; drbdadm secondary r0"
        ),
    );
    sh(
        cluster,
        "node1",
        &format!(
            "set -e; drbdadm primary r0; mount -t btrfs /dev/drbd0 /srv/store1; lxc-start -P {LXCPATH} -n app"
        ),
    );
    cluster.assert_kept("node1", before);
    // An earlier report of DRBD's handler is about another time: the kernel has not called it since.
    let word = "/run/ha-failover/current/r0";
    let node2 = cluster.node("node2");
    node2.write_file(word, "then", 0o600).unwrap();
    let ended = || cluster.status("node2")["facts"]["resync_ended"].take();
    assert_eq!(ended(), "then");
    cluster.on_all(&["adopt", "r0"]);
    assert!(ended().is_null(), "{}", ended());
    cluster.assert_serves("node1");
    assert_eq!(cluster.status("node1")["facts"]["ledger"]["epoch"], 3);
}

/// The same packages as those of a later version.
fn as_next_version(packages: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let script = r#"chmod 755 .; for package in $0/*.deb; do
        dpkg-deb -R "$package" next
        sed -i -e 's/^Version: .*/&+next/' -e 's/ha-failover (= [^)]*/&+next/' next/DEBIAN/control
        dpkg-deb --root-owner-group -Znone -b next .
        rm -r next
    done"#;
    let mut shell = std::process::Command::new("sh");
    let output = shell
        .args(["-ec", script, packages])
        .current_dir(&dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    dir
}

/// As README.md says, from the packages: installed, adopted and moved; all units run, everything is upgraded, a node is lost,
/// and all is removed. Only the move and the loss stop a container.
#[test]
#[ignore = "needs what `./package` makes; `./package --test` runs it"]
fn packages_on_nodes_that_serve() {
    let needs = [&testkit::SSH[..], &["drbd-utils", "etcd-server"]].concat();
    let disks = ["160M".into()];
    let conf = testkit::fenced();
    let Some(cluster) = Cluster::builder("packages", &conf, "")
        .disks(&disks)
        .packages(&needs)
        .memory("768M")
        .boot()
    else {
        return;
    };
    let ssh = uml_lab::Ssh::new(&cluster.node("node1"), &testkit::HOSTS).unwrap();
    for name in BOTH {
        let node = cluster.node(name);
        node.load_module("drbd", ["usermode_helper=/bin/true"])
            .unwrap();
        clear(&cluster, name);
        sh(&cluster, name, SYSTEMD);
        let inside = |key: &str| format!("command=\"/run/inside\" {key}");
        ssh.serve(&node, inside).unwrap();
        run(&cluster, name, &format!("rm {FILE}\n{PREPARE}"));
    }
    cluster
        .node("node1")
        .write_file("/run/rootfs/rc", WRITER, 0o644)
        .unwrap();
    run(&cluster, "node1", SERVE);
    cluster.await_more_numbers("node1", 0);
    follow_the_readme(&cluster);
    without_restart(&cluster, removal_is_refused);
    without_restart(&cluster, enable_statusd_and_backups);
    without_restart(&cluster, enable_agents_and_upgrade);
    stopping_the_agent_switches_over(&cluster);
    without_restart(&cluster, return_to_manual_mode);
    fail_over_manually(&cluster);
    purge_the_packages(&cluster);
}

fn follow_the_readme(cluster: &Cluster) {
    let before = initial_packages();
    let pid = init_pid(cluster, "node1");

    let (number, commands) = testkit::readme_commands("I already run DRBD and LXC.");
    let begun = std::time::Instant::now();
    for (node, command) in &commands {
        if command.starts_with("failover switch") {
            assert_eq!(init_pid(cluster, "node1"), pid, "nothing was stopped");
            cluster.on_all(&["wait-sync", "r0"]);
        }
        // Their sshd has no sftp.
        let here = command.replace("scp ", "scp -O ");
        let said = run(cluster, node, &format!("cd {before}\n{here}"));
        eprintln!("{node}# {command}\n{said}");
    }
    let took = begun.elapsed().as_secs();
    eprintln!("{number} commands, {took} s");
    cluster.assert_serves("node2");
}

fn removal_is_refused(cluster: &Cluster) {
    for node in BOTH {
        let refused = run(
            cluster,
            node,
            "apt remove ha-failover && echo GONE; failover --version",
        );
        assert!(
            refused.contains("`failover hand-back r0`") && !refused.contains("GONE"),
            "{refused}"
        );
    }
    let status = run(cluster, "node1", "failover --json status");
    let status = testkit::Run::parse(Some(0), &status, String::new()).resource_status("status");
    testkit::assert_standby_ready(&status["everywhere"], "node2", "node1");
}

/// The page, and backups where the store is mounted.
fn enable_statusd_and_backups(cluster: &Cluster) {
    let before = initial_packages();
    let others = format!("{before}/ha-failover-*_*.deb");
    let conf = "/etc/ha-failover/backup";
    let units = format!(
        "set -e; /bin/busybox ip link set lo up; apt install {others}
         printf '[[notify]]\\nrun = [\"/usr/bin/systemd-cat\", \"-t\", \"pager\"]\\n' >>/etc/ha-failover/notify.toml
         /usr/lib/ocf/resource.d/ha-failover/store meta-data | grep -q '<resource-agent name=\"store\"'
         systemctl enable --now ha-failover-watch ha-failover-statusd
         sed \"s|'test -s /etc/passwd'|'test -e /rc'|; s|/r0|/store1|\" {conf}/example.conf >{conf}/store1.conf
         for what in snapshot send prune restore-test; do
             systemctl enable --now ha-failover-backup-$what@store1.timer
             systemctl start ha-failover-backup-$what@store1 || journalctl -u ha-failover-backup-$what@store1
         done
         systemctl --failed --no-legend --plain | grep failover || echo NONE FAILED"
    );
    for node in BOTH {
        let said = run(cluster, node, &units);
        assert!(said.contains("NONE FAILED"), "{node}: {said}");
        until(
            cluster,
            node,
            "/bin/busybox wget -qO- http://127.0.0.1:9964/readyz",
        );
        run(
            cluster,
            node,
            "test $(stat -c %u /proc/$(pidof failover-statusd)) != 0",
        );
        let copies = run(
            cluster,
            node,
            "ls /srv/store1/snapshots/app /var/backups/store1/app || true",
        );
        assert_eq!(copies.contains(".stream"), node == "node2", "{copies}");
    }
    let wrong = format!(
        "sed -i s,STORE=/srv/store1,STORE=/srv/typo, {conf}/store1.conf
         systemctl start ha-failover-backup-send@store1; systemctl is-failed ha-failover-backup-send@store1"
    );
    assert!(
        run(cluster, "node1", &wrong).ends_with("failed\n"),
        "a wrong path"
    );
}

/// The agents decide from now on, and are replaced.
fn enable_agents_and_upgrade(cluster: &Cluster) {
    let packages = std::env::var("PACKAGES").unwrap();
    let etcd = "http://10.0.254.1:238";
    run(
        cluster,
        "node1",
        &format!(
            "systemd-run -q etcd --name=one --data-dir=/var/lib/etcd/data --listen-client-urls={etcd}0 \
             --advertise-client-urls={etcd}0 --listen-peer-urls={etcd}1 --initial-advertise-peer-urls={etcd}1 \
             --initial-cluster=one={etcd}1"
        ),
    );
    let automatic = format!(
        "printf '[resource.automatic]\\nengine = \"etcd\"\\nendpoints = [\"{etcd}0\"]\\nsingle_witness = true\\n' >>{FILE}
         systemctl enable --now failover-agent"
    );
    let decides = "failover-agent status r0 | tr -d ' \\n' | grep -q '\"decides\":true.*\"served_by\":\"node2\"'";
    for node in BOTH {
        run(cluster, node, &automatic);
    }
    for node in BOTH {
        until(cluster, node, decides);
    }
    let shown = run(cluster, "node2", "failover-agent status");
    let shown = [serde_json::from_str(&shown).unwrap()];
    testkit::schema::assert_fit(include_str!("../schema/failover-agent.json"), &shown);
    let (_, section) = include_str!("../../docs/getting-started/install.md")
        .split_once("## Upgrade")
        .unwrap();
    let printed = section
        .split("```")
        .nth(1)
        .unwrap()
        .trim_start_matches("sh\n");
    let next = as_next_version(&packages);
    let upgrade = format!(
        "set -e; cd {}; {printed} dpkg-query -W ha-failover | grep -q +next
         test -x $(cat /sys/module/drbd/parameters/usermode_helper)",
        next.path().display()
    );
    let pids = "pidof failover-agent failover-statusd";
    for node in BOTH {
        let before = run(cluster, node, pids);
        run(cluster, node, &upgrade);
        until(cluster, node, decides);
        let after = run(cluster, node, pids);
        let same = |pid: &&str| after.split_whitespace().any(|p| p == *pid);
        assert_eq!(
            before.split_whitespace().find(same),
            None,
            "{before}{after}"
        );
        let refused = run(
            cluster,
            node,
            "apt remove ha-failover-agent && echo GONE; pidof failover-agent",
        );
        assert!(
            refused.contains("`failover-agent forget r0`") && !refused.contains("GONE"),
            "{refused}"
        );
    }
}

/// No agent follows this one, so it hands over.
fn stopping_the_agent_switches_over(cluster: &Cluster) {
    run(cluster, "node2", "systemctl stop failover-agent");
    until(
        cluster,
        "node1",
        "failover-agent status r0 | grep -q '\"state\": *\"active\"'",
    );
    cluster.assert_serves("node1");
    // Only a state that lasts is told: there and back at once would be no move.
    await_notification(cluster, r#""moved".*"to":"node1""#);
    run(cluster, "node2", "systemctl start failover-agent");
    until(cluster, "node1", "failover switch r0");
    await_notification(cluster, r#""moved".*"to":"node2""#);
}

/// etcd is lost, and people decide from then on.
fn return_to_manual_mode(cluster: &Cluster) {
    run(cluster, "node1", "pkill -x etcd");
    until(
        cluster,
        "node2",
        "failover status | grep 'no automatic failover to node.: etcd'",
    );
    let page = include_str!("../../docs/troubleshooting/engine-down.md");
    let (_, section) = page.split_once("## Switch to manual mode").unwrap();
    let block = section.split("```").nth(1).unwrap().lines();
    let commands = Vec::from_iter(block.filter(|line| line.ends_with("# on both nodes")));
    assert!(!commands.is_empty(), "{section}");
    for command in commands {
        BOTH.iter()
            .for_each(|node| drop(run(cluster, node, command)));
    }
    for node in BOTH {
        run(
            cluster,
            node,
            &format!("sed -i '/^.resource.automatic/,$d' {FILE}"),
        );
    }
}

/// As docs/troubleshooting/node-lost.md says for a cluster without a power switch.
fn fail_over_manually(cluster: &Cluster) {
    let written = cluster.acknowledged("node2");
    cluster.node("node2").kill().unwrap();
    eprintln!(
        "{}",
        await_notification(cluster, "cannot-tell.*failover takeover r0")
    );
    // DRBD's handler has to find the process, so not among those of that systemd.
    sh(
        cluster,
        "node1",
        "failover takeover r0 --attest 'Ann: pulled both cords of node2'",
    );
    eprintln!(
        "{}",
        await_notification(cluster, "\"moved\".*\"cause\":\"takeover\"")
    );
    cluster.assert_kept("node1", written);
}

fn purge_the_packages(cluster: &Cluster) {
    let pid = init_pid(cluster, "node1");
    run(cluster, "node1", "apt purge 'ha-failover-*'");
    let left = "pidof failover-agent failover-statusd; systemctl list-timers --all | grep failover; ls /etc/ha-failover";
    assert_eq!(
        run(cluster, "node1", left),
        "backup\nhandlers.toml\nplacement.toml\n"
    );
    let remove = format!(
        "set -e; apt remove ha-failover; test -e {FILE}
         apt purge ha-failover; test ! -e {FILE}; test -d /var/lib/ha-failover"
    );
    sh(cluster, "node1", "failover hand-back r0");
    run(cluster, "node1", &remove);
    assert_eq!(init_pid(cluster, "node1"), pid, "without any package");
    cluster.await_more_numbers("node1", cluster.numbers("node1"));
}

/// Runs a script under the systemd of a node. It must succeed.
fn run(cluster: &Cluster, node: &str, script: &str) -> String {
    let file = "/run/script";
    cluster.node(node).write_file(file, script, 0o600).unwrap();
    let said = sh(
        cluster,
        node,
        "/run/inside 'sh /run/script 2>&1' || echo IT FAILED",
    );
    assert!(!said.ends_with("IT FAILED\n"), "{node}# {script}\n{said}");
    said
}

/// Repeats a command there until it succeeds.
fn until(cluster: &Cluster, node: &str, what: &str) -> String {
    let script = format!("for i in $(seq 200); do {what} && exit; sleep 0.5; done; {what}");
    run(cluster, node, &script)
}

fn await_notification(cluster: &Cluster, pattern: &str) -> String {
    until(
        cluster,
        "node1",
        &format!("journalctl -o cat -t pager | grep '{pattern}'"),
    )
}

/// The directory of the packages that are installed first.
fn initial_packages() -> String {
    std::env::var("PACKAGES_BEFORE")
        .or_else(|_| std::env::var("PACKAGES"))
        .unwrap()
}

/// Asserts that the container on node2 keeps running and writing through a step.
fn without_restart(cluster: &Cluster, step: fn(&Cluster)) {
    let pid = init_pid(cluster, "node2");
    step(cluster);
    assert_eq!(init_pid(cluster, "node2"), pid);
    cluster.await_more_numbers("node2", cluster.numbers("node2"));
}
