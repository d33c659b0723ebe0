//! One store: its problems, nodes, containers, space and preflight checks.

use std::time::Duration;

use ha_core::human;
use ha_failover::exit;
use ha_failover::facts::ContainerState;
use ha_failover::status::{CheckKind, CheckResult, Overview};
use ha_failover::watch::Store;
use maud::{Markup, html};

use super::diagram::diagram;
use super::markup::{Level, prose};

pub(super) fn id(store: &Store) -> String {
    format!("store-{}", store.overview.resource)
}

pub(super) fn headline(store: &Store) -> String {
    let headline = store.overview.headline();
    match Level::of_store(store) {
        Level::Degraded => headline + ", degraded",
        _ => headline,
    }
}

/// A store among others: one line that expands.
pub(super) fn row(store: &Store, expanded: bool) -> Markup {
    let level = Level::of_store(store);
    let overview = &store.overview;
    html! {
        details id=(id(store)) .card .(level.class()) open[expanded] {
            summary {
                (level)
                @match overview.active_node() {
                    Some(node) if overview.exit == exit::DONE => { b { (overview.resource) } small { "on " (node) } }
                    _ => {
                        b { (headline(store)) }
                        @if let Some(problem) = overview.problems().first() { small .preview { (prose(&problem.text)) } }
                    }
                }
            }
            (details(store))
        }
    }
}

pub(super) fn details(store: &Store) -> Markup {
    html! {
        (problems(store))
        div .panels {
            div {
                h2 { "Replication" }
                (diagram(store))
                (activity(store))
                (containers(store))
                (space(&store.overview))
            }
            (preflight(&store.overview))
        }
    }
}

fn problems(store: &Store) -> Markup {
    let overview = &store.overview;
    let level = Level::of_store(store);
    // The summary of a running service adds nothing to the headline; otherwise it has the remedy.
    let running = level != Level::Critical && overview.active_node().is_some();
    let summary = (!running).then(|| overview.summary.clone());
    let problems = store.problems().into_iter().map(|problem| problem.text);
    let disagreements = overview
        .disagree
        .iter()
        .map(|text| format!("The nodes disagree on {text}"));
    let all: Vec<_> = summary
        .into_iter()
        .chain(problems)
        .chain(disagreements)
        .collect();
    html! {
        @if !all.is_empty() {
            ul .problems .(level.class()) { @for text in &all { li { (prose(text)) } } }
        }
    }
}

fn activity(store: &Store) -> Markup {
    html! {
        @if let Some(command) = &store.working { p { "Running: " code { "failover " (command) } } }
        @for resync in &store.syncs {
            @let speed = resync.kib_per_second.map(|kib| format!("{}/s", human::bytes(kib.saturating_mul(1024))));
            @let volume = if resync.volume == 0 { String::new() } else { format!(" of volume {}", resync.volume) };
            (progress(&format!("Resync{volume} to {}", resync.to), resync.percent(), speed, resync.seconds()))
        }
        @for job in &store.jobs {
            (progress(&format!("Running {}", job.kind), job.percent(), job.speed(), job.seconds()))
        }
    }
}

fn progress(name: &str, percent: u64, speed: Option<String>, seconds_left: Option<u64>) -> Markup {
    html! {
        label {
            (name) ": " (percent) " %"
            @if let Some(speed) = speed { ", " (speed) }
            @if let Some(left) = seconds_left { ", about " (human::duration(Duration::from_secs(left))) " left" }
            progress max="100" value=(percent) {}
        }
    }
}

fn containers(store: &Store) -> Markup {
    let nodes = store.overview.nodes.iter();
    html! {
            @for (node, view) in nodes.filter(|(_, view)| !view.container_states.is_empty()) {
                h2 { "Containers on " (node) }
                ul .containers {
                    @for (name, state) in &view.container_states {
                        @let ready = store.agent.as_ref().and_then(|agent| agent.ready.get(name));
                        @let (level, health) = match (state, ready) {
                            (ContainerState::Running, Some(true)) => (Level::Healthy, ", healthy"),
                            (ContainerState::Running, Some(false)) => (Level::Critical, ", fails its health check"),
                            (ContainerState::Running, None) => (Level::Healthy, ""),
                            _ if view.kept_stopped.contains(name) => (Level::Healthy, ", kept stopped"),
    _ => (Level::Critical, ""),
                        };
                        li { (level) b { (name) } small { (state) (health) (usage(store, name)) } }
                    }
                }
            }
        }
}

/// Only the active node knows it.
fn usage(store: &Store, container: &str) -> String {
    let usage = store
        .figures
        .as_ref()
        .and_then(|it| it.containers.get(container));
    usage.map_or_else(String::new, |usage| {
        let [memory, cpus, disk] = usage.cells();
        let addresses = usage.addresses.iter().map(|address| format!("; {address}"));
        format!(
            "{}; memory {memory}; CPUs {cpus}; disk {disk}",
            String::from_iter(addresses)
        )
    })
}

fn space(overview: &Overview) -> Markup {
    html! {
        @if let Some(space) = overview.nodes.values().find_map(|view| view.space.as_ref()) {
            h2 { "Space" }
            label {
                (human::bytes(space.free)) " free of " (human::bytes(space.size))
                meter max=(space.size) value=(space.size.saturating_sub(space.free))
                    optimum="0" low=(space.size / 10 * 8) high=(space.size / 20 * 19) {}
            }
        }
    }
}

fn preflight(overview: &Overview) -> Markup {
    let nodes = overview
        .nodes
        .iter()
        .map(|(node, view)| (node, view.checklist()));
    let nodes: Vec<_> = nodes.filter(|(_, checks)| !checks.is_empty()).collect();
    html! {
        div {
            h2 { "Preflight" }
            @if nodes.is_empty() { small { "No node has reported its checks." } } @else {
                table {
                    thead { tr { th { "Check" } @for (node, _) in &nodes { th { (node) } } } }
                    @for kind in CheckKind::ALL.iter() {
                        tr {
                            td { (kind) }
                            @for (_, checks) in &nodes {
                                @let check = checks.iter().find(|check| check.kind == *kind);
                                td {
                                    @match check.map(|check| &check.result) {
                                        Some(CheckResult::Passed) => (Level::Healthy),
                                        Some(CheckResult::Failed) => (Level::Critical),
                                        _ => small { "not checked" },
                                    }
                                    @if let Some(age) = check.and_then(|check| check.age_s).filter(|age| *age >= 60) {
                                        " " small { (human::duration(Duration::from_secs(age / 60 * 60))) " ago" }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
