//! The configuration reference on nodes: the shipped example files, as they are and with single keys changed.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

#[path = "reference/coverage.rs"]
mod coverage;

use coverage::uncommented;
use testkit::{BOTH, Cluster, Run};
use uml_lab::{Disk, Ssh};

const PLACEMENT: &str = include_str!("../../ha-failover/examples/placement.toml");
const HANDLERS: &str = include_str!("../debian/handlers.toml");
const NOTIFY: &str = include_str!("../../statusd/notify.toml");
const BACKUP: &str = include_str!("../debian/backup.conf");

/// What the examples expect on a node.
const HOST: &str = r#"
program() { mkdir -p "${1%/*}"; printf '#!/bin/sh\n%s\n' "$2" >"$1"; chmod 755 "$1"; }
program /usr/local/sbin/power 'exec /run/lab/power "$@"'
program /usr/local/sbin/page 'echo "$1" >>/run/handled'
program /usr/local/bin/page-somebody 'echo "$1" >>/run/paged'
program /run/rootfs/usr/bin/pg_isready '[ "$1" = -q ] && : >/probed'
mkdir -p /usr/lib/ha-failover; ln -sf "$(command -v drbd-helper)" /usr/lib/ha-failover/
ln -sf "$(command -v failover)" "$(command -v backup)" /usr/bin/
echo root:x:0:0::/:/bin/sh >/run/rootfs/etc/passwd
echo '/bin/busybox httpd' >>/run/rootfs/rc
(grep -v lxc.net /run/app.config; echo 'lxc.net.0.type = empty') >/run/db.config
ip link set lo up; ip addr add 10.1.0.1/24 dev br0
"#;

/// The keys of `[resource.deadlines]`, each with a step that it limits.
const DEADLINES: [(&str, &str); 10] = [
    ("connect", "settle"),
    ("boot", "settle"),
    ("drbd", "attach"),
    ("mount", "mount"),
    ("unmount", "unmount"),
    ("promote", "promote"),
    ("demote", "demote"),
    ("handover", "await-peer-secondary"),
    ("take_back", "await-peer-primary"),
    ("sync", "await-sync"),
];

#[track_caller]
fn edit(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "the example has no `{from}`");
    text.replace(from, to)
}

fn write(cluster: &Cluster, node: &str, path: &str, text: &str) {
    cluster.node(node).write_file(path, text, 0o600).unwrap();
}

/// The example, with values that differ from the defaults and from each other.
fn varied(example: &str) -> String {
    let (before, table) = example.split_once("\n[resource.deadlines]").unwrap();
    let mut table = table.to_owned();
    for ((key, _), seconds) in DEADLINES.iter().zip(101..) {
        table = edit(
            &table,
            &format!("\n{key} = "),
            &format!("\n{key} = '{seconds}s' # "),
        );
    }
    let mut text = format!("{before}\n[resource.deadlines]{table}");
    for (from, to) in [
        ("/etc/drbd.conf", "/run/drbd.conf"),
        ("[\"noatime\"]", "[\"noatime,compress=zstd\"]"),
        (
            "ssh = \"node2\"",
            "ssh = \"node2\"\npreference = 1\nkind = \"data\"",
        ),
        ("# start_failed", "start_failed"),
        ("after = [\"db\"]\npriority = 0", "priority = 1"),
        ("start_deadline = \"30s\"", "start_deadline = \"10s\""),
        ("\"-q\"]", "\"--fail\"]"),
        ("stop_deadline = \"30s\"", "stop_deadline = \"1s\""),
    ] {
        text = edit(&text, from, to);
    }
    text
}

/// Checks that the plans of a run with the [`varied`] placement have these deadlines.
#[track_caller]
fn assert_deadlines(run: &Run, keys: &[&str]) {
    for key in keys {
        let at = DEADLINES.iter().position(|(k, _)| k == key).unwrap();
        let plans = run
            .events
            .iter()
            .filter_map(|e| e["plan"]["steps"].as_array());
        let step = plans
            .flatten()
            .find(|step| step["action"]["do"] == DEADLINES[at].1);
        let step = step.unwrap_or_else(|| panic!("{key}: {run:?}"));
        assert_eq!(step["deadline_ms"], (101 + at) * 1000, "{key}");
    }
}

