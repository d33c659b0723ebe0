//! `failover-agent` on two nodes, with a member of etcd on each and one on a third: losses without a hand.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::VecDeque;
use std::ops::Deref;
use std::time::{Duration, Instant};

use ha_arbiter::Refused;
use serde_json::Value;
use testkit::{AGENT, Acknowledged, Cluster, DEADLINE, PLACEMENT};
use uml_lab::{Command, Disk, DiskFault};

const MEMBERS: [(&str, &str); 3] = [
    ("node1", "10.0.254.1"),
    ("node2", "10.0.254.2"),
    ("node3", "10.0.254.3"),
];

/// Keeps the store from being unmounted.
const HOLDS: &str = "cd /srv/store1 && : >/run/holds && exec /bin/busybox sleep 1000";

/// With more settings of `[resource.automatic]`.
fn placement(more: &str) -> String {
    let endpoints: Vec<_> = MEMBERS
        .iter()
        .map(|(_, address)| format!("\"http://{address}:2379\""))
        .collect();
    let automatic = format!(
        "[resource.automatic]\nengine = \"etcd\"\nendpoints = [{}]\n{more}\n",
        endpoints.join(", ")
    );
    let fence = PLACEMENT.find("[resource.fence]").unwrap();
    let deadlines = PLACEMENT.find("[resource.deadlines]").unwrap();
    // Nothing can switch a node off here: leases are waited for.
    format!(
        "{}{automatic}{}",
        &PLACEMENT[..fence],
        &PLACEMENT[deadlines..]
    )
}

struct Automatic(Cluster);

impl Deref for Automatic {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl Automatic {
    /// Boots the nodes; node1 serves, etcd runs, and no agent yet.
    fn boot(name: &str, placement: &str) -> Option<Self> {
        Self::boot_with(name, placement, Disk::new("192M"))
    }

    fn boot_with(name: &str, placement: &str, disk: Disk) -> Option<Self> {
        let disks = [disk];
        let nodes = [("node1", &disks[..]), ("node2", &disks), ("node3", &[])];
        let conf =
            testkit::fenced().replace("cram-hmac-alg sha1;", "cram-hmac-alg sha1; ping-int 2;");
        let cluster = Cluster::builder(name, &conf, placement)
            .nodes(&nodes)
            .packages(&["etcd-server"])
            .boot()?;
        Some(Self::serving(cluster.excluding("node3")))
    }

    fn serving(cluster: Cluster) -> Self {
        let all = Automatic(cluster);
        for (node, _) in MEMBERS {
            all.0
                .node(node)
                .write_file("/run/rootfs/rc", testkit::epoch_writer(), 0o644)
                .unwrap();
        }
        all.0.serve();
        for (node, _) in MEMBERS {
            all.start_etcd(node);
        }
        all
    }

    fn start_etcd(&self, node: &str) {
        let (_, address) = MEMBERS.iter().find(|(name, _)| *name == node).unwrap();
        let all = MEMBERS.map(|(name, address)| format!("{name}=http://{address}:2380"));
        let command = format!(
            "/usr/bin/etcd --name={node} --data-dir=/var/lib/etcd/data --listen-client-urls=http://{address}:2379 \
             --advertise-client-urls=http://{address}:2379 --listen-peer-urls=http://{address}:2380 \
             --initial-advertise-peer-urls=http://{address}:2380 --initial-cluster={} --heartbeat-interval=300 \
             --election-timeout=3000 --logger=zap --log-level=error",
            all.join(",")
        );
        // Go sleeps for microseconds between looks at the clock, each of which is a slow system call in a node.
        let calm = "echo 20000000 >/proc/$$/timerslack_ns";
        self.background(
            node,
            &format!("/bin/busybox sh -c '{calm}; exec {command}'"),
            "/run/etcd.log",
        );
    }

    /// Boots a lost node, with what starts there.
    fn comes_back(&self, node: &str) {
        self.0.reboot(node);
        self.start_etcd(node);
        self.start_agent(node);
    }

    /// Ends an agent as `systemctl stop` does.
    fn stop_agent(&self, name: &str) {
        let node = self.0.node(name);
        node.write_file(
            "/usr/bin/systemctl",
            testkit::SYSTEMCTL_STOPPING_AGENT,
            0o755,
        )
        .unwrap();
        self.end_agent(name);
    }

    /// From now on an agent runs there that dies at this point, as by `kill -9`.
    fn dies_at(&self, node: &str, point: &str) {
        self.end_agent(node);
        self.start_agent_with(node, &format!("--die-at {point}"));
        self.await_agent("the next one answers", node, |shown| {
            shown["owner"].is_string()
        });
    }

    /// Waits for the death of such an agent. As its unit does, starts the next one.
    fn revive(&self, node: &str) {
        self.await_agent_exit(node);
        eprintln!("{node}: the agent is dead");
        self.start_agent(node);
    }

    /// `failover`, with the exit status 0.
    fn does(&self, node: &str, arguments: &[&str]) {
        self.0.failover(node, arguments).ok(&arguments.join(" "));
    }

    fn until_serves(&self, node: &str) {
        self.await_agent(&format!("{node} serves"), node, |shown| {
            shown["served_by"] == node && shown["text"] == "serves here"
        });
    }

    /// Waits until the agent has said this.
    fn until_logged(&self, node: &str, words: &str) {
        self.await_agent(words, node, |_| {
            self.try_sh(node, "/bin/busybox cat /run/agent.log")
                .contains(words)
        });
    }

    fn signal_etcd(&self, nodes: &[&str], signal: &str) {
        for node in nodes {
            self.try_sh(node, &format!("kill -{signal} $(/bin/busybox pidof etcd)"));
        }
    }

    fn until_all_current(&self, node: &str) {
        self.await_agent("both are current", node, |shown| {
            shown["current"]
                .as_array()
                .is_some_and(|all| all.len() == 2)
                && shown["served_by"] == node
        });
    }

