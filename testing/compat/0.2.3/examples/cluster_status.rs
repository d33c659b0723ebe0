//! Prints the cluster-wide status of each resource, and this node's facts about it. Changes nothing.
//!
//! ```text
//! # cluster_status
//! r0 is active on node1; …
//! r0: Primary, in sync
//!   node2: Secondary
//!   mounted at /srv/store1
//!   app: RUNNING
//!   epoch 4, owned by node1
//! ```

use ha_failover::Cluster;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    for overview in cluster.status()? {
        println!("{}", overview.summary);
        let resource = cluster.placement().resource(&overview.resource)?;
        let facts = cluster.node(&resource.name)?.facts()?;
        match &facts.drbd {
            Some(drbd) => {
                let sync = match drbd.in_sync() {
                    true => "in sync",
                    false => "not in sync",
                };
                println!("{}: {}, {sync}", resource.name, drbd.role);
                for (node, peer) in &drbd.peers {
                    println!("  {node}: {}", peer.role);
                }
            }
            None => println!("{}: down", resource.name),
        }
        if facts.mount.store.is_some() {
            println!("  mounted at {}", resource.mount.display());
        }
        for (container, seen) in &facts.containers {
            match &seen.state {
                Some(state) => println!("  {container}: {state}"),
                None => println!("  {container}: unknown, the store is not mounted here"),
            }
        }
        let (epoch, owner) = (facts.ledger.epoch, facts.ledger.owner.as_deref());
        println!("  epoch {epoch}, owned by {}", owner.unwrap_or("nobody"));
    }
    Ok(())
}
