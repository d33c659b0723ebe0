//! How the agents recover `r0` from each fault, while `r1` stays on the other node undisturbed.

use std::ops::Deref;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::{BOTH, Cluster, DEADLINE, WATCHDOG, scenario, scenarios};
use uml_lab::{DiskFault, Policy};

use crate::faults::{self, GATEWAY};

const AUTOMATIC: &str =
    "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.3:2379']
single_witness = true\nlease = '24s'\nprobe_every = '2s'\ncalm = '10s'\ntakeovers = 0\n";

const MONITOR: &str = r#"
printf 'after = "1ms"\nbetween = "1ms"\n[[notify]]\nrun = ["/bin/sh", "-c", "cat >>/run/notifications"]\n' >/etc/ha-failover/notify.toml
setsid failover watch --socket /run/watch.sock >/dev/null 2>&1 </dev/null &
setsid failover-statusd --socket /run/watch.sock >/dev/null 2>&1 </dev/null &"#;

/// Longer than the lease, the watchdog's timeout and the damping of any probe.
const LONG_ENOUGH: Duration = Duration::from_secs(30);

#[test]
#[ignore = "takes minutes"]
fn deep_the_service_moves_to_a_capable_node() {
    scenario::run(
        || Pair::boot("partial-moves"),
        Pair::restore,
        scenarios![
            a_read_only_store,
            a_hung_disk,
            a_failed_disk,
            no_carrier,
            no_gateway,
            a_read_only_state_directory
        ],
    );
}

#[test]
#[ignore = "takes minutes"]
fn deep_the_service_stays_where_a_move_is_no_help() {
    scenario::run(
        || Pair::boot("partial-stays"),
        Pair::restore,
        scenarios![
            a_hung_server,
            no_gateway_on_either_node,
            a_hung_disk_of_the_other_store,
            a_hung_request_to_drbd,
            a_hung_state_directory,
            a_killed_standby_agent
        ],
    );
}

#[test]
#[ignore = "takes minutes"]
fn deep_a_failover_works_despite_a_second_fault() {
    scenario::run(
        || Pair::boot("partial-failover"),
        Pair::restore,
        scenarios![
            a_running_verify,
            a_slow_etcd,
            a_full_state_directory,
            an_unkillable_container
        ],
    );
}

struct Pair(Cluster);

impl Deref for Pair {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

/// The text, followed by a copy of its resource for `r1`.
fn with_second_store(text: &str, start: &str, changes: &[(&str, &str)]) -> String {
    let copy = text[text.find(start).unwrap()..].to_owned();
    text.to_owned()
        + &changes
            .iter()
            .fold(copy, |copy, (from, to)| copy.replace(from, to))
}

impl Pair {
    fn boot(name: &str) -> Option<Self> {
        let changes = [
            ("r0", "r1"),
            ("drbd0", "drbd1"),
            ("7788", "7789"),
            ("ubda", "ubdb"),
        ];
        let conf = with_second_store(&faults::drbd_conf(), "resource r0", &changes);
        let changes = [
            ("\"r0\"", "\"r1\""),
            ("store1", "store2"),
            ("owner = \"node1\"", "owner = \"node2\""),
            ("\"app\"", "\"other\""),
            ("ready.http", "# "),
            ("address = [", "# "),
        ];
        let placement =
            with_second_store(&(faults::placement() + AUTOMATIC), "[[resource]]", &changes);
        let placement = format!("{placement}[local]\nwatchdog_device = '{WATCHDOG}'\n");
        let pair = Pair(faults::serve(Cluster::builder(name, &conf, &placement), 2)?);
        pair.start_etcd(&["node3"]);
        pair.on_all(&["prepare", "r1"]);
        pair.await_connected("node2", "r1");
        pair.shell(
            "node2",
            "failover initialize r1; sed -i s/1000/2000/ /run/rootfs/etc/inittab
             (grep -v lxc.net /run/app.config; echo lxc.net.0.type = empty) >/run/other.config
             failover create-container r1 other --rootfs /run/rootfs --config /run/other.config; failover start r1",
        );
        pair.on_all(&["wait-sync", "r1"]);
        for node in BOTH {
            pair.load_watchdog(node);
            pair.start_agent(node);
        }
        pair.shell("node2", MONITOR);
        Some(pair)
    }

