//! `failover-agent` on two nodes, with a member of etcd on each and one on a third: automatic failover.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ha_arbiter::Refused;
use serde_json::Value;
use testkit::{AGENT, Acknowledged, BOTH, Cluster, DEADLINE, PLACEMENT, WATCHDOG};
use uml_lab::Disk;

const NODES: [&str; 3] = ["node1", "node2", "node3"];
const MEMBERS: [(&str, &str); 3] = [
    ("node1", "10.0.254.1"),
    ("node2", "10.0.254.2"),
    ("node3", "10.0.254.3"),
];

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

/// Boots the nodes; node1 serves, etcd runs, and no agent yet.
fn boot(name: &str, placement: &str) -> Option<Cluster> {
    let conf = testkit::fenced().replace("ping-timeout 30;", "");
    let cluster = Cluster::builder(name, &conf, placement)
        .disks(&[Disk::new("192M")])
        .witness()
        .boot()?;
    Some(serve_with_etcd(cluster))
}

fn serve_with_etcd(cluster: Cluster) -> Cluster {
    cluster.put("node1", "/run/rootfs/rc", &testkit::epoch_writer());
    cluster.serve();
    cluster.start_etcd(&NODES);
    cluster
}

/// Boots a lost node, with what starts there.
fn reboot_with_services(cluster: &Cluster, node: &str) {
    cluster.reboot(node);
    cluster.start_etcd_member(node, &NODES);
    cluster.start_agent(node);
}

/// From now on an agent runs there that dies at this point, as by `kill -9`.
fn restart_agent_to_die_at(cluster: &Cluster, node: &str, point: &str) {
    cluster.end_agent(node);
    cluster.start_agent_with(node, &format!("--die-at {point}"));
    cluster.await_agent("the next one answers", node, |shown| {
        shown["owner"].is_string()
    });
}

/// Waits for the death of such an agent. As its unit does, starts the next one.
fn restart_after_crash(cluster: &Cluster, node: &str) {
    cluster.await_agent_exit(node);
    eprintln!("{node}: the agent is dead");
    cluster.start_agent(node);
}

/// Waits until the agent has said this.
fn await_log(cluster: &Cluster, node: &str, words: &str) {
    cluster.await_agent(words, node, |_| {
        cluster
            .try_sh(node, "/bin/busybox cat /run/agent.log")
            .contains(words)
    });
}

fn signal_etcd(cluster: &Cluster, nodes: &[&str], signal: &str) {
    for node in nodes {
        cluster.try_sh(node, &format!("kill -{signal} $(/bin/busybox pidof etcd)"));
    }
}

fn await_both_current(cluster: &Cluster, node: &str) {
    cluster.await_agent("both are current", node, |shown| {
        shown["current"]
            .as_array()
            .is_some_and(|all| all.len() == 2)
            && shown["served_by"] == node
    });
}

/// The service runs on `node` alone, with every number that was acknowledged, and goes on.
#[track_caller]
fn assert_active_without_loss(cluster: &Cluster, node: &str, acknowledged: Acknowledged) {
    cluster.assert_kept(node, acknowledged);
    cluster.assert_serves(node);
}

