//! A placement held against the machine.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bounded_read::Limit;
use serde::{Deserialize, Serialize};

use super::{exposure, watchdog};
use crate::base::error::Result;
use crate::base::finding::{Code, Finding};
use crate::base::human;
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::model::facts::{Drbd, Facts};
use crate::model::plan::settle;
use crate::placement::{Fence, Resource, listed};
use crate::planner::fits;
use crate::preflight::{self, Published, Reuse};
use crate::status::{Answers, status, subjects};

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
/// `others`, also queries the peers that have `ssh` set. Runs the [`preflight`] checks uncached.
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
        alone = preflight::check(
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
        let mut findings = against(&status.facts, &status.resource, &there(&status.facts));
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

/// What of the files that drbd.conf and the placement name is there.
struct Inventory {
    /// Disks of drbd.conf that are not, with the whole disk below a partition if that is there.
    missing: Vec<(String, Option<String>)>,
    /// The disks of this machine.
    disks: Vec<String>,
    runs: fn(&Path) -> bool,
    /// Who has the watchdog.
    watchdog: Vec<watchdog::Other>,
}

fn there(facts: &Facts) -> Inventory {
    let volumes = facts.conf.volumes.values();
    let missing = volumes.filter(|v| !v.disk.exists()).map(|v| {
        let whole = node_ops::partitions::split_name(&v.disk).map(|(disk, _)| disk);
        let whole = whole.filter(|disk| disk.exists());
        (
            v.disk.display().to_string(),
            whole.map(|d| d.display().to_string()),
        )
    });
    Inventory {
        missing: missing.collect(),
        disks: disks(),
        watchdog: watchdog::others(Path::new("/")),
        runs: |path| {
            fs::metadata(path).is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
        },
    }
}

/// The disks that the kernel shows, with their sizes.
fn disks() -> Vec<String> {
    let entries = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let mut all: Vec<String> = entries
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let others = ["drbd", "loop", "ram", "zram", "sr", "fd", "dm-", "md"];
            let sectors =
                bounded_read::read_to_string(entry.path().join("size"), Limit::KERNEL).ok()?;
            let sectors: u64 = sectors.trim().parse().ok().filter(|s| *s > 0)?;
            let a_disk = !others.iter().any(|kind| name.starts_with(kind));
            a_disk.then(|| {
                format!(
                    "/dev/{} ({})",
                    name.replace('!', "/"),
                    human::kib(sectors / 2)
                )
            })
        })
        .collect();
    all.sort();
    all
}

