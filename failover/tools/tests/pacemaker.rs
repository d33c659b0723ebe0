//! `failover ocf` under Debian's Pacemaker and Corosync, with the lab's power switch as the fence device.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::{Cluster, DEADLINE, FAILOVER, PLACEMENT};
use uml_lab::{Command, Disk};

const NODES: [&str; 2] = ["node1", "node2"];
const THIRD: &str = "node3";
const PACKAGES: [&str; 5] = [
    "libxml2-utils",
    "corosync",
    "pacemaker",
    "pacemaker-cli-utils",
    "resource-agents",
];

/// How a cluster of two nodes decides which part of it may go on.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Votes {
    /// `two_node`: each part may, after it has fenced the other.
    TwoNode,
    /// A third member without the store.
    ThirdNode,
    /// A third machine that only answers `corosync-qdevice`.
    Device,
}

const COROSYNC: &str = "\
totem {
    version: 2
    cluster_name: lab
    transport: knet
    crypto_cipher: none
    crypto_hash: none
    token: 6000
}
system {
    sched_rr: no
    move_to_root_cgroup: no
}
nodelist {
    node {
        ring0_addr: 10.0.253.1
        name: node1
        nodeid: 1
    }
    node {
        ring0_addr: 10.0.253.2
        name: node2
        nodeid: 2
    }
}
quorum {
    provider: corosync_votequorum
VOTES}
logging {
    to_syslog: no
    to_logfile: yes
    logfile: /run/corosync.log
}
";

const MEMBER: &str = "\
    node {
        ring0_addr: 10.0.253.3
        name: node3
        nodeid: 3
    }
}
quorum {
";

/// Without certificates, which `pcs` makes.
const DEVICE: &str = "\
    device {
        model: net
        votes: 1
        net {
            host: 10.0.253.3
            algorithm: ffsplit
            tls: off
        }
    }
";

impl Votes {
    fn corosync(self) -> String {
        match self {
            Votes::TwoNode => COROSYNC.replace("VOTES", "    two_node: 1\n"),
            Votes::ThirdNode => COROSYNC
                .replace("VOTES", "")
                .replace("}\nquorum {\n", MEMBER),
            Votes::Device => COROSYNC.replace("VOTES", DEVICE),
        }
    }
}

/// Parameters come on standard input. A node that is switched off stays off, until the test boots it.
const FENCE: &str = r#"#!/bin/busybox sh
while read -r line; do
    case $line in
        action=*) action=${line#*=} ;;
        port=* | nodename=*) node=${line#*=} ;;
    esac
done
[ "$1" = -o ] && action=$2
case $action in
    metadata) cat <<'END'
<?xml version="1.0"?>
<resource-agent name="fence_lab" shortdesc="the lab's power switch">
<longdesc>the lab's power switch</longdesc>
<parameters>
<parameter name="action" unique="0" required="1"><content type="string" default="reboot"/><shortdesc lang="en">what to do</shortdesc></parameter>
<parameter name="port" unique="0" required="0"><content type="string"/><shortdesc lang="en">the node</shortdesc></parameter>
</parameters>
<actions><action name="off"/><action name="reboot"/><action name="status"/><action name="monitor"/><action name="list"/><action name="metadata"/></actions>
</resource-agent>
END
    ;;
    list) printf 'node1\nnode2\nnode3\n' ;;
    off | reboot) exec /run/lab/power off "$node" ;;
    status) exec /run/lab/power status "$node" ;;
esac
"#;

const AGENT: &str = "/usr/lib/ocf/resource.d/ha-failover/store";

/// What Debian's packages create when they are installed.
const INSTALLED: &str = "\
grep -q haclient /etc/group || echo haclient:x:133: >>/etc/group
grep -q hacluster /etc/passwd || echo hacluster:x:133:133::/var/lib/pacemaker:/bin/false >>/etc/passwd
mkdir -p /var/lib/pacemaker
/bin/busybox mount -t tmpfs none /var/lib/pacemaker
mkdir -p /run/crm /run/corosync-qdevice /run/corosync-qnetd /var/lib/corosync /var/log/pacemaker /usr/lib/ocf/resource.d/ha-failover
for dir in cib pengine blackbox cores; do mkdir -p /var/lib/pacemaker/$dir; done
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
";