    /// The service runs on `node` alone, with every number that was acknowledged, and goes on.
    #[track_caller]
    fn serves_all(&self, node: &str, acknowledged: Acknowledged) {
        self.0.assert_kept(node, acknowledged);
        self.0.assert_serves(node);
    }
}

/// Inside a node: listens where systemd would, from the start of an agent to its end.
#[test]
#[ignore = "runs inside a node"]
fn systemd_is_told() {
    use nix::sys::signal::{Signal, kill};
    let path = "/run/notify.sock";
    let socket = std::os::unix::net::UnixDatagram::bind(path).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut agent = std::process::Command::new(AGENT)
        .env("NOTIFY_SOCKET", path)
        .spawn()
        .unwrap();
    let mut told = std::iter::repeat_with(|| {
        let mut text = [0; 4096];
        let length = socket.recv(&mut text).unwrap();
        String::from_utf8_lossy(&text[..length]).into_owned()
    });
    for wanted in ["READY=1", "WATCHDOG=1", "STATUS=r0: "] {
        let text = told.next().unwrap();
        assert!(text.starts_with(wanted), "{text}");
    }
    kill(
        nix::unistd::Pid::from_raw(agent.id().cast_signed()),
        Signal::SIGTERM,
    )
    .unwrap();
    assert!(told.any(|text| text == "STOPPING=1"));
    assert!(agent.wait().unwrap().success());
}

// Fault 3: `failover-agent` decides: the owner loses power, and returns | as above; a member of etcd on each node and on
//   a third (also `./demo --auto`) | served by the other node without a hand, with every acknowledged record; it stays
//   there
// Fault 4: the same: the standby loses power | it is killed | it is recorded as outdated, and the owner's writes go on
// Fault 5: the same: the owner is cut off from the other node and from etcd | its wires are cut | its writes wait and it
//   stops; the other node serves; together again without a split brain
// Fault 6: the same: two of three members of etcd hang for longer than a lease | they are stopped | the owner serves on,
//   and nobody takes over
// Fault 7: the same: the agent is killed while its node serves, at every point of a takeover and of a move, on either
//   node | `kill -9` | what runs is not started again; what was cut short is carried on ([each
//   point](#an-agent-that-is-killed))
// Fault 10: the same: the agent of the owner hangs | `SIGSTOP` | a watchdog resets the node before the other one serves
#[test]
fn losses_without_a_hand() {
    let Some(all) = Automatic::boot("agent", &on_device(&placement("lease = \"20s\""))) else {
        return;
    };
    let cluster = &all.0;
    all.start_agent("node1");
    cluster.node("node2").run_test("systemd_is_told").unwrap();
    all.start_agent("node2");
    all.until_all_current("node1");
    all.await_agent("the other one waits", "node2", |shown| {
        shown["decides"] == true && shown["served_by"] == "node1"
    });
    let epochs = cluster.epochs("node1");

    let status = cluster.status("node2");
    assert_eq!(status["agent"]["owner"], "node1", "{status:#}");

    // By hand against it: refused, with the way on.
    let stop = cluster.failover("node1", &["stop", "r0"]);
    assert_eq!(stop.codes(), ["agent-decides"], "{stop:#?}");

    // One agent for each node, and nobody deletes the record under it.
    for second in [&[][..], &["forget", "r0"]] {
        let (status, said) = all.agent("node1", second);
        assert!(
            status == Some(1) && said.contains("stop it first"),
            "{said}"
        );
    }

    // The agent is killed, and a new one picks the service up as it runs.
    all.kill_agent("node1", "KILL");
    cluster.await_more_numbers("node1", cluster.numbers("node1"));
    all.start_agent("node1");
    all.until_all_current("node1");
    assert_eq!(cluster.epochs("node1"), epochs, "started again");

    // etcd does not answer for longer than a lease: the two are connected, so the service goes on.
    all.signal_etcd(&["node2", "node3"], "STOP");
    all.await_agent("etcd is missed", "node1", |shown| {
        shown["engine"].is_string()
    });
    std::thread::sleep(Duration::from_secs(30));
    cluster.await_more_numbers("node1", cluster.numbers("node1"));
    assert_eq!(cluster.epochs("node1"), epochs, "started again");
    all.signal_etcd(&["node2", "node3"], "CONT");
    all.await_agent("etcd is back", "node1", |shown| {
        shown["engine"].is_null() && shown["served_by"] == "node1"
    });
    all.until_all_current("node1");

    // The agent of the owner hangs, and the service goes on. A watchdog resets that node before the other one serves.
    all.load_watchdog("node1");
    all.await_agent("the watchdog is used", "node1", |shown| {
        let text = shown["watchdog"].as_str();
        text.is_some_and(|text| text.contains("Software Watchdog"))
    });
    let acknowledged = all.0.acknowledged("node1");
    all.kill_agent("node1", "STOP");
    let begun = Instant::now();
    let (mut serves, mut was_reset) = (false, false);
    while !serves {
        let init = "/bin/busybox ps | /bin/busybox grep '[s]leep 1000'";
        serves = !all.try_sh("node2", init).is_empty();
        let runs = cluster.node("node1").is_running();
        assert!(!(serves && runs), "both nodes serve");
        if !runs && !was_reset {
            eprintln!("node1 was reset: {:.1} s", begun.elapsed().as_secs_f32());
            was_reset = true;
        }
        assert!(begun.elapsed() < 2 * DEADLINE, "node2 does not take over");
        std::thread::sleep(Duration::from_millis(100));
    }
    all.await_agent("node2 has taken over", "node2", |shown| {
        shown["served_by"] == "node2" && shown["text"] == "serves here"
    });
    all.serves_all("node2", acknowledged);
    // How long that may take was said before, and how long it took is said after.
    let times = "/bin/busybox grep -e 'start it within' -e ' s without service' /run/agent.log";
    let times = all.try_sh("node2", times);
    assert_eq!(times.lines().count(), 2, "{times}");
    eprintln!("{times}");

    // It returns, and the service stays where it is.
    all.comes_back("node1");
    all.until_all_current("node2");
    all.serves_all("node2", acknowledged);

    // A planned move, during which both agents are killed. The next ones end it.
    all.dies_at("node2", "after:demote");
    all.dies_at("node1", "after:start-container");
    all.until_all_current("node2");
    let (acknowledged, starts) = (all.0.acknowledged("node2"), all.starts("node2"));
    std::thread::scope(|scope| {
        scope.spawn(|| all.does("node2", &["switch", "r0"]));
        all.revive("node2");
        all.revive("node1");
    });
    all.serves_all("node1", acknowledged);
    all.started_once("node1", starts);
    all.until_all_current("node1");

    // The standby loses its power: it is recorded as outdated, and writes go on.
    cluster.node("node2").kill().unwrap();
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 20);
    all.await_agent("node1 alone is current", "node1", |shown| {
        shown["current"] == serde_json::json!(["node1"])
    });
    all.comes_back("node2");
    all.until_all_current("node1");

    // The owner is cut off from everybody. Its writes wait, and none of them is acknowledged.
    let wire = cluster.lab.wire("repl");
    let before = all.0.acknowledged("node1");
    for other in ["node2", "node3"] {
        wire.cut("node1", other);
        wire.cut(other, "node1");
    }
    cluster.await_status("node1", "frozen", |facts| {
        let drbd = &facts["drbd"];
        // By then it may have been stopped.
        drbd["suspended"].is_string() || drbd["role"] != "Primary"
    });
    let acknowledged = cluster.last_acknowledged("node1").unwrap_or(before);
    // The agent that takes over is killed while it starts the service, and the next one carries on.
    all.try_sh("node2", ": >/run/agent.log");
    let begun = Instant::now();
    let starts = "/bin/busybox grep 'is being started' /run/agent.log";
    while all.try_sh("node2", starts).is_empty() {
        assert!(begun.elapsed() < 2 * DEADLINE, "node2 does not take over");
        std::thread::sleep(Duration::from_millis(100));
    }
    all.kill_agent("node2", "KILL");
    all.start_agent("node2");
    all.await_agent("node2 has taken over again", "node2", |shown| {
        shown["served_by"] == "node2" && shown["text"] == "serves here"
    });
    let acknowledged = cluster.last_acknowledged("node1").unwrap_or(acknowledged);
    all.serves_all("node2", acknowledged);
    wire.heal_all();
    all.until_all_current("node2");
    all.serves_all("node2", acknowledged);

    // From now on by hand: what the record does not know must not be done before it is gone.
    for node in ["node1", "node2"] {
        all.end_agent(node);
    }
    let log = all.try_sh("node2", "/bin/busybox tail -n 1 /run/agent.log");
    assert!(log.contains("goes on here without failover-agent"), "{log}");
    let refused = cluster.failover("node1", &["handover", "r0"]);
    assert_eq!(refused.codes(), ["agent-decides"], "{refused:#?}");
    for node in ["node1", "node2"] {
        let (status, said) = all.agent(node, &["forget", "r0"]);
        assert_eq!(status, Some(0), "{said}");
    }
    let (source, target) = cluster.hand_over("node2", "node1");
    source.ok("release");
    target.ok("handover");
    all.serves_all("node1", acknowledged);
}

/// The device that counts in software, under a name that it has on every node.
const DOG: &str = "/dev/failover-watchdog";

const ROOT: &str = "/srv/store1/containers/app/rootfs";

/// All settings but those that a test is not about are short.
fn with_watchdog() -> String {
    let more = "lease = \"30s\"\nwatchdog = \"required\"\nprobe_every = \"1s\"\nfailed_probes = 2\nrestarts = 1";
    let placement =
        placement(more).replace("stop_deadline", "start_deadline = \"20s\"\nstop_deadline");
    on_device(&placement)
}

fn on_device(placement: &str) -> String {
    let local = format!("[local]\nwatchdog_device = \"{DOG}\"\n[[resource]]");
    placement.replacen("[[resource]]", &local, 1)
}

impl Automatic {
    fn load_watchdog(&self, node: &str) {
        let module = ["nowayout=0"];
        self.0.node(node).load_module("softdog", module).unwrap();
        let device = "/dev/$(/bin/busybox ls /sys/class/watchdog)";
        self.try_sh(node, &format!("/bin/busybox ln -sf {device} {DOG}"));
    }

    /// Loads the watchdog on both nodes, and starts their agents.
    fn begin(&self) {
        for node in ["node1", "node2"] {
            self.load_watchdog(node);
            self.start_agent(node);
        }
        self.until_all_current("node1");
    }

    /// How often the container was started.
    fn starts(&self, node: &str) -> usize {
        self.0.epochs(node).lines().count()
    }

