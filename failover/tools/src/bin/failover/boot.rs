//! `failover boot` and `failover shutdown`.

use ha_failover::{Cluster, Result, operate};

use crate::context::leave_directory;
use crate::output::Output;

pub(crate) fn boot(cluster: &Cluster, only: &[String], retry: bool, output: Output) -> Result<u8> {
    leave_directory();
    let mut output = output.by_resource();
    let report = if retry {
        cluster.retry_boot(only, &mut output.observer())?
    } else {
        operate::boot(cluster, only, &mut output.observer())?
    };
    Ok(output.group(&report))
}

pub(crate) fn shutdown(
    cluster: &Cluster,
    only: &[String],
    system: bool,
    output: Output,
) -> Result<u8> {
    leave_directory();
    let mut output = output.by_resource();
    let report = if system {
        cluster.shutdown_system(only, &mut output.observer())?
    } else {
        operate::shutdown(cluster, only, &mut output.observer())?
    };
    Ok(output.group(&report))
}
