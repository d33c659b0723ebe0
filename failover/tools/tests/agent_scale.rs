//! The agent's requests, threads and fence actions do not grow with the number of stores.
//!
//! `STORES` sets that number. With `--nocapture` the idle cost and the failover time are printed.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::{BOTH, Cluster, DEADLINE};
use uml_lab::Disk;

const STORE_MIB: usize = 120;
const IDLE: Duration = Duration::from_secs(20);

fn boot(stores: usize) -> Option<Cluster> {
    let (mut conf, mut placement, mut slices) =
        (String::new(), "version = 2\n".to_owned(), Vec::new());
    for n in 0..stores {
        let (port, sectors) = (7788 + n, STORE_MIB << 11);
        conf += &format!(
            "resource r{n} {{ device /dev/drbd{n}; disk /dev/dm-{n}; meta-disk internal;
             net {{ protocol C; cram-hmac-alg sha1; shared-secret lab;
                    ping-int 3; ping-timeout 50; timeout 200; connect-int 3; csums-alg crc32c; }}
             disk {{ c-plan-ahead 0; c-min-rate 0; resync-rate 400M; fencing resource-and-stonith; }}
             on node1 {{ address 10.0.254.1:{port}; }} on node2 {{ address 10.0.254.2:{port}; }} }}\n"
        );
        placement += &format!(
            "[[resource]]\nname = 'r{n}'\nmount = '/srv/s{n}'\nlxcpath = '/srv/s{n}/containers'
             node = [{{ name = 'node1', address = '10.0.254.1' }}, {{ name = 'node2', address = '10.0.254.2' }}]
             fence = {{ method = 'command', status = ['/run/lab/power', 'status', '{{node}}'], off = ['/run/lab/power', 'off', '{{node}}'] }}
             automatic = {{ engine = 'etcd', endpoints = ['http://10.0.254.3:2379'], single_witness = true, lease = '20s' }}
             container = [{{ name = 'c{n}', start_deadline = '5m' }}]\n"
        );
        slices.push(format!(
            "s{n},,{n},,0 {sectors} linear /dev/ubda {}",
            n * sectors
        ));
    }
    let cluster = Cluster::builder("agent-scale", &conf, &placement)
        .disks(&[Disk::new(format!("{}M", stores * STORE_MIB))])
        .memory(&format!("{}M", 400 + 16 * stores))
        .witness()
        .boot()?;
    for node in BOTH {
        cluster
            .node(node)
            .load_module::<&str>("dm_mod", [])
            .unwrap();
        cluster.sh(
            node,
            &format!(
                "/sbin/dmsetup --noudevsync --noudevrules create --concise '{}'",
                slices.join(";")
            ),
        );
    }
    cluster.put(
        "node1",
        "/run/config",
        "lxc.mount.auto = proc:mixed sys:ro\nlxc.net.0.type = empty\n",
    );
    for n in 0..stores {
        let (store, container) = (&format!("r{n}"), &format!("c{n}"));
        cluster.on_all(&["prepare", store]);
        cluster.await_connected("node1", store);
        cluster.failover_ok("node1", &["initialize", store, "--wait-sync"]);
        cluster.failover_ok(
            "node1",
            &[
                "create-container",
                store,
                container,
                "--rootfs",
                "/run/rootfs",
                "--config",
                "/run/config",
            ],
        );
        cluster.failover_ok("node1", &["start", store]);
    }
    cluster.sh("node1", "sync");
    Some(cluster)
}

fn await_all(cluster: &Cluster, node: &str, state: &str) -> Vec<Value> {
    testkit::poll(4 * DEADLINE, || {
        std::thread::sleep(Duration::from_secs(1));
        let (_, text) = cluster.agent(node, &["status"]);
        let all: Vec<Value> = serde_json::from_str(&text).map_err(|_| text)?;
        match all.iter().find(|status| status["state"] != state) {
            Some(status) => Err(format!("{status:#}")),
            None => Ok(all),
        }
    })
}

#[test]
#[ignore = "takes minutes"]
fn deep_many_stores_share_a_lease_and_a_fence_action() {
    let stores = std::env::var("STORES").map_or(20, |n| n.parse().unwrap());
    let Some(cluster) = &boot(stores) else {
        return;
    };
    cluster.start_etcd(&["node3"]);
    cluster.start_agent("node1");
    cluster.start_agent_with("node2", "--die-at never");
    await_all(cluster, "node1", "active");
    await_all(cluster, "node2", "standby");

    let number = |node, script: &str| cluster.sh(node, script).trim().parse::<f64>().unwrap();
    let stat = |fields| {
        number(
            "node1",
            &format!("awk '{{ print {fields} }}' /proc/$(pidof failover-agent)/stat"),
        )
    };
    let requests = || {
        number(
            "node3",
            "wget -qO- http://10.0.254.3:2379/metrics | awk '/^grpc_server_started_total/ { n += $2 } END { print n }'",
        )
    };
    let (begun, before) = (Instant::now(), [stat("$14 + $15"), requests()]);
    std::thread::sleep(IDLE);
    let used = [
        stat("$14 + $15") - before[0],
        (requests() - before[1]) / 2.0,
    ];
    let [cpu, rate] = used.map(|count| count / begun.elapsed().as_secs_f64());
    let (threads, mib) = (stat("$20"), stat("$24") / 256.0);
    eprintln!("idle: {cpu:.1} % CPU, {mib:.0} MiB, {threads} threads, {rate:.1} requests/s");
    assert!(rate > 0.0 && rate <= 5.0 && threads < 50.0);

    cluster.isolate("node1");
    let all = await_all(cluster, "node2", "active");
    let slowest = |key| {
        all.iter()
            .filter_map(|s| s["last_failover"][key].as_u64())
            .max()
            .unwrap()
    };
    eprintln!(
        "downtime {} ms, slowest start {} ms",
        slowest("downtime_ms"),
        slowest("start_ms")
    );
    assert!(!cluster.node("node1").is_running());
    let log = cluster.sh("node2", "cat /run/agent.log");
    let [fenced, acquired, marked] =
        ["node1 was on", "ask:acquire", "ask:mark-outdated"].map(|text| log.matches(text).count());
    eprintln!("{acquired} acquisitions, {marked} other swaps");
    assert!(fenced == 1 && acquired + marked <= 4 * stores, "{log}");
}