    /// There was one start after these. Only a lease that has ended between two agents is a reason for more.
    #[track_caller]
    fn started_once(&self, node: &str, before: usize) {
        let log = self.try_sh(node, "/bin/busybox cat /run/agent.log");
        let ended = format!("is being stopped: {}", Refused::EvidenceOver.meaning());
        let allowed = 1..=1 + log.matches(&ended).count();
        let starts = self.starts(node) - before;
        assert!(allowed.contains(&starts), "{starts} starts");
    }
}

// Fault 11: `failover-agent` decides: a container's `ready` fails, once, and then on both nodes | the file that it looks
//   for is removed | restarted; moved to the other node, and left there as it is, with the reason, until `failover
//   resume`
#[test]
fn containers_that_fail_and_moves() {
    let Some(all) = Automatic::boot("agent-moves", &with_watchdog()) else {
        return;
    };
    let cluster = &all.0;
    all.begin();
    all.await_agent("the watchdog is used", "node1", |shown| {
        let text = shown["watchdog"].as_str();
        text.is_some_and(|text| text.contains("Software Watchdog"))
    });

    // Its probe fails, and it is restarted.
    let begun = all.starts("node1");
    all.try_sh("node1", &format!("/bin/busybox rm {ROOT}/ready"));
    let waited = Instant::now();
    while all.starts("node1") == begun {
        assert!(waited.elapsed() < DEADLINE / 4, "not restarted");
        std::thread::sleep(Duration::from_millis(200));
    }
    all.until_serves("node1");

    // It does not become ready again, here nor there: it moves once, and is left as it is then.
    let breaks = format!("/bin/busybox touch {ROOT}/broken; /bin/busybox rm {ROOT}/ready");
    all.try_sh("node1", &breaks);
    all.await_agent("it is left as it is on node2", "node2", |shown| {
        let text = shown["text"].as_str().unwrap_or_default();
        shown["served_by"] == "node2" && text.contains("is left as it is: container app")
    });
    let shown = all.agent_status("node2");
    assert!(
        shown["held"].is_string() && shown["ready"]["app"] == false,
        "{shown:#}"
    );
    assert!(shown["lease_left_s"].as_u64().is_some_and(|left| left < 30));
    all.try_sh("node2", &format!("/bin/busybox rm {ROOT}/broken"));
    all.does("node2", &["resume", "r0"]);
    all.until_serves("node2");

    // A person moves it, on a node that does not serve.
    all.until_all_current("node2");
    let acknowledged = all.0.acknowledged("node2");
    all.does("node1", &["switch", "r0", "--to", "node1"]);
    all.serves_all("node1", acknowledged);
    all.until_all_current("node1");
    all.does("node2", &["switch", "--from", "node1"]);
    all.until_serves("node2");
    all.until_all_current("node2");

    // A process has the store open: the move is given up, and nothing is stopped.
    let begun = all.starts("node2");
    let holds = Command::new("/bin/busybox").args(["sh", "-c", HOLDS]);
    let holder = cluster.node("node2").spawn(holds).unwrap();
    cluster.sh("node2", "until [ -e /run/holds ]; do sleep 0.1; done");
    let refused = cluster.failover("node1", &["switch", "r0", "--to", "node1"]);
    let named = format!("{refused:?}").contains(&format!("process {} ", holder.id()));
    assert!(refused.status == Some(3) && named, "{refused:#?}");
    all.until_serves("node2");
    assert_eq!(all.starts("node2"), begun);
    holder.kill(9).unwrap();
    holder.wait(DEADLINE).unwrap();
    assert!(cluster.serving() == ["node2"]);

    // An agent that is stopped for good hands over first. The last one says that it cannot.
    let acknowledged = cluster.acknowledged("node2");
    for name in ["node2", "node1"] {
        all.stop_agent(name);
        all.serves_all("node1", acknowledged);
    }
    all.until_logged("node1", "stays here: ");
}

// Fault 8: the same: the owner went on alone, then people decide, and take over on the other node | the link is cut;
//   `disarm ignore`, `failover-agent forget`, an agent that cannot read the record, a placement without
//   `[resource.automatic]` | refused, until the nodes are in sync again or somebody accepts the loss
#[test]
fn modes_and_the_watchdog() {
    let placement = with_watchdog();
    let Some(all) = Automatic::boot("agent-modes", &placement) else {
        return;
    };
    let cluster = &all.0;
    // Nothing depends on the clocks of the nodes.
    all.try_sh("node2", "/bin/busybox date -s 2031-05-06");
    all.begin();

    // A node that is to be empty, and to stay so.
    let reason = ["--reason", "Ann: new memory"];
    all.does(
        "node1",
        &[&["maintenance", "node1", "on"], &reason[..]].concat(),
    );
    all.until_all_current("node2");
    let refused = cluster.failover("node2", &["switch", "r0"]);
    assert_eq!(refused.codes(), ["agent-refuses"], "{refused:#?}");
    let why = refused.events.iter().find(|e| e["event"] == "refused");
    assert!(
        format!("{why:?}").contains("in maintenance: Ann"),
        "{refused:#?}"
    );
    all.does("node1", &["maintenance", "node1", "off"]);
    all.does("node1", &["switch", "r0"]);
    all.until_all_current("node1");

    // Another program has the watchdog of the other node, and its placement is not the same.
    all.kill_agent("node2", "TERM");
    all.await_agent("it is gone", "node2", Value::is_null);
    let script = format!("echo $$ >/run/holder; exec /bin/busybox sleep 10000 3>{DOG}");
    all.background(
        "node2",
        &format!("/bin/busybox sh -c '{script}'"),
        "/dev/null",
    );
    let file = "/etc/ha-failover/placement.toml";
    let other = placement.replace("start_deadline = \"20s\"", "start_deadline = \"21s\"");
    cluster
        .node("node2")
        .write_file(file, other, 0o644)
        .unwrap();
    all.start_agent("node2");
    all.await_agent("it says who", "node2", |shown| {
        let text = shown["text"].as_str().unwrap_or_default();
        text.contains("it needs a watchdog") && text.contains("(busybox)")
    });
    let check = cluster.failover("node2", &["init", "--check"]);
    assert!(format!("{check:?}").contains("watchdog-held"), "{check:#?}");
    all.await_agent("node1 sees another placement", "node1", |shown| {
        shown["differs"] == serde_json::json!(["node2"])
    });
    let refused = cluster.failover("node1", &["switch", "r0"]);
    assert!(
        format!("{refused:?}").contains("it has another placement"),
        "{refused:#?}"
    );
    all.kill_agent("node2", "TERM");
    all.await_agent("it is gone", "node2", Value::is_null);
    all.try_sh("node2", "kill $(/bin/busybox cat /run/holder)");
    cluster
        .node("node2")
        .write_file(file, placement.as_str(), 0o644)
        .unwrap();
    all.start_agent("node2");
    all.await_agent("they are the same again", "node1", |shown| {
        shown["differs"] == serde_json::json!([])
    });

    // Nothing changes while the cluster is frozen.
    let reason = ["--reason", "Ann: a new switch"];
    all.does("node2", &[&["disarm", "freeze"], &reason[..]].concat());
    all.await_agent("node1 knows", "node1", |shown| {
        shown["disarmed"]["reason"] == "Ann: a new switch" && shown["disarmed"]["on"] == "node2"
    });
    let refused = cluster.failover("node1", &["switch", "r0"]);
    assert_eq!(refused.codes(), ["agent-refuses"], "{refused:#?}");
    let refused = cluster.failover("node1", &["stop", "r0"]);
    assert_eq!(refused.codes(), ["agent-decides"], "{refused:#?}");
    let begun = all.starts("node1");
    all.try_sh("node1", &format!("/bin/busybox rm {ROOT}/ready"));
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(all.starts("node1"), begun, "restarted");
    all.does("node1", &["arm"]);
    all.await_agent("it is restarted", "node1", |shown| {
        all.starts("node1") > begun && shown["text"] == "serves here"
    });

    // People decide for a while, and the agents again when they are let. What the record knew is known to people, too.
    all.part();
    all.does("node1", &[&["disarm", "ignore"], &reason[..]].concat());
    for node in ["node1", "node2"] {
        all.await_agent("it decides nothing", node, |shown| {
            shown["decides"] == false
        });
    }
    all.takes_nothing("disarmed", "data-may-be-stale");
    cluster.lab.wire("repl").heal_all();
    cluster.on_all(&["wait-sync", "r0"]);
    let acknowledged = all.0.acknowledged("node1");
    let (source, target) = cluster.hand_over("node1", "node2");
    source.ok("release");
    target.ok("handover");
    all.does("node1", &["arm"]);
    all.until_all_current("node2");
    all.serves_all("node2", acknowledged);

    // An agent that was killed has left the watchdog counting. The next one feeds it.
    let begun = all.starts("node2");
    all.kill_agent("node2", "KILL");
    all.start_agent("node2");
    std::thread::sleep(Duration::from_secs(25));
    all.until_serves("node2");
    assert_eq!(all.starts("node2"), begun, "started again");

    // A machine that is shut down hands over first. On the last one the containers are stopped after that.
    all.until_all_current("node2");
    for node in ["node1", "node2"] {
        let says = "#!/bin/sh\necho stopping\n";
        let file = "/usr/bin/systemctl";
        cluster.node(node).write_file(file, says, 0o755).unwrap();
    }
    let acknowledged = all.0.acknowledged("node2");
    all.kill_agent("node2", "TERM");
    all.until_serves("node1");
    all.serves_all("node1", acknowledged);
    all.kill_agent("node1", "TERM");
    all.await_agent("it is gone", "node1", Value::is_null);
    cluster.assert_serves("node1");
    all.does("node1", &["shutdown"]);
    assert_eq!(cluster.serving(), [""; 0]);
}

