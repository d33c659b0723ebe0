//! What has to be measured inside a node. Each prints its samples, one on a line.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use drbd_nl::{Drbd, Minor, Operation, PeerDeviceRef, SuspendIoOptions, VolumeNumber};
use ha_failover::agent::{self, AgentState};

const PATIENCE: Duration = Duration::from_secs(300);
const EVENTS_A_SECOND: f64 = 1000.0;

#[derive(Debug, Subcommand)]
pub(crate) enum Probe {
    /// Has DRBD announce 1000 events a second, of all resources in turn. Prints how many it did.
    #[command(hide = true)]
    Events { seconds: u64 },
    /// Prints the seconds from a change in DRBD until a scrape has it.
    #[command(hide = true)]
    Latency { times: u32 },
    /// Waits until the agent has failed over every store to this node. Prints the downtime of each, in seconds.
    #[command(hide = true)]
    Failovers { stores: usize },
}

impl Probe {
    pub(crate) fn run(&self) -> Result<()> {
        match *self {
            Probe::Events { seconds } => events(&Drbd::open()?, Duration::from_secs(seconds)),
            Probe::Latency { times } => latency(&Drbd::open()?, times),
            // It starts on a node that may not have loaded DRBD yet.
            Probe::Failovers { stores } => failovers(stores),
        }
    }
}

/// Pausing a resync is an event even if there is none, and does no harm.
fn events(drbd: &Drbd, lasts: Duration) -> Result<()> {
    let mut operations = Vec::new();
    for resource in drbd.snapshot(PATIENCE)?.resources {
        let mut peer_device = PeerDeviceRef::only(resource.name, VolumeNumber(0));
        peer_device.peer_node_id = resource
            .connections
            .first()
            .context("no connection")?
            .peer_node_id;
        operations.push([
            Operation::PauseSync {
                peer_device: peer_device.clone(),
            },
            Operation::ResumeSync { peer_device },
        ]);
    }
    let (begun, mut count) = (Instant::now(), 0.0);
    for pair in operations.iter().cycle() {
        let gone = begun.elapsed();
        if gone >= lasts {
            break;
        }
        sleep(Duration::from_secs_f64(count / EVENTS_A_SECOND).saturating_sub(gone));
        for operation in pair {
            drbd.run(operation, Duration::MAX)?.done()?;
            count += 1.0;
        }
    }
    println!("{}", count / begun.elapsed().as_secs_f64());
    Ok(())
}

fn latency(drbd: &Drbd, times: u32) -> Result<()> {
    let until = |suspended: u8| {
        let line = format!("ha_failover_io_suspended{{resource=\"r0\"}} {suspended}");
        let begun = Instant::now();
        while !scrape().is_ok_and(|metrics| metrics.contains(&line)) {
            ensure!(begun.elapsed() < PATIENCE, "no scrape has {line}");
            sleep(Duration::from_millis(100));
        }
        Ok(begun.elapsed().as_secs_f64())
    };
    until(0)?;
    let minor = Minor(0);
    let suspend = Operation::SuspendIo {
        minor,
        options: SuspendIoOptions::default(),
    };
    for time in 0..times {
        for (operation, suspended) in [(&suspend, 1), (&Operation::ResumeIo { minor }, 0)] {
            // At different moments between two looks of `failover watch`.
            sleep(Duration::from_secs(1) * time / times);
            drbd.run(operation, PATIENCE)?.done()?;
            println!("{}", until(suspended)?);
        }
    }
    Ok(())
}

/// Polls one store at a time, and rarely, because each query takes CPU time from the failover.
fn failovers(stores: usize) -> Result<()> {
    for store in (0..stores).map(|number| format!("r{number}")) {
        let times = loop {
            let active = agent::status(&store).filter(|status| status.state == AgentState::Active);
            match active.and_then(|status| status.last_failover) {
                Some(times) => break times,
                None => sleep(Duration::from_millis(250)),
            }
        };
        println!("{}", Duration::from_millis(times.downtime_ms).as_secs_f64());
    }
    Ok(())
}

fn scrape() -> Result<String> {
    let mut stream = TcpStream::connect("127.0.0.1:9964")?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