/// Inside a node: listens where systemd would, from the start of an agent to its end.
#[test]
#[ignore = "runs inside a node"]
fn inner_agent_sends_ready_watchdog_status_and_stopping_to_systemd() {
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

#[test]
fn agents_keep_the_service_through_crashes_power_loss_and_isolation() {
    let boot = || boot("agent", &on_device(&placement("lease = \"20s\"")));
    testkit::scenario::run(
        boot,
        ensure_protected,
        testkit::scenarios![
            the_agent_notifies_systemd,
            manual_commands_and_a_second_agent_are_refused,
            a_new_agent_adopts_the_running_service,
            etcd_hangs_for_longer_than_a_lease,
            the_watchdog_resets_a_node_whose_agent_hangs,
            both_agents_crash_during_a_switchover,
            the_standby_loses_power,
            the_active_node_is_isolated,
            forget_returns_to_manual_mode
        ],
    );
}

/// The active node and the standby. Scenarios accept either assignment, which saves a switchover after each.
fn roles(cluster: &Cluster) -> (&'static str, &'static str) {
    testkit::poll(DEADLINE, || match cluster.serving()[..] {
        ["node1"] => Ok(("node1", "node2")),
        ["node2"] => Ok(("node2", "node1")),
        [] => Err("no node is active".into()),
        _ => panic!("both nodes are active"),
    })
}

/// Both agents run, and the standby could take over.
fn ensure_protected(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    for node in [active, standby] {
        if cluster.try_sh(node, "pidof failover-agent").is_empty() {
            cluster.start_agent(node);
        }
    }
    await_both_current(cluster, active);
    cluster.await_agent("standby", standby, |status| {
        status["decides"] == true && status["served_by"] == active
    });
}

fn the_agent_notifies_systemd(cluster: &Cluster) {
    let (_, standby) = roles(cluster);
    cluster.end_agent(standby);
    cluster
        .node(standby)
        .run_test("inner_agent_sends_ready_watchdog_status_and_stopping_to_systemd")
        .unwrap();
}

fn manual_commands_and_a_second_agent_are_refused(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    let status = cluster.status(standby);
    assert_eq!(status["agent"]["owner"], active, "{status:#}");

    // By hand against it: refused, with the way on.
    let stop = cluster.failover(active, &["stop", "r0"]);
    assert_eq!(stop.codes(), ["agent-decides"], "{stop:#?}");

    // One agent for each node, and nobody deletes the record under it.
    for second in [&[][..], &["forget", "r0"]] {
        let (status, said) = cluster.agent(active, second);
        assert!(
            status == Some(1) && said.contains("stop it first"),
            "{said}"
        );
    }
}

/// The agent is killed, and a new one picks the service up as it runs.
// Fault 7
fn a_new_agent_adopts_the_running_service(cluster: &Cluster) {
    let (active, _) = roles(cluster);
    let epochs = cluster.epochs(active);
    cluster.kill_agent(active, "KILL");
    cluster.await_more_numbers(active, cluster.numbers(active));
    cluster.start_agent(active);
    await_both_current(cluster, active);
    assert_eq!(cluster.epochs(active), epochs, "started again");
}

/// etcd does not answer for longer than a lease: the two are connected, so the service goes on.
// Fault 6
fn etcd_hangs_for_longer_than_a_lease(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    let epochs = cluster.epochs(active);
    signal_etcd(cluster, &[standby, "node3"], "STOP");
    cluster.await_agent("etcd is missed", active, |shown| {
        shown["engine"].is_string()
    });
    std::thread::sleep(Duration::from_secs(30));
    cluster.await_more_numbers(active, cluster.numbers(active));
    assert_eq!(cluster.epochs(active), epochs, "started again");
    signal_etcd(cluster, &[standby, "node3"], "CONT");
    cluster.await_agent("etcd is back", active, |shown| {
        shown["engine"].is_null() && shown["served_by"] == active
    });
    await_both_current(cluster, active);
}

/// The agent of the owner hangs, and the service goes on. A watchdog resets that node before the other one serves.
// Fault 3
// Fault 10
fn the_watchdog_resets_a_node_whose_agent_hangs(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    cluster.load_watchdog(active);
    cluster.await_agent_text(active, "watchdog", "Software Watchdog");
    let acknowledged = cluster.acknowledged(active);
    cluster.kill_agent(active, "STOP");
    let begun = Instant::now();
    let (mut serves, mut was_reset) = (false, false);
    while !serves {
        serves = cluster.try_sh(standby, "ps").contains("sleep 1000");
        let runs = cluster.node(active).is_running();
        assert!(!(serves && runs), "both nodes serve");
        if !runs && !was_reset {
            eprintln!(
                "the active node was reset: {:.1} s",
                begun.elapsed().as_secs_f32()
            );
            was_reset = true;
        }
        assert!(
            begun.elapsed() < 2 * DEADLINE,
            "the standby does not take over"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.await_active(standby);
    assert_active_without_loss(cluster, standby, acknowledged);
    cluster.await_agent("the downtime", standby, |status| {
        status["last_failover"]["downtime_ms"].as_u64() > Some(0)
    });

    // It returns, and the service stays where it is.
    reboot_with_services(cluster, active);
    await_both_current(cluster, standby);
    assert_active_without_loss(cluster, standby, acknowledged);
}

/// A planned move, during which both agents are killed. The next ones end it.
// Fault 7
fn both_agents_crash_during_a_switchover(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    restart_agent_to_die_at(cluster, active, "after:demote");
    restart_agent_to_die_at(cluster, standby, "after:start-container");
    await_both_current(cluster, active);
    let (acknowledged, starts) = (cluster.acknowledged(active), start_count(cluster, active));
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.failover_ok(active, &["switch", "r0"]));
        restart_after_crash(cluster, active);
        restart_after_crash(cluster, standby);
    });
    assert_active_without_loss(cluster, standby, acknowledged);
    assert_started_once(cluster, standby, starts);
    await_both_current(cluster, standby);
}

/// The standby loses its power: it is recorded as outdated, and writes go on.
// Fault 4
fn the_standby_loses_power(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    cluster.node(standby).kill().unwrap();
    cluster.await_more_numbers(active, cluster.numbers(active) + 20);
    cluster.await_agent("the active node alone is current", active, |shown| {
        shown["current"] == serde_json::json!([active])
    });
    reboot_with_services(cluster, standby);
    await_both_current(cluster, active);
}

