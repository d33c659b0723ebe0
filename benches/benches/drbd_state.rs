//! What does it cost to read DRBD's state?
//!
//! Units: milliseconds and system calls for one query in a lab node with 1,
//! 100 and 1 000 resources of one volume each. Ours: `Drbd::snapshot`, which
//! uses a thread for its deadline and checks for events meanwhile; the same
//! without a limit ("unlimited"), which needs no thread; and
//! `Watcher::refresh`, which uses its existing socket. Rivals: a C loop that
//! sends the same dumps and receives the bytes, for each of the three, with up
//! to 32 messages per call as we do (it has no deadline, and opens a socket for
//! each snapshot); and `drbdsetup status`, with `/bin/true` for
//! the cost of starting any program. Then: how long a watcher needs from a loss
//! of events to a correct model, and how often it reads the state for that.
//!
//! The machine's speed drifts, so ours and the C loop alternate. Each round
//! gives one ratio of medians; the table has their median and spread.
//!
//! Aims: at most 1.15 times the C loop and two system calls more; 20 times
//! faster than `drbdsetup status` less `/bin/true`; one dump after a loss. Only
//! ratios within one run count: a user-mode kernel is slow at system calls, and
//! the state of N objects needs one for each object in each dump.
//!
//! `cargo bench -p benches --bench drbd_state`; needs `cc`. The system calls
//! are counted by strace in a run of its own.

use benches::rival::{c_loop, median, output, samples_of, timed};
use drbd_nl::schema::cmd;
use drbd_nl::socket::{Connector, Deadline, Kernel, Received, Transport};
use drbd_nl::{
    DeviceOptions, Drbd, Minor, NodeId, Operation, ResourceName, ResourceOptions, Update,
    VolumeNumber, Watcher,
};
use std::error::Error;
use std::io;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use uml_lab::Lab;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const LIMIT: Duration = Duration::from_secs(300);
/// Changes that a watcher does not read before it must be up to date.
const LOST: u32 = 100;
/// Messages per system call of the C loop.
const BATCH: usize = 32;

fn main() -> Result<()> {
    if let Ok(query) = std::env::var("QUERY") {
        let drbd = Drbd::open()?;
        return ask(
            &drbd,
            &mut drbd.watch()?,
            &query,
            std::env::var("SAMPLES")?.parse()?,
        )
        .map(drop);
    }
    if std::env::var("COUNTS").is_ok() {
        return inside();
    }
    let once = benches::once();
    let program = std::env::current_exe()?;
    let rival = c_loop("drbd_rival")?;
    let lab = Lab::builder()
        .name("bench-drbd")
        .packages(["drbd-utils", "strace"])
        .node("node1", |n| n.memory("512M").disk("16M"))
        .start()?;
    let node = lab.node("node1");
    node.load_module("drbd", ["usermode_helper=/bin/true"])?;
    let output = node.run_ok(
        uml_lab::Command::new(&program)
            .env("COUNTS", if once { "1,10" } else { "1,100,1000" })
            .env("ROUNDS", if once { "1" } else { "21" })
            .env("FIGURES", benches::figures())
            .env("RIVAL", rival.to_str().ok_or("a path that is no text")?)
            .deadline(Duration::from_secs(1800)),
    )?;
    print!("{}", output.stdout_text());
    Ok(())
}

/// Runs one of our queries several times; returns the median in milliseconds.
fn ask(drbd: &Drbd, watcher: &mut Watcher, query: &str, samples: usize) -> Result<f64> {
    let once = || {
        match query {
            "snapshot" => drop(drbd.snapshot(LIMIT)?),
            "unlimited" => drop(drbd.snapshot(Duration::MAX)?),
            _ => drop(watcher.refresh()?),
        }
        Ok(())
    };
    Ok(median(timed(samples, once)?))
}

/// The dumps that a query needs.
fn dumps(drbd: &Drbd, query: &str) -> Vec<String> {
    let mut commands = vec![cmd::GET_INITIAL_STATE];
    if query != "refresh" {
        commands = vec![
            cmd::GET_RESOURCES,
            cmd::GET_DEVICES,
            cmd::GET_CONNECTIONS,
            cmd::GET_PEER_DEVICES,
        ];
        if drbd.family().has(cmd::GET_PATHS) {
            commands.push(cmd::GET_PATHS);
        }
    }
    commands.iter().map(ToString::to_string).collect()
}

/// The rival's command line for a query.
fn rival_args(drbd: &Drbd, query: &str, samples: usize) -> Vec<String> {
    let socket = if query == "refresh" { "once" } else { "each" };
    let mut args = vec![
        drbd.family().id.to_string(),
        samples.to_string(),
        socket.to_owned(),
        BATCH.to_string(),
    ];
    args.extend(dumps(drbd, query));
    args
}

/// System calls of one query.
fn system_calls(args: &[String], query: &str, times: impl Fn(usize) -> Vec<String>) -> Result<f64> {
    benches::rival::system_calls(|command, samples| {
        command
            .args(args)
            .args(times(samples))
            .env("QUERY", query)
            .env("SAMPLES", samples.to_string());
    })
}

