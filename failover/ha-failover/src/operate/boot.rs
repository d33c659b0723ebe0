//! What a node does at boot and before shutdown.

mod pending;
mod retry;
mod shutdown;
mod slots;
mod startup;

use super::automatic;
use super::driver;
use super::parallel::{GroupReport, in_parallel};
use super::reporter::{OBSERVE_TIMEOUT, Reporter, Sink, sink_to};
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use crate::control::{authority, backend};
use ha_core::error::Result;
use ha_core::event::{Event, EventKind, Observer, Report};
use ha_core::model::facts::Facts;
use ha_core::model::plan::Plan;
use ha_core::model::request::Request;
use ha_node::child;
use slots::Slots;
use startup::{HANDED_BACK, plan_event, stays_secondary, up_and_start};

/// Brings resources up in parallel, and starts those that this node owns once the peer has
/// connected and agrees, 16 per CPU at a time. An empty `only` selects all resources.
///
/// A resource whose peer is late stays down, although the boot succeeds. Call
/// [`Cluster::retry_boot`] afterwards to start it when the peer appears.
///
/// # Errors
///
/// [`ErrorKind::UnknownResource`](crate::ErrorKind::UnknownResource). The result for each resource is in the report.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, operate};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::boot(&cluster, &[], &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover boot")]
pub fn boot(
    cluster: &Cluster,
    only: &[String],
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    let slots = Slots::default();
    each(cluster, only, observer, |cluster, name, reporter| {
        up_and_start(cluster, name, &slots, reporter)
    })
}

