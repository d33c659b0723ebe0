//! Measures the programs on large input, and on ten times as much.

use std::fs;

use crate::site::*;

/// An input's unit, its smaller size, and a function that writes it and returns the command.
type Input = (&'static str, usize, fn(&Site, usize) -> &'static str);

/// Other commands work in a child process, whose usage `time` does not see.
const STATUS: &str = "failover --node node1 --placement placement.toml watch --once";
const DOCTOR: &str = "doctor --tree node1=tree";

const INPUTS: [Input; 7] = [
    ("stores in the placement", 100, |site, n| {
        site.write(PLACEMENT, site.placement(n));
        STATUS
    }),
    ("containers, each after another", 1000, |site, n| {
        site.write(PLACEMENT, site.placement(1) + &containers(n));
        STATUS
    }),
    ("operations in the journal", 2000, |site, n| {
        site.write(JOURNAL, operations(n, "Ann"));
        STATUS
    }),
    ("resources in drbd.conf", 400, |site, n| {
        site.write(DRBD_CONF, resources(n));
        DOCTOR
    }),
    ("lines of a container's configuration", 1000, |site, n| {
        site.write(
            CONTAINER,
            repeated(n, |i| format!("lxc.environment = V{i}=1\n")),
        );
        DOCTOR
    }),
    ("bridges in /etc/network/interfaces", 400, |site, n| {
        let bridge = |i| format!("auto br{i}\niface br{i} inet manual\n  bridge_ports eth0.{i}\n");
        site.write("tree/etc/network/interfaces", repeated(n, bridge));
        DOCTOR
    }),
    ("stream files", 1000, |site, n| {
        let sample = "../testing/compat/0.2/stored/backups/app/20261229T133944Z";
        for kind in ["config", "stream"] {
            let content = fs::read(format!("{sample}.{kind}")).unwrap();
            for hour in 0..n {
                let time = jiff::Timestamp::from_second(3600 * hour as i64).unwrap();
                site.write(
                    &format!("files/app/{}.{kind}", time.strftime("%Y%m%dT%H%M%SZ")),
                    &content,
                );
            }
        }
        "backup prune files --policy 14d --dry-run"
    }),
];

/// CPU seconds and peak resident MiB.
fn measure(site: &Site, command: &str) -> [f64; 2] {
    let time = uml_lab::unpack_packages(["time"])
        .unwrap()
        .join("usr/bin/time");
    let (status, output) = site.run(&format!("{time:?} -q -o usage -f '%U %S %M' {command}"));
    // `doctor` exits with 3 if it has findings, and without DRBD the status is unknown (13).
    assert!(
        matches!(status, 0 | 3 | 13),
        "{command}: {status}: {}",
        bounded_read::excerpt(&output)
    );
    let usage = fs::read_to_string(site.path("usage")).unwrap();
    let usage: Vec<f64> = usage
        .split_whitespace()
        .map(|n| n.parse().unwrap())
        .collect();
    [usage[0] + usage[1], usage[2] / 1024.0]
}

#[test]
#[ignore = "deep: a measurement"]
fn deep_time_and_memory_grow_linearly_with_the_input_size() {
    let mut excessive = Vec::new();
    for (unit, size, prepare) in INPUTS {
        let [[time, memory], [time_10, memory_10]] = [size, 10 * size].map(|n| {
            let site = Site::new();
            measure(&site, prepare(&site, n))
        });
        println!(
            "| {size} {unit} | {time:.2} s, {memory:.0} MiB | {time_10:.2} s, {memory_10:.0} MiB |"
        );
        // Quadratic growth would be a factor of 100.
        if time_10 > 30.0 * time.max(0.05) || memory_10 > 12.0 * memory {
            excessive.push(unit);
        }
    }
    assert!(excessive.is_empty(), "{excessive:?}");
}