const GUIDE: &str = include_str!("../../../docs/automatic-failover/pacemaker.md");

/// A block of the guide's section about Pacemaker.
fn of_guide(kind: &str) -> &'static str {
    let (_, block) = GUIDE.split_once(&format!("```{kind}\n")).unwrap();
    block.split_once("```").unwrap().0
}

fn placement() -> String {
    let fence = PLACEMENT.find("[resource.fence]").unwrap();
    let deadlines = PLACEMENT.find("[resource.deadlines]").unwrap();
    // Pacemaker fences.
    format!(
        "{}[resource.fence]\nmethod = \"operator\"\n{}",
        &PLACEMENT[..fence],
        // A test decides when the container is ready.
        PLACEMENT[deadlines..].replace("ready.exec", "start_deadline = \"300s\"\nready.exec")
    )
}

/// Two nodes that Pacemaker looks after, and perhaps a third machine.
struct Managed {
    cluster: Cluster,
    votes: Votes,
}

impl Managed {
    fn boot(name: &str, votes: Votes) -> Option<Self> {
        let disks = [Disk::new("192M")];
        let mut nodes = NODES.map(|node| (node, &disks[..])).to_vec();
        let mut packages = PACKAGES.to_vec();
        if votes != Votes::TwoNode {
            nodes.push((THIRD, &[]));
        }
        if votes == Votes::Device {
            packages.extend(["corosync-qdevice", "corosync-qnetd"]);
        }
        let conf = testkit::fenced().replace(testkit::DRBD_TIMERS, "");
        let ring = [("ring", "10.0.253")];
        let cluster = Cluster::builder(name, &conf, &placement())
            .nodes(&nodes)
            .packages(&packages)
            .wires(&ring)
            .boot()?;
        let cluster = cluster.excluding(THIRD);
        let all = Managed { cluster, votes };
        for (node, _) in nodes {
            all.install(node);
        }
        Some(all)
    }

    fn install(&self, name: &str) {
        let files = [
            ("/run/rootfs/rc", &*testkit::epoch_writer(), 0o644),
            ("/etc/corosync/corosync.conf", &self.votes.corosync(), 0o644),
            ("/usr/sbin/fence_lab", FENCE, 0o755),
        ];
        for (path, text, mode) in files {
            let node = self.cluster.node(name);
            node.write_file(path, text, mode).unwrap();
        }
        self.cluster.sh(name, INSTALLED);
        let link = format!("ln -sf {FAILOVER} {AGENT}");
        self.cluster.sh(name, &link);
    }

    /// Starts Corosync and Pacemaker on a node.
    fn join(&self, node: &str) {
        let background = |command: &str| {
            self.cluster.sh(
                node,
                &format!("/bin/busybox setsid {command} >/run/out 2>&1 </dev/null &"),
            );
        };
        background("corosync -f");
        // Its exit status is 1 as long as corosync does not answer.
        self.cluster.sh(
            node,
            "while corosync-quorumtool -s >/dev/null 2>&1; [ $? = 1 ]; do sleep 0.3; done",
        );
        if self.votes == Votes::Device {
            background("corosync-qdevice -f");
        }
        background("env PCMK_logfile=/run/pacemaker.log pacemakerd -f");
    }

    fn returns(&self, node: &str) {
        self.cluster.reboot(node);
        self.install(node);
        self.join(node);
    }

    fn ask(&self, node: &str, script: &str) -> String {
        let command = Command::new("/bin/sh")
            .args(["-c", script])
            .deadline(DEADLINE);
        let output = self.cluster.node(node).run(command).unwrap();
        output.stdout_text() + &output.stderr_text()
    }

