//! One side of a planned move in your own program: run `take` on the node that will serve, then
//! `give` on the node that serves. Prints the plan and runs it without asking.
//!
//! ```text
//! # hand_over give r0
//! plan: release r0 on node1
//!   1. ! stop container app [at most 35s]
//! ...
//!    1. stop container app [done, 443 ms]
//! ...
//! ```

use ha_failover::{Armed, Cluster, Event, Request, operate};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let peer_placement = None; // or the digest from `failover status --json` on the other node
    let (request, resource) = match &arguments[..] {
        [verb, resource] if verb == "take" => (Request::handover(peer_placement), resource),
        [verb, resource] if verb == "give" => {
            let peer_armed = Armed::NotAsked; // `run` asks; it refuses if no node waits
            let to = None; // the one that waits
            (Request::release(to, peer_placement, peer_armed), resource)
        }
        _ => return Err("usage: hand_over take|give RESOURCE".into()),
    };
    let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    let mut print = |event: &Event| println!("{event}");
    operate::run(&cluster, resource, &request, &mut print)?.done()?;
    Ok(())
}