#[track_caller]
fn assert_starts_after(run: &Run, later: &str, first: &str) {
    let at = |event: &str, step: &str, container: &str| {
        let found = run
            .events
            .iter()
            .position(|e| e["event"] == event && e["step"] == step && e["container"] == container);
        found.unwrap_or_else(|| panic!("{step} {container}: {run:?}"))
    };
    let ready = at("step", "await-ready", first);
    assert!(ready < at("begin", "start-container", later), "{run:?}");
}

#[test]
fn example_configuration_files_take_effect_on_a_cluster() {
    let example = edit(PLACEMENT, "# usermode_helper", "usermode_helper");
    let example = edit(&example, "# watchdog_device", "watchdog_device");
    let conf = testkit::fenced();
    let disks = [Disk::new("192M"), Disk::new("192M")];
    let packages = [&testkit::SSH[..], &["etcd-server"]].concat();
    let Some(cluster) = &Cluster::builder("reference", &conf, &example)
        .disks(&disks)
        .packages(&packages)
        .boot()
    else {
        return;
    };
    let ssh = Ssh::new(&cluster.node("node1"), &testkit::HOSTS).unwrap();
    for node in BOTH {
        cluster.shell(node, HOST);
        write(cluster, node, "/run/drbd.conf", &conf);
        write(cluster, node, "/run/varied.toml", &varied(&example));
        ssh.serve(&cluster.node(node), str::to_owned).unwrap();
    }
    first_start(cluster);
    backups(cluster);
    notifications(cluster);
    varied_switchover(cluster, &example);
    #[cfg(feature = "agent")]
    automatic(cluster, &example);

    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node1");
    cluster
        .failover("node1", &["takeover", "r0"])
        .ok("takeover");
    assert!(!cluster.node("node2").is_running(), "it was not fenced");
    handlers(cluster);
}

fn first_start(cluster: &Cluster) {
    let plan = |request: &[&str]| {
        let arguments = [&["--placement", "/run/varied.toml", "plan"], request].concat();
        cluster.failover("node1", &arguments)
    };
    assert_deadlines(&plan(&["prepare", "r0"]), &["connect", "drbd"]);
    cluster.on_all(&["prepare", "r0"]);
    cluster.await_connected("node1", "r0");
    assert_deadlines(&plan(&["initialize", "r0", "--wait-sync"]), &["sync"]);
    cluster.shell(
        "node1",
        "failover initialize r0
         failover create-container r0 db --rootfs /run/rootfs --config /run/db.config
         failover create-container r0 web --rootfs /run/rootfs --config /run/app.config",
    );
    assert_starts_after(
        &cluster.failover("node1", &["start", "r0"]).ok("start"),
        "web",
        "db",
    );
    cluster.shell(
        "node1",
        "busybox wget -qO- http://10.1.0.20/epochs | grep node1
         test -e /srv/store1/containers/db/rootfs/probed
         findmnt -no SOURCE,OPTIONS /srv/store1 | grep '^/dev/drbd0 .*noatime'
         test -s /var/lib/ha-failover/r0/ledger.json
         grep -x /usr/lib/ha-failover/drbd-helper /sys/module/drbd/parameters/usermode_helper",
    );
    cluster.on_all(&["wait-sync", "r0"]);
    cluster.failover("node2", &["down", "r0"]).ok("down");
    let boot = cluster.failover("node2", &["--placement", "/run/varied.toml", "boot", "r0"]);
    assert_deadlines(&boot.ok("boot"), &["boot"]);
    cluster.on_all(&["wait-sync", "r0"]);
    // Only ssh tells a node about its peer's containers.
    let status = cluster
        .failover("node2", &["status", "r0"])
        .resource_status("status");
    assert_eq!(
        status["everywhere"]["nodes"]["node1"]["containers"][0], 2,
        "{status}"
    );
}