impl Automatic {
    /// The two nodes with a copy lose each other, and node1 goes on alone: node2 misses writes that were acknowledged.
    fn part(&self) {
        let wire = self.0.lab.wire("repl");
        wire.cut("node1", "node2");
        wire.cut("node2", "node1");
        self.await_agent("node1 alone is current", "node1", |shown| {
            shown["current"] == serde_json::json!(["node1"])
        });
        let missed = self.0.numbers("node1") + 3;
        self.0.await_more_numbers("node1", missed);
    }

    /// A takeover by hand on node2, by a statement: refused for this reason, and nothing was done.
    fn takes_nothing(&self, case: &str, code: &str) {
        let word = ["takeover", "r0", "--attest", "Ann: node1 is off"];
        let refused = self.0.failover("node2", &word);
        assert_eq!(refused.codes(), [code], "{case}: {refused:#?}");
        assert_eq!(self.0.serving(), ["node1"], "{case}");
    }
}

/// A node that misses acknowledged writes is not made to serve by hand without a word, however the agents' record was got
/// out of the way.
// Fault 8
#[test]
#[ignore = "each way around the record"]
fn deep_a_takeover_by_hand_knows_what_the_record_said() {
    let Some(all) = Automatic::boot("agent-by-hand", &placement("")) else {
        return;
    };
    let cluster = &all.0;
    let wire = cluster.lab.wire("repl");
    let by_hand = "/var/lib/ha-failover/r0/by-hand";
    // etcd may be electing a leader: its members are on the wire that is cut and healed.
    let tell_all = |words: &[&str]| {
        all.await_agent("etcd takes it", "node1", |_| {
            cluster.failover("node1", words).status == Some(0)
        });
    };
    let people_decide = || tell_all(&["disarm", "ignore", "--reason", "Ann: by hand today"]);
    let until_people_decide = || {
        all.await_agent("people decide", "node2", |shown| {
            shown["text"]
                .as_str()
                .is_some_and(|text| text.contains("Ann: by hand today"))
                && shown["decides"] == false
        });
    };

    let until_seen = || {
        all.await_agent("it has seen the record", "node2", |shown| {
            shown["decides"] == true
        });
        assert!(cluster.node("node2").read_file(by_hand).is_err());
    };

    // The record is made, used and deleted before the agent of node2 has ever run.
    all.start_agent("node1");
    all.until_all_current("node1");
    all.part();
    all.takes_nothing("the record was never seen", "data-may-be-stale");
    // As if people had decided there once before.
    cluster
        .node("node2")
        .write_file(by_hand, "", 0o600)
        .unwrap();
    people_decide();
    all.start_agent("node2");
    until_people_decide();
    all.takes_nothing("disarmed before it was seen", "data-may-be-stale");
    wire.heal_all();
    cluster.on_all(&["wait-sync", "r0"]);
    tell_all(&["arm"]);
    all.until_all_current("node1");
    until_seen();
    all.part();

    // Its agent begins anew, and cannot ask etcd.
    wire.cut("node2", "node3");
    wire.cut("node3", "node2");
    all.kill_agent("node2", "KILL");
    all.takes_nothing("without an agent", "agent-decides");
    all.start_agent("node2");
    all.await_agent("it misses etcd", "node2", |shown| {
        shown["engine"].is_string()
    });
    all.takes_nothing("the record cannot be read", "agent-decides");
    wire.heal("node2", "node3");
    wire.heal("node3", "node2");

    // By its placement no agent decides about it.
    let file = "/etc/ha-failover/placement.toml";
    let write = |text: &str| cluster.node("node2").write_file(file, text, 0o644).unwrap();
    let fence = PLACEMENT.find("[resource.fence]").unwrap();
    let deadlines = PLACEMENT.find("[resource.deadlines]").unwrap();
    write(&format!(
        "{}{}",
        &PLACEMENT[..fence],
        &PLACEMENT[deadlines..]
    ));
    all.takes_nothing("another placement", "agent-decides");
    write(&placement(""));
    all.await_agent("it reads the record", "node2", |shown| {
        shown["owner"] == "node1"
    });

    // People decide for a while.
    people_decide();
    until_people_decide();
    all.takes_nothing("disarmed", "data-may-be-stale");
    all.kill_agent("node2", "KILL");
    all.takes_nothing("disarmed, without an agent", "data-may-be-stale");
    all.start_agent("node2");
    until_people_decide();
    all.takes_nothing("disarmed, and started again", "data-may-be-stale");

    // In sync again, it has everything, and can be moved to. The agents can have it back.
    wire.heal_all();
    cluster.on_all(&["wait-sync", "r0"]);
    let acknowledged = all.0.acknowledged("node1");
    let (source, target) = cluster.hand_over("node1", "node2");
    source.ok("release");
    target.ok("handover");
    all.serves_all("node2", acknowledged);
    let (source, target) = cluster.hand_over("node2", "node1");
    source.ok("release");
    target.ok("handover");
    tell_all(&["arm"]);
    all.until_all_current("node1");
    until_seen();

    // From now on by hand. Only the first one that forgets finds the record.
    all.part();
    for node in ["node1", "node2"] {
        all.end_agent(node);
    }
    all.takes_nothing("the agent was stopped", "agent-decides");
    for node in ["node1", "node2"] {
        let (status, said) = all.agent(node, &["forget", "r0"]);
        assert_eq!(status, Some(0), "{said}");
    }
    all.takes_nothing("forgotten", "data-may-be-stale");

    // Those writes are really missing there.
    let acknowledged = all.0.acknowledged("node1");
    cluster.node("node1").kill().unwrap();
    let accept = "Ann: the disk of node1 is lost";
    let takeover = [
        "takeover",
        "r0",
        "--attest",
        accept,
        "--declare-data-current",
        accept,
    ];
    cluster
        .failover("node2", &takeover)
        .ok("with the loss accepted");
    assert!(!cluster.has_kept("node2", acknowledged));
}

