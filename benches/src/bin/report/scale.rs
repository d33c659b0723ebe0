//! How the cost of operations and daemons grows with stores, containers and nodes.

mod cluster;
mod usage;

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use uml_lab::Child;

use crate::measured::Measured;
use crate::{Options, Part, scratch};
use cluster::{Cluster, ETCD, FIRST, SECOND, Shape, WITNESS};
use usage::Usage;

const STATUS: &str = "status, s";
pub(crate) const SWITCH_ALL: &str = "switch --all, s";
pub(crate) const BY_HAND: &str = "takeover-all, s";
const BOOT: &str = "boot, s";
pub(crate) const BY_ITSELF: &str = "automatic failover, s";
pub(crate) const NOTICED: &str = "slowest store after detection, s";
pub(crate) const OPERATIONS: [&str; 5] = [STATUS, SWITCH_ALL, BY_HAND, BOOT, BY_ITSELF];

/// Takes a sample of a column.
type Note<'a> = &'a mut dyn FnMut(&str, f64);

pub(crate) fn all(part: Part, options: &Options, measured: &mut Measured) {
    let counts: &[usize] = match part {
        Part::Nodes if options.drbd9().is_none() => {
            return measured.leave_out("all", "no LAB_KERNEL");
        }
        Part::Nodes => &[2, 3, 4, 5],
        _ if options.quick => &[2],
        _ => &[1, 10, 100],
    };
    for &count in counts {
        let of = |varied, otherwise| if part == varied { count } else { otherwise };
        let shape = Shape {
            stores: of(Part::Stores, 1),
            containers: of(Part::Containers, 1),
            nodes: of(Part::Nodes, 2),
            drbd9: part == Part::Nodes,
        };
        let row = count.to_string();
        if !options.only.is_empty() && !options.only.contains(&count) {
            measured.leave_out(&row, "by --only");
            continue;
        }
        measured.attempt(&row, |measured| {
            let note = &mut |column: &str, value| {
                println!("    {column}: {value:.2}");
                measured.add(&row, column, value);
            };
            let cluster = Cluster::serving(shape, options)?;
            let result = by_hand(&cluster, note).and_then(|()| {
                let booted = boot(&cluster, note)?;
                let daemons = daemons(&cluster, options.quick, note)?;
                load(&cluster, &daemons, options.quick, note)?;
                // When DRBD notices a loss is chance, which counts where the rest is short.
                let again = if options.quick || count > 10 { 0 } else { 4 };
                let mut owner = FIRST;
                for _ in 0..again {
                    let taker = by_itself(&cluster, owner, note)?;
                    cluster.bring_back(owner)?;
                    owner = taker;
                }
                by_itself(&cluster, owner, note).and(booted)
            });
            let said =
                cluster.nodes.lab.timeline().to_string() + &cluster.log(SECOND).unwrap_or_default();
            std::fs::write(scratch()?.join(format!("{}-{row}.log", part.name())), said)?;
            result
        });
    }
}

fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed().as_secs_f64())
}

/// Times a command, and notes the steps that take at least 5 % of the time of all steps.
fn profiled(cluster: &Cluster, column: &str, arguments: &str, note: Note<'_>) -> Result<()> {
    #[derive(Deserialize)]
    struct Step {
        step: String,
        ms: f64,
    }
    let begun = Instant::now();
    let events = cluster.run(FIRST, &format!("failover --json {arguments}"))?;
    note(column, begun.elapsed().as_secs_f64());
    let mut steps = BTreeMap::new();
    for Step { step, ms } in events.lines().flat_map(serde_json::from_str) {
        *steps.entry(step).or_insert(0.0) += ms;
    }
    let (name, all) = (column.trim_end_matches(", s"), steps.values().sum::<f64>());
    for (step, ms) in steps.into_iter().filter(|(_, ms)| *ms >= all / 20.0) {
        note(&format!("{name}: {step}, % of step time"), 100.0 * ms / all);
    }
    Ok(())
}

/// The first node serves before and after it.
fn by_hand(cluster: &Cluster, note: Note<'_>) -> Result<()> {
    for _ in 0..3 {
        note(STATUS, timed(|| cluster.run(FIRST, "failover status"))?);
    }
    profiled(cluster, SWITCH_ALL, "switch --all", note)?;
    cluster.serves_all(SECOND)?;

    cluster.nodes.node(SECOND).kill()?;
    profiled(cluster, BY_HAND, &format!("takeover-all {SECOND}"), note)?;
    cluster.serves_all(FIRST)
}

/// The inner error is that of the timed boot. It is then repeated, so that the rest can be measured.
fn boot(cluster: &Cluster, note: Note<'_>) -> Result<Result<()>> {
    cluster.power_cycle()?;
    let booted = timed(|| cluster.on_all("failover boot")).map(|seconds| note(BOOT, seconds));
    if booted.is_err() {
        cluster.on_all("failover boot")?;
    }
    // Many resyncs at once can drop connections, and a store with suspended I/O is not read.
    cluster.await_sync()?;
    cluster.serves_all(FIRST)?;
    Ok(booted)
}

/// Starts them, and returns those of the node that serves.
fn daemons(cluster: &Cluster, quick: bool, note: Note<'_>) -> Result<[(&'static str, Child); 3]> {
    let watch = cluster.start(FIRST, "failover watch --socket /run/watch.sock")?;
    let statusd = cluster.start(FIRST, "failover-statusd --socket /run/watch.sock")?;
    let times = if quick { 1 } else { 3 };
    for seconds in cluster
        .run(FIRST, &format!("report latency {times}"))?
        .lines()
    {
        note("from an event to its metric, s", seconds.parse()?);
    }
    Ok([
        ("agent", cluster.automate()?),
        ("watch", watch),
        ("statusd", statusd),
    ])
}

