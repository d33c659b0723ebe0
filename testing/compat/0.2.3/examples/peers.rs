//! Prints each connection with the host name of its peer; changes nothing.
//!
//! DRBD 8.4 knows only addresses. The names are in drbd.conf.
//!
//! ```text
//! # peers node1
//! r0: node2 is connected
//! ```

use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::args().nth(1).ok_or("usage: peers THIS-NODE")?;
    let config = drbd_conf::Config::load("/etc/drbd.conf")?;
    let state = drbd_nl::Drbd::open()?.snapshot(Duration::from_secs(10))?;
    for resource in &state.resources {
        let name = resource.name.to_string();
        for peer in config.require(&name)?.for_node(&node)?.peers {
            // Without a node id it is the only connection.
            let connected = resource.connections.iter().any(|connection| {
                let id = connection.peer_node_id;
                id.is_none_or(|id| Some(id.0) == peer.node_id) && connection.is_connected()
            });
            let not = if connected { "" } else { "not " };
            println!("{name}: {} is {not}connected", peer.name);
        }
    }
    Ok(())
}
