//! `failover-agent` where DRBD 9's quorum decides: two nodes with a copy, and a third one that only votes. What DRBD and the
//! agents do at each loss is in docs/automatic-failover/quorum.md. This needs DRBD 9; 8.4 has no quorum, and refuses three nodes.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::ops::Deref;
use std::time::{Duration, Instant};

use drbd_nl::{Base, Drbd, Minor, OnNoData, Operation, Outcome, ResourceName, ResourceOptions};
use serde_json::Value;
use testkit::{AGENT, Cluster, DEADLINE, WATCHDOG};
use uml_lab::{Command, Disk, Policy};

/// node1 and node2 have a copy.
const NAMES: [&str; 3] = ["node1", "node2", "node3"];

const ROOT: &str = "/srv/store1/containers/app/rootfs";

/// A container that becomes ready, but on the nodes that it is broken on, and takes long to stop if it is asked to.
const RC_OF_MOVES: &str = "\
/bin/busybox echo $FAILOVER_NODE $FAILOVER_EPOCH >> /epochs
/bin/busybox grep -q $FAILOVER_NODE /broken || /bin/busybox touch /ready
";
const INITTAB: &str = "\
::sysinit:/bin/busybox sh /rc
::respawn:/bin/busybox sleep 1000
::shutdown:/bin/busybox sh -c '[ ! -e /slow ] || /bin/busybox sleep 25'
";

/// Two nodes with data and a diskless tiebreaker.
struct Quorum(Cluster);

impl Deref for Quorum {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

fn conf() -> String {
    let hosts = NAMES.iter().zip(0..).map(|(node, id)| {
        let disk = if id < 2 { "/dev/ubda" } else { "none" };
        format!(
            "on {node} {{ node-id {id}; address 10.0.254.{}:7788; volume 0 {{ device minor 0; disk {disk}; meta-disk internal; }} }}\n",
            id + 1
        )
    });
    format!(
        "global {{ usage-count no; }}\nresource r0 {{\n\
         options {{ auto-promote no; quorum majority; on-no-quorum io-error; on-no-data-accessible io-error; \
         on-suspended-primary-outdated force-secondary; }}\n\
         net {{ protocol C; cram-hmac-alg sha1; shared-secret \"lab\"; rr-conflict retry-connect; \
         timeout 15; connect-int 2; ping-int 2; ping-timeout 15; }}\n\
         disk {{ c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }}\n\
         {}connection-mesh {{ hosts {}; }}\n}}\n",
        hosts.collect::<String>(),
        NAMES.join(" ")
    )
}

fn placement() -> String {
    let (before, after) = testkit::PLACEMENT.split_once("owner = ").unwrap();
    let (_, deadlines) = after.split_once("[resource.deadlines]").unwrap();
    let nodes = NAMES.iter().zip(1..).map(|(node, host)| {
        let kind = if host < 3 { "data" } else { "diskless" };
        format!(
            "[[resource.node]]\nname = \"{node}\"\naddress = \"10.0.254.{host}\"\nkind = \"{kind}\"\n"
        )
    });
    format!(
        "{}{}[resource.automatic]\nengine = \"quorum\"\n[resource.deadlines]{deadlines}",
        before.replace("version = 1", "version = 2"),
        nodes.collect::<String>(),
    )
}

/// The same with a fence command, a watchdog, nodes that reach each other, and impatient probes.
fn placement_of_moves() -> String {
    let automatic = "engine = \"quorum\"\nlease = \"20s\"\nwatchdog = \"required\"\nprobe_every = \"1s\"\nfailed_probes = 4\nrestarts = 1\n\
                     [resource.fence]\nmethod = \"command\"\nstatus = [\"/run/lab/power\", \"status\", \"{node}\"]\n\
                     off = [\"/run/lab/power\", \"off\", \"{node}\"]\n";
    let mut placement = placement()
        .replace("engine = \"quorum\"\n", automatic)
        .replace(
            "stop_deadline = \"10s\"",
            "start_deadline = \"20s\"\nstop_deadline = \"60s\"",
        )
        .replacen(
            "[[resource]]",
            &format!("[local]\nwatchdog_device = \"{WATCHDOG}\"\n[[resource]]"),
            1,
        );
    for (name, _) in testkit::HOSTS {
        let named = format!("name = \"{name}\"\n");
        placement = placement.replace(&named, &format!("{named}ssh = \"{name}\"\n"));
    }
    placement
}

impl Quorum {
    /// node1 serves, and the agents run.
    fn boot(name: &str, takeovers: u32) -> Option<Self> {
        let limit = format!("takeovers = {takeovers}\n[resource.deadlines]");
        let placement = placement().replace("[resource.deadlines]", &limit);
        let all = Quorum(Self::nodes(name, &placement, &[])?);
        all.put("node1", "/run/rootfs/rc", &testkit::epoch_writer());
        all.put("node2", "/run/rootfs/rc", &testkit::epoch_writer());
        all.0.serve();
        NAMES.iter().for_each(|node| all.start_agent(node));
        Some(all)
    }