fn against(facts: &Facts, resource: &Resource, there: &Inventory) -> Vec<Finding> {
    let mut findings = fits(facts, resource);
    let attached = facts.drbd.as_ref().is_some_and(Drbd::attached);
    for (disk, whole) in there.missing.iter().filter(|_| !attached) {
        // Said here with what there is instead.
        findings.retain(|f| f.code != Code::DiskUnusable || f.subject != *disk);
        let finding = match whole {
            Some(whole) => Finding::error(
                Code::DiskUnusable,
                disk,
                format!("there is no such partition; {whole} exists"),
                format!(
                    "`failover partition {}` creates it, if {whole} is the disk for this store",
                    resource.name
                ),
            ),
            None => Finding::error(
                Code::DiskUnusable,
                disk,
                format!(
                    "there is no such disk; this machine has {}",
                    match &there.disks[..] {
                        [] => "none".to_owned(),
                        disks => listed(disks),
                    }
                ),
                "connect the disk, or name the right one as `disk` in drbd.conf",
            ),
        };
        findings.push(finding);
    }
    let placed = |name: &String| resource.containers.iter().any(|c| c.name == *name);
    // `fits` has reported those that are running.
    let stopped = |name: &String| !facts.unplaced_containers.contains(name);
    for name in facts
        .lxcpath
        .iter()
        .filter(|name| !placed(name) && stopped(name))
    {
        findings.push(Finding::warning(
            Code::ContainerNotPlaced,
            format!("container {name}"),
            format!(
                "it is in {}, but not in the placement: it is not started after a switchover \
                 or failover",
                resource.lxcpath.display()
            ),
            "add a [[resource.container]] with its name, on all nodes, if it should run",
        ));
    }
    findings.extend(watchdog::findings(resource, &facts.node, &there.watchdog));
    match &resource.fence {
        Fence::Operator => findings.push(Finding::warning(
            Code::NoFenceMethod,
            &resource.name,
            "the placement has no fence device, so a failed node cannot be confirmed off",
            "add [resource.fence]; without it `failover takeover` needs an attestation (--attest)",
        )),
        fence => {
            for program in fence.programs().into_iter().filter(|p| !(there.runs)(p)) {
                findings.push(Finding::error(
                    Code::ProgramMissing,
                    program.display().to_string(),
                    "the placement names it in [resource.fence], and there is no such program",
                    "install it, or correct the placement: without it a takeover is refused",
                ));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;
    use crate::exec::world::World;
    use crate::model::facts::BackingDisk;
    use crate::placement::Placement;
    use crate::sim::{Model, SimWorld};

    const PLACEMENT: &str = include_str!("../../examples/placement.toml");

    fn all_there() -> Inventory {
        Inventory {
            missing: Vec::new(),
            disks: vec!["/dev/sda (20480 MiB)".into()],
            runs: |_| true,
            watchdog: Vec::new(),
        }
    }

    #[test]
    fn clocks_may_differ_a_little() {
        for (ahead, found) in [(0, false), (-89, false), (90, true), (i64::MIN, true)] {
            assert_eq!(clock("node2", ahead).is_some(), found, "{ahead}");
        }
    }

    #[test]
    fn what_does_not_fit_is_named() {
        let resource = Placement::parse(PLACEMENT, "test")
            .unwrap()
            .resources
            .remove(0);
        let cluster = Rc::new(RefCell::new(Model::serving(&resource)));
        let mut facts = SimWorld::new(&cluster, "node1").facts().unwrap();
        facts.bridges.insert("br0".into(), true);
        let said = |facts: &Facts, resource: &Resource, there: &Inventory| {
            let all = against(facts, resource, there).into_iter();
            all.map(|f| f.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(said(&facts, &resource, &all_there()), [""; 0]);

        let mut other = facts.clone();
        other.lxcpath.push("mail".into());
        other.bridges.insert("br0".into(), false);
        let mut without = resource.clone();
        without.fence = Fence::Operator;
        let all = said(&other, &without, &all_there()).join("\n");
        for word in [
            "container-not-placed: container mail",
            "bridge-missing: br0",
            "no-fence-method",
        ] {
            assert!(all.contains(word), "{word}: {all}");
        }
        let mut there = all_there();
        there.runs = |_| false;
        let all = said(&facts, &resource, &there).join("\n");
        assert!(
            all.contains("program-missing: /usr/local/sbin/power"),
            "{all}"
        );
    }

    #[test]
    fn a_missing_disk_is_told_with_those_that_are_there() {
        let resource = Placement::parse(PLACEMENT, "test")
            .unwrap()
            .resources
            .remove(0);
        let cluster = Rc::new(RefCell::new(Model::serving(&resource)));
        let mut facts = SimWorld::new(&cluster, "node2").facts().unwrap();
        facts.bridges.insert("br0".into(), true);
        facts.drbd = None;
        let disk = facts.conf.volumes[&0].disk.display().to_string();
        facts.disks.insert(
            0,
            BackingDisk::Unusable {
                why: "ENOENT".into(),
            },
        );
        for (whole, word) in [
            (
                None,
                "there is no such disk; this machine has /dev/sda (20480 MiB)",
            ),
            (Some("/dev/sdb".to_owned()), "/dev/sdb exists"),
        ] {
            let mut there = all_there();
            there.missing.push((disk.clone(), whole));
            let findings = against(&facts, &resource, &there);
            let unusable = findings.iter().filter(|f| f.code == Code::DiskUnusable);
            let unusable: Vec<_> = unusable.map(ToString::to_string).collect();
            assert!(
                unusable.len() == 1 && unusable[0].contains(word),
                "{findings:#?}"
            );
        }
    }
}
