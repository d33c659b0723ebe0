//! One half of a switchover: run `take` on the target, then `give` on the active node. Prints the
//! plan and runs it without asking. `operate::switch` runs both halves in one call.
//!
//! ```text
//! # hand_over give r0
//! plan: release r0 on node1
//!   1. ! stop container app [at most 35s]
//! ...
//!    1. stop container app [done, 443 ms]
//! ...
//! ```

use ha_failover::{Cluster, Event, ReleaseOptions, Request, operate};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let peer_placement = None; // or the digest from `failover status --json` on the other node
    let (request, resource) = match &arguments[..] {
        [verb, resource] if verb == "take" => (Request::handover(peer_placement), resource),
        // Refused unless a target is waiting.
        [verb, resource] if verb == "give" => (ReleaseOptions::default().into(), resource),
        _ => return Err("usage: hand_over take|give RESOURCE".into()),
    };
    let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    let mut print = |event: &Event| println!("{event}");
    operate::run(&cluster, resource, &request, &mut print)?.done()?;
    Ok(())
}
