//! Describes the containers of a store that is active on this node.

use std::time::{Duration, Instant, SystemTime};

use ha_failover::facts::{ContainerFacts, ContainerState};
use ha_failover::{Result, agent};
use ha_node::node::ContainerUsage;
use ha_node::threads;

use super::limits::update_figures;
use crate::base::error::failed;
use crate::model::listed_container::ListedContainer;
use crate::server::local::Local;

/// The shortest time over which the CPU use is averaged.
const SAMPLE: Duration = Duration::from_millis(500);
const HEALTH_CHECK: Duration = Duration::from_secs(5);

pub(crate) fn list(local: &Local, resource: &str) -> Result<Vec<ListedContainer>> {
    let cluster = local.cluster()?;
    let (node, facts) = (cluster.node(resource)?, local.facts(resource, None)?);
    if facts
        .drbd
        .as_ref()
        .is_some_and(|drbd| drbd.suspended.is_some())
    {
        return Err(failed("its I/O is suspended"));
    }
    let placed = node.resource();
    let unplaced = (facts.lxcpath.iter()).filter(|name| !facts.containers.contains_key(*name));
    let names = Vec::from_iter(placed.containers.iter().map(|it| &it.name).chain(unplaced));
    let read_usage = || ContainerUsage::of_each(placed, names.iter().copied());
    let (earlier, began) = (read_usage(), Instant::now());
    update_figures(placed);
    std::thread::sleep(SAMPLE.saturating_sub(began.elapsed()));
    let (mut usages, elapsed) = (read_usage(), began.elapsed());
    let mut healthy = agent::status(resource)
        .map(|status| status.ready)
        .unwrap_or_default();
    let is_running = |name: &String| {
        facts
            .containers
            .get(name)
            .is_some_and(ContainerFacts::running)
    };
    let checked =
        (placed.containers.iter()).filter(|it| it.ready.is_some() && is_running(&it.name));
    let mut checked = Vec::from_iter(checked.map(|it| &it.name));
    healthy.retain(|name, _| checked.contains(&name));
    checked.retain(|name| !healthy.contains_key(*name));
    let check = |name: &&String| {
        let trouble = cluster
            .node(resource)
            .ok()?
            .trouble(name, HEALTH_CHECK)
            .ok()?;
        Some(((*name).clone(), trouble.is_none()))
    };
    healthy.extend(threads::overlapping(&checked, check).into_iter().flatten());
    let now = SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs();
    let stored = ha_node::state::backups::containers(placed);
    let describe = |name: &String| {
        let spec = placed.containers.iter().find(|it| it.name == *name);
        let container = facts.containers.get(name);
        let mut usage = usages.remove(name).unwrap_or_default();
        earlier
            .get(name)
            .inspect(|earlier| usage.follow(earlier, elapsed));
        let backups = stored.iter().filter(|it| it.container == *name);
        let backup = backups.max_by_key(|it| it.newest.as_ref().map(|it| it.taken));
        ListedContainer {
            name: name.clone(),
            resource: resource.to_owned(),
            node: Some(facts.node.clone()),
            state: match container {
                Some(container) => container.state.clone(),
                None if facts.unplaced_containers.contains(name) => Some(ContainerState::Running),
                None => Some(ContainerState::Stopped),
            },
            unplaced: spec.is_none(),
            kept_stopped: container.is_some_and(|it| it.kept_stopped),
            healthy: healthy.get(name).copied(),
            usage,
            backup: backup.map(|it| it.state),
            backup_age_s: backup.and_then(|it| {
                Some(now.saturating_sub(it.newest.as_ref()?.taken.try_into().ok()?))
            }),
        }
    };
    Ok(names.iter().copied().map(describe).collect())
}