fn varied_switchover(cluster: &Cluster, example: &str) {
    cluster.place(&varied(example));
    cluster.shell("node2", "rm /etc/drbd.conf");
    // db ignores the request to shut down.
    let config = "/srv/store1/containers/db/config";
    cluster.shell(
        "node1",
        &format!("failover reload r0; sed -i s/SIGUSR1/SIGWINCH/ {config}"),
    );
    let (source, target) = cluster.hand_over("node1", "node2");
    assert!(format!("{source:?}").contains("1 s, killed"), "{source:?}");
    assert_deadlines(&source, &["unmount", "demote", "take_back"]);
    assert_deadlines(&target, &["handover", "promote", "mount"]);
    assert_starts_after(&target, "db", "web");
    // Without `start_failed = "stay"`, db's failing probe would roll the switchover back.
    assert_eq!(target.end()["outcome"], "incomplete", "{target:?}");
    // node2 has the higher preference, so nothing moves back.
    cluster.failover("node2", &["balance"]).ok("balance");
    cluster.assert_serves("node2");
    cluster.place(example);
    cluster.shell(
        "node2",
        "findmnt -no OPTIONS /srv/store1 | grep noatime.*compress=zstd; cp /run/drbd.conf /etc/; failover reload r0",
    );
}

fn handlers(cluster: &Cluster) {
    let slow =
        "[before-resync-target]\nrun = ['/bin/sleep', '5']\ndecides = true\ndeadline_s = 1\n";
    let file = uncommented(HANDLERS) + slow;
    write(cluster, "node1", "/etc/ha-failover/handlers.toml", &file);
    cluster.shell(
        "node1",
        "drbd-helper split-brain minor-0; grep -x 'split-brain on minor-0' /run/handled
         ! drbd-helper before-resync-target minor-0",
    );
}

/// Runs the commands of the backup units with the example's settings, followed by `more`.
fn backups(cluster: &Cluster) {
    let run = |unit: &str, more: &str| {
        let settings = format!("{BACKUP}{more}\n").replace("/srv/r0", "/srv/store1");
        cluster.shell("node1", "mkdir -p /etc/ha-failover/backup");
        write(
            cluster,
            "node1",
            "/etc/ha-failover/backup/r0.conf",
            &settings,
        );
        let unit = std::fs::read_to_string(format!("systemd/ha-failover-backup-{unit}@.service"));
        let unit = unit.unwrap();
        let mut lines = unit.lines();
        let command = lines.find_map(|line| line.strip_prefix("ExecStart=/usr/lib/ha-failover/"));
        cluster.shell("node1", &command.unwrap().replace("%i", "r0"))
    };
    let list = |node, dir: &str| cluster.shell(node, &format!("ls {dir}"));
    let now = cluster.shell("node1", "date +%s");
    for hour in [10, 11] {
        cluster.shell("node1", &format!("date -us '2020-01-15 {hour}:00'"));
        run("snapshot", "CONTAINERS=db");
    }
    assert_eq!(list("node1", "/srv/store1/snapshots"), "db\n");
    cluster.shell("node1", &format!("date -s @{now}"));
    run("snapshot", "");
    run("send", "");
    assert!(list("node1", "/var/backups/r0/web").contains(".stream"));
    run("prune", "");
    let kept = list("node1", "/srv/store1/snapshots/db");
    assert!(
        kept.contains("20200115T10") && !kept.contains("20200115T11"),
        "{kept}"
    );
    run("restore-test", "CONTAINERS=web");
    let tested = cluster.shell("node1", "backup --json run restore-test r0");
    assert!(tested.contains("test -s /etc/passwd"), "{tested}");

    cluster.shell(
        "node2",
        "mkfs.btrfs -q /dev/ubdb; mkdir /backup; mount /dev/ubdb /backup",
    );
    cluster.shell(
        "node1",
        "sed -i 's/^Host node2/& backup-host/' /etc/ssh/ssh_config",
    );
    run("send", &(uncommented(BACKUP) + "CONTAINERS=web"));
    cluster.shell("node2", "test -s /backup/r0/web/*/etc/passwd");
    let files = BACKUP.lines().find(|line| line.contains("--files --via"));
    run("send", &format!("{}\nCONTAINERS=db", &files.unwrap()[1..]));
    cluster.shell("node2", "ls /backup/r0/db/*.stream");
}