    /// The same with a watchdog, and with nodes that may run operations on each other.
    fn boot_for_moves(name: &str, placement: &str) -> Option<Self> {
        let cluster = Self::nodes(name, placement, &testkit::SSH)?;
        let all = Quorum(cluster);
        for (name, _) in testkit::HOSTS {
            let node = all.0.node(name);
            node.write_file("/run/rootfs/rc", RC_OF_MOVES, 0o644)
                .unwrap();
            node.write_file("/run/rootfs/etc/inittab", INITTAB, 0o644)
                .unwrap();
            all.start_ssh_on(name);
        }
        all.0.serve();
        for (name, _) in testkit::HOSTS {
            all.watched(name);
        }
        all.start_agent("node3");
        Some(all)
    }

    /// Starts the agent of a node that has a watchdog.
    fn watched(&self, name: &str) {
        self.load_watchdog(name);
        self.start_agent(name);
    }

    fn nodes(name: &str, placement: &str, packages: &[&str]) -> Option<Cluster> {
        let disk = [Disk::new("192M")];
        let nodes = [("node1", &disk[..]), ("node2", &disk), ("node3", &[])];
        let cluster = Cluster::builder(name, &conf(), placement)
            .nodes(&nodes)
            .packages(packages)
            .boot()?;
        testkit::require_drbd9(&cluster.node("node1"));
        Some(cluster)
    }

    /// Waits until the container runs on a node.
    fn until_served(&self) -> &'static str {
        testkit::poll(DEADLINE, || {
            self.serving()
                .first()
                .copied()
                .ok_or("no node is active".into())
        })
    }