/// What the daemons need while nothing happens, and under many events.
fn load(cluster: &Cluster, daemons: &[(&str, Child)], quick: bool, note: Note<'_>) -> Result<()> {
    let (seconds, nice) = if quick { (1, 0) } else { (10, -10) };
    let used = |child: &Child| Usage::of(cluster, FIRST, child.id());
    let during = |when: &str, note: Note<'_>, work: &dyn Fn(Note<'_>) -> Result<()>| {
        let before: Vec<_> = daemons.iter().map(|(_, child)| used(child)).collect();
        work(note)?;
        for ((name, child), before) in daemons.iter().zip(before) {
            let (before, after) = (before?, used(child)?);
            note(
                &format!("{when}: {name}, % CPU"),
                (after.own + after.children - before.own - before.children)
                    / (after.at - before.at).as_secs_f64(),
            );
            note(&format!("{when}: {name}, MiB"), after.mib);
            if when == "idle" && *name != "statusd" {
                note_threads(cluster, &format!("idle {name}"), (&before, &after), note);
            }
        }
        anyhow::Ok(())
    };
    if !quick {
        // `watch` polls faster for a while after the last change.
        sleep(cluster::LEASE);
    }
    during("idle", note, &|note| {
        let counters = [
            ("requests", "grpc_server_started_total"),
            ("proposals", "etcd_server_proposals_committed_total"),
            ("revisions", "etcd_debugging_mvcc_current_revision"),
        ];
        let read = || {
            anyhow::Ok((
                cluster.get(WITNESS, &format!("{ETCD}/metrics"))?,
                Instant::now(),
            ))
        };
        let (before, begun) = read()?;
        // A whole number of renewals, and several refreshes of `watch`, which are rarer with more stores.
        sleep(match cluster.stores() {
            _ if quick => Duration::from_secs(seconds),
            ..=20 => 2 * cluster::LEASE,
            _ => 5 * cluster::LEASE,
        });
        let (after, ended) = read()?;
        for (what, name) in counters {
            note(
                &format!("idle: {what} a second in etcd"),
                (sum(&after, name)? - sum(&before, name)?) / (ended - begun).as_secs_f64(),
            );
        }
        Ok(())
    })?;
    let metrics = cluster.get(FIRST, "http://127.0.0.1:9964/metrics")?;
    note(
        "a scrape, series",
        metrics
            .lines()
            .filter(|line| !line.starts_with('#'))
            .count() as f64,
    );
    note("a scrape, KiB", metrics.len() as f64 / 1024.0);
    // Each event is a line on the console, which is slow.
    cluster.on_all("echo 4 >/proc/sys/kernel/printk")?;
    during("busy", note, &|note| {
        note(
            "busy: events a second",
            cluster
                .run(FIRST, &format!("nice -n {nice} report events {seconds}"))?
                .trim()
                .parse()?,
        );
        Ok(())
    })?;
    cluster.on_all("echo 7 >/proc/sys/kernel/printk")?;
    cluster.serves_all(FIRST)
}

/// Notes which of a daemon's threads have used its CPU time. Few stores need too few ticks for that.
fn note_threads(cluster: &Cluster, when: &str, (before, after): (&Usage, &Usage), note: Note<'_>) {
    if cluster.stores() > 10 {
        for (name, share) in after.profile(before) {
            note(&format!("{when}: {name}, % of its CPU"), share);
        }
    }
}

/// Of all series of a metric.
fn sum(metrics: &str, name: &str) -> Result<f64> {
    let series = metrics.lines().filter(|line| line.starts_with(name));
    let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values
        .reduce(|a, b| a + b)
        .with_context(|| format!("no metric {name}"))
}

/// Returns the node that has taken over: of several, one that notices the loss early comes before a preferred one.
fn by_itself(cluster: &Cluster, owner: &str, note: Note<'_>) -> Result<&'static str> {
    let started = cluster.await_starts(owner)?;
    cluster.await_agents(owner)?;
    let mut agents = BTreeMap::new();
    for (host, _) in &started {
        let pid = cluster
            .run(host, "cat /run/failover-agent.pid")?
            .trim()
            .parse()?;
        agents.insert(*host, (pid, Usage::of(cluster, host, pid)?));
    }
    cluster.nodes.node(owner).kill()?;
    let begun = Instant::now();
    let taker = 'waits: loop {
        for (host, started) in &started {
            if let Some(status) = started.try_status()? {
                ensure!(status.success(), "the probe on {host}: {status:?}");
                break 'waits *host;
            }
        }
        ensure!(
            begun.elapsed() < cluster::PATIENCE,
            "no node has taken over"
        );
        sleep(Duration::from_millis(10));
    };
    note(BY_ITSELF, begun.elapsed().as_secs_f64());
    let (pid, before) = &agents[taker];
    let after = Usage::of(cluster, taker, *pid)?;
    let own = after.own - before.own;
    note("automatic failover: CPU of the agent, s", own / 100.0);
    note(
        "automatic failover: other CPU, s",
        (after.node - before.node - own) / 100.0,
    );
    note_threads(cluster, "agent in failover", (before, &after), note);
    // Each connection notices the loss at a time of its own, and the agent counts from there.
    let mut downtimes = String::new();
    for (host, probe) in started {
        if host == taker {
            downtimes = probe.wait(cluster::PATIENCE)?.stdout_text();
        } else {
            probe.kill(nix::libc::SIGKILL)?;
        }
    }
    let each = downtimes
        .lines()
        .filter_map(|line| line.parse::<f64>().ok());
    let slowest = each.reduce(f64::max);
    note(NOTICED, slowest.context("the agent has told no time")?);
    cluster.serves_all(taker)?;
    Ok(taker)
}
