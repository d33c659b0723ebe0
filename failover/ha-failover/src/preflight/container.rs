//! Checks the containers' requirements on a standby.

mod needs;
mod paths;
mod tree;

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use crate::preflight::requirements::public_setting;
use ha_container::Usage;
use lxc_rs::{ConfigChecker, ConfigFile, Problem};

use super::bounded;
use super::cache::{self, Entry};
use super::report::{Report, Reports, Subject, is_active};
use super::requirements::leads_into;
use crate::control::cluster::Cluster;
use ha_core::error::chain;
use ha_core::finding::{Code, Finding};
use ha_core::model::preflight::{Published, Requirements, Reuse};
use needs::Machine;

/// Reports on the resources for which this node is a standby with known requirements.
pub(super) fn check(
    cluster: &Cluster,
    subjects: &[Subject<'_>],
    published: &Published,
    reuse: Reuse,
) -> Reports {
    let placement = cluster.placement();
    let known = subjects.iter().filter_map(|&(resource, facts)| {
        let mut latest = published.get(&resource.name)?.clone();
        let placed: std::collections::BTreeSet<_> =
            resource.containers.iter().map(|c| &c.name).collect();
        latest.containers.retain(|name, _| placed.contains(name));
        let standby = !is_active(facts) && resource.has_data(&facts.node);
        standby.then(|| (resource.name.clone(), latest))
    });
    let known: Vec<_> = known.collect();
    let names: Vec<_> = known.iter().map(|(name, _)| name.clone()).collect();
    let mounts: Vec<_> = placement
        .resources
        .iter()
        .map(|r| r.mount.clone())
        .collect();
    let machine = OnceCell::new();
    let lock = cache::path("host-hangs");
    let done = bounded::map(&lock, bounded::LIMIT, known, move |(name, needs)| {
        let machine = machine.get_or_init(|| Machine::this(&mounts));
        report(machine, &name, &needs, reuse)
    });
    let reports = done.into_iter().chain(std::iter::repeat_with(timed_out));
    names.into_iter().zip(reports).collect()
}

fn timed_out() -> Report {
    Report {
        findings: vec![Finding::error(
            Code::CannotBeRead,
            "container requirements",
            "a path in a container's configuration does not respond",
            "look for a hung network mount or disk on that host",
        )],
        ..Report::default()
    }
}

fn report(machine: &Machine, resource: &str, needs: &Requirements, reuse: Reuse) -> Report {
    let mut findings = Vec::new();
    let mut configs = Vec::new();
    let mut inputs = Vec::new();
    for (name, settings) in &needs.containers {
        let mut config = ConfigFile::default();
        settings
            .iter()
            .for_each(|s| config.append(&s.key, &s.value));
        let usage = Usage::of(Path::new("/"), &config);
        let all = usage.settings().iter();
        let all: Vec<_> = all
            .filter_map(|s| public_setting(&s.key, s.value.to_str()?))
            .collect();
        let subject = format!("container {name}");
        findings.extend(machine.unmet(&subject, &usage, &[]));
        let includes = all.iter().filter(|s| s.key == "lxc.include");
        let stamps: Vec<_> = includes.map(|s| cache::stamp(&s.value)).collect();
        inputs.push(cache::hash((name, &all, stamps)));
        configs.push((subject, config));
    }
    // Loading liblxc is slow. Installing another version rewrites the linker's cache.
    let inputs = cache::hash((inputs, cache::stamp("/etc/ld.so.cache")));
    let name = format!("liblxc-{resource}");
    let verdict = Entry::read(&name, inputs)
        .filter(|entry| entry.is_usable(reuse))
        .unwrap_or_else(|| Entry::new(inputs, rejected(&configs, &machine.stores)).store(&name));
    Report {
        liblxc_age_s: Some(verdict.age_s()),
        findings: [findings, verdict.findings].concat(),
        requirements_checked: true,
        ..Report::default()
    }
}

/// What keeps this host's liblxc from loading the configurations.
fn rejected(configs: &[(String, ConfigFile)], stores: &[PathBuf]) -> Vec<Finding> {
    let judge = match ConfigChecker::loaded() {
        Ok(judge) => judge,
        Err(_) if configs.is_empty() => return Vec::new(),
        Err(e) => {
            let remedy = "install the package lxc";
            return vec![Finding::error(
                Code::RequirementMissing,
                "liblxc",
                chain(&e),
                remedy,
            )];
        }
    };
    let mut all = Vec::new();
    for (subject, config) in configs {
        for wrong in config.check_by(&judge) {
            let place = wrong
                .file
                .map(|f| format!("{}:{}: ", f.display(), wrong.line));
            let what = format!(
                "{}{} {}",
                place.unwrap_or_default(),
                wrong.key,
                wrong.problem
            );
            all.push(match &wrong.problem {
                Problem::IncludeMissing { path, .. } if leads_into(path, stores) => continue,
                Problem::IncludeMissing { .. } => {
                    let remedy = "copy the file from the active node";
                    Finding::error(Code::RequirementMissing, subject, what, remedy)
                }
                _ => Finding::error(
                    Code::ContainerConfig,
                    subject,
                    format!(
                        "liblxc {} rejects its configuration: {what}",
                        judge.version()
                    ),
                    "correct the setting, or install the active node's version of LXC",
                ),
            });
        }
    }
    all
}