/// The owner is cut off from everybody. Its writes wait, and none of them is acknowledged.
// Fault 5
// Fault 7
fn the_active_node_is_isolated(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    let wire = cluster.lab.wire("repl");
    let before = cluster.acknowledged(active);
    cluster.isolate(active);
    cluster.await_status(active, "frozen", |facts| {
        let drbd = &facts["drbd"];
        // By then it may have been stopped.
        drbd["suspended"].is_string() || drbd["role"] != "Primary"
    });
    let acknowledged = cluster.last_acknowledged(active).unwrap_or(before);
    // The agent that takes over is killed while it starts the service, and the next one carries on.
    cluster.try_sh(standby, ": >/run/agent.log");
    let begun = Instant::now();
    let starts = "/bin/busybox grep ': starting$' /run/agent.log";
    while cluster.try_sh(standby, starts).is_empty() {
        assert!(
            begun.elapsed() < 2 * DEADLINE,
            "the standby does not take over"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.kill_agent(standby, "KILL");
    cluster.start_agent(standby);
    cluster.await_active(standby);
    let acknowledged = cluster.last_acknowledged(active).unwrap_or(acknowledged);
    assert_active_without_loss(cluster, standby, acknowledged);
    wire.heal_all();
    await_both_current(cluster, standby);
    assert_active_without_loss(cluster, standby, acknowledged);
}

/// From now on by hand: what the record does not know must not be done before it is gone.
fn forget_returns_to_manual_mode(cluster: &Cluster) {
    let (active, standby) = roles(cluster);
    let acknowledged = cluster.acknowledged(active);
    for node in BOTH {
        cluster.end_agent(node);
    }
    let log = cluster.try_sh(active, "/bin/busybox tail -n 1 /run/agent.log");
    assert!(
        log.contains("remains active without failover-agent"),
        "{log}"
    );
    let refused = cluster.failover(standby, &["handover", "r0"]);
    assert_eq!(refused.codes(), ["agent-decides"], "{refused:#?}");
    for node in BOTH {
        let (status, said) = cluster.agent(node, &["forget", "r0"]);
        assert_eq!(status, Some(0), "{said}");
    }
    cluster.switch_over(active, standby);
    assert_active_without_loss(cluster, standby, acknowledged);
}

const ROOT: &str = "/srv/store1/containers/app/rootfs";

fn on_device(placement: &str) -> String {
    let local = format!("[local]\nwatchdog_device = \"{WATCHDOG}\"\n[[resource]]");
    placement.replacen("[[resource]]", &local, 1)
}

/// Loads the watchdog on both nodes, and starts their agents.
fn start_agents_with_watchdog(cluster: &Cluster) {
    for node in ["node1", "node2"] {
        cluster.load_watchdog(node);
        cluster.start_agent(node);
    }
    await_both_current(cluster, "node1");
}

/// How often the container was started.
fn start_count(cluster: &Cluster, node: &str) -> usize {
    cluster.epochs(node).lines().count()
}

/// There was one start after these. Only a lease that has ended between two agents is a reason for more.
#[track_caller]
fn assert_started_once(cluster: &Cluster, node: &str, before: usize) {
    let log = cluster.try_sh(node, "/bin/busybox cat /run/agent.log");
    let ended = format!("stepping down: {}", Refused::EvidenceOver.meaning());
    let allowed = 1..=1 + log.matches(&ended).count();
    let starts = start_count(cluster, node) - before;
    assert!(allowed.contains(&starts), "{starts} starts");
}

/// The two nodes with a copy lose each other, and node1 goes on alone: node2 misses writes that were acknowledged.
fn outdate_node2(cluster: &Cluster) {
    let wire = cluster.lab.wire("repl");
    wire.cut("node1", "node2");
    wire.cut("node2", "node1");
    cluster.await_agent("node1 alone is current", "node1", |shown| {
        shown["current"] == serde_json::json!(["node1"])
    });
    let missed = cluster.numbers("node1") + 3;
    cluster.await_more_numbers("node1", missed);
}

/// A takeover by hand on node2, by a statement: refused for this reason, and nothing was done.
fn assert_takeover_refused(cluster: &Cluster, case: &str, code: &str) {
    let word = ["takeover", "r0", "--attest", "Ann: node1 is off"];
    let refused = cluster.failover("node2", &word);
    assert_eq!(refused.codes(), [code], "{case}: {refused:#?}");
    assert_eq!(cluster.serving(), ["node1"], "{case}");
}

/// A node that misses acknowledged writes is not made to serve by hand without a word, however the agents' record was got
/// out of the way.
// Fault 8
#[test]
#[ignore = "each way around the record"]
fn deep_manual_takeover_of_a_node_that_etcd_marked_outdated_needs_consent() {
    let Some(cluster) = &boot("agent-by-hand", &placement("")) else {
        return;
    };
    let wire = cluster.lab.wire("repl");
    let by_hand = "/var/lib/ha-failover/r0/by-hand";
    // etcd may be electing a leader: its members are on the wire that is cut and healed.
    let tell_all = |words: &[&str]| {
        cluster.await_agent("etcd takes it", "node1", |_| {
            cluster.failover("node1", words).status == Some(0)
        });
    };
    let people_decide = || tell_all(&["disarm", "ignore", "--reason", "Ann: by hand today"]);
    let until_people_decide = || {
        cluster.await_agent("people decide", "node2", |shown| {
            shown["text"]
                .as_str()
                .is_some_and(|text| text.contains("Ann: by hand today"))
                && shown["decides"] == false
        });
    };

    let until_seen = || {
        cluster.await_agent("it has seen the record", "node2", |shown| {
            shown["decides"] == true
        });
        assert!(cluster.node("node2").read_file(by_hand).is_err());
    };

    // The record is made, used and deleted before the agent of node2 has ever run.
    cluster.start_agent("node1");
    await_both_current(cluster, "node1");
    outdate_node2(cluster);
    assert_takeover_refused(cluster, "the record was never seen", "data-may-be-stale");
    // As if people had decided there once before.
    cluster
        .node("node2")
        .write_file(by_hand, "", 0o600)
        .unwrap();
    people_decide();
    cluster.start_agent("node2");
    until_people_decide();
    assert_takeover_refused(cluster, "disarmed before it was seen", "data-may-be-stale");
    wire.heal_all();
    cluster.on_all(&["wait-sync", "r0"]);
    tell_all(&["arm"]);
    await_both_current(cluster, "node1");
    until_seen();
    outdate_node2(cluster);

    // Its agent begins anew, and cannot ask etcd.
    wire.cut("node2", "node3");
    wire.cut("node3", "node2");
    cluster.kill_agent("node2", "KILL");
    assert_takeover_refused(cluster, "without an agent", "agent-decides");
    cluster.start_agent("node2");
    cluster.await_agent("it misses etcd", "node2", |shown| {
        shown["engine"].is_string()
    });
    assert_takeover_refused(cluster, "the record cannot be read", "agent-decides");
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
    assert_takeover_refused(cluster, "another placement", "agent-decides");
    write(&placement(""));
    cluster.await_agent("it reads the record", "node2", |shown| {
        shown["owner"] == "node1"
    });

    // People decide for a while.
    people_decide();
    until_people_decide();
    assert_takeover_refused(cluster, "disarmed", "data-may-be-stale");
    cluster.kill_agent("node2", "KILL");
    assert_takeover_refused(cluster, "disarmed, without an agent", "data-may-be-stale");
    cluster.start_agent("node2");
    until_people_decide();
    assert_takeover_refused(cluster, "disarmed, and started again", "data-may-be-stale");

    // In sync again, it has everything, and can be moved to. The agents can have it back.
    wire.heal_all();
    cluster.on_all(&["wait-sync", "r0"]);
    let acknowledged = cluster.acknowledged("node1");
    cluster.switch_over("node1", "node2");
    assert_active_without_loss(cluster, "node2", acknowledged);
    cluster.switch_over("node2", "node1");
    tell_all(&["arm"]);
    await_both_current(cluster, "node1");
    until_seen();

    // From now on by hand. Only the first one that forgets finds the record.
    outdate_node2(cluster);
    for node in ["node1", "node2"] {
        cluster.end_agent(node);
    }
    assert_takeover_refused(cluster, "the agent was stopped", "agent-decides");
    for node in ["node1", "node2"] {
        let (status, said) = cluster.agent(node, &["forget", "r0"]);
        assert_eq!(status, Some(0), "{said}");
    }
    assert_takeover_refused(cluster, "forgotten", "data-may-be-stale");

    // Those writes are really missing there.
    let acknowledged = cluster.acknowledged("node1");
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
fn deep_deleted_unreachable_or_restored_etcd_record_loses_no_write() {
    let Some(cluster) = &boot("agent-etcd", &placement("lease = \"60s\"")) else {
        return;
    };
    let (both, members) = (["node1", "node2"], MEMBERS.map(|(name, _)| name));
    let wire = cluster.lab.wire("repl");
    both.iter().for_each(|node| cluster.start_agent(node));
    await_both_current(cluster, "node1");
    cluster.await_agent_state("node2", "standby");

    cluster.kill_agent("node1", "STOP");
    cluster.try_sh("node1", ": >/run/agent.log");
    cluster.failover_ok(
        "node2",
        &["disarm", "ignore", "--reason", "Ann: by mistake"],
    );
    cluster.failover_ok("node2", &["arm"]);
    cluster.kill_agent("node1", "CONT");
    await_log(cluster, "node1", "automatic failover is enabled");
    await_both_current(cluster, "node1");

    // DRBD asks only once. The agent lets the writes go on when etcd is back.
    signal_etcd(cluster, &members, "STOP");
    wire.cut("node1", "node2");
    wire.cut("node2", "node1");
    cluster.await_agent("DRBD has no answer", "node1", |_| {
        cluster
            .try_sh("node1", "/bin/busybox dmesg")
            .contains("fence-peer helper broken")
    });
    signal_etcd(cluster, &members, "CONT");
    await_log(
        cluster,
        "node1",
        "I/O resumed: the disconnected peer is recorded as outdated",
    );
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 3);
    wire.heal_all();
    await_both_current(cluster, "node1");
    assert_eq!(start_count(cluster, "node1"), 1, "started again");

    // By the backup both nodes have all data. After it node2 misses writes, and only node1 knows.
    let without_etcd = |script: &str| {
        signal_etcd(cluster, &members, "KILL");
        for node in members {
            let ends = "while pidof etcd; do sleep 0.1; done";
            cluster.sh(node, &format!("{ends}; cd /var/lib/etcd; {script}"));
        }
        cluster.start_etcd(&NODES);
    };
    without_etcd("/bin/cp -r data backup");
    cluster.kill_agent("node2", "KILL");
    outdate_node2(cluster);
    let acknowledged = cluster.acknowledged("node1");
    cluster.kill_agent("node1", "KILL");
    without_etcd("rm -r data; mv backup data");
    for node in both {
        cluster.start_agent(node);
        cluster.await_agent_text(node, "engine", "restored from a backup");
        cluster.end_agent(node);
    }
    // People do not go by that record either.
    for node in both {
        let (status, said) = cluster.agent(node, &["forget", "r0"]);
        assert_eq!(status, Some(0), "{said}");
    }
    assert_takeover_refused(cluster, "restored", "data-may-be-stale");
    wire.heal_all();
    both.iter().for_each(|node| cluster.start_agent(node));
    await_both_current(cluster, "node1");
    assert_active_without_loss(cluster, "node1", acknowledged);

    // People take etcd for lost, and move the service. Its record, which names node1, does not count when it is back.
    for node in both {
        cluster.end_agent(node);
        let (status, said) = cluster.agent(node, &["forget", "r0", "--etcd-is-gone"]);
        assert_eq!(status, Some(0), "{said}");
    }
    cluster.switch_over("node1", "node2");
    both.iter().for_each(|node| cluster.start_agent(node));
    cluster.await_agent("a new record", "node1", |shown| shown["owner"] == "node2");
    assert_active_without_loss(cluster, "node2", acknowledged);
    assert_eq!(start_count(cluster, "node2"), 2, "started again");
}

/// A resource that is set up wrongly, an end of the agent during slow work, a lost etcd, and a start that fails.
#[test]
#[ignore = "takes minutes"]
fn deep_agent_recovers_from_its_own_restart_lost_etcd_and_a_failed_start() {
    let more = "lease = \"20s\"\nengine_lost = \"stop\"\nprobe_every = \"1s\"\nfailed_probes = 2";
    let good = placement(more).replace("stop_deadline", "start_deadline = \"40s\"\nstop_deadline");
    let begin = good.find("[[resource]]").unwrap();
    let unknown = good[begin..good.find("[resource.deadlines]").unwrap()]
        .replace("r0", "r1")
        .replace("store1", "store2");
    let Some(cluster) = &boot("agent-node", &on_device(&(good + &unknown))) else {
        return;
    };
    start_agents_with_watchdog(cluster);
    let (_, said) = cluster.agent("node1", &["status", "r1"]);
    assert!(
        said.contains("misconfigured") && said.contains("drbd.conf"),
        "{said}"
    );

    // A restart that takes two leases. The watchdog does not reset the node for that.
    cluster.await_agent_text("node1", "watchdog", "Software Watchdog");
    cluster.kill_agent("node2", "TERM");
    cluster.try_sh("node1", &format!("touch {ROOT}/broken; rm {ROOT}/ready"));
    await_log(cluster, "node1", "restarting container app");
    cluster.end_agent("node1");
    cluster.try_sh(
        "node1",
        &format!("rm {ROOT}/broken {WATCHDOG}; touch {ROOT}/ready"),
    );
    cluster.start_agent("node1");
    cluster.await_active("node1");
    cluster.assert_serves("node1");

    // It is told to stop without etcd, although the nodes are connected.
    let acknowledged = cluster.acknowledged("node1");
    signal_etcd(cluster, &["node2", "node3"], "STOP");
    cluster.await_status("node1", "let go", |facts| {
        facts["drbd"]["role"] == "Secondary"
    });
    assert_eq!(cluster.serving(), [""; 0]);

    // Something else is mounted in the place of the store.
    cluster.sh("node1", "mount -t tmpfs none /srv/store1");
    signal_etcd(cluster, &["node2", "node3"], "CONT");
    cluster.await_agent_text("node1", "text", "`failover resume r0` to retry");
    assert_eq!(cluster.agent_status("node1")["served_by"], Value::Null);
    cluster.sh("node1", "umount /srv/store1");
    cluster.failover_ok("node1", &["resume", "r0"]);
    cluster.await_active("node1");
    assert_active_without_loss(cluster, "node1", acknowledged);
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

// Fault 62
#[test]
#[ignore = "takes minutes"]
fn deep_etcd_that_denies_access_or_is_full_is_reported_by_the_agent() {
    const ETCD: &str = "https://10.0.254.3:2379";
    const PLAIN: &str = "http://10.0.254.3:2381";
    let more = "single_witness = true\nca = '/run/ca'\ncertificate = '/run/certificate'\nkey = '/run/key'\n\
                user = 'root'\npassword_file = '/run/password'";
    let mut placement = placement(more);
    let [from, to] = ["endpoints", "single_witness"].map(|key| placement.find(key).unwrap());
    placement.replace_range(from..to, &format!("endpoints = ['{ETCD}']\n"));
    let Some(cluster) = &boot("agent-tls", &placement) else {
        return;
    };
    let (both, members) = (["node1", "node2"], MEMBERS.map(|(name, _)| name));
    signal_etcd(cluster, &members, "KILL");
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
        cluster.await_agent_text("node1", "engine", words);
        let status = cluster.sh("node1", &format!("{} status; true", testkit::FAILOVER));
        assert!(
            status.contains(words) && !status.contains(": ;"),
            "{status}"
        );
        assert_active_without_loss(cluster, "node1", cluster.acknowledged("node1"));
    };
    let restart = || {
        cluster.kill_agent("node1", "KILL");
        cluster.start_agent("node1");
    };

    both.iter().for_each(|node| cluster.start_agent(node));
    told(ETCD);

    let etcd = format!(
        "/usr/bin/etcd --data-dir=/var/lib/etcd/alone --listen-client-urls={ETCD},{PLAIN} --advertise-client-urls={ETCD} \
         --listen-peer-urls=http://10.0.254.3:2382 --cert-file=/run/certificate --key-file=/run/key \
         --trusted-ca-file=/run/ca --client-cert-auth --bcrypt-cost=4 --quota-backend-bytes=2000000"
    );
    let post = |path: &str, body: &str| {
        format!("/bin/busybox wget -qO- --post-data {body} {PLAIN}/v3/{path}")
    };
    cluster.background("node3", &etcd, "/run/etcd.log");
    for (path, body) in [
        ("auth/user/add", r#"'{"name":"root","password":"secret"}'"#),
        ("auth/role/add", r#"'{"name":"root"}'"#),
        ("auth/user/grant", r#"'{"user":"root","role":"root"}'"#),
        ("auth/enable", "{}"),
    ] {
        let script = format!("until {}; do sleep 1; done", post(path, body));
        cluster.sh("node3", &script);
    }
    await_both_current(cluster, "node1");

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
    await_both_current(cluster, "node1");

    // A move needs etcd on both nodes, whose tokens it no longer knows.
    signal_etcd(cluster, &["node3"], "KILL");
    told(ETCD);
    cluster.background("node3", &etcd, "/run/etcd.log");
    for node in both {
        cluster.await_agent("etcd is back", node, |shown| {
            shown["engine"].is_null() && shown["owner"] == "node1"
        });
    }
    assert_eq!(start_count(cluster, "node1"), 1, "started again");
    for (from, to) in [("node1", "node2"), ("node2", "node1")] {
        cluster.failover_ok(from, &["switch", "r0"]);
        await_both_current(cluster, to);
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
    // Reads still succeed, and do not clear the error.
    for _ in 0..10 {
        testkit::assert_names(&cluster.agent_status("node1")["engine"], &["alarm disarm"]);
        std::thread::sleep(Duration::from_secs(1));
    }
    assert_eq!(start_count(cluster, "node1"), 3, "started again");
}

/// DRBD's handler is killed while it asks; a start fails, and so does the stop after it.
#[test]
#[ignore = "takes minutes"]
fn deep_agent_recovers_from_a_killed_fence_handler_and_a_failed_stop() {
    let placement = placement("lease = \"60s\"").replace("demote =", "unmount = \"5s\"\ndemote =");
    let Some(cluster) = &boot("agent-handler", &placement) else {
        return;
    };
    cluster.start_agent("node1");
    await_both_current(cluster, "node1");
    cluster.kill_agent("node1", "STOP");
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
    cluster.kill_agent("node1", "CONT");
    await_log(cluster, "node1", "I/O resumed");
    assert_eq!(
        cluster.agent_status("node1")["current"],
        serde_json::json!(["node1"])
    );
    assert_active_without_loss(cluster, "node1", cluster.acknowledged("node1"));
    cluster.lab.wire("repl").heal_all();
    await_both_current(cluster, "node1");

    // Between the promotion and the start, somebody mounts the store elsewhere.
    let acknowledged = cluster.acknowledged("node1");
    restart_agent_to_die_at(cluster, "node2", "after:primary");
    cluster.background(
        "node1",
        &format!("{} switch r0", testkit::FAILOVER),
        "/run/switch.log",
    );
    cluster.await_agent_exit("node2");
    cluster.sh("node2", "mount -t btrfs /dev/drbd0 /mnt");
    cluster.start_agent("node2");
    await_log(cluster, "node2", "the start failed");
    assert!(cluster.agent_status("node2")["held"].is_string());
    // Nor does it say that it serves between two attempts to stop.
    cluster.await_agent("three attempts", "node1", |shown| {
        let serving = shown["serving"].as_array().unwrap();
        assert!(!serving.contains(&"node2".into()), "{shown:#}");
        let log = cluster.try_sh("node2", "/bin/busybox cat /run/agent.log");
        // Each is told twice.
        log.matches("stop r0: refused").count() >= 6
    });
    assert_eq!(
        cluster.status("node1")["facts"]["drbd"]["role"],
        "Secondary"
    );
    cluster.sh("node2", "umount /mnt");
    // node2 hands the store back, unless its next attempt is already due.
    let active = await_active_after(cluster, "the stop", &BOTH);
    assert_active_without_loss(cluster, active, acknowledged);
}

// Fault 63
#[test]
#[ignore = "takes minutes"]
fn deep_standby_with_an_unconfirmed_resync_does_not_take_over() {
    let Some(cluster) = &boot("agent-unheard", &placement("lease = \"20s\"")) else {
        return;
    };
    cluster.start_agent("node1");
    cluster.start_agent("node2");
    await_both_current(cluster, "node1");
    // It leaves in order, so DRBD asks no handler about it.
    cluster.end_agent("node2");
    cluster.failover_ok("node2", &["down", "r0"]);
    cluster.await_more_numbers("node1", cluster.numbers("node1"));
    cluster.pause_resync_completion("node2");
    cluster.failover_ok("node2", &["up", "r0"]);
    cluster.start_agent("node2");
    let wire = cluster.lab.wire("repl");
    // Its agent reports the end again meanwhile, which DRBD holds back as well.
    cluster.cut_before_resync_completion("node2", Duration::from_secs(25), || {
        wire.cut("node1", "node2");
        wire.cut("node2", "node1");
    });
    cluster.await_disconnected("node1");
    cluster.await_more_numbers("node1", cluster.numbers("node1"));
    let acknowledged = cluster.acknowledged("node1");
    cluster.node("node1").kill().unwrap();
    wire.heal_all();
    cluster.await_agent("the lease has ended", "node2", |shown| {
        assert_ne!(shown["owner"], "node2", "{shown:#}");
        shown["served_by"].is_null() && shown["why"] == Refused::NotCurrent.as_str()
    });
    reboot_with_services(cluster, "node1");
    await_both_current(cluster, "node1");
    assert_active_without_loss(cluster, "node1", acknowledged);
}

/// Three copies: the nodes take over in the order of the placement, and never one that has missed writes.
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_deep_three_copies_fail_over_in_order_and_never_to_a_stale_node() {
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
    testkit::require_drbd9(&cluster.node("node1"));
    let cluster = &serve_with_etcd(cluster);
    let current = |owner: &str, nodes: &[&str]| {
        cluster.await_agent(
            &format!("{owner} serves, {nodes:?} are current"),
            owner,
            |shown| shown["served_by"] == owner && shown["current"] == serde_json::json!(nodes),
        );
    };
    MEMBERS
        .iter()
        .for_each(|(node, _)| cluster.start_agent(node));
    current("node1", &["node1", "node2", "node3"]);
    let acknowledged = cluster.acknowledged("node1");
    cluster.node("node1").kill().unwrap();
    current("node2", &["node2", "node3"]);
    assert_active_without_loss(cluster, "node2", acknowledged);

    // The preferred node has old data when the second one is lost.
    let acknowledged = cluster.acknowledged("node2");
    cluster.node("node2").kill().unwrap();
    reboot_with_services(cluster, "node1");
    current("node3", &["node1", "node3"]);
    assert_active_without_loss(cluster, "node3", acknowledged);
    reboot_with_services(cluster, "node2");
    current("node3", &["node1", "node2", "node3"]);

    // One standby is lost: the other one stays current, and can have the service.
    cluster.node("node2").kill().unwrap();
    current("node3", &["node1", "node3"]);
    let acknowledged = cluster.acknowledged("node3");
    cluster.failover_ok("node3", &["switch", "r0"]);
    assert_active_without_loss(cluster, "node1", acknowledged);
}

/// The points that the agents have passed since they were last asked, by node.
fn passed_points(cluster: &Cluster) -> [Vec<String>; 2] {
    ["node1", "node2"].map(|node| {
        if !cluster.node(node).is_running() {
            return Vec::new();
        }
        let log = cluster.try_sh(node, "/bin/busybox cat /run/agent.log; : >/run/agent.log");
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
fn passed_while(cluster: &Cluster, does: impl FnOnce()) -> [Vec<String>; 2] {
    for (from, to) in [("node1", "node2"), ("node2", "node1")] {
        await_both_current(cluster, from);
        cluster.failover_ok(from, &["switch", "r0", "--to", to]);
    }
    for node in ["node1", "node2"] {
        restart_agent_to_die_at(cluster, node, "never");
    }
    await_both_current(cluster, "node1");
    std::thread::sleep(Duration::from_secs(10));
    let always = passed_points(cluster);
    does();
    let mut passed = passed_points(cluster);
    for (passed, always) in passed.iter_mut().zip(always) {
        passed.retain(|point| !always.contains(point));
    }
    eprintln!("{passed:#?}");
    passed
}

/// Whether the agent that was started last dies; else it serves, and has passed all that it passes.
fn dies_before_it_serves(cluster: &Cluster, node: &str) -> bool {
    let begun = Instant::now();
    let mut served = None;
    loop {
        if cluster
            .try_sh(node, "/bin/busybox pidof failover-agent")
            .is_empty()
        {
            return true;
        }
        let shown = cluster.agent_status(node);
        if served.is_none() && shown["state"] == "active" {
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
fn await_active_after(cluster: &Cluster, point: &str, nodes: &[&'static str]) -> &'static str {
    let begun = Instant::now();
    loop {
        let serves = |node: &&&str| {
            let shown = cluster.agent_status(node);
            shown["served_by"] == **node && shown["state"] == "active"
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

/// What becomes of an operation when an agent is killed at each point.
struct CrashOutcomes {
    operation: &'static str,
    /// The outcome by operation, killed agent and point.
    observed: BTreeMap<String, &'static str>,
}

impl CrashOutcomes {
    fn new(operation: &'static str) -> Self {
        CrashOutcomes {
            operation,
            observed: BTreeMap::new(),
        }
    }

    fn record(&mut self, agent: &str, point: &str, outcome: &'static str) {
        let key = format!("{} {agent} {point}", self.operation);
        eprintln!("{key} {outcome}");
        self.observed.insert(key, outcome);
    }

    /// Compares with the golden file, whose other lines belong to points that this run did not select.
    fn check(&self) {
        const FILE: &str = "failover/tools/tests/golden/agent-crash-points.txt";
        let lines = testkit::read_workspace_file(FILE).lines();
        let mut rows: BTreeMap<_, _> = lines.map(|line| line.rsplit_once(' ').unwrap()).collect();
        rows.extend(
            self.observed
                .iter()
                .map(|(key, outcome)| (key.as_str(), *outcome)),
        );
        let lines = rows
            .iter()
            .map(|(key, outcome)| format!("{key} {outcome}\n"));
        testkit::golden::check(FILE, lines.collect::<String>());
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
fn deep_an_agent_is_killed_at_every_point_of_a_move_and_no_write_is_lost() {
    let Some(cluster) = &boot("agent-killed", &placement("")) else {
        return;
    };
    cluster.start_agent("node1");
    cluster.start_agent("node2");
    let [gives, takes] = passed_while(cluster, || {
        cluster.failover_ok("node1", &["switch", "r0"]);
        await_both_current(cluster, "node2");
    });
    assert!(gives.len() > 5 && takes.len() > 10);
    let mut table = CrashOutcomes::new("switchover");
    let (mut from, mut to) = ("node2", "node1");
    let points = gives.iter().map(|point| (true, point));
    let points = points.chain(takes.iter().map(|point| (false, point)));
    let points = points.enumerate();
    for (_, (gives, point)) in points.filter(|(place, (_, point))| is_chosen(*place, point)) {
        let dies = if gives { from } else { to };
        restart_agent_to_die_at(cluster, dies, point);
        await_both_current(cluster, from);
        let (acknowledged, starts) = (cluster.acknowledged(from), start_count(cluster, from));
        let switch = format!("{} switch r0 --to {to}", testkit::FAILOVER);
        cluster.background(from, &switch, "/run/switch.log");
        restart_after_crash(cluster, dies);
        let serves = await_active_after(cluster, point, &[to, from]);
        await_both_current(cluster, serves);
        assert_active_without_loss(cluster, serves, acknowledged);
        assert_started_once(cluster, serves, starts - usize::from(serves == from));
        // It may still follow a move that was cut short before anybody knew of it.
        cluster.try_sh(from, "kill -9 $(/bin/busybox pidof failover)");
        let side = if gives { "source" } else { "target" };
        let then = if serves == to {
            "completed"
        } else {
            "not-started"
        };
        table.record(side, point, then);
        if serves != from {
            (from, to) = (to, from);
        }
    }
    table.check();
}

// Fault 7
#[test]
#[ignore = "one lost node for each point"]
fn deep_an_agent_is_killed_at_every_point_of_a_takeover_and_no_write_is_lost() {
    let Some(cluster) = &boot("agent-takes", &placement("lease = \"16s\"\ntakeovers = 0")) else {
        return;
    };
    cluster.start_agent("node1");
    cluster.start_agent("node2");
    let [_, takes] = passed_while(cluster, || {
        cluster.node("node1").kill().unwrap();
        cluster.await_active("node2");
        // What it does for the lost node belongs to it.
        cluster.await_more_numbers("node2", cluster.numbers("node2"));
    });
    assert!(takes.len() > 10, "{takes:?}");
    reboot_with_services(cluster, "node1");
    let mut table = CrashOutcomes::new("failover");
    let (mut lost, mut takes_over) = ("node2", "node1");
    let points = takes.iter().enumerate();
    let points = points.filter(|(place, point)| is_chosen(*place, point));
    let mut left: VecDeque<_> = points.map(|(_, point)| point).collect();
    while let Some(first) = left.pop_front() {
        await_both_current(cluster, lost);
        restart_agent_to_die_at(cluster, takes_over, first);
        await_both_current(cluster, lost);
        let (acknowledged, starts) = (cluster.acknowledged(lost), start_count(cluster, lost));
        cluster.node(lost).kill().unwrap();
        cluster.await_agent_exit(takes_over);
        let mut played = vec![first];
        // The agents after it are killed as well, each at a later point. What one does not pass any more comes first next time.
        while let Some(point) = left.pop_front() {
            let dies = format!("{AGENT} --die-at {point}");
            cluster.background(takes_over, &dies, "/run/agent.log");
            if !dies_before_it_serves(cluster, takes_over) {
                left.push_front(point);
                break;
            }
            played.push(point);
        }
        if left.is_empty() {
            cluster.start_agent(takes_over);
        }
        let serves = await_active_after(cluster, &format!("{played:?}"), &[takes_over]);
        assert_active_without_loss(cluster, serves, acknowledged);
        assert_started_once(cluster, serves, starts);
        for point in played {
            table.record("standby", point, "completed");
        }
        eprintln!("{}", cluster.agent_status(takes_over)["last_failover"]);
        reboot_with_services(cluster, lost);
        (lost, takes_over) = (takes_over, lost);
    }
    table.check();
}
