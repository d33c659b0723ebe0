//! What does it cost to see how all stores of a node are?
//!
//! Units: milliseconds and system calls for one look in a lab node that is the
//! standby of 1, 10 and 100 stores, each with an attached disk of its own. Ours:
//! `ha_failover::status`, all of it but the printing, as it is from the second
//! look on. Floor: a plain read of DRBD's state, the mount table, and the ledger
//! and journal of each store.
//!
//! Aims: at most twice the plain read; at most 300 system calls and 5 a store.
//! Ratios count, and only within a run.
//!
//! `cargo bench -p benches --features cluster --bench stores`. The system calls are counted by
//! strace in a run of its own.

use benches::rival::{median, output, system_calls, timed};
use drbd_nl::Drbd;
use ha_failover::status::status;
use ha_failover::{Cluster, Request, operate};
use ha_node::state::ledger::StateDir;
use std::error::Error;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use uml_lab::Lab;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const HELPER: &str = "/bin/true";
const PLACEMENT: &str = "/etc/ha-failover/placement.toml";
const STATE: &str = "/var/lib/ha-failover";

fn main() -> Result<()> {
    if let Ok(query) = std::env::var("QUERY") {
        return ask(&query, std::env::var("SAMPLES")?.parse()?).map(drop);
    }
    if std::env::var("COUNTS").is_ok() {
        return inside();
    }
    let once = benches::once();
    let program = std::env::current_exe()?;
    let lab = Lab::builder()
        .name("bench-stores")
        .packages(["btrfs-progs", "dmsetup", "lxc", "strace"])
        .node("node1", |n| n.memory("768M").disk("900M"))
        .wire("repl", |w| w.port("node1", "10.0.254.1/30"))
        .start()?;
    let node = lab.node("node1");
    node.load_module("drbd", [format!("usermode_helper={HELPER}")])?;
    let output = node.run_ok(
        uml_lab::Command::new(&program)
            .env("COUNTS", if once { "1,5" } else { "1,10,100" })
            .env("SAMPLES", if once { "1" } else { "9" })
            .deadline(Duration::from_secs(1800)),
    )?;
    print!("{}", output.stdout_text());
    Ok(())
}

/// Reads the state in one of the two ways several times; returns the median.
fn ask(query: &str, samples: usize) -> Result<f64> {
    let cluster = Cluster::load(PLACEMENT)?;
    let drbd = Drbd::open()?;
    let names: Vec<_> = cluster
        .placement()
        .resources
        .iter()
        .map(|r| &r.name)
        .collect();
    let plain = || -> Result<()> {
        drbd.snapshot(Duration::MAX)?;
        fs::read("/proc/self/mountinfo")?;
        for name in &names {
            for file in ["ledger.json", "journal.jsonl"] {
                fs::read(Path::new(STATE).join(name).join(file))?;
            }
        }
        Ok(())
    };
    let times = timed(samples, || match query {
        "status" => {
            let all = status(&cluster, None)?;
            assert!(all.len() == names.len() && all.iter().all(|s| s.facts.drbd.is_some()));
            Ok(())
        }
        _ => plain(),
    });
    times.map(median)
}

fn inside() -> Result<()> {
    let samples: usize = std::env::var("SAMPLES")?.parse()?;
    let program = std::env::current_exe()?;
    println!("stores  status ms  plain read ms  ratio  system calls  of the plain read");
    let mut made = 0;
    for count in std::env::var("COUNTS")?.split(',') {
        let count: u32 = count.parse()?;
        configure(count)?;
        let cluster = Cluster::load(PLACEMENT)?.with_helper(Path::new(HELPER));
        while made < count {
            make(&cluster, made)?;
            made += 1;
        }
        // What has changed just now is looked at again.
        std::thread::sleep(Duration::from_secs(3));
        status(&cluster, None)?;
        let (ours, plain) = (ask("status", samples)?, ask("plain", samples)?);
        let calls = |query: &str| {
            system_calls(|command, samples| {
                let command = command.arg(&program).env("QUERY", query);
                command.env("SAMPLES", samples.to_string());
            })
        };
        let (calls, least) = (calls("status")?, calls("plain")?);
        println!(
            "{count:>6}  {ours:>9.2}  {plain:>13.2}  {:>5.2}  {calls:>12.1}  {least:>17.1}",
            ours / plain
        );
    }
    Ok(())
}

/// A disk for a resource, which is prepared on it as for use. The other node has served it since.
fn make(cluster: &Cluster, number: u32) -> Result<()> {
    const SECTORS: u32 = 16 << 10;
    let table = format!("0 {SECTORS} linear /dev/ubda {}", number * SECTORS);
    output(Command::new("/sbin/dmsetup").args([
        "--noudevsync",
        "--noudevrules",
        "create",
        &format!("s{number}"),
        "--table",
        &table,
    ]))?;
    let name = format!("r{number}");
    operate::run(cluster, &name, &Request::Prepare, &mut |_: &_| {})?.done()?;
    let state = StateDir::at(Path::new(STATE), &name);
    let mut ledger = state.ledger()?;
    ledger.epoch = 2;
    ledger.owner = Some("node2".into());
    state.write_ledger(&ledger)?;
    Ok(())
}

fn configure(count: u32) -> Result<()> {
    let mut conf = String::from("global { usage-count no; }\n");
    let mut placement = String::from("version = 1\n");
    for n in 0..count {
        let port = 7788 + n;
        writeln!(
            conf,
            "resource r{n} {{ device /dev/drbd{n}; disk /dev/dm-{n}; meta-disk internal;
                on node1 {{ address 10.0.254.1:{port}; }} on node2 {{ address 10.0.254.2:{port}; }} }}"
        )?;
        writeln!(
            placement,
            "[[resource]]\nname = \"r{n}\"\nmount = \"/srv/s{n}\"\nlxcpath = \"/srv/s{n}/containers\"
            owner = \"node2\"\nnodes.node1.address = \"10.0.254.1\"\nnodes.node2.address = \"10.0.254.2\"
            deadlines = {{ connect = \"100ms\" }}
            [[resource.container]]\nname = \"c{n}\""
        )?;
    }
    fs::create_dir_all("/etc/ha-failover")?;
    fs::create_dir_all("/srv")?;
    fs::write("/etc/drbd.conf", conf)?;
    fs::write(PLACEMENT, placement)?;
    Ok(())
}