    /// What Pacemaker is told where the agent can do nothing, and what it shows.
    fn exit_statuses(&self) {
        let says = |parameters: &str, action: &str, status: u8, reason: &str| {
            let script = format!("{parameters} {AGENT} {action} 2>&1 >/dev/null; echo status $?");
            let said = self.ask("node1", &script);
            assert!(
                said.ends_with(&format!("status {status}\n")),
                "{script}: {said}"
            );
            assert!(said.contains(reason), "{script}: {said}");
        };
        let r0 = "OCF_RESKEY_resource=r0";
        says(r0, "validate-all", 0, "");
        says(r0, "monitor", 8, "");
        says(r0, "start", 1, "is already Primary");
        let not_promoted = format!("OCF_RESKEY_CRM_meta_role=Unpromoted {r0}");
        says(&not_promoted, "monitor", 8, "Pacemaker has not promoted it");
        says("OCF_RESKEY_resource=r7", "monitor", 5, "r7");
        // What runs is found without a usable file.
        let broken = format!("{r0} OCF_RESKEY_placement=/dev/null");
        says(&broken, "monitor", 191, "DEGRADED");
        says(&broken, "validate-all", 5, "missing field");
    }

    fn is_compliant(&self) {
        let command = Command::new("ocf-tester")
            .args(["-n", "r0", "-o", "resource=r0", AGENT])
            .deadline(4 * DEADLINE);
        let output = self.cluster.node("node1").run(command).unwrap();
        let said = output.stdout_text() + &output.stderr_text();
        eprintln!("{said}");
        assert!(output.status.success(), "{said}");
        assert!(said.contains("passed all tests"), "{said}");
    }

