//! A switchover and a failover with `ha-failover`, on simulated nodes. Needs neither root nor DRBD.
//!
//! The planner and executor are those of real nodes. There, `Cluster::load` replaces the simulator.

use ha_failover::placement::{ContainerBuilder, ResourceBuilder};
use ha_failover::sim::Simulator;
use ha_failover::{Event, Placement, Request, Takeover, operate};

fn main() -> Result<(), ha_failover::Error> {
    let r0 = ResourceBuilder::new("r0", "/srv/store1", "/srv/store1/containers")
        .node("node1", [10, 0, 254, 1])
        .node("node2", [10, 0, 254, 2])
        .container(ContainerBuilder::new("mysql"));
    let simulator = Simulator::new(Placement::builder().resource(r0).build()?);
    let node1 = simulator.cluster("node1")?;
    let mut print = |event: &Event| {
        if !event.is_beginning() {
            println!("{event}");
        }
    };

    println!("== switchover");
    operate::switch(&node1, "r0", None, &mut print)?.done()?;
    println!("active: {:?}", simulator.active_nodes("r0")?);

    println!("\n== node2 writes, then loses power; node1 fences it and takes over");
    simulator.with_model("r0", |r0| r0.write())?;
    simulator.power_off("node2")?;
    let takeover = Request::Takeover(Takeover::default());
    operate::run(&node1, "r0", &takeover, &mut print)?.done()?;
    println!("active: {:?}", simulator.active_nodes("r0")?);

    println!(
        "\nlost writes or dual Primaries: {:?}",
        simulator.violations()
    );
    Ok(())
}
