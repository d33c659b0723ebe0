//! Runs automatic failover on this node until SIGTERM or SIGINT, like `failover-agent`.
//!
//! Usage, as root: `run_agent PLACEMENT`. It promotes DRBD resources, starts their containers and
//! arms the watchdog, and logs lines such as `standby, ready for failover`.

use std::error::Error;
use std::os::unix::net::UnixStream;

use ha_failover::Cluster;
use signal_hook::consts::{SIGINT, SIGTERM};

fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::args()
        .nth(1)
        .ok_or("usage: run_agent PLACEMENT")?;
    tracing_subscriber::fmt().init();
    let cluster = Cluster::load(&placement)?;
    let (stop, trigger) = UnixStream::pair()?;
    for signal in [SIGTERM, SIGINT] {
        signal_hook::low_level::pipe::register(signal, trigger.try_clone()?)?;
    }
    Ok(ha_agent::run(&cluster, stop)?)
}
