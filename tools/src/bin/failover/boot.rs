//! `failover boot` and `failover shutdown`.

use ha_failover::{Cluster, Event, Result, operate};

use crate::cli::Command;
use crate::output::Output;

pub(crate) fn run(cluster: &Cluster, command: &Command, output: Output) -> Result<u8> {
    crate::leave_directory();
    let mut output = output.of_several();
    let tell = &mut |e: &Event| output.event(e);
    let report = match command {
        Command::Boot { resources, retry } if *retry => cluster.retry_boot(resources, tell),
        Command::Boot { resources, .. } => operate::boot(cluster, resources, tell),
        Command::Shutdown { resources, system } if *system => {
            cluster.shutdown_system(resources, tell)
        }
        Command::Shutdown { resources, .. } => operate::shutdown(cluster, resources, tell),
        _ => unreachable!("only called for these commands"),
    }?;
    Ok(output.group(&report))
}
