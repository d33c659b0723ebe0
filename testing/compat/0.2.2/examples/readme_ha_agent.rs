use std::os::unix::net::UnixStream;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = ha_failover::Cluster::load("/etc/ha-failover/placement.toml")?;
    // A byte written to `_trigger` stops the agent.
    let (stop, _trigger) = UnixStream::pair()?;
    Ok(ha_agent::run(&cluster, stop)?)
}
