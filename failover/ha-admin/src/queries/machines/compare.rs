//! Finds what a node lacks of the things that must be the same on all of them.

use super::{CheckMachines, Gap, GapKind, Machine, bridge};
use crate::model::blueprint::connects_nodes;

/// The range for root that is advised if no node has one.
const FIRST_ID: &str = "1000000";

/// `nodes` includes `node`.
pub(super) fn gaps(check: &CheckMachines, node: &Machine<'_>, nodes: &[&Machine<'_>]) -> Vec<Gap> {
    let gaps = [
        of_bridge(check, node, nodes),
        of_ids(node, nodes),
        of_release(node, nodes),
    ];
    gaps.into_iter().flatten().collect()
}

fn of_bridge(check: &CheckMachines, node: &Machine<'_>, nodes: &[&Machine<'_>]) -> Option<Gap> {
    let has = |node: &Machine<'_>, name: &String| node.facts.bridges.contains(name);
    let present = nodes.iter().flat_map(|it| &it.facts.bridges);
    let present =
        Vec::from_iter(present.filter(|it| check.accepts_any_bridge && connects_nodes(it)));
    if present
        .iter()
        .any(|name| nodes.iter().all(|it| has(it, name)))
    {
        return None;
    }
    let is_uplink = |name: &&&String| {
        nodes
            .iter()
            .any(|it| it.facts.uplink.as_ref() == Some(**name))
    };
    let wanted = present
        .iter()
        .find(is_uplink)
        .map_or(&check.bridge, |it| *it);
    (!has(node, wanted)).then(|| {
        let problem = format!("it has no bridge {wanted}");
        Gap::new(GapKind::Bridge, problem, bridge::lines(&node.facts, wanted))
    })
}

/// The first node that has a range decides.
fn of_ids(node: &Machine<'_>, nodes: &[&Machine<'_>]) -> Option<Gap> {
    let (mut commands, mut differs) = (Vec::new(), false);
    for (which, table) in ["/etc/subuid", "/etc/subgid"].into_iter().enumerate() {
        let wanted = nodes
            .iter()
            .find_map(|it| it.facts.first_ids[which].as_deref());
        let line = format!("root:{}:65536", wanted.unwrap_or(FIRST_ID));
        match node.facts.first_ids[which].as_deref() {
            None => commands.push(format!("echo {line} >>{table}")),
            own if own == wanted => {}
            Some(_) => {
                differs = true;
                commands.push(format!("sed -i '1i {line}' {table}"));
            }
        }
    }
    let problem = match differs {
        true => "root's first range of subordinate IDs differs from that of another node",
        false => "root has no subordinate IDs for unprivileged containers",
    };
    (!commands.is_empty()).then(|| Gap::new(GapKind::Ids, problem, commands))
}

fn of_release(node: &Machine<'_>, nodes: &[&Machine<'_>]) -> Option<Gap> {
    let own = node.facts.release.as_ref()?;
    let (other, theirs) = nodes
        .iter()
        .find_map(|it| Some((it.name, it.facts.release.as_ref()?)))?;
    (own != theirs).then(|| {
        let problem = format!("it has release {own} of ha-failover, and {other} has {theirs}");
        let remedy = "# Install the same release on all nodes.".to_owned();
        Gap::new(GapKind::Packages, problem, [remedy])
    })
}
