//! The packages are installed, used, upgraded and purged on a cluster that was managed with drbdadm and lxc-start.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{BOTH, Cluster, SYSTEMD, WRITER};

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
fn packages_install_adopt_and_upgrade_without_restarting_containers() {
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
    let (_, section) = include_str!("../../../docs/getting-started/install.md")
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
    let page = include_str!("../../../docs/troubleshooting/engine-down.md");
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
