//! The conditions for starting a drill.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ha_failover::status::{everywhere, status};
use ha_failover::{
    Cluster, CommandFencer, Error, ErrorKind, Facts, Resource, Result, Takeover, WhatIf, agent,
    exit, operate,
};

/// Whether `failover-agent` moves the resource.
pub(super) fn is_automatic(resource: &Resource) -> bool {
    resource.automatic.is_some()
        && agent::status(&resource.name)
            .is_some_and(|agent| agent.in_control() && agent.disarmed.is_none())
}

/// Whether the resource is active on this node.
pub(super) fn is_active(cluster: &Cluster, resource: &str) -> Result<bool> {
    let here = status(cluster, Some(resource))?;
    Ok(here.iter().any(|s| s.verdict.word == "serving"))
}

/// Returns the standby to switch to and the local facts, provided that the cluster is healthy.
pub(super) fn check(
    cluster: &Cluster,
    resource: &Resource,
    automatic: bool,
    power_off: bool,
) -> Result<(String, Facts)> {
    let (name, here) = (&resource.name, cluster.name());
    let refuse = |text: String, remedy: String| {
        Err(Error::new(
            ErrorKind::Observe,
            format!("cannot start the drill: {text}"),
        )
        .remedy(remedy))
    };
    let mut all = status(cluster, Some(name))?;
    let overview = everywhere(cluster, Some(name), &all)?.remove(0);
    let view = |node: &str| overview.nodes.get(node);
    if !view(here).is_some_and(|view| view.serves) {
        let (text, remedy) = (overview.summary, "run the drill on the active node");
        return refuse(text, remedy.into());
    }
    super::container::find(resource)?;
    let mut others = resource.others(here).into_iter();
    let other = others.find(|node| view(node).is_some_and(|view| view.could_serve()));
    let (Some(other), exit::DONE) = (other, overview.exit) else {
        let text = format!("{name} is not healthy: {overview}");
        return refuse(text, "correct that first; nothing was changed".into());
    };
    // Pacemaker may decide, for example.
    let switchover = operate::plan_switch(cluster, name, Some(other))?;
    if switchover.complains() {
        return refuse(switchover.to_string(), "nothing was changed".into());
    }
    let facts = all.remove(0).facts;
    if power_off {
        if facts.record_unseen && !automatic {
            return refuse(
                format!(
                    "the placement enables automatic failover for {name}, but no agent protects it"
                ),
                "run `failover enable automatic`, or drill without power-off".into(),
            );
        }
        if let Some(odd) = sharing(cluster, other).find(|r| is_automatic(r) != automatic) {
            return refuse(
                format!("only one of {name} and {} has automatic failover", odd.name),
                "run `failover enable automatic`, or drill without power-off".into(),
            );
        }
        if !is_safe(&facts) {
            return refuse(
                "a failover could lose acknowledged writes".into(),
                format!(
                    "set protocol C and `fencing {SAFE_FENCING}` in drbd.conf, or drill without power-off"
                ),
            );
        }
        if CommandFencer::from_placement(&resource.fence).is_none() {
            return refuse(
                format!("the placement has no fence device for {other}"),
                "run `failover enable fencing --agent ...`, or drill without power-off".into(),
            );
        }
        check_others(cluster, resource, automatic, other)?;
    }
    Ok((other.to_owned(), facts))
}

