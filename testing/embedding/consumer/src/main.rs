//! A small operations tool, tested on the simulator through the public API alone.

use std::error::Error;

use ha_failover::operate::{self, EventBody, EventRecord, dry_run};
use ha_failover::sim::Simulator;
use ha_failover::{Cluster, Event, FailureKind, Placement, Takeover, exit};

const PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "shop"
mount = "/srv/shop"
lxcpath = "/srv/shop/containers"
node = [{ name = "east", address = "192.0.2.1" }, { name = "west", address = "192.0.2.2" }]
container = [{ name = "db" }]
"#;

/// The code under test: drains a node and returns a JSON audit log. It accepts any `Cluster`.
fn drain(cluster: &Cluster, node: &str) -> ha_failover::Result<Vec<String>> {
    let mut log = Vec::new();
    let mut observer = |event: &Event| log.push(event.to_json().to_string());
    operate::switch_from(cluster, node, &mut observer)?.done()?;
    Ok(log)
}

fn main() -> Result<(), Box<dyn Error>> {
    let sim = Simulator::new(Placement::parse(PLACEMENT, "inventory")?);
    let east = sim.cluster("east")?;
    assert_eq!(east.status()?[0].exit, exit::DONE);
    assert_eq!(dry_run::switch_from(&east, "east")?.plans[0].to, "west");

    let (cancelled, handle) = east.cancellable();
    handle.cancel();
    assert!(drain(&cancelled, "east").is_err());
    assert_eq!(sim.active_nodes("shop")?, ["east"]);

    sim.with_model("shop", |shop| {
        shop.fail_next("west", "mount", FailureKind::Failed)
    })?;
    let error = drain(&east, "east").expect_err("the mount fails");
    let report = error.report().ok_or("the error has no report")?;
    assert!(matches!(report.outcome.failure(), Some(("mount", _))));
    assert_eq!(sim.active_nodes("shop")?, ["east"]);

    let mut started = Vec::new();
    for line in drain(&east, "east")? {
        let record: EventRecord = serde_json::from_str(&line)?;
        if let EventBody::Begin(step) = record.body
            && step.step == "start-container"
        {
            started.extend(step.container.zip(record.on));
        }
    }
    assert_eq!(started, [("db".to_owned(), "west".to_owned())]);

    sim.power_off("west")?;
    operate::takeover_all(&east, "west", &Takeover::default(), &mut |_: &Event| {})?.done()?;
    assert_eq!(sim.active_nodes("shop")?, ["east"]);
    assert!(sim.violations().is_empty());
    println!("status, dry run, cancellation, rollback, switchover and failover work");
    Ok(())
}