/// Four daemons with different settings watch the same outage.
fn notifications(cluster: &Cluster) {
    let example = edit(
        &uncommented(NOTIFY),
        "https://chat.example",
        "http://127.0.0.1:8080",
    );
    let record = |file: &str| {
        format!("[[notify]]\nrun = ['/bin/sh', '-c', 'echo {{event}} >>/run/{file}']\n")
    };
    let eager = format!(
        "after = '1ms'\nbetween = '1ms'\n{}{}events = ['split-brain']\n[[notify]]\nrun = ['/bin/sleep', '5']\ndeadline = '1s'\n",
        record("eager"),
        record("filtered"),
    );
    let patient = format!("after = '1h'\n{}", record("patient"));
    let start = |command: &str| {
        let script = format!(
            "setsid {command} >>/run/notify.log 2>&1 </dev/null & echo $! >>/run/notify.pids"
        );
        cluster.shell("node1", &script);
    };
    cluster.failover("node1", &["stop", "r0"]).ok("stop");
    start("failover watch --socket /run/watch.sock");
    start("busybox nc -ll -p 8080 -e /bin/sh -c 'cat >>/run/posted'");
    let sparse = format!("after = '1ms'\nbetween = '1h'\n{}", record("sparse"));
    for (n, config) in [patient, sparse, eager, example].iter().enumerate() {
        write(cluster, "node1", &format!("/run/notify{n}"), config);
        start(&format!(
            "failover-statusd --socket /run/watch.sock --listen 127.0.0.1:0 --notify /run/notify{n}"
        ));
    }
    cluster.eventually(
        "node1",
        "cat /run/notify.log; grep '^critical: .*r0' /run/paged; grep '^POST /hooks/ha' /run/posted
         for file in posted eager sparse; do grep nobody-serves /run/$file; done
         grep '/bin/sleep.* 1 s' /run/notify.log",
    );
    cluster.failover("node1", &["start", "r0"]).ok("start");
    // The end of a problem is reported at once, but the next warning waits for `between`.
    let recovered = "for file in eager sparse; do tail -n 1 /run/$file | grep well; done";
    cluster.eventually("node1", recovered);
    cluster.shell("node1", ": >/run/eager; : >/run/sparse");
    cluster.failover("node2", &["down", "r0"]).ok("down");
    cluster.eventually("node1", "grep -E 'degraded|no-standby' /run/eager");
    let quiet = "sleep 2; kill $(cat /run/notify.pids)
        test ! -e /run/patient; test ! -e /run/filtered; test ! -s /run/sparse";
    cluster.shell("node1", quiet);
    cluster.shell("node2", "failover up r0; failover wait-sync r0");
}