/// Stops resources and takes them down, in parallel. An empty `only` selects all resources.
///
/// Obstacles are removed by force: processes that use the store are terminated, a running operation is interrupted, and
/// writes that DRBD has suspended fail.
///
/// # Errors
///
/// As [`boot`].
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, operate};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::shutdown(&cluster, &[], &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover shutdown")]
pub fn shutdown(
    cluster: &Cluster,
    only: &[String],
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    let cluster = shutdown::with_dropped(cluster);
    each(&cluster, only, observer, shutdown::unless_agent_decides)
}

impl Cluster {
    /// [`shutdown`](fn@shutdown) for a machine that is going down: it also stops resources that the agent controls.
    ///
    /// Another process that holds a resource's lock gets a signal to end. Operations of this process
    /// get none, so [cancel](Cluster::cancellable) them first, or the call waits 40 s for them.
    ///
    /// # Errors
    ///
    /// As [`boot`].
    #[doc(alias = "failover shutdown --system")]
    pub fn shutdown_system(
        &self,
        only: &[String],
        observer: &mut dyn Observer,
    ) -> Result<GroupReport> {
        let cluster = shutdown::with_dropped(self);
        each(&cluster, only, observer, shutdown::stop_and_down)
    }

    /// Finishes a [`boot`] that was refused or did not reach its peer. Blocks until it succeeds, another node is
    /// active, an operator intervenes, or it is interrupted.
    ///
    /// # Errors
    ///
    /// As [`boot`].
    #[doc(alias = "failover boot --retry")]
    pub fn retry_boot(&self, only: &[String], observer: &mut dyn Observer) -> Result<GroupReport> {
        let slots = Slots::default();
        each(self, only, observer, |cluster, name, reporter| {
            retry::until_done(cluster, name, &slots, reporter)
        })
    }
}

/// Plans [`boot`]: one event for each resource. If a resource is down, the plan only brings it up,
/// because the rest depends on the peer.
///
/// # Errors
///
/// As for [`boot`], and when the facts of this node cannot be gathered.
pub fn plan_boot(cluster: &Cluster, only: &[String]) -> Result<Vec<Event>> {
    plan_each(cluster, only, |node, mut facts| {
        let resource = node.resource();
        if resource.automatic.is_some() && resource.has_data(&cluster.name) {
            return vec![EventKind::Stays {
                why: automatic::skip_reason(&resource.name),
            }];
        }
        driver::select_conf(cluster, node, &Request::Boot);
        if node.host().is_some_and(|node| node.ignores_edit()) {
            facts = node.facts().unwrap_or(facts);
        }
        let up = plan_event(cluster, node, &mut facts, &Request::Boot);
        // A resource that is up already has only records left to write.
        let is_up = |plan: &Plan| plan.steps().iter().all(|s| s.action.only_records());
        if !matches!(&up, EventKind::Planned(plan) if is_up(plan)) {
            return vec![up];
        }
        match stays_secondary(&cluster.name, facts.ledger.owner.as_deref()) {
            Some(why) => vec![EventKind::Stays { why }],
            None => vec![
                match authority::refuse(cluster, node.resource(), &Request::Start) {
                    Some(refusal) => EventKind::Refused(refusal),
                    None => plan_event(cluster, node, &mut facts, &Request::Start),
                },
            ],
        }
    })
}

/// Plans [`shutdown`](fn@shutdown) without changing anything: events for each resource.
///
/// # Errors
///
/// As [`plan_boot`].
pub fn plan_shutdown(cluster: &Cluster, only: &[String]) -> Result<Vec<Event>> {
    plan_each(
        &shutdown::with_dropped(cluster),
        only,
        |node, facts| match authority::refuse(cluster, node.resource(), &Request::Stop) {
            Some(refusal) => vec![EventKind::Refused(refusal)],
            None => shutdown::plan(cluster, node, facts),
        },
    )
}

fn plan_each(
    cluster: &Cluster,
    only: &[String],
    plan: impl Fn(&mut dyn Backend, Facts) -> Vec<EventKind>,
) -> Result<Vec<Event>> {
    let mut nodes = cluster.backends(&names(cluster, only)?)?;
    cluster
        .guard
        .begin(child::MAIN, "read the system state", OBSERVE_TIMEOUT);
    let facts = backend::facts_of(&mut nodes);
    let mut events = Vec::new();
    for (node, facts) in nodes.iter_mut().zip(facts) {
        let (resource, facts) = (node.resource().clone(), facts?);
        let left = facts.ledger.handed_back.then(|| HANDED_BACK.into());
        let left = left.or_else(|| authority::managed_by_pacemaker(cluster, &resource));
        let all = if let Some(why) = left {
            vec![EventKind::Stays { why }]
        } else {
            plan(&mut **node, facts)
        };
        let event = |what| Event::new(&cluster.name, Some(&resource.name), what);
        events.extend(all.into_iter().map(event));
    }
    Ok(events)
}

/// These resources, or all of the placement.
fn names<'a>(cluster: &'a Cluster, only: &'a [String]) -> Result<Vec<&'a str>> {
    let mut names: Vec<&str> = only.iter().map(String::as_str).collect();
    if names.is_empty() {
        let all = cluster.placement.resources.iter();
        names = all.map(|r| r.name.as_str()).collect();
    }
    for name in &names {
        cluster.placement.resource(name)?;
    }
    Ok(names)
}

fn each(
    cluster: &Cluster,
    only: &[String],
    observer: &mut dyn Observer,
    work: impl Fn(&Cluster, &str, &mut Reporter<'_>) -> Result<Report> + Sync,
) -> Result<GroupReport> {
    cluster.guard.ends_in_order();
    let names = names(cluster, only)?;
    let sink = sink_to(observer);
    let sink: Sink<'_> = &sink;
    cluster.guard.over(child::MAIN);
    let work = &work;
    let reports = in_parallel(names.into_iter().map(|name| {
        let work = move || {
            let mut reporter = Reporter::new(cluster, name, sink).per_resource();
            let result = work(cluster, name, &mut reporter);
            reporter.finish_task(result)
        };
        (name.to_owned(), work)
    }));
    Ok(GroupReport::new(reports))
}
