//! The statistics of a container, compared with the kernel's files.

use std::fs;
use std::time::Duration;

use lxc_rs::{ErrorKind, StartOptions};

use crate::common::*;

#[test]
#[ignore = "runs inside a node"]
fn inner_stats_match_the_cgroup_and_network_counters_of_the_kernel() {
    let store = store("stats");
    let m1 = create(&store, "m1");
    assert_eq!(m1.stats().unwrap_err().kind(), ErrorKind::NotRunning);
    let options = StartOptions::new()
        .config("lxc.cgroup2.memory.max", "64M")
        .config("lxc.net.1.type", "veth")
        .config("lxc.net.1.veth.pair", "stats0")
        .config("lxc.net.1.name", "eth0")
        .config("lxc.net.1.flags", "up")
        .config("lxc.net.1.ipv4.address", "10.9.7.1/24");
    m1.start(&options, LONG).unwrap().done().unwrap();
    sh(
        &m1,
        "busybox dd if=/bin/busybox of=/tmp/copy conv=fsync && busybox arping -U -c1 -I eth0 10.9.7.1",
    );
    m1.freeze(LONG).unwrap().done().unwrap();

    let init = m1.init_pid().unwrap().unwrap();
    let cgroup = fs::read_to_string(format!("/proc/{init}/cgroup")).unwrap();
    let cgroup = cgroup.lines().find_map(|line| line.strip_prefix("0::"));
    let cgroup = format!("/sys/fs/cgroup{}", cgroup.unwrap());
    let read = |file: &str| fs::read_to_string(format!("{cgroup}/{file}")).ok();
    let sum = |file: &str, key: &str| {
        let text = read(file)?.replace(&format!("{key} "), &format!("{key}="));
        let values = text
            .split_whitespace()
            .filter_map(|word| word.split_once('='));
        let values = values.filter(|(name, _)| *name == key);
        Some(
            values
                .map(|(_, value)| value.parse::<u64>().unwrap())
                .sum::<u64>(),
        )
    };
    let number = |text: Option<String>| text.map(|text| text.trim().parse::<u64>().unwrap());
    let host =
        |file| number(fs::read_to_string(format!("/sys/class/net/stats0/statistics/{file}")).ok());
    // Writeback and the network may still change counters between the two readings.
    eventually("the statistics equal the kernel's files", || {
        let stats = m1.stats().unwrap();
        let (memory, cpu, eth0) = (
            stats.memory.unwrap(),
            stats.cpu.unwrap(),
            stats.network["eth0"],
        );
        assert_eq!(memory.limit_bytes, Some(64 << 20));
        assert!(memory.used_bytes > 0 && cpu.total > Duration::ZERO && eth0.tx_bytes > 0);
        let micros = |time: Duration| u64::try_from(time.as_micros()).ok();
        let pairs = [
            (Some(memory.used_bytes), number(read("memory.current"))),
            (memory.swap_bytes, number(read("memory.swap.current"))),
            (memory.kernel_bytes, sum("memory.stat", "kernel")),
            (micros(cpu.total), sum("cpu.stat", "usage_usec")),
            (micros(cpu.user), sum("cpu.stat", "user_usec")),
            (micros(cpu.system), sum("cpu.stat", "system_usec")),
            (stats.io.map(|io| io.read_bytes), sum("io.stat", "rbytes")),
            (
                stats.io.map(|io| io.written_bytes),
                sum("io.stat", "wbytes"),
            ),
            (stats.io.map(|io| io.reads), sum("io.stat", "rios")),
            (stats.io.map(|io| io.writes), sum("io.stat", "wios")),
            // The host's end of the pair receives what the container sends.
            (Some(eth0.tx_bytes), host("rx_bytes")),
            (Some(eth0.tx_packets), host("rx_packets")),
            (Some(eth0.rx_bytes), host("tx_bytes")),
            (Some(eth0.rx_packets), host("tx_packets")),
        ];
        println!("{pairs:?}");
        pairs.iter().all(|(ours, theirs)| ours == theirs)
    });
    stop(&m1);
}
