//! Describes the containers of a store that is active on this node.

use std::time::{Duration, Instant, SystemTime};

use ha_failover::facts::ContainerFacts;
use ha_failover::{Result, agent};
use ha_node::node::ContainerUsage;

use crate::base::error::failed;
use crate::model::listed_container::ListedContainer;
use crate::server::local::Local;

/// The shortest time over which the CPU use is averaged.
const SAMPLE: Duration = Duration::from_millis(500);
const HEALTH_CHECK: Duration = Duration::from_secs(5);

pub(crate) fn list(local: &Local, resource: &str) -> Result<Vec<ListedContainer>> {
    let (node, facts) = (
        local.cluster()?.node(resource)?,
        local.facts(resource, None)?,
    );
    if facts
        .drbd
        .as_ref()
        .is_some_and(|drbd| drbd.suspended.is_some())
    {
        return Err(failed("its I/O is suspended"));
    }
    let placed = node.resource();
    let (earlier, began) = (ContainerUsage::of_all(placed), Instant::now());
    std::thread::sleep(SAMPLE);
    let (mut usages, elapsed) = (ContainerUsage::of_all(placed), began.elapsed());
    let checked = agent::status(resource)
        .map(|status| status.ready)
        .unwrap_or_default();
    let now = SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs();
    let stored = ha_node::state::backups::containers(placed);
    let describe = |spec: &ha_failover::placement::ContainerSpec| {
        let (name, container) = (&spec.name, facts.containers.get(&spec.name));
        let mut usage = usages.remove(name).unwrap_or_default();
        earlier
            .get(name)
            .inspect(|earlier| usage.follow(earlier, elapsed));
        usage.measure_disk(placed, name);
        let is_checked = spec.ready.is_some() && container.is_some_and(ContainerFacts::running);
        let check = || Some(node.trouble(name, HEALTH_CHECK).ok()?.is_none());
        let backups = stored.iter().filter(|it| it.container == *name);
        let backup = backups.max_by_key(|it| it.newest.as_ref().map(|it| it.taken));
        ListedContainer {
            name: name.clone(),
            resource: resource.to_owned(),
            node: Some(facts.node.clone()),
            state: container.and_then(|it| it.state.clone()),
            kept_stopped: container.is_some_and(|it| it.kept_stopped),
            healthy: is_checked
                .then(|| checked.get(name).copied().or_else(check))
                .flatten(),
            usage,
            backup: backup.map(|it| it.state),
            backup_age_s: backup.and_then(|it| {
                Some(now.saturating_sub(it.newest.as_ref()?.taken.try_into().ok()?))
            }),
        }
    };
    Ok(placed.containers.iter().map(describe).collect())
}
