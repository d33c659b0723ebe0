//! A placement held against the machine.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{exposure, watchdog};
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::preflight::{Published, Reuse, installed};
use crate::status::{Answers, status, subjects};
use ha_core::error::Result;
use ha_core::finding::{Code, Finding};
use ha_core::model::facts::{Drbd, Facts};
use ha_core::model::plan::settle;
use ha_core::model::readiness;
use ha_core::placement::{Fence, Resource};
use ha_core::planner::placement_findings;

/// The result of checking one resource's placement against this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Checked {
    /// The resource.
    pub resource: String,
    /// Errors first.
    pub findings: Vec<Finding>,
}

/// Checks the placement against drbd.conf, disks, mounts, containers, bridges and programs. With
/// `others`, also queries the peers that have `ssh` set. Runs the [`preflight`](crate::preflight) checks uncached.
/// Changes no configuration.
///
/// # Errors
///
/// Those of [`status`].
pub fn check(cluster: &Cluster, others: bool) -> Result<Vec<Checked>> {
    cluster.require_host("checking the host")?;
    let here = status(cluster, None)?;
    let asked = if others { &here[..] } else { &[] };
    let agents = Health::ask(cluster);
    let (mut answers, mut alone) = Default::default();
    if others {
        answers = Answers::with_preflight(cluster, None, &here, &agents, Reuse::Nothing);
    } else {
        alone = cluster.machine.preflight(
            cluster,
            &subjects(&here),
            &agents,
            &Published::new(),
            Reuse::Nothing,
        );
    }
    let seen = answers.beside(cluster, asked)?;
    let mut all = Vec::new();
    for status in &here {
        let mut findings = against(
            &status.facts,
            &status.resource,
            &watchdog::others(Path::new("/")),
        );
        findings.extend(readiness::nested_stores(
            cluster.placement(),
            &status.resource,
        ));
        findings.extend(exposure::findings(&status.facts, &status.resource));
        if let Some(overview) = seen.iter().find(|o| o.resource == status.resource.name) {
            let silent = overview.nodes.iter().filter_map(|(node, view)| {
                let named = status
                    .resource
                    .nodes
                    .get(node)
                    .is_some_and(|n| n.ssh.is_some());
                Some((node, view.unknown.as_ref().filter(|_| named)?))
            });
            findings.extend(silent.map(|(node, why)| {
                Finding::warning(
                    Code::NodeNotReached,
                    node,
                    why,
                    format!(
                        "without ssh to {node} a switchover takes two commands, and \
                     `status` is incomplete; `failover peer-key` there prints the \
                     authorized_keys line for this node's root key"
                    ),
                )
            }));
            let differs = overview.placement_differences.iter();
            findings.extend(differs.map(|text| {
                Finding::error(
                    Code::PlacementDiffers,
                    &status.resource.name,
                    format!("the nodes do not have the same {text}"),
                    format!(
                        "copy {} to the other nodes; only [local] may differ",
                        cluster.path().display()
                    ),
                )
            }));
        }
        let own = answers.report(cluster.name(), &status.resource);
        let own = own.or(alone.get(&status.resource.name));
        findings.extend(own.into_iter().flat_map(|r| r.findings.clone()));
        for node in status.resource.others(cluster.name()) {
            let theirs = answers.report(node, &status.resource);
            // A warning, because the placement does fit this machine.
            findings.extend(
                theirs
                    .into_iter()
                    .flat_map(|r| &r.findings)
                    .map(|f| Finding::warning(f.code, node, f.said(), &f.remedy)),
            );
        }
        let nodes = status.resource.nodes.keys();
        findings.extend(nodes.filter_map(|node| clock(node, answers.ahead(node)?)));
        settle(&mut findings);
        all.push(Checked {
            resource: status.resource.name.clone(),
            findings,
        });
    }
    Ok(all)
}

/// Less than two minutes may be the time that the answer took.
fn clock(node: &str, ahead: i64) -> Option<Finding> {
    let apart = match ahead.unsigned_abs().saturating_add(30) / 60 {
        ..2 => return None,
        minutes @ 2..2880 => format!("{minutes} minutes"),
        minutes => format!("{} days", minutes / 1440),
    };
    let side = if ahead > 0 { "ahead of" } else { "behind" };
    Some(Finding::warning(
        Code::ClocksDiffer,
        node,
        format!("its clock is {apart} {side} that of this node"),
        "set the clocks by NTP. Leases do not depend on them, but certificates, the ages of backups and the history do",
    ))
}