fn inside() -> Result<()> {
    let drbd = Drbd::open()?;
    let rounds: usize = std::env::var("ROUNDS")?.parse()?;
    let rival = std::env::var("RIVAL")?;
    let own = std::env::current_exe()?.display().to_string();
    println!("DRBD {:?}, {rounds} rounds", drbd.family().dialect);
    println!(
        "resources  query        ours ms  C loop ms  ratio   p10   p90  calls  C calls  drbdsetup ms"
    );
    let mut made = 0;
    for count in std::env::var("COUNTS")?.split(',') {
        let count: u32 = count.parse()?;
        while made < count {
            make(&drbd, made)?;
            made += 1;
        }
        assert_eq!(
            drbd.snapshot(LIMIT)?.resources.len(),
            usize::try_from(count)?
        );
        let mut status = Command::new("drbdsetup");
        status.args(["status", "--verbose", "--statistics"]);
        let run = |command: &mut Command| timed(rounds.min(5), || output(command).map(drop));
        let drbdsetup = median(run(&mut status)?) - median(run(&mut Command::new("/bin/true"))?);
        let mut watcher = drbd.watch()?;
        // Short rounds, so that both sides of one see the same machine.
        let samples = rounds.min(if count < 1000 { 21 } else { 7 });
        for query in ["snapshot", "unlimited", "refresh"] {
            let row = format!("{query}, {count}");
            let mut c_loop = Command::new(&rival);
            c_loop.args(rival_args(&drbd, query, samples));
            let (mut ours, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
            for _ in 0..rounds {
                let time = ask(&drbd, &mut watcher, query, samples)?;
                let baseline = median(samples_of(&mut c_loop)?);
                benches::figure(&row, "ms", time);
                benches::figure(&row, "C loop, ms", baseline);
                benches::figure(&row, "ratio", time / baseline);
                ours.push(time);
                theirs.push(baseline);
                ratios.push(time / baseline);
            }
            ratios.sort_by(f64::total_cmp);
            let [low, ratio, high] = [10, 50, 90].map(|p| ratios[(rounds * p).div_ceil(100) - 1]);
            benches::figure(&row, "ratio p10", low);
            benches::figure(&row, "ratio p90", high);
            benches::figure(&row, "drbdsetup, ms", drbdsetup);
            let calls = system_calls(std::slice::from_ref(&own), query, |_| Vec::new())?;
            let least = system_calls(std::slice::from_ref(&rival), query, |n| {
                rival_args(&drbd, query, n)
            })?;
            println!(
                "{count:>9}  {query:<10} {:>9.2} {:>10.2} {ratio:>6.2} {low:>5.2} {high:>5.2} \
                 {calls:>6.1} {least:>8.1} {drbdsetup:>13.2}",
                median(ours),
                median(theirs)
            );
        }
    }
    lose(made)
}

fn new_resource(number: u32) -> Result<Operation> {
    Ok(Operation::NewResource {
        resource: ResourceName::new(&format!("r{number:04}"))?,
        node_id: Some(NodeId(0)),
        options: ResourceOptions::new(),
    })
}

fn make(drbd: &Drbd, number: u32) -> Result<()> {
    for operation in [
        new_resource(number)?,
        Operation::NewMinor {
            resource: ResourceName::new(&format!("r{number:04}"))?,
            volume: VolumeNumber(0),
            minor: Minor(number),
            options: DeviceOptions::new(),
        },
    ] {
        let outcome = drbd.run(&operation, LIMIT)?;
        assert_eq!(outcome, drbd_nl::Outcome::Done, "{operation}");
    }
    Ok(())
}

/// The kernel, with a counter of requests for the initial state.
#[derive(Clone, Debug, Default)]
struct Counted(Arc<AtomicU64>);

#[derive(Debug)]
struct CountedSocket(<Kernel as Connector>::Transport, Arc<AtomicU64>);

impl Connector for Counted {
    type Transport = CountedSocket;

    fn open(&self) -> io::Result<CountedSocket> {
        Ok(CountedSocket(Kernel.open()?, Arc::clone(&self.0)))
    }
}

impl Transport for CountedSocket {
    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        if datagram.get(16) == Some(&cmd::GET_INITIAL_STATE) {
            self.1.fetch_add(1, Ordering::Relaxed);
        }
        self.0.send(datagram)
    }

    fn receive(&mut self, buffer: &mut Vec<u8>, deadline: Deadline) -> io::Result<Received> {
        self.0.receive(buffer, deadline)
    }

    fn join(&mut self, group: u32) -> io::Result<()> {
        self.0.join(group)
    }

    fn port(&self) -> u32 {
        self.0.port()
    }

    fn set_receive_buffer(&mut self, bytes: usize) {
        self.0.set_receive_buffer(bytes);
    }
}

/// Loses events, and restores a correct model.
fn lose(resources: u32) -> Result<()> {
    let counted = Counted::default();
    let drbd = Drbd::with_connector(counted.clone())?;
    let mut watcher = drbd.watch()?;
    watcher.set_receive_buffer(4096);
    for number in resources..resources + LOST {
        assert_eq!(
            drbd.run(&new_resource(number)?, LIMIT)?,
            drbd_nl::Outcome::Done
        );
    }
    let before = counted.0.load(Ordering::Relaxed);
    let start = Instant::now();
    // Events from before the loss come first.
    let mut resynced = false;
    while !resynced {
        let update = watcher.next_update(LIMIT)?.ok_or("nothing was lost")?;
        resynced = matches!(update, Update::Resynced(_));
    }
    let took = start.elapsed().as_secs_f64() * 1000.0;
    assert_eq!(
        watcher.state().resources.len(),
        usize::try_from(resources + LOST)?
    );
    let dumps = counted.0.load(Ordering::Relaxed) - before;
    println!(
        "after a loss among {LOST} changes, {resources} resources and {LOST} more: right after \
         {took:.2} ms and {dumps} dumps (aim: 1)"
    );
    Ok(())
}