/// The record is deleted while the owner does not look, cannot be reached when DRBD asks, and is replaced by an old one.
#[test]
#[ignore = "takes minutes"]
fn deep_bad_days_of_etcd() {
    let Some(all) = Automatic::boot("agent-etcd", &placement("lease = \"60s\"")) else {
        return;
    };
    let cluster = &all.0;
    let (both, members) = (["node1", "node2"], MEMBERS.map(|(name, _)| name));
    let wire = cluster.lab.wire("repl");
    both.iter().for_each(|node| all.start_agent(node));
    all.until_all_current("node1");
    all.await_agent_text("node2", "text", "could take over");

    all.kill_agent("node1", "STOP");
    all.try_sh("node1", ": >/run/agent.log");
    all.does(
        "node2",
        &["disarm", "ignore", "--reason", "Ann: by mistake"],
    );
    all.does("node2", &["arm"]);
    all.kill_agent("node1", "CONT");
    all.until_logged("node1", "decides from now on");
    all.until_all_current("node1");

    // DRBD asks only once. The agent lets the writes go on when etcd is back.
    all.signal_etcd(&members, "STOP");
    wire.cut("node1", "node2");
    wire.cut("node2", "node1");
    all.await_agent("DRBD has no answer", "node1", |_| {
        all.try_sh("node1", "/bin/busybox dmesg")
            .contains("fence-peer helper broken")
    });
    all.signal_etcd(&members, "CONT");
    all.until_logged(
        "node1",
        "writes go on: the lost node is recorded as outdated",
    );
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 3);
    wire.heal_all();
    all.until_all_current("node1");
    assert_eq!(all.starts("node1"), 1, "started again");

    // By the backup both nodes have all data. After it node2 misses writes, and only node1 knows.
    let without_etcd = |script: &str| {
        all.signal_etcd(&members, "KILL");
        for node in members {
            let ends = "while pidof etcd; do sleep 0.1; done";
            cluster.sh(node, &format!("{ends}; cd /var/lib/etcd; {script}"));
        }
        members.iter().for_each(|node| all.start_etcd(node));
    };
    without_etcd("/bin/cp -r data backup");
    all.kill_agent("node2", "KILL");
    all.part();
    let acknowledged = all.0.acknowledged("node1");
    all.kill_agent("node1", "KILL");
    without_etcd("rm -r data; mv backup data");
    for node in both {
        all.start_agent(node);
        all.await_agent_text(node, "engine", "restored from a backup");
        all.end_agent(node);
    }
    // People do not go by that record either.
    for node in both {
        let (status, said) = all.agent(node, &["forget", "r0"]);
        assert_eq!(status, Some(0), "{said}");
    }
    all.takes_nothing("restored", "data-may-be-stale");
    wire.heal_all();
    both.iter().for_each(|node| all.start_agent(node));
    all.until_all_current("node1");
    all.serves_all("node1", acknowledged);

    // People take etcd for lost, and move the service. Its record, which names node1, does not count when it is back.
    for node in both {
        all.end_agent(node);
        let (status, said) = all.agent(node, &["forget", "r0", "--etcd-is-gone"]);
        assert_eq!(status, Some(0), "{said}");
    }
    let (source, target) = cluster.hand_over("node1", "node2");
    source.ok("release");
    target.ok("handover");
    both.iter().for_each(|node| all.start_agent(node));
    all.await_agent("a new record", "node1", |shown| shown["owner"] == "node2");
    all.serves_all("node2", acknowledged);
    assert_eq!(all.starts("node2"), 2, "started again");
}

/// A resource that is set up wrongly, an end of the agent during slow work, a lost etcd, and a start that fails.
#[test]
#[ignore = "takes minutes"]
fn deep_bad_days_of_a_node() {
    let more = "lease = \"20s\"\nengine_lost = \"stop\"\nprobe_every = \"1s\"\nfailed_probes = 2";
    let good = placement(more).replace("stop_deadline", "start_deadline = \"40s\"\nstop_deadline");
    let begin = good.find("[[resource]]").unwrap();
    let unknown = good[begin..good.find("[resource.deadlines]").unwrap()]
        .replace("r0", "r1")
        .replace("store1", "store2");
    let Some(all) = Automatic::boot("agent-node", &on_device(&(good + &unknown))) else {
        return;
    };
    let cluster = &all.0;
    all.begin();
    let (_, said) = all.agent("node1", &["status", "r1"]);
    assert!(
        said.contains("is left alone") && said.contains("drbd.conf"),
        "{said}"
    );

    // A restart that takes two leases. The watchdog does not reset the node for that.
    all.await_agent_text("node1", "watchdog", "Software Watchdog");
    all.kill_agent("node2", "TERM");
    all.try_sh("node1", &format!("touch {ROOT}/broken; rm {ROOT}/ready"));
    all.until_logged("node1", "container app is restarted");
    all.end_agent("node1");
    all.try_sh(
        "node1",
        &format!("rm {ROOT}/broken {DOG}; touch {ROOT}/ready"),
    );
    all.start_agent("node1");
    all.until_serves("node1");
    cluster.assert_serves("node1");

    // It is told to stop without etcd, although the nodes are connected.
    let acknowledged = all.0.acknowledged("node1");
    all.signal_etcd(&["node2", "node3"], "STOP");
    cluster.await_status("node1", "let go", |facts| {
        facts["drbd"]["role"] == "Secondary"
    });
    assert_eq!(cluster.serving(), [""; 0]);

    // Something else is mounted in the place of the store.
    cluster.sh("node1", "mount -t tmpfs none /srv/store1");
    all.signal_etcd(&["node2", "node3"], "CONT");
    all.await_agent_text("node1", "text", "`failover resume r0` tries again at once");
    assert_eq!(all.agent_status("node1")["served_by"], Value::Null);
    cluster.sh("node1", "umount /srv/store1");
    all.does("node1", &["resume", "r0"]);
    all.until_serves("node1");
    all.serves_all("node1", acknowledged);
}

// Fault 61: `failover-agent` decides: each node that serves is lost, again and again | they are killed | after `takeovers`
//   in an hour a node holds the service, also after a restart of its agent, until `failover resume`
#[test]
#[ignore = "takes minutes"]
fn deep_takeovers_without_an_end_are_held() {
    let placement = placement("lease = \"16s\"\ntakeovers = 1");
    let Some(all) = Automatic::boot("agent-flaps", &placement) else {
        return;
    };
    let cluster = &all.0;
    all.start_agent("node1");
    all.start_agent("node2");
    for (lost, other) in [("node1", "node2"), ("node2", "node1")] {
        all.until_all_current(lost);
        cluster.node(lost).kill().unwrap();
        all.until_serves(other);
        all.comes_back(lost);
    }
    all.until_all_current("node1");
    let acknowledged = cluster.acknowledged("node1");
    cluster.node("node1").kill().unwrap();
    all.await_agent_text("node2", "held", "used up its takeovers");
    all.kill_agent("node2", "KILL");
    // As after a reboot.
    all.try_sh("node2", "rm /run/ha-failover/agent/r0");
    all.start_agent("node2");
    all.await_agent_text("node2", "text", "`failover resume r0` tries again");
    all.await_agent("the record is as it was", "node2", |shown| {
        shown["decides"] == true && shown["owner"] == "node1" && shown["served_by"].is_null()
    });
    all.does("node2", &["resume", "r0"]);
    all.until_serves("node2");
    all.serves_all("node2", acknowledged);
}

/// The agent is stopped for good, and the start on the other node fails.
#[test]
#[ignore = "takes minutes"]
fn deep_an_agent_that_stops_takes_back_what_does_not_start() {
    let Some(all) = Automatic::boot("agent-stops", &placement("lease = \"16s\"")) else {
        return;
    };
    all.start_agent("node1");
    all.start_agent("node2");
    all.until_all_current("node1");
    // The other node has the record before the stop has ended here.
    all.dies_at("node1", "slow:after:demote");
    all.until_serves("node1");
    all.await_agent_text("node2", "text", "could take over");
    let acknowledged = all.0.acknowledged("node1");
    all.0.sh("node2", "mount -t tmpfs none /srv/store1");
    all.stop_agent("node1");
    all.until_logged("node2", "held: ");
    all.serves_all("node1", acknowledged);
}

/// An authority, and a certificate for node3 with its key. etcd's gateway uses it as a client's, and takes no name from it.
fn certificates() -> [String; 3] {
    use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, IsCa, Issuer, KeyPair};
    let [own, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut authority = CertificateParams::new([]).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = authority.self_signed(&own).unwrap().pem();
    let mut member = CertificateParams::new([MEMBERS[2].1.to_owned()]).unwrap();
    member.distinguished_name = DistinguishedName::new();
    let signed = member.signed_by(&key, &Issuer::new(authority, own));
    [ca, signed.unwrap().pem(), key.serialize_pem()]
}

