//! Debian's `fence_ipmilan` against simulated BMCs, a broken fence program, and a marker in every secret.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use testkit::{Cluster, DEADLINE, FAILOVER, PLACEMENT};

/// Part of every secret. It is hexadecimal, so that it fits into the BMC's key too.
const MARKER: &str = "5ec2e7c0ffee";
const NODES: [&str; 2] = ["node1", "node2"];
const FILE: &str = "/etc/ha-failover/placement.toml";
const PASSWORD_FILE: &str = "/etc/ha-failover/bmc-password";
const PASSWORD: &str = "a '=#MARKER";
const KEY: &str = "MARKERMARKERMARKER1234";

const COMMAND: &str = r#"
method = "command"
status = ["/run/fence", "status", "{node}", "--password=MARKER"]
off = ["/run/fence", "off", "{node}", "-p", "MARKER"]
"#;
/// Echoes its arguments, and exits with status 2 because the file is missing.
const BROKEN: &str = "#!/bin/sh\necho \"$@\" >&2\n. /etc/bmc.conf\n";

const IPMI: &str = r#"
method = "agent"
agent = "fence_ipmilan"
parameters = { username = "admin", lanplus = true, cipher = 3, power_wait = 0, verbose = true }
password_file = "/etc/ha-failover/bmc-password"
secret_files = { hexadecimal_kg = "/etc/ha-failover/bmc-key" }
deadline = "60s"
nodes.node1.parameters = { ip = "10.0.253.1" }
nodes.node2.parameters = { ip = "10.0.253.2" }
"#;

const AUTOMATIC: &str = r#"
[resource.automatic]
engine = "etcd"
endpoints = ["http://10.0.254.3:2379"]
single_witness = true
lease = "20s"
"#;

const NOTIFY: &str = r#"
after = "1ms"
between = "1ms"
[[notify]]
run = ["/bin/sh", "-c", "cat >>/run/notices.log; echo $0 >&2; exit 1", "token-MARKER"]
[[notify]]
webhook = "http://ann:MARKER@127.0.0.1:9964/MARKER"
"#;

fn marked(text: &str) -> String {
    text.replace("MARKER", MARKER)
}

fn placement(fence: &str) -> String {
    let (head, _) = PLACEMENT.split_once("[resource.fence]").unwrap();
    let (_, tail) = PLACEMENT.split_once("[resource.deadlines]").unwrap();
    let tail = tail.replace("\"/ready\"", "\"/ready\", \"-a\", \"MARKER\"");
    marked(&format!(
        "{head}nodes.node1.ssh = 'node1'\nnodes.node2.ssh = 'node2'\n[resource.fence]{fence}[resource.deadlines]{tail}"
    ))
}

/// Part of every proof of fencing. One scenario expects it and another its absence, so neither check can go stale.
const FENCED_BY: &str = "fenced by";

/// Two nodes, and a third with etcd and their BMCs.
struct Site {
    cluster: Cluster,
    begun: Instant,
}

impl Site {
    fn boot() -> Option<Self> {
        let conf = testkit::fenced().replace("\"lab\";", &marked("\"MARKER\";"));
        let packages = [&testkit::SSH[..], &testkit::IPMI].concat();
        let cluster = Cluster::builder("fencing", &conf, &placement(COMMAND))
            .witness()
            .packages(&packages)
            .boot()?;
        let site = Site {
            cluster,
            begun: Instant::now(),
        };
        site.cluster
            .start_bmcs("node3", &marked(PASSWORD), &marked(KEY));
        NODES.iter().for_each(|node| site.provision(node));
        site.cluster.serve();
        site.cluster.await_bmcs("node3");
        Some(site)
    }

    fn provision(&self, name: &str) {
        self.cluster.start_ssh_on(name);
        self.put(name, "/run/fence", BROKEN);
        self.put(name, PASSWORD_FILE, &format!("{PASSWORD}\r\n"));
        self.put(name, "/etc/ha-failover/bmc-key", KEY);
        self.put(name, "/etc/ha-failover/notify.toml", NOTIFY);
        self.put(
            name,
            "/etc/fstab",
            "//nas/a /mnt cifs noauto,password=MARKER 0 0\n",
        );
        self.cluster.sh(
            name,
            &marked("echo 'lxc.environment = DB=MARKER' >>/run/app.config"),
        );
        self.cluster.route_to_bmcs(name, "node3");
    }

    fn put(&self, node: &str, path: &str, text: &str) {
        self.cluster
            .node(node)
            .write_file(path, marked(text), 0o700)
            .unwrap();
    }