    /// Waits until the others have agreed with `node` that `lost` is gone. For that each of them must have noticed it, which may
    /// be seconds after `node` has. DRBD's status does not show it.
    fn until_counted_out(&self, node: &str, lost: &str) {
        let noticed = format!("{lost}: conn( Connected -> ");
        let agreed =
            |(_, since): (&str, &str)| since.contains("Committing cluster-wide state change");
        let begun = Instant::now();
        loop {
            let log = self.try_sh(node, "/bin/busybox dmesg");
            if log.rsplit_once(&noticed).is_some_and(agreed) {
                return;
            }
            assert!(begun.elapsed() < DEADLINE, "{lost} still counts");
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// The agent says how far the cluster is disarmed; empty: not at all.
    fn until_disarmed(&self, node: &str, mode: &str) {
        self.await_agent(mode, node, |shown| {
            shown["disarmed"]["mode"].as_str().unwrap_or_default() == mode
        });
    }

    /// Ends the agent as systemd does when the machine goes off.
    fn shut_down(&self, name: &str) {
        let says = "#!/bin/sh\necho stopping\n";
        let node = self.0.node(name);
        node.write_file("/usr/bin/systemctl", says, 0o755).unwrap();
        self.kill_agent(name, "TERM");
    }

    fn kill(&self, nodes: &[&str]) {
        for node in nodes {
            self.0.node(node).kill().unwrap();
        }
    }

    fn returns(&self, nodes: &[&str]) {
        for node in nodes {
            self.0.reboot(node);
            if *node == "node3" {
                self.0.failover(node, &["boot", "r0"]).ok("boot");
            }
            self.start_agent(node);
        }
    }

    /// One that other nodes reach, and that has a watchdog.
    fn returns_to_moves(&self, node: &str) {
        self.0.reboot(node);
        self.start_ssh_on(node);
        self.watched(node);
    }

    /// Role, disk and quorum of a node, and which others it is connected to.
    fn state(&self, node: &str) -> String {
        if !self.0.node(node).is_running() {
            return "off".into();
        }
        let status = self.0.status(node);
        let drbd = &status["facts"]["drbd"];
        if drbd.is_null() {
            return "down".into();
        }
        let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
        let quorum = match drbd["quorum"]["held"].as_bool() {
            Some(true) => "quorum",
            _ => "no quorum",
        };
        let disk = text(&drbd["volumes"]["0"]["disk"]);
        let connected = |other: &&str| drbd["peers"][*other]["link"] == "Connected";
        let with: Vec<_> = NAMES.into_iter().filter(connected).collect();
        let with = if with.is_empty() {
            "alone".to_owned()
        } else {
            format!("with {}", with.join(" and "))
        };
        format!("{} {disk}, {quorum}, {with}", text(&drbd["role"]))
    }

    /// Waits until both nodes with a copy are as wanted, and the container runs where it should.
    fn row(&self, event: &str, wanted: [&str; 2], serves: &[&str]) {
        let begun = Instant::now();
        loop {
            let seen = [self.state("node1"), self.state("node2")];
            let serving = self.0.serving();
            if seen == wanted && serving == serves {
                let took = begun.elapsed().as_secs();
                eprintln!(
                    "| {event} | {} | {} | {serving:?} | {took} s",
                    seen[0], seen[1]
                );
                return;
            }
            assert!(
                begun.elapsed() < DEADLINE,
                "{event}: {seen:?}, served by {serving:?}; wanted {wanted:?}, {serves:?}"
            );
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// All is well again, and `node` serves.
    fn well(&self, node: &str) {
        let state = |name: &str, other: &str| {
            let role = if name == node { "Primary" } else { "Secondary" };
            format!("{role} UpToDate, quorum, with {other} and node3")
        };
        let wanted = [state("node1", "node2"), state("node2", "node1")];
        self.row("all is well", [&wanted[0], &wanted[1]], &[node]);
    }

    /// The same, and the other node would take over.
    fn ready(&self, node: &str) {
        self.well(node);
        let other = if node == "node1" { "node2" } else { "node1" };
        self.await_agent_state(other, "standby");
    }
}

/// Inside a node: the disk fails.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_detaches_the_disk_as_failed() {
    run(&Operation::DetachFailingIo { minor: Minor(0) });
}

/// Inside a node: writes without quorum wait from now on, instead of failing.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_sets_on_no_quorum_to_suspend_io() {
    let waits = OnNoData::SuspendIo;
    run(&Operation::ChangeResourceOptions {
        resource: ResourceName::new("r0").unwrap(),
        base: Base::Current,
        options: ResourceOptions::new()
            .on_no_quorum(waits)
            .on_no_data_accessible(waits),
    });
}

fn run(operation: &Operation) {
    let done = Drbd::open().unwrap().run(operation, DEADLINE).unwrap();
    assert_ne!(done, Outcome::Unknown);
}

// Fault 12
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_each_node_or_link_loss_leaves_the_expected_roles_and_quorum() {
    let Some(all) = Quorum::boot("quorum", 0) else {
        return;
    };
    let cluster = &all.0;
    let wire = cluster.lab.wire("repl");
    let (owner, standby) = ("Primary UpToDate, quorum", "Secondary UpToDate, quorum");
    let with = |state: &str, others: &str| format!("{state}, {others}");
    let (owner_voted, owner_alone) = (with(owner, "with node3"), with(owner, "alone"));
    let cut_off = "Secondary UpToDate, no quorum, alone";
    all.well("node1");

    all.kill(&["node2"]);
    all.row("the standby is lost", [&owner_voted, "off"], &["node1"]);
    all.until_counted_out("node1", "node2");
    all.cut("node1", "node2");
    all.cut("node1", "node3");
    let event = "then the owner's link to the vote breaks";
    all.row(event, [&owner_alone, "off"], &["node1"]);
    all.returns(&["node2"]);
    let returned = "Secondary UpToDate, no quorum, with node3";
    let event = "the standby returns, and meets the vote only";
    all.row(event, [&owner_alone, returned], &["node1"]);
    wire.heal_all();
    all.ready("node1");

    let acknowledged = cluster.acknowledged("node1");
    all.kill(&["node1"]);
    all.row("the owner is lost", ["off", &owner_voted], &["node2"]);
    cluster.assert_kept("node2", acknowledged);
    all.returns(&["node1"]);
    all.ready("node2");

    let acknowledged = cluster.acknowledged("node2");
    all.cut("node2", "node1");
    all.cut("node2", "node3");
    let event = "the owner is cut off from both";
    all.row(event, [&owner_voted, cut_off], &["node1"]);
    cluster.assert_kept("node1", acknowledged);
    wire.heal_all();
    all.well("node1");

    all.cut("node2", "node1");
    all.cut("node2", "node3");
    let event = "the standby is cut off from both";
    all.row(event, [&owner_voted, cut_off], &["node1"]);
    all.await_agent_text("node2", "text", "1 of 2 nodes visible, need 2 for quorum");
    wire.heal_all();
    all.well("node1");

    all.cut("node1", "node2");
    let outdated = "Secondary Outdated, quorum, with node3";
    let event = "only the link between the two breaks";
    all.row(event, [&owner_voted, outdated], &["node1"]);
    all.cut("node1", "node3");
    let event = "then the owner's link to the vote";
    all.row(event, [&owner_alone, outdated], &["node1"]);
    wire.heal_all();
    all.well("node1");

    all.kill(&["node3"]);
    let both = [with(owner, "with node2"), with(standby, "with node1")];
    let both = [both[0].as_str(), &both[1]];
    all.row("the vote is lost", both, &["node1"]);
    all.cut("node1", "node2");
    let event = "then the link between the two breaks";
    all.row(event, [cut_off, cut_off], &[]);
    wire.heal_all();
    all.row("and comes back", both, &["node1"]);
    all.returns(&["node3"]);
    all.ready("node1");

    // It is still Primary when it meets the others again, and DRBD gives those connections up on both ends.
    for (hangs, other) in [("node1", "node2"), ("node2", "node1")] {
        all.try_sh(hangs, "kill -STOP $(/bin/busybox pidof failover-agent)");
        cluster.node(hangs).hang().unwrap();
        all.await_agent_state(other, "active");
        cluster.node(hangs).resume().unwrap();
        std::thread::sleep(Duration::from_secs(10));
        all.try_sh(hangs, "kill -CONT $(/bin/busybox pidof failover-agent)");
        all.ready(other);
    }

    for node in ["node1", "node2"] {
        cluster
            .node(node)
            .run_test("inner_helper_process_sets_on_no_quorum_to_suspend_io")
            .unwrap();
    }
    all.cut("node1", "node2");
    all.cut("node1", "node3");
    let event = "the owner is cut off from both, and its writes wait";
    all.row(event, [cut_off, &owner_voted], &["node2"]);
    wire.heal_all();
    all.well("node2");

    // The standby has only just caught up.
    all.shut_down("node2");
    let event = "the owner is shut down";
    all.row(event, [&owner_voted, "down"], &["node1"]);
    all.kill(&["node2", "node3"]);
    all.row("then the vote is lost", [&owner_alone, "off"], &["node1"]);
    all.returns(&["node2", "node3"]);
    all.well("node1");

    cluster
        .node("node1")
        .run_test("inner_helper_process_detaches_the_disk_as_failed")
        .unwrap();
    let diskless = "Primary Diskless, quorum, with node2 and node3";
    let standby = with(standby, "with node1 and node3");
    all.row("the owner's disk fails", [diskless, &standby], &["node1"]);

    let acknowledged = cluster.acknowledged("node1");
    all.kill(&NAMES);
    all.returns(&["node1", "node2"]);
    // node2 has the newest data. node1 is preferred if it catches up in time.
    if all.until_served() == "node2" {
        all.await_agent_state("node2", "active");
        all.await_agent_state("node1", "standby");
        cluster.switch_over("node2", "node1");
    }
    all.row("all were off, and both copies return", both, &["node1"]);
    cluster.assert_kept("node1", acknowledged);

    let acknowledged = cluster.acknowledged("node1");
    all.kill(&["node1", "node2"]);
    all.returns(&["node1", "node3"]);
    let event = "all were off, and one copy and the vote return";
    all.row(event, [returned, "off"], &[]);
    all.await_agent_text("node1", "text", "`failover takeover r0` to confirm fencing");
    let says = ["takeover", "r0", "--attest", "Ann: node2 is off"];
    let refused = cluster.failover("node1", &says);
    assert_ne!(refused.status, Some(0), "{refused:#?}");
    let accepts = ["--declare-data-current", "Ann: node1 served last"];
    let taken = cluster.failover("node1", &[&says[..], &accepts].concat());
    eprintln!("{:?} {:?}", refused.codes(), taken.steps());
    taken.ok("takeover");
    let event = "a person says that the other copy is off";
    all.row(event, [&owner_voted, "off"], &["node1"]);
    cluster.assert_kept("node1", acknowledged);
    all.returns(&["node2"]);
    all.well("node1");
}

// The node with the lower id repeats the handshake, and a slow link makes each attempt long.
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_a_former_primary_steps_down_while_its_successor_repeats_the_handshake() {
    let Some(all) = Quorum::boot("quorum-handshake", 0) else {
        return;
    };
    all.ready("node1");
    all.switch_over("node1", "node2");
    all.ready("node2");
    let acknowledged = all.acknowledged("node2");

    all.try_sh("node2", "kill -STOP $(/bin/busybox pidof failover-agent)");
    all.cut("node2", "node1");
    all.cut("node2", "node3");
    all.await_agent_state("node1", "active");
    all.sh("node2", "/bin/busybox dmesg -c");
    let wire = all.lab.wire("repl");
    wire.heal_all();
    let slow = Policy::new().delay(Duration::from_millis(200));
    wire.set("node1", "node2", slow);
    wire.set("node2", "node1", slow);
    testkit::poll(DEADLINE, || {
        let log = all.sh("node2", "/bin/busybox dmesg");
        let attempts = log.matches("drbd_sync_handshake").count();
        (attempts >= 3).then_some(()).ok_or(log)
    });
    all.try_sh("node2", "kill -CONT $(/bin/busybox pidof failover-agent)");

    all.well("node1");
    all.assert_kept("node1", acknowledged);
}

// Fault 63
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_standby_with_an_unconfirmed_resync_does_not_take_over() {
    let Some(all) = Quorum::boot("quorum-unheard", 0) else {
        return;
    };
    let cluster = &all.0;
    all.well("node1");
    all.kill(&["node2"]);
    all.until_counted_out("node1", "node2");
    cluster.await_more_numbers("node1", cluster.numbers("node1"));
    cluster.reboot("node2");
    cluster.pause_resync_completion("node2");
    all.start_agent("node2");
    cluster.await_status("node2", "with the vote", |facts| {
        facts["drbd"]["peers"]["node3"]["link"] == "Connected"
    });
    let (mut heard, mut acknowledged) = (false, cluster.acknowledged("node1"));
    // Longer than the agent waits after a resync.
    cluster.cut_before_resync_completion("node2", Duration::from_secs(20), || {
        let peers = &cluster.status("node1")["facts"]["drbd"]["peers"];
        heard = peers["node2"]["volumes"]["0"]["disk"] == "UpToDate";
        acknowledged = cluster.acknowledged("node1");
        all.cut("node1", "node2");
        all.cut("node1", "node3");
    });
    // DRBD gives both of them a quorum, unless the source has noticed the end by itself, as 9.3.3 often does.
    let (source, serving) = match heard {
        true => ("Secondary UpToDate, no quorum, alone", &[][..]),
        false => ("Primary UpToDate, quorum, alone", &["node1"][..]),
    };
    let apart = [source, "Secondary UpToDate, quorum, with node3"];
    all.await_agent_text("node2", "why", "not-counted");
    all.row("the end of a resync is not confirmed", apart, serving);
    // The next agent has not seen what happened.
    all.kill_agent("node2", "KILL");
    all.start_agent("node2");
    all.await_agent_text("node2", "text", "node1 may still be active");
    if !heard {
        cluster.await_more_numbers("node1", cluster.numbers("node1"));
        acknowledged = cluster.acknowledged("node1");
    }
    all.kill(&["node1"]);
    cluster.lab.wire("repl").heal_all();
    all.row("then the owner is lost", ["off", apart[1]], &[]);
    all.returns(&["node1"]);
    let serves = all.until_served();
    cluster.assert_kept(serves, acknowledged);
    all.ready(serves);

    // The other node catches up while no agent looks, and the owner is lost for good. A person decides.
    let other = if serves == "node1" { "node2" } else { "node1" };
    all.end_agent(other);
    cluster.failover(other, &["down", "r0"]).ok("down");
    cluster.await_more_numbers(serves, cluster.numbers(serves));
    cluster.failover(other, &["up", "r0"]).ok("up");
    all.well(serves);
    let acknowledged = cluster.acknowledged(serves);
    all.kill(&[serves]);
    // Its disk is only Consistent until the tiebreaker has confirmed that no Primary is left.
    cluster.await_status(other, "alone", |facts| {
        facts["drbd"]["peers"][serves]["link"] != "Connected"
            && facts["drbd"]["volumes"]["0"]["disk"] == "UpToDate"
    });
    all.start_agent(other);
    all.await_agent_text(other, "why", "not-counted");
    let says = ["takeover", "r0", "--attest", "Ann: it is off"];
    let refused = cluster.failover(other, &says);
    assert_eq!(refused.codes(), ["freshness-not-proved"], "{refused:#?}");
    let accepts = ["--declare-data-current", "Ann: it has served nothing alone"];
    cluster
        .failover(other, &[&says[..], &accepts].concat())
        .ok("takeover");
    cluster.assert_kept(other, acknowledged);
}

/// What the agents do beside takeovers: planned moves, containers that fail, and people who want to be left alone.
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_agents_handle_switchovers_failing_containers_and_disarm_modes() {
    let Some(all) = Quorum::boot_for_moves("quorum-moves", &placement_of_moves()) else {
        return;
    };
    all.well("node1");

    a_slow_switchover_does_not_trip_the_watchdog(&all);
    an_unhealthy_container_moves_once(&all);
    a_stopping_agent_switches_over(&all);
    freeze_blocks_failover(&all);
    manual_mode_starts_nothing(&all);
    cold_start_with_one_replica(&all);
    the_watchdog_resets_an_isolated_node(&all);
}

/// A move by hand that takes longer than a node without quorum may. The watchdog does not reset the node for that.
fn a_slow_switchover_does_not_trip_the_watchdog(all: &Quorum) {
    let cluster = &all.0;
    all.try_sh("node1", &format!("/bin/busybox touch {ROOT}/slow"));
    cluster.failover("node2", &["switch", "r0"]).ok("switch");
    all.well("node2");
    all.try_sh("node2", &format!("/bin/busybox rm {ROOT}/slow"));
}

/// A container does not become ready again on one node: it is restarted there, and then moves.
fn an_unhealthy_container_moves_once(all: &Quorum) {
    let cluster = &all.0;
    let breaks = |node: &str, on: &str| {
        let script = format!("echo '{on}' >{ROOT}/broken; /bin/busybox rm -f {ROOT}/ready");
        all.try_sh(node, &script);
    };
    breaks("node2", "node2");
    all.well("node1");
    // Nor on the other one: there it is left as it is, until somebody has mended it.
    breaks("node1", "node1 node2");
    all.await_agent_state("node1", "active-degraded");
    assert_eq!(cluster.serving(), ["node1"]);
    all.try_sh(
        "node1",
        // This node is lost soon, with what is not on disk yet.
        &format!("echo >{ROOT}/broken; /bin/busybox touch {ROOT}/ready; /bin/busybox sync"),
    );
    let resume = Command::new(AGENT).args(["resume", "r0"]);
    cluster.node("node1").run_ok(resume).unwrap();
    all.await_agent_state("node1", "active");
    all.well("node1");
}

/// An agent that is stopped for good hands over first.
fn a_stopping_agent_switches_over(all: &Quorum) {
    let cluster = &all.0;
    for (name, other) in [("node1", "node2"), ("node2", "node1")] {
        all.await_agent_state(name, "active");
        all.stop_agent(name);
        assert_eq!(cluster.serving(), [other]);
        all.start_agent(name);
        all.well(other);
    }
}

/// Nothing changes while the cluster is frozen, and a lost node hears of it when it is back.
fn freeze_blocks_failover(all: &Quorum) {
    let cluster = &all.0;
    all.ready("node1");
    all.failover_ok(
        "node2",
        &["disarm", "freeze", "--reason", "Ann: a new switch"],
    );
    all.until_disarmed("node1", "freeze");
    for command in [&["switch", "r0"][..], &["stop", "r0"]] {
        let refused = cluster.failover("node1", command);
        assert_eq!(refused.codes(), ["agent-decides"], "{refused:#?}");
    }
    all.kill(&["node1"]);
    all.await_agent_text("node2", "text", "cannot take over: disarmed (freeze)");
    let told = cluster.failover("node2", &["arm"]);
    assert_eq!(told.status, Some(1), "node1 is off: {told:#?}");
    let alone = "Primary UpToDate, quorum, with node3";
    all.row("armed again", ["off", alone], &["node2"]);
    // Its DRBD is back before its ssh.
    cluster.reboot("node1");
    all.watched("node1");
    all.well("node2");
    all.start_ssh_on("node1");
    all.until_disarmed("node1", "");
}

/// People decide.
fn manual_mode_starts_nothing(all: &Quorum) {
    let cluster = &all.0;
    all.failover_ok(
        "node1",
        &["disarm", "ignore", "--reason", "Ann: a new switch"],
    );
    // What an agent has begun, it ends first.
    all.await_agent_text("node2", "text", "disarmed (ignore)");
    cluster.failover("node2", &["stop", "r0"]).ok("stop");
    let secondary = |other: &str| format!("Secondary UpToDate, quorum, with {other} and node3");
    let both = [secondary("node2"), secondary("node1")];
    // Longer than an agent would wait.
    std::thread::sleep(Duration::from_secs(10));
    all.row("it is stopped by hand", [&both[0], &both[1]], &[]);
    cluster.failover("node2", &["arm"]).ok("arm");
    // The agents hear of it one after the other, so either node may come first.
    if all.until_served() == "node2" {
        all.await_agent_state("node2", "active");
        cluster.failover("node2", &["switch", "r0"]).ok("switch");
    }
    all.well("node1");
}

/// All were off, and one copy comes back with the vote. The fence command proves that the other copy is off.
fn cold_start_with_one_replica(all: &Quorum) {
    let alone = "Primary UpToDate, quorum, with node3";
    let cluster = &all.0;
    all.kill(&NAMES);
    all.returns_to_moves("node2");
    all.returns(&["node3"]);
    all.await_agent_text("node2", "text", "`failover takeover r0` to confirm fencing");
    let refused = cluster.failover("node2", &["takeover", "r0"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    let accepts = ["--declare-data-current", "Ann: both were stopped together"];
    let taken = cluster.failover("node2", &[&["takeover", "r0"], &accepts[..]].concat());
    let taken = taken.ok("takeover");
    eprintln!("{:?} {:?}", refused.codes(), taken.steps());
    assert!(!taken.warnings().contains(&"attested-only".to_owned()));
    all.row("the fence command proves it", ["off", alone], &["node2"]);
    all.returns_to_moves("node1");
    all.ready("node2");
}

/// An agent that hangs on a node without quorum: the watchdog ends what it would have ended.
fn the_watchdog_resets_an_isolated_node(all: &Quorum) {
    let alone = "Primary UpToDate, quorum, with node3";
    let cluster = &all.0;
    all.try_sh("node2", "kill -STOP $(/bin/busybox pidof failover-agent)");
    all.cut("node2", "node1");
    all.cut("node2", "node3");
    let begun = Instant::now();
    while cluster.node("node2").is_running() {
        assert!(begun.elapsed() < DEADLINE, "no watchdog has reset it");
        std::thread::sleep(Duration::from_millis(200));
    }
    all.row("the owner is cut off and hangs", [alone, "off"], &["node1"]);
}

/// A node is shut down, and its containers take longer to stop than the watchdog would wait. The service returns with the node.
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_deep_slow_shutdown_switches_over_and_the_service_fails_back() {
    let calm = "restarts = 1\nfailback = \"when-calm\"\ncalm = \"15s\"";
    let placement = placement_of_moves().replace("restarts = 1", calm);
    let Some(all) = Quorum::boot_for_moves("quorum-back", &placement) else {
        return;
    };
    all.well("node1");
    all.await_agent_state("node1", "active");
    all.try_sh("node1", &format!("/bin/busybox touch {ROOT}/slow"));
    all.shut_down("node1");
    let alone = "Primary UpToDate, quorum, with node3";
    all.row("the owner is shut down", ["down", alone], &["node2"]);
    all.await_agent_state("node2", "active");
    all.await_agent("the downtime", "node2", |status| {
        status["last_failover"]["downtime_ms"].is_u64()
    });
    all.try_sh("node2", &format!("/bin/busybox rm {ROOT}/slow"));
    all.kill(&["node1"]);
    all.returns_to_moves("node1");
    all.well("node1");
}

// Fault 7
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_deep_restarted_agent_completes_a_takeover_killed_at_any_point() {
    let Some(all) = Quorum::boot("quorum-killed", 0) else {
        return;
    };
    let cluster = &all.0;
    let mut nodes = ["node1", "node2"];
    // The second agent names the points that it passes. The first one has more: its node has never served.
    let mut points = vec!["never".to_owned(); 2];
    let mut played = 0;
    while let Some(point) = points.get(played).cloned() {
        let [lost, taker] = nodes;
        all.well(lost);
        all.end_agent(taker);
        all.start_agent_with(taker, &format!("--die-at {point}"));
        all.await_agent_state(taker, "standby");
        let (acknowledged, epochs) = (cluster.acknowledged(lost), cluster.epochs(lost));
        all.kill(&[lost]);
        if played > 1 {
            all.await_agent_exit(taker);
            all.start_agent(taker);
        }
        all.await_agent_state(taker, "active");
        cluster.assert_kept(taker, acknowledged);
        let starts = cluster.epochs(taker).lines().count() - epochs.lines().count();
        assert_eq!(starts, 1, "{point}");
        if played == 1 {
            let log = all.try_sh(taker, "/bin/busybox cat /run/agent.log");
            let passed = log.lines().filter_map(|line| line.strip_prefix("point: "));
            points.extend(passed.map(str::to_owned));
            assert!(points.len() > 15, "{log}");
            eprintln!("{points:?}");
        }
        all.returns(&[lost]);
        nodes.reverse();
        played += 1;
    }
}

// Fault 61
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_deep_failover_limit_blocks_takeovers_until_resume() {
    let Some(all) = Quorum::boot("quorum-flaps", 1) else {
        return;
    };
    for (lost, other) in [("node1", "node2"), ("node2", "node1")] {
        all.well(lost);
        all.await_agent_state(other, "standby");
        all.kill(&[lost]);
        all.await_agent_state(other, "active");
        all.returns(&[lost]);
    }
    all.well("node1");
    all.await_agent_state("node2", "standby");
    let acknowledged = all.0.acknowledged("node1");
    all.kill(&["node1"]);
    all.await_agent_text("node2", "text", "reached its failover limit");
    all.kill_agent("node2", "KILL");
    all.start_agent("node2");
    all.await_agent_text("node2", "text", "reached its failover limit");
    assert_eq!(all.0.serving(), [""; 0]);
    all.0.failover("node2", &["resume", "r0"]).ok("resume");
    all.0.assert_kept("node2", acknowledged);
}