    /// Checks that `r1` was never restarted and is writable, and returns `r0` to node1.
    fn restore(&self) {
        self.shell("node2", "cd /srv/store2/containers/other/rootfs; test $(wc -l <epochs) = 1; date >probe; sync probe");
        for node in BOTH {
            testkit::poll(DEADLINE, || {
                let (_, text) = self.agent(node, &["status"]);
                let all: Value = serde_json::from_str(&text).unwrap_or_default();
                [0, 1]
                    .iter()
                    .all(|n| all[n]["current"] == json!(BOTH))
                    .then_some(())
                    .ok_or(text)
            });
        }
        if self.serving() != ["node1"] {
            self.eventually("node2", "failover switch r0 --to node1");
        }
        self.await_active("node1");
        self.await_protected("node1");
        self.shell(
            "node2",
            "! grep split-brain /run/notifications && : >/run/notifications",
        );
    }

    fn reboot_node1(&self) {
        self.reboot("node1");
        faults::connect(self, "node1");
        self.load_watchdog("node1");
        self.start_agent("node1");
    }

    /// After `fault`, node2 runs the service with all writes, and a notification names `cause`.
    #[track_caller]
    fn moves<T>(&self, cause: &str, fault: impl FnOnce() -> T) {
        let acknowledged = self.acknowledged("node1");
        fault();
        self.await_active("node2");
        self.assert_kept("node2", acknowledged);
        self.assert_serves("node2");
        self.notifies(cause);
    }

    #[track_caller]
    fn notifies(&self, cause: &str) {
        self.eventually(
            "node2",
            &format!("cat /run/notifications; grep -o '.text.:.*' /run/notifications | grep -qF '{cause}'"),
        );
    }

    /// After `fault`, the service on node1 keeps writing without a restart.
    #[track_caller]
    fn stays<T>(&self, fault: impl FnOnce() -> T) {
        let starts = self.epochs("node1");
        fault();
        std::thread::sleep(LONG_ENOUGH);
        self.await_more_numbers("node1", self.numbers("node1"));
        assert_eq!(self.epochs("node1"), starts);
    }