    /// Runs a script, and checks that neither output has the marker.
    fn output(&self, node: &str, script: &str) -> String {
        let programs = Path::new(FAILOVER).parent().unwrap().display();
        let text = self.cluster.try_sh(
            node,
            &marked(&format!("exec 2>&1; PATH={programs}:$PATH; {script}")),
        );
        assert!(!text.contains(MARKER), "{script}: {text}");
        text
    }

    fn expect(&self, node: &str, script: &str, expected: &str) {
        let text = self.output(node, script);
        assert!(
            text.contains(expected),
            "{script}: no {expected:?} in {text}"
        );
        eprintln!("{:.0?} {node}: {script}", self.begun.elapsed());
    }

    fn await_output(&self, node: &str, script: &str, expected: &str) {
        testkit::poll(DEADLINE, || {
            let text = self.output(node, script);
            text.contains(expected)
                .then_some(())
                .ok_or_else(|| format!("{script}: no {expected:?} in {text}"))
        });
    }

    fn await_active(&self, node: &str) {
        self.cluster.await_status(node, "active", |facts| {
            facts["containers"]["app"]["init_pid"].is_number() && facts["open"].is_null()
        });
    }

    /// Searches the reports, logs and records of a node, except root's copy of the placement file.
    fn search(&self, node: &str) {
        self.expect(
            node,
            "failover status; failover --json status; failover --json history r0",
            "placement_digest",
        );
        let files = "/var/lib/ha-failover /run/ha-failover /srv/store1/.ha-failover /run/*.log";
        self.expect(
            node,
            &format!("dmesg; find {files} -type f ! -name placement.toml | xargs cat"),
            "\"entry\"",
        );
    }

    /// Asks node1 as its peer would.
    fn question(ask: &str) -> String {
        let hello = json!({"hello": "ha-failover", "schema": 2, "version": "0.2.3"});
        format!(
            "printf '%s\\n' '{hello}' '{}' | {FAILOVER} serve-peer",
            json!({"ask": ask})
        )
    }

    fn records_of_release_0_2_0(&self) {
        let answer = self.cluster.sh("node1", &Self::question("status"));
        let status: Value = serde_json::from_str(answer.lines().nth(1).unwrap()).unwrap();
        let mut record = status["facts"]["store"].clone();
        // That release stored the placement with its secrets.
        let full = ha_failover::Placement::parse(&placement(COMMAND), "test").unwrap();
        record["placement"] = full.resource("r0").unwrap().canonical_with_secrets();
        self.put(
            "node1",
            "/srv/store1/.ha-failover/owner.json",
            &record.to_string(),
        );
        let begin = json!({"op": "a", "mono_ms": 1, "wall": "w", "entry": "begin", "pid": 1, "plan": {},
            "evidence": {"node": "node2", "proof": {"agent": "/run/fence off -p old-MARKER"}}});
        self.put(
            "node1",
            "/var/lib/ha-failover/r0/journal.jsonl.1",
            &format!("{begin}\n"),
        );
        self.expect(
            "node1",
            "failover --json status --here; failover --json history r0",
            "off -p ***",
        );
        self.expect("node1", "failover reload r0", "nothing");
        self.search("node1");
    }

    fn mistakes(&self) {
        self.expect("node1", &Self::question("status"), "--password=***");
        self.expect("node1", &Self::question("set-up"), "DB=masked");
        self.expect(
            "node2",
            "failover plan --what-if node1=lost takeover r0",
            "off node1 -p ***",
        );
        self.put(
            "node2",
            FILE,
            &placement(&COMMAND.replace("=MARKER", "=new-MARKER")),
        );
        self.expect(
            "node2",
            "failover status; failover switch r0",
            "may be a secret",
        );
        self.put(
            "node2",
            FILE,
            &placement(&COMMAND.replace("\"-p\",", "\"-p\"")),
        );
        self.expect("node2", "failover status; doctor", "placement.toml:");
        let login = AUTOMATIC.replace("//", "//ann:MARKER@");
        self.put("node2", FILE, &placement(&format!("{COMMAND}{login}")));
        self.expect("node2", "failover-agent forget r0", "***@10.0.254.3");
        self.put("node2", FILE, &placement(COMMAND));
        self.expect("node2", "sed -i s/shared-/shared_/ /etc/drbd.conf; doctor; sed -i s/shared_/shared-/ /etc/drbd.conf", "shared_secret");
        self.put(
            "node2",
            "/run/notify.toml",
            &NOTIFY.replace("run =", "rnu ="),
        );
        self.expect("node2", "failover-statusd --notify /run/notify.toml", "rnu");
        self.expect(
            "node1",
            "backup snapshot --lxcpath /srv/store1/containers --into /srv/store1/kept; \
            backup send --from /srv/store1/kept --to /x --via '/run/fence -p MARKER backup'",
            "/run/fence -p ***",
        );
    }