    /// Waits until the cluster's status, as a node sees it, is as wanted.
    fn until(&self, what: &str, node: &str, wanted: impl Fn(&str) -> bool) -> String {
        let begun = Instant::now();
        loop {
            let seen = self.ask(node, "crm_mon -1 -r -A -f");
            if wanted(&seen) {
                eprintln!("{what}: {:.1} s", begun.elapsed().as_secs_f32());
                return seen;
            }
            if begun.elapsed() > 3 * DEADLINE {
                for name in NODES
                    .iter()
                    .filter(|name| self.cluster.node(name).is_running())
                {
                    let log = self.ask(name, "grep -E 'Result of|exit-reason|Actions:' /run/pacemaker.log | tail -n 60; dmesg | tail -n 40");
                    eprintln!("{name}: {log}");
                }
                panic!("{what}: not so: {seen}");
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    fn until_promoted(&self, node: &str) {
        // While an action is under way, even a look, the instance has a line of its own.
        let (shown, busy) = (
            format!(" Promoted: [ {node} ]"),
            format!(" Promoted {node} (Monitoring)"),
        );
        let what = format!("{node} is promoted");
        self.until(&what, node, |seen| {
            seen.lines()
                .any(|l| l.ends_with(&shown) || (l.ends_with(&busy) && !l.contains("FAILED")))
        });
    }

    /// Both copies are the same, and Pacemaker may promote either.
    fn until_both(&self, serves: &str) {
        self.until("both could serve", serves, |seen| {
            seen.matches("master-r0").count() == 2 && seen.matches(": 10000").count() == 2
        });
        // The next look of the node that serves removes the record of a node that was outdated.
        let begun = Instant::now();
        let query = "cibadmin --query --scope constraints";
        while self.ask(serves, query).contains("failover-outdated") {
            assert!(begun.elapsed() < DEADLINE, "still outdated");
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// The service runs on `node` alone, with every number that was acknowledged, and goes on.
    #[track_caller]
    fn serves_all(&self, node: &str, acknowledged: testkit::Acknowledged) {
        self.cluster.assert_kept(node, acknowledged);
        self.cluster.assert_serves(node);
    }
}

/// Two nodes that serve, in a cluster without resources.
fn members(name: &str, votes: Votes) -> Option<Managed> {
    let all = Managed::boot(name, votes)?;
    all.cluster.serve();
    if votes == Votes::Device {
        let qnetd = "/bin/busybox setsid corosync-qnetd -f -s off >/run/out 2>&1 </dev/null &";
        all.cluster.sh(THIRD, qnetd);
    }
    for node in NODES {
        all.join(node);
    }
    let mut online = "Online: [ node1 node2 ]";
    if votes == Votes::ThirdNode {
        all.join(THIRD);
        online = "Online: [ node1 node2 node3 ]";
    }
    all.until("all are members", "node1", |seen| seen.contains(online));
    let begun = Instant::now();
    // Alive, and votes.
    while votes == Votes::Device && !all.ask("node1", "corosync-quorumtool -s").contains("A,V") {
        assert!(begun.elapsed() < DEADLINE, "the device gives no vote");
        std::thread::sleep(Duration::from_secs(1));
    }
    Some(all)
}

/// The same, with the store of the guide.
fn managed(name: &str, votes: Votes) -> Option<Managed> {
    let all = members(name, votes)?;
    let cluster = &all.cluster;
    let power = "crm_attribute --name stonith-enabled --update true
        cibadmin --create --scope resources --xml-text '<primitive id=\"power\" class=\"stonith\" type=\"fence_lab\"/>'";
    cluster.sh("node1", power);
    let node = cluster.node("node1");
    node.write_file("/run/r0.xml", of_guide("xml"), 0o600)
        .unwrap();
    cluster.sh("node1", &format!("cd /run; {}", of_guide("sh")));
    all.until_promoted("node1");
    all.until_both("node1");
    Some(all)
}

/// What Pacemaker is told where nothing is set up.
#[test]
fn ocf_actions_on_an_unconfigured_node_return_the_right_exit_codes() {
    // On the host, `stop` would act on a real resource of the same name.
    let lab = uml_lab::Lab::builder()
        .name("ocf-alone")
        .node("alone", |n| n);
    let Some(lab) = lab.start_for_test() else {
        return;
    };
    lab.node("alone")
        .run_test("inner_ocf_stop_succeeds_and_start_fails_without_a_usable_placement")
        .unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_ocf_stop_succeeds_and_start_fails_without_a_usable_placement() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let other = file("other.toml", &placement());
    let broken = file("broken.toml", "version = 1\n[[resource]]\n");
    let missing = dir.path().join("missing.toml");
    let says = |action: &str, resource: &str, placement: &std::path::Path, code: i32, why: &str| {
        let output = std::process::Command::new(FAILOVER)
            .args(["ocf", action])
            .env("OCF_RESKEY_resource", resource)
            .env("OCF_RESKEY_placement", placement)
            .env("PATH", dir.path())
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{action}: {said}");
        assert!(said.contains(why), "{action}: {said}");
    };
    says("meta-data", "", &missing, 0, "");
    says("migrate_to", "r0", &missing, 3, "usage");
    says("notify", "r0", &missing, 0, "");
    let unset = "ocf-exit-reason:the parameter `resource` is missing";
    for action in [
        "start",
        "stop",
        "promote",
        "demote",
        "monitor",
        "validate-all",
    ] {
        says(action, "", &missing, 6, unset);
    }
    // Nothing runs here, so nothing has to be stopped.
    for placement in [&missing, &broken, &other] {
        says("stop", "r0", placement, 0, "");
    }
    for action in ["start", "validate-all"] {
        says(action, "r0", &missing, 5, "missing.toml");
        says(action, "r0", &broken, 5, "broken.toml");
        says(action, "r7", &other, 5, "r7");
    }
}

#[test]
fn resource_agent_is_ocf_compliant() {
    let Some(all) = members("ocf", Votes::TwoNode) else {
        return;
    };
    all.exit_statuses();
    all.is_compliant();
}

#[test]
#[ignore = "takes minutes"]
fn deep_resource_agent_passes_the_ocft_cases() {
    let Some(all) = members("ocft", Votes::TwoNode) else {
        return;
    };
    let node = all.cluster.node("node1");
    let ocft = |name: &str, cases: &str| {
        node.write_file(format!("/run/ocft/{name}"), cases, 0o644)
            .unwrap();
        let script = format!(
            "mkdir -p /run/resource-agents && ocft make -d /run/ocft {name} >/dev/null && ocft test {name}"
        );
        let command = Command::new("/bin/sh").args(["-c", &script]);
        let output = node.run(command.deadline(15 * DEADLINE)).unwrap();
        let said = output.stdout_text() + &output.stderr_text();
        eprintln!("{said}");
        (output.status.success(), said)
    };
    let cases = include_str!("ocft/store");
    let (passed, said) = ocft("store", cases);
    assert!(passed, "{said}");
    // It also ends with 0 when it finds no case, or gives up on the rest.
    let verdicts = said.matches("\x1b[32mOK").count();
    assert_eq!(verdicts, cases.matches("\nCASE ").count(), "{said}");

    // A wrong expectation shows.
    let (blocks, _) = cases.split_once("\nCASE ").unwrap();
    let wrong = "CASE wrong\nInclude stopped\nAgentRun monitor OCF_SUCCESS\n";
    let (passed, said) = ocft("wrong", &format!("{blocks}\n{wrong}"));
    assert!(!passed, "{said}");
    assert!(
        said.contains("unexpected value: 'OCF_NOT_RUNNING'"),
        "{said}"
    );
}

/// A person restarts a container, and it takes longer to be ready than `monitor` may wait.
#[test]
#[ignore = "takes minutes"]
fn deep_slow_manual_restart_does_not_fail_the_monitor_action() {
    let Some(all) = managed("busy", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    let root = "/srv/store1/containers/app/rootfs";
    cluster.sh(
        "node1",
        &format!("sed -i /ready/d {root}/rc; rm {root}/ready"),
    );
    let mut restart = cluster.spawn("node1", &["restart", "r0", "app"]);
    restart.until("await-ready");
    // One of Pacemaker's looks begins and ends meanwhile: its interval and its timeout.
    let looked = Instant::now() + Duration::from_secs(10 + 60);
    let monitor = |more: &str| {
        let script = format!("OCF_RESKEY_resource=r0 {more} {AGENT} monitor 2>/dev/null; echo $?");
        all.ask("node1", &script)
    };
    assert_eq!(monitor(""), "8\n");
    // With a problem it waits for the command first.
    assert_eq!(monitor("OCF_RESKEY_placement=/dev/null"), "191\n");
    std::thread::sleep(looked.saturating_duration_since(Instant::now()));
    let seen = all.ask("node1", "crm_mon -1 -r -A -f");
    assert!(!seen.contains("Failed"), "{seen}");
    assert_eq!(seen.matches(": 10000").count(), 2, "{seen}");
    cluster.sh("node1", &format!("touch {root}/ready"));
    restart.wait().ok("restart");
    all.until_promoted("node1");
    cluster.assert_serves("node1");
    assert_eq!(cluster.epochs("node1").lines().count(), 2, "started again");
}

/// The other container and the store stay as they are, also while the one that has ended does not start.
#[test]
#[ignore = "takes minutes"]
fn deep_exited_container_is_restarted_without_disturbing_the_other() {
    let Some(all) = managed("ended", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    let never_ready = "[[resource.container]]\nname = \"db\"\nstart_deadline = \"300s\"\nready.exec = [\"/none\"]\n";
    let config = "lxc.uts.name = db\nlxc.signal.halt = SIGUSR1\nlxc.net.0.type = empty\n";
    for node in NODES.map(|node| cluster.node(node)) {
        let path = "/etc/ha-failover/placement.toml";
        node.write_file(path, placement() + never_ready, 0o644)
            .unwrap();
        node.write_file("/run/db.config", config, 0o644).unwrap();
    }
    let create = "create-container r0 db --rootfs /run/rootfs --config /run/db.config";
    cluster.sh(
        "node1",
        &format!("{FAILOVER} {create} && {FAILOVER} reload r0"),
    );
    let runs = |facts: &Value| facts["containers"]["db"]["state"] == "running";
    cluster.await_status("node1", "db runs", runs);

    let dir = "/srv/store1/containers/db";
    let end = |more: &str| {
        let kill = "for init in $(pidof init); do grep -q payload.db /proc/$init/cgroup && kill -9 $init; done; true";
        cluster.sh("node1", &format!("{more}; {kill}"));
    };
    end(&format!("mv {dir}/rootfs/sbin {dir}/rootfs/away"));
    let until = |script: &str| cluster.sh("node1", &format!("until {script}; do sleep 1; done"));
    until(&format!("{FAILOVER} history r0 | grep -q 'Failed to exec'"));
    cluster.sh("node1", &format!("mv {dir}/rootfs/away {dir}/rootfs/sbin"));
    cluster.await_status("node1", "db runs again", runs);

    // Pacemaker goes on looking at a resource that it does not manage.
    end(
        "crm_resource --resource r0-clone --meta --set-parameter is-managed --parameter-value false
         until grep -q is-managed /var/lib/pacemaker/cib/cib.xml; do sleep 0.2; done
         rm -r /run/ha-failover/pacemaker/.restarts",
    );
    cluster.await_status("node1", "db has ended", |facts| !runs(facts));
    let look = format!(
        "OCF_RESOURCE_INSTANCE=r0 OCF_RESKEY_resource=r0 OCF_RESKEY_CRM_meta_role=Promoted {AGENT} monitor 2>/dev/null; echo $?"
    );
    assert_eq!(all.ask("node1", &look), "191\n");
    cluster.sh("node1", "test ! -e /run/ha-failover/pacemaker/.restarts");
    cluster.sh(
        "node1",
        "crm_resource --resource r0-clone --meta --delete-parameter is-managed",
    );
    until(&format!("{FAILOVER} status r0"));

    let seen = cluster.sh("node1", "crm_mon -1 -r -A -f");
    assert!(!seen.contains("fail-count"), "{seen}");
    assert_eq!(cluster.epochs("node1").lines().count(), 1, "started again");
}

/// The two nodes lose each other, and both want to fence: the one that serves is given a start.
// Fault 17
#[test]
#[ignore = "takes minutes"]
fn deep_active_node_wins_the_fence_race_after_a_partition() {
    let Some(all) = managed("duel", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    // So that it is not the node with the lowest number that wins.
    let to = "crm_resource --move --promoted --resource r0-clone --node node2";
    cluster.sh("node1", to);
    all.until_promoted("node2");
    cluster.sh("node2", "crm_resource --clear --resource r0-clone");
    all.until_both("node2");
    let (_, duel) = GUIDE
        .split_once("Delay fencing of the active node")
        .unwrap();
    let (_, duel) = duel.split_once("```sh\n").unwrap();
    cluster.sh("node2", duel.split_once("```").unwrap().0);
    let acknowledged = all.cluster.acknowledged("node2");
    for wire in ["ring", "repl"] {
        cluster.lab.wire(wire).cut_all();
    }
    let begun = Instant::now();
    while cluster.node("node1").is_running() {
        assert!(begun.elapsed() < DEADLINE, "node1 is not fenced");
        std::thread::sleep(Duration::from_secs(1));
    }
    // DRBD has held the writes meanwhile.
    cluster.await_disconnected("node2");
    cluster.await_more_numbers("node2", cluster.numbers("node2") + 20);
    all.serves_all("node2", acknowledged);
    assert!(cluster.node("node2").is_running());
    assert_eq!(cluster.epochs("node2").lines().count(), 2, "started again");
}

// Fault 13
// Fault 14
#[test]
#[ignore = "takes minutes"]
fn deep_writes_resume_after_the_standby_or_the_replication_link_is_lost() {
    let Some(all) = managed("standby", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    // Pacemaker has found what ran, and goes on with it.
    assert_eq!(cluster.epochs("node1").lines().count(), 1, "started again");
    for (command, instead) in [
        (&["switch", "r0"][..], "crm_resource --move"),
        (&["stop", "r0"], "target-role"),
        (&["down", "r0"], "target-role"),
        (&["takeover", "r0"], "stonith_admin --confirm node2"),
    ] {
        let refused = cluster.failover("node1", command);
        assert_eq!(refused.codes(), ["pacemaker-decides"], "{refused:#?}");
        assert!(format!("{refused:?}").contains(instead), "{refused:#?}");
    }
    let removal = format!("{} --may-be-removed ocf; echo $?", testkit::FAILOVER);
    assert_eq!(cluster.sh("node1", &removal), "3\n");

    // The cluster loses the standby's score, as after a restart of its controller. Without one it would never be promoted.
    let scores = "//node_state[@uname='node2']/transient_attributes";
    cluster.sh("node1", &format!("cibadmin --delete --xpath \"{scores}\""));
    all.until_both("node1");

    // The standby loses its power: writes go on once it is fenced.
    cluster.node("node2").kill().unwrap();
    cluster.await_disconnected("node1");
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 20);
    all.returns("node2");
    all.until_both("node1");

    // Only DRBD loses the connection: the standby is recorded as outdated, and writes go on.
    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node1");
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 20);
    let constraints = all.ask("node2", "cibadmin --query --scope constraints");
    assert!(constraints.contains("failover-outdated"), "{constraints}");
    cluster.lab.wire("repl").heal_all();
    all.until_both("node1");
}

/// Pacemaker would take a degraded result for a monitor that still runs, and not start it again.
#[test]
#[ignore = "takes minutes"]
fn deep_monitoring_resumes_after_maintenance_of_a_degraded_store() {
    let Some(all) = managed("degraded", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    let degraded = |seen: &str| seen.matches("failover-degraded-r0").count();
    cluster.lab.wire("repl").cut_all();
    let seen = all.until("both are degraded", "node1", |seen| degraded(seen) == 2);
    assert!(!seen.contains("Failed"), "{seen}");
    let status = all.ask("node1", &format!("{FAILOVER} status r0"));
    assert!(status.contains("monitor on node2: outdated"), "{status}");

    for mode in ["true", "false"] {
        let change = format!("crm_attribute --name maintenance-mode --update {mode}");
        cluster.sh("node1", &format!("{change} && crm_resource --wait"));
    }
    // Only the monitors remove the constraint and the attributes.
    cluster.lab.wire("repl").heal_all();
    all.until_both("node1");
    all.until("neither is degraded", "node1", |seen| degraded(seen) == 0);
}

// Fault 63
#[test]
#[ignore = "takes minutes"]
fn deep_standby_with_an_unconfirmed_resync_does_not_take_over() {
    let Some(all) = managed("unheard", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    let goes_on_alone = || {
        cluster.await_disconnected("node1");
        cluster.await_more_numbers("node1", cluster.numbers("node1"));
    };
    cluster.node("node2").kill().unwrap();
    goes_on_alone();
    cluster.reboot("node2");
    all.install("node2");
    cluster.pause_resync_completion("node2");
    all.join("node2");
    // Longer than from one `monitor` to the next.
    let looks = Duration::from_secs(25);
    cluster.cut_before_resync_completion("node2", looks, || cluster.lab.wire("repl").cut_all());
    goes_on_alone();
    let acknowledged = cluster.acknowledged("node1");
    cluster.node("node1").kill().unwrap();
    cluster.lab.wire("repl").heal_all();
    all.until("node1 is fenced", "node2", |seen| {
        seen.contains("OFFLINE: [ node1 ]")
    });
    all.ask("node2", "crm_resource --wait --timeout=100s");
    assert_eq!(cluster.serving(), [""; 0]);
    all.returns("node1");
    all.until_promoted("node1");
    all.serves_all("node1", acknowledged);
    all.until_both("node1");
}

// Fault 15
// Fault 18
#[test]
fn pacemaker_fails_over_when_the_active_node_is_lost() {
    let Some(all) = managed("owner", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    let acknowledged = all.cluster.acknowledged("node1");
    cluster.node("node1").kill().unwrap();
    all.until_promoted("node2");
    all.serves_all("node2", acknowledged);
    all.returns("node1");
    all.until_both("node2");

    // A planned move.
    let acknowledged = all.cluster.acknowledged("node2");
    let to = "crm_resource --move --promoted --resource r0-clone --node node1";
    cluster.sh("node2", to);
    all.until_promoted("node1");
    all.serves_all("node1", acknowledged);
    cluster.sh("node1", "crm_resource --clear --resource r0-clone");
    all.until_both("node1");

    // Without fencing nothing is taken over.
    let off = "crm_attribute --name stonith-enabled --update false";
    cluster.sh("node1", off);
    // It may not have reached the other node yet.
    let query = "cibadmin --query --local --xpath \"//nvpair[@name='stonith-enabled']\"";
    all.until("no fencing", "node2", |_| {
        all.ask("node2", query).contains("\"false\"")
    });
    cluster.node("node1").kill().unwrap();
    let seen = all.until("a refusal", "node2", |seen| {
        seen.contains("stonith-enabled is not true")
    });
    eprintln!("{seen}");
    let status = all.ask("node2", &format!("{FAILOVER} status r0"));
    assert!(
        status.contains("promote on node2: not promoted"),
        "{status}"
    );
    assert!(cluster.serving().is_empty());
}

/// The other node has quorum by the third vote.
fn the_owner_is_lost(name: &str, votes: Votes) {
    let Some(all) = managed(name, votes) else {
        return;
    };
    let cluster = &all.cluster;
    let acknowledged = all.cluster.acknowledged("node1");
    cluster.node("node1").kill().unwrap();
    all.until_promoted("node2");
    all.serves_all("node2", acknowledged);
}

// Fault 16
#[test]
#[ignore = "takes minutes"]
fn deep_failover_succeeds_with_the_vote_of_a_third_node() {
    the_owner_is_lost("third", Votes::ThirdNode);
}

// Fault 16
#[test]
#[ignore = "takes minutes"]
fn deep_failover_succeeds_with_the_vote_of_a_quorum_device() {
    the_owner_is_lost("device", Votes::Device);
}

/// A hung container is restarted, and a lost client network or disk moves the store. `cibadmin`
/// lacks the options that Pacemaker 3 deprecates.
#[test]
#[ignore = "takes minutes"]
fn deep_hung_container_is_restarted_and_a_lost_client_network_or_disk_moves_the_store() {
    let Some(all) = managed("partial", Votes::TwoNode) else {
        return;
    };
    let cluster = &all.cluster;
    let strict = "#!/bin/sh\ncase \" $* \" in *' --node '* | *' --sync-call '*) exit 64; esac\nexec /run/cibadmin \"$@\"\n";
    for node in NODES {
        cluster.put(node, "/run/strict", strict);
        cluster.shell(
            node,
            "cp /usr/sbin/cibadmin /run/; mount --bind /run/strict /usr/sbin/cibadmin",
        );
    }
    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node1");
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 2);
    cluster.shell(
        "node2",
        "cibadmin --query --scope constraints | grep failover-outdated",
    );
    cluster.lab.wire("repl").heal_all();

    let ready = "/srv/store1/containers/app/rootfs/ready";
    cluster.shell("node1", &format!("rm {ready}"));
    cluster.eventually("node1", &format!("test -e {ready}"));
    all.until_both("node1");

    let acknowledged = cluster.acknowledged("node1");
    cluster.shell("node1", "ip link set br0 down");
    all.until_promoted("node2");
    all.serves_all("node2", acknowledged);
    cluster.shell("node1", "ip link set br0 up");
    all.until_both("node2");

    let acknowledged = cluster.acknowledged("node2");
    cluster
        .node("node2")
        .run_test("inner_helper_process_force_detaches_the_disk")
        .unwrap();
    all.until_promoted("node1");
    all.serves_all("node1", acknowledged);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_force_detaches_the_disk() {
    let cluster = ha_failover::Cluster::load(testkit::PLACEMENT_FILE).unwrap();
    cluster
        .node("r0")
        .unwrap()
        .operation()
        .detach_by_force(DEADLINE)
        .unwrap();
}