/// `watchdog` lists who has the watchdog.
fn against(facts: &Facts, resource: &Resource, watchdog: &[watchdog::Other]) -> Vec<Finding> {
    let mut findings = placement_findings(facts, resource);
    if !facts.drbd.as_ref().is_some_and(Drbd::attached) {
        for missing in installed::disks(&facts.conf, resource) {
            // It also says what there is instead.
            findings.retain(|f| f.code != missing.code || f.subject != missing.subject);
            findings.push(missing);
        }
    }
    let placed = |name: &String| resource.containers.iter().any(|c| c.name == *name);
    // `fits` has reported those that are running.
    let stopped = |name: &String| !facts.unplaced_containers.contains(name);
    for name in facts
        .lxcpath
        .iter()
        .filter(|name| !placed(name) && stopped(name))
    {
        findings.push(Finding::new(
            ha_core::finding::Severity::Warning,
            Code::ContainerNotPlaced,
            format!("container {name}"),
            format!(
                "it is in {}, but not in the placement: it is not started after a switchover \
                 or failover",
                resource.lxcpath.display()
            ),
            facts.unless_of_a_drill(
                name,
                "add a [[resource.container]] with its name, on all nodes, if it should run".into(),
            ),
        ));
    }
    findings.extend(watchdog::findings(resource, &facts.node, watchdog));
    match &resource.fence {
        Fence::Operator => findings.push(Finding::warning(
            Code::NoFenceMethod,
            &resource.name,
            "the placement has no fence device, so a failed node cannot be confirmed off",
            "run `failover enable fencing --agent ...`; without a device `failover takeover` needs an attestation (--attest)",
        )),
        _ => findings.extend(installed::fence_programs(resource)),
    }
    findings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;
    use crate::sim::{Model, SimWorld};
    use ha_core::exec::world::World;
    use ha_core::model::facts::BackingDisk;
    use ha_core::placement::Placement;

    const PLACEMENT: &str = include_str!("../../examples/placement.toml");

    #[test]
    fn clock_skew_is_reported_from_90_seconds() {
        for (ahead, found) in [(0, false), (-89, false), (90, true), (i64::MIN, true)] {
            assert_eq!(clock("node2", ahead).is_some(), found, "{ahead}");
        }
    }

    #[test]
    fn mismatches_between_placement_and_node_are_reported() {
        let placement = Placement::parse(
            &PLACEMENT.replace("/usr/local/sbin/power", "/bin/true"),
            "test",
        )
        .unwrap();
        let resource = &placement.resources[0];
        let cluster = Rc::new(RefCell::new(Model::serving(resource)));
        let mut facts = SimWorld::new(&cluster, "node1").facts().unwrap();
        facts.bridges.insert("br0".into(), true);
        let said = |facts: &Facts, resource: &Resource| {
            Vec::from_iter(
                against(facts, resource, &[])
                    .iter()
                    .map(ToString::to_string),
            )
            .join("\n")
        };
        assert_eq!(said(&facts, resource), "");

        facts.lxcpath.push("mail".into());
        facts.bridges.insert("br0".into(), false);
        let mut without = resource.clone();
        without.fence = Fence::Operator;
        let all = said(&facts, &without);
        for word in [
            "container-not-placed: container mail",
            "bridge br0 does not exist",
            "no-fence-method",
        ] {
            assert!(all.contains(word), "{word}: {all}");
        }

        let placement = Placement::parse(
            &PLACEMENT.replace("/usr/local/sbin/power", "/no/power"),
            "test",
        )
        .unwrap();
        facts.drbd = None;
        facts.conf.volumes.get_mut(&0).unwrap().disk = "/dev/no-such-disk".into();
        facts.disks.insert(
            0,
            BackingDisk::Unusable {
                why: "ENOENT".into(),
            },
        );
        let all = said(&facts, &placement.resources[0]);
        assert!(all.contains("program-missing: /no/power"), "{all}");
        assert!(
            all.contains("there is no such disk; this machine has "),
            "{all}"
        );
        assert_eq!(all.matches("disk-unusable").count(), 1, "{all}");
    }
}