// Fault 62: the same: etcd is not there at the start, has another certificate or password, forgets its tokens, or is full
//   | one member with TLS and users | `failover status` says which; the service goes on, and is not started again
#[test]
#[ignore = "takes minutes"]
fn deep_an_etcd_that_lets_nobody_in() {
    const ETCD: &str = "https://10.0.254.3:2379";
    const PLAIN: &str = "http://10.0.254.3:2381";
    let more = "single_witness = true\nca = '/run/ca'\ncertificate = '/run/certificate'\nkey = '/run/key'\n\
                user = 'root'\npassword_file = '/run/password'";
    let mut placement = placement(more);
    let [from, to] = ["endpoints", "single_witness"].map(|key| placement.find(key).unwrap());
    placement.replace_range(from..to, &format!("endpoints = ['{ETCD}']\n"));
    let Some(all) = Automatic::boot("agent-tls", &placement) else {
        return;
    };
    let cluster = &all.0;
    let (both, members) = (["node1", "node2"], MEMBERS.map(|(name, _)| name));
    all.signal_etcd(&members, "KILL");
    let write = |node: &str, file: &str, text: &str| {
        let path = format!("/run/{file}");
        cluster.node(node).write_file(path, text, 0o600).unwrap();
    };
    let files = certificates();
    for node in members {
        for (file, text) in ["ca", "certificate", "key"].into_iter().zip(&files) {
            write(node, file, text);
        }
        write(node, "password", "secret\n");
    }
    let told = |words: &str| {
        all.await_agent_text("node1", "engine", words);
        let status = cluster.sh("node1", &format!("{} status; true", testkit::FAILOVER));
        assert!(
            status.contains(words) && !status.contains(": ;"),
            "{status}"
        );
        all.serves_all("node1", cluster.acknowledged("node1"));
    };
    let restart = || {
        all.kill_agent("node1", "KILL");
        all.start_agent("node1");
    };

    both.iter().for_each(|node| all.start_agent(node));
    told(ETCD);

    let etcd = format!(
        "/usr/bin/etcd --data-dir=/var/lib/etcd/alone --listen-client-urls={ETCD},{PLAIN} --advertise-client-urls={ETCD} \
         --listen-peer-urls=http://10.0.254.3:2382 --cert-file=/run/certificate --key-file=/run/key \
         --trusted-ca-file=/run/ca --client-cert-auth --bcrypt-cost=4 --quota-backend-bytes=2000000"
    );
    let post = |path: &str, body: &str| {
        format!("/bin/busybox wget -qO- --post-data {body} {PLAIN}/v3/{path}")
    };
    all.background("node3", &etcd, "/run/etcd.log");
    for (path, body) in [
        ("auth/user/add", r#"'{"name":"root","password":"secret"}'"#),
        ("auth/role/add", r#"'{"name":"root"}'"#),
        ("auth/user/grant", r#"'{"user":"root","role":"root"}'"#),
        ("auth/enable", "{}"),
    ] {
        let script = format!("until {}; do sleep 1; done", post(path, body));
        cluster.sh("node3", &script);
    }
    all.until_all_current("node1");

    let [foreign, ..] = certificates();
    for (file, wrong, right, words) in [
        ("ca", &*foreign, &*files[0], "certificate"),
        ("password", "guess", "secret", "authentication failed"),
    ] {
        write("node1", file, wrong);
        restart();
        told(words);
        write("node1", file, right);
    }
    restart();
    all.until_all_current("node1");

    // A move needs etcd on both nodes, whose tokens it no longer knows.
    all.signal_etcd(&["node3"], "KILL");
    told(ETCD);
    all.background("node3", &etcd, "/run/etcd.log");
    for node in both {
        all.await_agent("etcd is back", node, |shown| {
            shown["engine"].is_null() && shown["owner"] == "node1"
        });
    }
    assert_eq!(all.starts("node1"), 1, "started again");
    for (from, to) in [("node1", "node2"), ("node2", "node1")] {
        all.does(from, &["switch", "r0"]);
        all.until_all_current(to);
    }

    let log_in = post(
        "auth/authenticate",
        r#"'{"name":"root","password":"secret"}'"#,
    );
    let said: Value = serde_json::from_str(&cluster.sh("node3", &log_in)).unwrap();
    let large = format!(r#"'{{"key":"AAAA","value":"{}"}}'"#, "A".repeat(60_000));
    let put = post("kv/put", &large);
    let token = said["token"].as_str().unwrap();
    let fill = format!("while {put} --header 'Authorization: {token}' >/dev/null; do :; done");
    cluster.sh("node3", &fill);
    // A new agent needs a new lease.
    restart();
    told("alarm disarm");
    assert_eq!(all.starts("node1"), 3, "started again");
}

/// DRBD's handler is killed while it asks; a start fails, and so does the stop after it.
#[test]
#[ignore = "takes minutes"]
fn deep_a_killed_handler_and_a_failed_stop() {
    let placement = placement("lease = \"60s\"").replace("demote =", "unmount = \"5s\"\ndemote =");
    let Some(all) = Automatic::boot("agent-handler", &placement) else {
        return;
    };
    let cluster = &all.0;
    all.start_agent("node1");
    all.until_all_current("node1");
    all.kill_agent("node1", "STOP");
    cluster.lab.wire("repl").cut("node2", "node1");
    cluster.sh(
        "node1",
        "until kill -9 $(/bin/busybox pidof drbd-helper); do sleep 0.2; done",
    );
    let held = cluster.status("node1");
    assert_eq!(
        held["facts"]["drbd"]["suspended_for_fencing"], true,
        "{held:#}"
    );
    all.kill_agent("node1", "CONT");
    all.until_logged("node1", "writes go on");
    assert_eq!(
        all.agent_status("node1")["current"],
        serde_json::json!(["node1"])
    );
    all.serves_all("node1", all.0.acknowledged("node1"));
    cluster.lab.wire("repl").heal_all();
    all.until_all_current("node1");

    // Between the promotion and the start, somebody mounts the store elsewhere.
    let acknowledged = all.0.acknowledged("node1");
    all.dies_at("node2", "after:primary");
    all.background(
        "node1",
        &format!("{} switch r0", testkit::FAILOVER),
        "/run/switch.log",
    );
    all.await_agent_exit("node2");
    cluster.sh("node2", "mount -t btrfs /dev/drbd0 /mnt");
    all.start_agent("node2");
    all.until_logged("node2", "it could not be started");
    assert!(all.agent_status("node2")["held"].is_string());
    // Nor does it say that it serves between two attempts to stop.
    all.await_agent("three attempts", "node1", |shown| {
        let serving = shown["serving"].as_array().unwrap();
        assert!(!serving.contains(&"node2".into()), "{shown:#}");
        let log = all.try_sh("node2", "/bin/busybox cat /run/agent.log");
        // Each is told twice.
        log.matches("stop r0: refused").count() >= 6
    });
    assert_eq!(
        cluster.status("node1")["facts"]["drbd"]["role"],
        "Secondary"
    );
    cluster.sh("node2", "umount /mnt");
    all.until_serves("node2");
    all.serves_all("node2", acknowledged);
}

/// The owner has gone on alone when its disk fails. It takes the resource down, and serves again when the disk is back.
#[test]
#[ignore = "takes minutes"]
fn deep_the_only_current_disk_fails() {
    let disk = Disk::new("192M").faults();
    let Some(all) = Automatic::boot_with("agent-disk", &placement("lease = \"60s\""), disk) else {
        return;
    };
    all.start_agent("node1");
    all.start_agent("node2");
    all.until_all_current("node1");
    all.part();
    let acknowledged = all.0.acknowledged("node1");
    let disk = all.node("node1").disk(0);
    disk.inject(DiskFault::Fail).unwrap();
    all.until_logged("node1", "take the resource down [done");
    all.lab.wire("repl").heal_all();
    all.await_agent_text("node2", "text", "newer data");
    disk.heal().unwrap();
    all.until_all_current("node1");
    all.serves_all("node1", acknowledged);
}

// Fault 63
#[test]
#[ignore = "takes minutes"]
fn deep_the_end_of_a_resync_is_not_heard() {
    let Some(all) = Automatic::boot("agent-unheard", &placement("lease = \"20s\"")) else {
        return;
    };
    all.start_agent("node1");
    all.start_agent("node2");
    all.until_all_current("node1");
    // It leaves in order, so DRBD asks no handler about it.
    all.end_agent("node2");
    all.does("node2", &["down", "r0"]);
    all.await_more_numbers("node1", all.numbers("node1"));
    all.pause_resync_completion("node2");
    all.does("node2", &["up", "r0"]);
    all.start_agent("node2");
    let wire = all.lab.wire("repl");
    // Its agent reports the end again meanwhile, which DRBD holds back as well.
    all.cut_before_resync_completion("node2", Duration::from_secs(25), || {
        wire.cut("node1", "node2");
        wire.cut("node2", "node1");
    });
    all.await_status("node1", "alone", |facts| {
        testkit::peer(facts)["link"] != "Connected"
    });
    all.await_more_numbers("node1", all.numbers("node1"));
    let acknowledged = all.acknowledged("node1");
    all.node("node1").kill().unwrap();
    wire.heal_all();
    all.await_agent("the lease has ended", "node2", |shown| {
        assert_ne!(shown["owner"], "node2", "{shown:#}");
        shown["served_by"].is_null() && shown["why"] == Refused::NotCurrent.as_str()
    });
    all.comes_back("node1");
    all.until_all_current("node1");
    all.serves_all("node1", acknowledged);
}

/// Three copies: the nodes take over in the order of the placement, and never one that has missed writes.
#[test]
#[ignore = "takes minutes, and DRBD 9"]
fn deep_three_copies() {
    let (mut hosts, mut nodes) = (String::new(), String::new());
    for (id, (name, address)) in MEMBERS.iter().enumerate() {
        hosts += &format!("on {name} {{ node-id {id}; address {address}:7788; }}\n");
        nodes += &format!("[[resource.node]]\nname = '{name}'\naddress = '{address}'\n");
    }
    let conf = format!(
        "resource r0 {{ device minor 0; disk /dev/ubda; meta-disk internal; options {{ auto-promote no; }}\n\
         net {{ protocol C; fencing resource-and-stonith; ping-int 3; ping-timeout 15; connect-int 3; }}\n\
         disk {{ c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }}\n\
         {hosts}connection-mesh {{ hosts node1 node2 node3; }} }}\n"
    );
    let mut placement = placement("lease = \"20s\"").replace("version = 1", "version = 2");
    let [from, to] = ["owner = ", "[resource.automatic]"].map(|part| placement.find(part).unwrap());
    placement.replace_range(from..to, &nodes);
    let disks = [Disk::new("128M")];
    let nodes = MEMBERS.map(|(name, _)| (name, &disks[..]));
    let Some(cluster) = Cluster::builder("agent-three", &conf, &placement)
        .nodes(&nodes)
        .packages(&["etcd-server"])
        .boot()
    else {
        return;
    };
    let prepared = cluster.failover("node1", &["prepare", "r0"]);
    if prepared.status == Some(3) {
        assert!(format!("{prepared:?}").contains("DRBD 8.4"), "{prepared:?}");
        return eprintln!("DRBD 8.4 refuses three nodes: that is all there is to see");
    }
    let all = Automatic::serving(cluster);
    let current = |owner: &str, nodes: &[&str]| {
        all.await_agent(
            &format!("{owner} serves, {nodes:?} are current"),
            owner,
            |shown| shown["served_by"] == owner && shown["current"] == serde_json::json!(nodes),
        );
    };
    MEMBERS.iter().for_each(|(node, _)| all.start_agent(node));
    current("node1", &["node1", "node2", "node3"]);
    let acknowledged = all.0.acknowledged("node1");
    all.0.node("node1").kill().unwrap();
    current("node2", &["node2", "node3"]);
    all.serves_all("node2", acknowledged);

    // The preferred node has old data when the second one is lost.
    let acknowledged = all.0.acknowledged("node2");
    all.0.node("node2").kill().unwrap();
    all.comes_back("node1");
    current("node3", &["node1", "node3"]);
    all.serves_all("node3", acknowledged);
    all.comes_back("node2");
    current("node3", &["node1", "node2", "node3"]);

    // One standby is lost: the other one stays current, and can have the service.
    all.0.node("node2").kill().unwrap();
    current("node3", &["node1", "node3"]);
    let acknowledged = all.0.acknowledged("node3");
    all.does("node3", &["switch", "r0"]);
    all.serves_all("node1", acknowledged);
}

/// With `failback = "when-calm"` a service goes back to the preferred node, node1, when that could have had it for a while.
// Fault 9: the same: the preferred node returns, with `failback = "when-calm"` | `maintenance` on and off | the service
//   goes back by itself after a while
#[test]
#[ignore = "waits until all has been calm"]
fn deep_a_service_goes_back_when_all_is_calm() {
    let calm = placement("failback = \"when-calm\"\ncalm = \"25s\"");
    let Some(all) = Automatic::boot("agent-calm", &calm) else {
        return;
    };
    all.start_agent("node1");
    all.start_agent("node2");
    all.until_all_current("node1");

    // As long as that node is not to serve, it stays away.
    all.does(
        "node1",
        &["maintenance", "node1", "on", "--reason", "Ann: new memory"],
    );
    all.until_all_current("node2");
    std::thread::sleep(Duration::from_secs(40));
    all.serves_all("node2", all.0.acknowledged("node2"));
    let acknowledged = all.0.acknowledged("node2");
    all.does("node1", &["maintenance", "node1", "off"]);
    all.until_all_current("node1");
    all.serves_all("node1", acknowledged);
    assert_eq!(all.starts("node1"), 3);
    let log = all.try_sh("node2", "/bin/busybox cat /run/agent.log");
    assert!(log.contains("is to move back to node1"), "{log}");
}

impl Automatic {
    /// The points that the agents have passed since they were last asked, by node.
    fn passed(&self) -> [Vec<String>; 2] {
        ["node1", "node2"].map(|node| {
            if !self.0.node(node).is_running() {
                return Vec::new();
            }
            let log = self.try_sh(node, "/bin/busybox cat /run/agent.log; : >/run/agent.log");
            let points = log.lines().filter_map(|line| line.strip_prefix("point: "));
            let mut all: Vec<String> = Vec::new();
            for point in points {
                if !all.iter().any(|known| known == point) {
                    all.push(point.to_owned());
                }
            }
            all
        })
    }

    /// Those that only `does` leads past, on nodes that have both served before.
    fn passed_while(&self, does: impl FnOnce()) -> [Vec<String>; 2] {
        for (from, to) in [("node1", "node2"), ("node2", "node1")] {
            self.until_all_current(from);
            self.does(from, &["switch", "r0", "--to", to]);
        }
        for node in ["node1", "node2"] {
            self.dies_at(node, "never");
        }
        self.until_all_current("node1");
        std::thread::sleep(Duration::from_secs(10));
        let always = self.passed();
        does();
        let mut passed = self.passed();
        for (passed, always) in passed.iter_mut().zip(always) {
            passed.retain(|point| !always.contains(point));
        }
        eprintln!("{passed:#?}");
        passed
    }

    /// Whether the agent that was started last dies; else it serves, and has passed all that it passes.
    fn dies_before_it_serves(&self, node: &str) -> bool {
        let begun = Instant::now();
        let mut served = None;
        loop {
            if self
                .try_sh(node, "/bin/busybox pidof failover-agent")
                .is_empty()
            {
                return true;
            }
            let shown = self.agent_status(node);
            if served.is_none() && shown["text"] == "serves here" {
                served = Some(Instant::now());
            }
            // It renews its lease meanwhile.
            if served.is_some_and(|at| at.elapsed() > Duration::from_secs(5)) {
                return false;
            }
            assert!(begun.elapsed() < 2 * DEADLINE, "{node}: {shown:#}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// A service goes on, or is started once, whatever was cut short.
    fn is_served_after(&self, point: &str, nodes: &[&'static str]) -> &'static str {
        let begun = Instant::now();
        loop {
            let serves = |node: &&&str| {
                let shown = self.agent_status(node);
                shown["served_by"] == **node && shown["text"] == "serves here"
            };
            if let Some(node) = nodes.iter().find(serves) {
                let took = begun.elapsed().as_secs_f32();
                eprintln!("{point}: {node} serves after {took:.1} s");
                return node;
            }
            assert!(begun.elapsed() < 2 * DEADLINE, "{point}: nobody serves");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// What becomes of the service when the agent of one of the nodes is killed at each point: the table in docs/internals/faults.md.
struct Table {
    scene: &'static str,
    /// Its rows in the docs, and what was played now.
    known: Vec<[String; 3]>,
}

impl Table {
    const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/faults.md");
    const MARKS: [&str; 2] = [
        "<!-- agent points: begin -->\n",
        "<!-- agent points: end -->",
    ];
    const HEAD: &str =
        "| what happens | agent that is killed | killed at | then |\n|---|---|---|---|\n";

    fn new(scene: &'static str) -> Self {
        Table {
            scene,
            known: Vec::new(),
        }
    }

    /// All rows of the docs, a point each: what happens, whose agent, the point, and then.
    fn read() -> (String, Vec<[String; 4]>, String) {
        let text = std::fs::read_to_string(Self::PATH).unwrap();
        let (head, rest) = text.split_once(Self::MARKS[0]).unwrap();
        let (table, tail) = rest.split_once(Self::MARKS[1]).unwrap();
        let mut rows = Vec::new();
        for line in table.lines().skip(2) {
            let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
            let [scene, agent, points, then] = cells[..] else {
                panic!("{line}");
            };
            rows.extend(
                points
                    .split(", ")
                    .map(|at| [scene, agent, at.trim_matches('`'), then].map(str::to_owned)),
            );
        }
        (head.to_owned(), rows, tail.to_owned())
    }

    fn write(new: [String; 4]) {
        let (head, mut rows, tail) = Self::read();
        rows.retain(|row| row[..3] != new[..3]);
        rows.push(new);
        let mut lines: Vec<[String; 4]> = Vec::new();
        for row in rows {
            let at = format!("`{}`", row[2]);
            let same = |line: &&mut [String; 4]| [0, 1, 3].iter().all(|&n| line[n] == row[n]);
            match lines.iter_mut().find(same) {
                Some(line) => line[2] = format!("{}, {at}", line[2]),
                None => lines.push([row[0].clone(), row[1].clone(), at, row[3].clone()]),
            }
        }
        lines.sort_by(|one, two| (&one[0], &one[1]).cmp(&(&two[0], &two[1])));
        let lines = lines
            .iter()
            .map(|line| format!("| {} |\n", line.join(" | ")));
        let lines: String = lines.collect();
        let [begin, end] = Self::MARKS;
        let text = format!("{head}{begin}{}{lines}{end}{tail}", Self::HEAD);
        std::fs::write(Self::PATH, text).unwrap();
    }

    /// The agent of such a node was killed there. `FAULTS_TABLE=write` writes what came of it, else it has to be as written.
    fn came(&mut self, agent: &str, at: &str, then: &str) {
        let row = [self.scene, agent, at, then].map(str::to_owned);
        eprintln!("{row:?}");
        if std::env::var("FAULTS_TABLE").is_ok_and(|v| v == "write") {
            Self::write(row);
        } else {
            self.known.push([agent, at, then].map(str::to_owned));
        }
    }

    fn is_as_written(&self) {
        let (_, rows, _) = Self::read();
        let scene = self.scene;
        let written = |[agent, at, then]: &[String; 3]| {
            let row = [scene, agent, at, then];
            rows.iter().any(|r| r.iter().eq(row.iter()))
        };
        let others: Vec<_> = self.known.iter().filter(|row| !written(row)).collect();
        assert!(
            others.is_empty(),
            "docs/internals/faults.md says something else than what came of {others:#?}: FAULTS_TABLE=write with this test writes it"
        );
    }
}

/// Whether a point is to be played: all are, or with `POINTS=2/3` the second of three parts, or those that `POINTS` names.
fn is_chosen(place: usize, point: &str) -> bool {
    let Ok(wanted) = std::env::var("POINTS") else {
        return true;
    };
    match wanted.split_once('/') {
        None => wanted.split(',').any(|name| name == point),
        Some((part, of)) => {
            let (part, of): (usize, usize) = (part.parse().unwrap(), of.parse().unwrap());
            assert!((1..=of).contains(&part), "POINTS={wanted}");
            place % of == part - 1
        }
    }
}

// Fault 7
#[test]
#[ignore = "one move for each point"]
fn deep_an_agent_is_killed_at_every_point_of_a_move() {
    let Some(all) = Automatic::boot("agent-killed", &placement("")) else {
        return;
    };
    all.start_agent("node1");
    all.start_agent("node2");
    let [gives, takes] = all.passed_while(|| {
        all.does("node1", &["switch", "r0"]);
        all.until_all_current("node2");
    });
    assert!(gives.len() > 5 && takes.len() > 10);
    let mut table = Table::new("a planned move");
    let (mut from, mut to) = ("node2", "node1");
    let points = gives.iter().map(|point| (true, point));
    let points = points.chain(takes.iter().map(|point| (false, point)));
    let points = points.enumerate();
    for (_, (gives, point)) in points.filter(|(place, (_, point))| is_chosen(*place, point)) {
        let dies = if gives { from } else { to };
        all.dies_at(dies, point);
        all.until_all_current(from);
        let (acknowledged, starts) = (all.0.acknowledged(from), all.starts(from));
        let switch = format!("{} switch r0 --to {to}", testkit::FAILOVER);
        all.background(from, &switch, "/run/switch.log");
        all.revive(dies);
        let serves = all.is_served_after(point, &[to, from]);
        all.until_all_current(serves);
        all.serves_all(serves, acknowledged);
        all.started_once(serves, starts - usize::from(serves == from));
        // It may still follow a move that was cut short before anybody knew of it.
        all.try_sh(from, "kill -9 $(/bin/busybox pidof failover)");
        let side = if gives {
            "the source's"
        } else {
            "the target's"
        };
        let then = if serves == to {
            "the next agent ends the move"
        } else {
            "the service stays where it was"
        };
        table.came(side, point, then);
        if serves != from {
            (from, to) = (to, from);
        }
    }
    table.is_as_written();
}

// Fault 7
#[test]
#[ignore = "one lost node for each point"]
fn deep_an_agent_is_killed_at_every_point_of_a_takeover() {
    let Some(all) = Automatic::boot("agent-takes", &placement("lease = \"16s\"\ntakeovers = 0"))
    else {
        return;
    };
    let cluster = &all.0;
    all.start_agent("node1");
    all.start_agent("node2");
    let [_, takes] = all.passed_while(|| {
        cluster.node("node1").kill().unwrap();
        all.until_serves("node2");
        // What it does for the lost node belongs to it.
        cluster.await_more_numbers("node2", cluster.numbers("node2"));
    });
    assert!(takes.len() > 10, "{takes:?}");
    all.comes_back("node1");
    let mut table = Table::new("a node is lost");
    let (mut lost, mut takes_over) = ("node2", "node1");
    let points = takes.iter().enumerate();
    let points = points.filter(|(place, point)| is_chosen(*place, point));
    let mut left: VecDeque<_> = points.map(|(_, point)| point).collect();
    while let Some(first) = left.pop_front() {
        all.until_all_current(lost);
        all.dies_at(takes_over, first);
        all.until_all_current(lost);
        let (acknowledged, starts) = (all.0.acknowledged(lost), all.starts(lost));
        cluster.node(lost).kill().unwrap();
        all.await_agent_exit(takes_over);
        let mut played = vec![first];
        // The agents after it are killed as well, each at a later point. What one does not pass any more comes first next time.
        while let Some(point) = left.pop_front() {
            let dies = format!("{AGENT} --die-at {point}");
            all.background(takes_over, &dies, "/run/agent.log");
            if !all.dies_before_it_serves(takes_over) {
                left.push_front(point);
                break;
            }
            played.push(point);
        }
        if left.is_empty() {
            all.start_agent(takes_over);
        }
        let serves = all.is_served_after(&format!("{played:?}"), &[takes_over]);
        all.serves_all(serves, acknowledged);
        all.started_once(serves, starts);
        for point in played {
            table.came(
                "the other node's",
                point,
                "the next agent ends the takeover",
            );
        }
        let log = all.try_sh(
            takes_over,
            "/bin/busybox grep ' s without service' /run/agent.log",
        );
        eprintln!("{log}");
        all.comes_back(lost);
        (lost, takes_over) = (takes_over, lost);
    }
    table.is_as_written();
}