/// Both agents, with one etcd member that has all three addresses of the example.
#[cfg(feature = "agent")]
fn automatic(cluster: &Cluster, example: &str) {
    let table = &example[example.find("# [resource.automatic]").unwrap()..];
    let table = uncommented(table.split("\n\n").next().unwrap());
    let files =
        ["ca", "client", "client-key"].map(|name| format!("/etc/ha-failover/etcd-{name}.pem"));
    let texts = certificates();
    for node in BOTH {
        for (file, text) in files.iter().zip(&texts) {
            write(cluster, node, file, text);
        }
        write(cluster, node, "/etc/ha-failover/etcd-password", "secret\n");
        // In user-mode Linux, /dev/watchdog is a driver that needs a program on the host; softdog takes its place.
        let softdog = "modprobe softdog nowayout=0; ln -sf $(ls /sys/class/watchdog) /dev/watchdog";
        cluster.shell(node, softdog);
    }
    cluster.shell("node1", "ip route add 10.0.0.0/30 via 10.0.254.2");
    let [ca, certificate, key] = files;
    let etcd = format!(
        "for n in 1 2 3; do ip addr add 10.0.0.$n/32 dev lo; done
         echo 20000000 >/proc/$$/timerslack_ns
         setsid etcd --data-dir=/var/lib/etcd/data --listen-client-urls=https://0.0.0.0:2379,http://127.0.0.1:2381 \
           --advertise-client-urls=https://10.0.0.1:2379 --listen-peer-urls=http://127.0.0.1:2380 --cert-file={certificate} \
           --key-file={key} --trusted-ca-file={ca} --client-cert-auth --bcrypt-cost=4 >/run/etcd.log 2>&1 </dev/null &"
    );
    cluster.shell("node2", &etcd);
    // The user may access only the keys from `/ha-failover/` to `/ha-failover0`.
    let permission = r#"{"name":"ha","perm":{"permType":"READWRITE","key":"L2hhLWZhaWxvdmVyLw==","range_end":"L2hhLWZhaWxvdmVyMA=="}}"#;
    for (path, body) in [
        ("user/add", r#"{"name":"root","password":"other"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("user/add", r#"{"name":"failover","password":"secret"}"#),
        ("role/add", r#"{"name":"ha"}"#),
        ("role/grant", permission),
        ("user/grant", r#"{"user":"failover","role":"ha"}"#),
        ("enable", "{}"),
    ] {
        let post =
            format!("busybox wget -qO- --post-data '{body}' http://127.0.0.1:2381/v3/auth/{path}");
        cluster.eventually("node2", &post);
    }
    // Runs the agents until a condition holds on the active node, and returns the failover time that it predicts.
    let run = |table: &str, condition: &str| -> u32 {
        let [standby_pid, pid] = ["node1", "node2"].map(|node| {
            write(
                cluster,
                node,
                testkit::PLACEMENT_FILE,
                &format!("{example}{table}"),
            );
            let start = "setsid failover-agent >/run/agent.log 2>&1 </dev/null & echo $!";
            cluster.shell(node, start)
        });
        let status = "cat /run/agent.log; failover-agent status | tee /run/shown";
        cluster.eventually("node2", &format!("pid={pid}{status}; {condition}"));
        for (node, pid) in [("node1", standby_pid), ("node2", pid)] {
            cluster.shell(node, &format!("kill {pid}"));
            cluster.eventually(node, &format!("! kill -0 {pid}"));
        }
        let seconds = r"sed -n 's/.*failover begins within \([0-9]*\).*/\1/p' /run/agent.log";
        cluster.shell("node2", seconds).trim().parse().unwrap()
    };
    let predicted = run(&table, "grep -i 'engine.*member' /run/shown");
    let table = edit(&table, "single_witness = false", "single_witness = true");
    let other = edit(&table, "\"/ha-failover\"", "\"/other\"");
    let other = edit(&other, "grace = \"1s\"", "grace = \"8s\"");
    assert_eq!(
        run(&other, "grep 'permission denied' /run/shown"),
        predicted + 7
    );
    let active = "grep 'served_by.*node2' /run/shown; grep 'lease_left_s.: *[12][0-9]' /run/shown";
    let watchdog = "ls -l /proc/$pid/fd | grep /dev/watchdog";
    let off = edit(&table, "watchdog = \"automatic\"", "watchdog = \"off\"");
    run(&off, &format!("{active}; ! {watchdog}"));
    let disarm = "failover disarm freeze --reason 'back to manual failover'";
    run(&table, &format!("{active}; {watchdog}; {disarm}"));
    for node in BOTH {
        cluster.eventually(node, "failover-agent forget r0");
        write(cluster, node, testkit::PLACEMENT_FILE, example);
    }
}

/// An authority, and a certificate and key for both etcd and its client.
#[cfg(feature = "agent")]
fn certificates() -> [String; 3] {
    use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, IsCa, Issuer, KeyPair};
    let [own, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut authority = CertificateParams::new([]).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = authority.self_signed(&own).unwrap().pem();
    let mut member =
        CertificateParams::new(["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(String::from)).unwrap();
    member.distinguished_name = DistinguishedName::new();
    let signed = member.signed_by(&key, &Issuer::new(authority, own));
    [ca, signed.unwrap().pem(), key.serialize_pem()]
}