    fn manual_failover_by_ipmi(&self) {
        for node in NODES {
            self.put(node, FILE, &placement(IPMI));
        }
        self.put("node2", PASSWORD_FILE, "wrong-MARKER");
        self.expect("node2", "doctor", "fence-device-unusable");
        self.put("node2", PASSWORD_FILE, PASSWORD);
        let report = self.output("node2", "doctor");
        assert!(!report.contains("fence-device-unusable"), "{report}");

        self.cluster.cut("node1", "node2");
        self.cluster
            .await_status("node2", "node1 is disconnected", |facts| {
                testkit::peer(facts)["link"] == "Connecting"
            });
        self.put("node2", FILE, &placement(COMMAND));
        self.expect("node2", "failover takeover r0", "exit status 2");
        self.expect(
            "node3",
            "/run/lab/power status node1; echo status $?",
            "status 0",
        );
        self.put("node2", FILE, &placement(IPMI));
        self.expect(
            "node2",
            "failover takeover r0",
            &format!("node1 was on, {FENCED_BY} /usr/sbin/fence_ipmilan"),
        );
        self.expect(
            "node3",
            "/run/lab/power status node1; echo status $?",
            "status 2",
        );
        assert_eq!(self.cluster.status("node2")["serving"], true);
    }

    /// Boots `standby` and starts the agents, with this fence method.
    fn automate(&self, active: &str, standby: &str, fence: &str) {
        self.cluster.lab.wire("repl").heal_all();
        self.cluster.reboot(standby);
        self.provision(standby);
        for node in NODES {
            self.put(node, FILE, &placement(&format!("{fence}{AUTOMATIC}")));
        }
        self.cluster.failover(standby, &["up", "r0"]).ok("up");
        self.cluster.on_all(&["wait-sync", "r0"]);
        for node in [active, standby] {
            self.cluster.start_agent(node);
        }
        self.cluster
            .await_agent("both replicas are current", standby, |shown| {
                shown["current"] == json!(NODES)
            });
    }

    fn the_agent_distrusts_a_broken_program(&self) {
        self.cluster.start_etcd(&["node3"]);
        self.automate("node2", "node1", COMMAND);
        for program in [format!("{FAILOVER} watch"), format!("{FAILOVER}-statusd")] {
            self.cluster.background(
                "node1",
                &format!("{program} --socket /run/watch.sock"),
                "/run/statusd.log",
            );
        }
        self.cluster.node("node2").kill().unwrap();
        self.await_output("node1", "cat /run/notices.log", "fencing-failed");
        self.expect(
            "node1",
            "for page in '' metrics api/v1/status; do wget -qO- http://127.0.0.1:9964/$page; done",
            "off node2 -p ***",
        );
        self.await_active("node1");
        let log = self.output("node1", "failover-agent status; cat /run/agent.log");
        assert!(
            !log.contains("power is off") && !log.contains(FENCED_BY),
            "{log}"
        );
        self.search("node1");
        self.expect(
            "node3",
            "grep -rl MARKER /var/lib/etcd; echo status $?",
            "status 1",
        );
        self.cluster.kill_agent("node1", "KILL");
    }

    fn automatic_failover_by_ipmi(&self) {
        self.automate("node1", "node2", IPMI);
        self.cluster.cut("node1", "node3");
        self.cluster.cut("node1", "node2");
        self.await_output(
            "node2",
            "cat /run/agent.log",
            &format!("node1 was on, {FENCED_BY} /usr/sbin/fence_ipmilan"),
        );
        self.expect(
            "node3",
            "/run/lab/power status node1; echo status $?",
            "status 2",
        );
        self.await_active("node2");
        self.search("node2");
    }
}

#[test]
fn fence_ipmilan_works_and_no_secret_is_shown() {
    let statusd = Path::new(FAILOVER).with_file_name("failover-statusd");
    assert!(statusd.exists(), "build it first: `cargo build -p statusd`");
    let Some(site) = Site::boot() else { return };
    site.records_of_release_0_2_0();
    site.mistakes();
    site.manual_failover_by_ipmi();
    site.the_agent_distrusts_a_broken_program();
    site.automatic_failover_by_ipmi();
}