    fn reattach(&self, resource: &str, minor: u8) {
        let script = format!("failover up {resource}; drbdsetup dstate {minor} | grep ^UpToDate");
        self.eventually("node1", &script);
    }
}

fn a_read_only_store(pair: &Pair) {
    pair.moves("store /srv/store1", || {
        pair.shell("node1", faults::MAKE_READ_ONLY)
    });
}

fn a_hung_disk(pair: &Pair) {
    pair.moves("/dev/ubda", || pair.shell("node1", faults::HANG_DISK));
    // DRBD panics when the abandoned requests complete, which must not disturb node2.
    let starts = pair.epochs("node2");
    pair.shell(
        "node1",
        &format!("(sleep 3; {}) >/dev/null 2>&1 &", faults::RESUME_DISK),
    );
    testkit::wait_until("node1 panics", || !pair.node("node1").is_running());
    pair.await_more_numbers("node2", pair.numbers("node2"));
    assert_eq!(pair.epochs("node2"), starts);
    pair.reboot_node1();
}

fn a_failed_disk(pair: &Pair) {
    let disk = pair.node("node1").disk(0);
    pair.moves("disk", || disk.inject(DiskFault::Fail).unwrap());
    disk.heal().unwrap();
    pair.reattach("r0", 0);
}

fn no_carrier(pair: &Pair) {
    pair.moves("carrier", || pair.shell("node1", faults::LOSE_LINK));
    pair.shell("node1", faults::RESTORE_LINK);
}

fn no_gateway(pair: &Pair) {
    pair.moves(GATEWAY, || pair.lab.wire("clients").cut("node1", "node3"));
    pair.lab.wire("clients").heal_all();
}

fn a_read_only_state_directory(pair: &Pair) {
    pair.moves("/var/lib/ha-failover", || {
        pair.shell("node1", faults::LOCK_STATE);
        pair.failover_ok("node2", &["switch", "r0", "--to", "node2"])
    });
    pair.shell("node1", faults::UNLOCK_STATE);
}

fn a_hung_server(pair: &Pair) {
    let starts = pair.epochs("node1");
    pair.shell("node1", MONITOR);
    pair.eventually(
        "node1",
        "busybox wget -O- http://127.0.0.1:9964/resource/r0/serving",
    );
    pair.shell("node1", faults::HANG_SERVER);
    testkit::wait_until("the container is restarted", || {
        pair.epochs("node1") != starts
    });
    pair.eventually("node3", "timeout 5 busybox wget -O- http://10.1.0.20/ready");
    pair.eventually(
        "node1",
        r#"cat /run/notifications; grep '"restarted"' /run/notifications | grep -F 10.1.0.20"#,
    );
    pair.assert_serves("node1");
}

fn no_gateway_on_either_node(pair: &Pair) {
    pair.stays(|| pair.lab.wire("clients").cut_all());
    pair.notifies(GATEWAY);
    pair.lab.wire("clients").heal_all();
}

/// node1 is the standby of `r1`, whose writes wait until that disk is detached.
fn a_hung_disk_of_the_other_store(pair: &Pair) {
    pair.stays(|| {
        pair.shell("node1", &faults::HANG_DISK.replace("ubda", "ubdb"));
        pair.shell("node2", "date >/srv/store2/probe; sync /srv/store2/probe")
    });
    pair.notifies("disk");
    pair.shell("node1", &faults::RESUME_DISK.replace("ubda", "ubdb"));
    pair.reattach("r1", 1);
}

/// DRBD 8.4 serves one request at a time, so this one keeps the agent from reading any state.
fn a_hung_request_to_drbd(pair: &Pair) {
    let hang = faults::HANG_DISK.replace("ubda", "ubdb");
    pair.stays(|| {
        pair.shell(
            "node1",
            &format!("{hang}; setsid drbdsetup down r1 >/dev/null 2>&1 </dev/null &"),
        )
    });
    pair.shell("node1", "busybox pidof drbdsetup");
    pair.shell("node1", &faults::RESUME_DISK.replace("ubda", "ubdb"));
    pair.reattach("r1", 1);
}

/// Writes resume after a link failure although nothing can be recorded locally.
fn a_hung_state_directory(pair: &Pair) {
    let state = "/var/lib/ha-failover";
    let freeze = format!(
        "modprobe loop; truncate -s 32M /run/state.img; mkfs.btrfs -qM -r {state} /run/state.img
         mount -o loop /run/state.img {state}; fsfreeze -f {state}"
    );
    pair.stays(|| {
        pair.shell("node1", &freeze);
        pair.cut("node1", "node2");
    });
    pair.shell("node1", &format!("fsfreeze -u {state}"));
    pair.lab.wire("repl").heal_all();
}

fn a_killed_standby_agent(pair: &Pair) {
    pair.eventually("node1", "failover switch r0 --to node2");
    std::thread::sleep(LONG_ENOUGH);
    pair.kill_agent("node1", "KILL");
    pair.start_agent("node1");
    std::thread::sleep(LONG_ENOUGH);
    assert!(pair.node("node1").is_running());
}

fn a_running_verify(pair: &Pair) {
    pair.stays(|| pair.shell("node1", faults::START_VERIFY));
    pair.shell(
        "node1",
        "drbdadm cstate r0 | grep Verify || drbdsetup status r0 | grep Verify",
    );
    pair.moves("node1", || pair.node("node1").kill().unwrap());
    // DRBD 8.4 has passed the verify's rate on to the peer.
    pair.shell("node2", "drbdsetup disk-options 0 --resync-rate=200M");
    pair.reboot_node1();
}

fn a_slow_etcd(pair: &Pair) {
    let wire = pair.lab.wire("repl");
    wire.set(
        "node3",
        "node2",
        Policy::new().delay(Duration::from_millis(660)),
    );
    pair.moves("node1", || pair.node("node1").kill().unwrap());
    wire.set_all(Policy::new());
    pair.reboot_node1();
}

/// A switchover to it is refused, and a failover uses the reserved space.
fn a_full_state_directory(pair: &Pair) {
    pair.shell(
        "node2",
        "d=/var/lib/ha-failover; mkdir /run/state; mount -t tmpfs -o size=16m,mode=700 none /run/state
         cp -a --sparse=never $d/. /run/state; mount --bind /run/state $d; ! cat /dev/zero >$d/filler",
    );
    pair.failover("node1", &["switch", "r0"])
        .assert_refused(&["state-dir-unusable"]);
    pair.moves("/var/lib/ha-failover", || {
        pair.node("node1").kill().unwrap()
    });
    pair.shell("node2", "rm /var/lib/ha-failover/filler");
    pair.reboot_node1();
}

/// Its writer blocks in a frozen file system. The store is evicted, and the node is not reset.
fn an_unkillable_container(pair: &Pair) {
    pair.moves("container app", || {
        let freeze = format!("{}; fsfreeze -f /srv/store1", faults::HANG_SERVER);
        pair.shell("node1", &freeze)
    });
    std::thread::sleep(LONG_ENOUGH);
    pair.shell("node1", "fsfreeze -u /srv/store1");
}