/// Checks that the other stores get along without `peer`. Returns those that are active here.
pub(super) fn check_others(
    cluster: &Cluster,
    resource: &Resource,
    automatic: bool,
    peer: &str,
) -> Result<Vec<String>> {
    const REMEDY: &str = "correct that first, or drill without power-off";
    let refuse = |text: String, remedy: &str| {
        Err(Error::new(
            ErrorKind::Observe,
            format!("cannot power {peer} off: {text}"),
        )
        .remedy(remedy))
    };
    let name = &resource.name;
    let mut active = Vec::new();
    for overview in everywhere(cluster, None, &status(cluster, None)?)? {
        let second = &overview.resource;
        let serves = |node: &str| overview.nodes.get(node).is_some_and(|view| view.serves);
        if second == name {
            continue;
        } else if serves(peer) {
            let remedy = format!("switch it over first: `failover switch {second}`");
            return refuse(
                format!("{second} is active on {peer}, which would be powered off"),
                &remedy,
            );
        } else if sharing(cluster, peer).all(|r| r.name != *second) {
            continue;
        } else if automatic && overview.exit != exit::DONE {
            return refuse(format!("{second} is not healthy: {overview}"), REMEDY);
        }
        active.extend(serves(cluster.name()).then(|| second.clone()));
    }
    if !automatic {
        let lost = WhatIf::parse(&format!("{peer}=lost"))?;
        let plans = operate::plan_takeover_all(cluster, peer, &Takeover::default(), &lost)?;
        let mut others = plans
            .iter()
            .filter(|plan| plan.resource.as_ref() != Some(name));
        if let Some(refused) = others.find(|plan| plan.complains()) {
            return refuse(refused.to_string(), REMEDY);
        }
    }
    Ok(active)
}

/// Waits until these stores write again, after the loss of their standby.
pub(super) fn await_writes(cluster: &Cluster, stores: &[String]) -> Result<()> {
    const LIMIT: Duration = Duration::from_secs(300);
    operate::announce_step(cluster, "wait for the other stores", LIMIT);
    let started = Instant::now();
    for name in stores {
        let writes = |facts: Facts| facts.drbd.is_some_and(|drbd| drbd.suspended.is_none());
        while !writes(cluster.node(name)?.facts()?) {
            if started.elapsed() > LIMIT || cluster.interrupted().load(Ordering::Relaxed) {
                let error = Error::new(
                    ErrorKind::NotDone,
                    format!("the writes of {name} have not resumed"),
                );
                return Err(error.remedy(format!("`failover status {name}` shows the cause")));
            }
            std::thread::sleep(Duration::from_millis(250));
        }
    }
    Ok(())
}

/// The stores of this node that `peer` has too.
pub(super) fn sharing<'a>(
    cluster: &'a Cluster,
    peer: &'a str,
) -> impl Iterator<Item = &'a Resource> {
    cluster
        .placement()
        .resources
        .iter()
        .filter(move |r| r.has_data(peer) && r.has_data(cluster.name()))
}

/// The policy with which no write is lost.
const SAFE_FENCING: &str = "resource-and-stonith";

fn fencing(facts: &Facts) -> Option<&str> {
    facts.drbd.as_ref()?.fencing.as_deref()
}

fn has_quorum(facts: &Facts) -> bool {
    facts
        .drbd
        .as_ref()
        .is_some_and(|drbd| drbd.quorum.is_some())
}

fn is_safe(facts: &Facts) -> bool {
    facts.conf.protocol.as_deref() == Some("C")
        && (fencing(facts) == Some(SAFE_FENCING) || has_quorum(facts))
}

/// Describes what the configuration guarantees about acknowledged writes.
pub(super) fn guarantee(facts: &Facts, automatic: bool) -> String {
    if is_safe(facts) && (automatic || has_quorum(facts)) {
        return "each acknowledged write survives the loss of one node. A node that is isolated acknowledges none.".into();
    }
    match (
        facts.conf.protocol.as_deref().unwrap_or("C"),
        fencing(facts),
    ) {
        ("C", Some(SAFE_FENCING)) => "each acknowledged write survives the loss of one node. \
            While the nodes are disconnected, I/O is suspended until the peer returns or is fenced."
            .into(),
        ("C", _) => "each write acknowledged while connected survives the loss of one node. \
            Writes made while disconnected are lost if the active node fails. \
            `fencing resource-and-stonith` in drbd.conf prevents that."
            .into(),
        (protocol, _) => format!(
            "none: with protocol {protocol} an acknowledged write may exist only on the active \
             node. Protocol C waits for both replicas."
        ),
    }
}
