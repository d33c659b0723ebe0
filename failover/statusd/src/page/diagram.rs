//! The nodes of a store and the replication links between them, as SVG.

use std::f64::consts::{FRAC_PI_2, PI};

use ha_failover::facts::Link;
use ha_failover::status::{NodeState, View};
use ha_failover::watch::Store;
use maud::{Markup, html};

use super::markup::Level;

const NODE_WIDTH: i32 = 150;
const NODE_HEIGHT: i32 = 72;
/// Between the centres of neighbouring nodes.
const SPACING: f64 = 256.0;
/// The longest node name that fits into its box.
const NAME_LENGTH: usize = 14;

struct Node<'a> {
    name: &'a str,
    view: &'a View,
    x: i32,
    y: i32,
}

pub(super) fn diagram(store: &Store) -> Markup {
    let nodes = arrange(store);
    let (left, width) = extent(nodes.iter().map(|node| node.x), NODE_WIDTH);
    let (top, height) = extent(nodes.iter().map(|node| node.y), NODE_HEIGHT);
    html! {
        svg .diagram viewBox={ (left) " " (top) " " (width) " " (height) } {
            @for (index, a) in nodes.iter().enumerate() {
                @for b in &nodes[index + 1..] { (link(store, a, b, nodes.len() <= 3)) }
            }
            @for node in &nodes { (node_box(node)) }
        }
    }
}

/// Places the nodes on an ellipse, the first two at the top.
fn arrange(store: &Store) -> Vec<Node<'_>> {
    let nodes = &store.overview.nodes;
    let half_step = PI / nodes.len().max(2) as f64;
    let radius = SPACING / 2.0 / half_step.sin();
    let placed = nodes.iter().enumerate().map(|(index, (name, view))| {
        let (sin, cos) = (half_step * (2.0 * index as f64 - 1.0) - FRAC_PI_2).sin_cos();
        let [x, y] = [cos, sin * 0.6].map(|part| (radius * part).round() as i32);
        Node { name, view, x, y }
    });
    placed.collect()
}

/// The start and length of an axis that holds boxes of `size` with their outlines.
fn extent(centres: impl Iterator<Item = i32> + Clone, size: i32) -> (i32, i32) {
    let (first, last) = (
        centres.clone().min().unwrap_or(0),
        centres.max().unwrap_or(0),
    );
    (first - size / 2 - 2, last - first + size + 4)
}

fn link(store: &Store, a: &Node<'_>, b: &Node<'_>, label_healthy: bool) -> Markup {
    let ends = [a.view.links.get(b.name), b.view.links.get(a.name)];
    let names = [a.name, b.name];
    let mut resyncs = store.syncs.iter();
    // The ends report at different times, so the worse report counts.
    let (level, label) = if ends == [None, None] {
        (Level::Unknown, "unknown")
    } else if ends.contains(&Some(&Link::StandAlone)) {
        (Level::Critical, "standalone")
    } else if ends
        .into_iter()
        .flatten()
        .any(|end| *end != Link::Connected)
    {
        (Level::Critical, "disconnected")
    } else if resyncs.any(|resync| names.contains(&&*resync.from) && names.contains(&&*resync.to)) {
        (Level::Degraded, "syncing")
    } else {
        (Level::Healthy, "connected")
    };
    let above_line = if a.y == b.y { 9 } else { -4 };
    html! {
        g .link .(level.class()) {
            title { (a.name) " to " (b.name) ": " (label) }
            line x1=(a.x) y1=(a.y) x2=(b.x) y2=(b.y) {}
            @if label_healthy || level != Level::Healthy {
                text x=((a.x + b.x) / 2) y=((a.y + b.y) / 2 - above_line) { (label) }
            }
        }
    }
}

fn node_box(node: &Node<'_>) -> Markup {
    let state = node.view.state();
    let level = match state {
        NodeState::Active | NodeState::Standby | NodeState::Tiebreaker => Level::Healthy,
        NodeState::NotReady => Level::Degraded,
        _ => Level::Unknown,
    };
    let name = match node.name.char_indices().nth(NAME_LENGTH) {
        Some((end, _)) => format!("{}…", &node.name[..end]),
        None => node.name.to_owned(),
    };
    let drbd: Vec<_> = [&node.view.role, &node.view.disk]
        .into_iter()
        .filter_map(Option::as_deref)
        .collect();
    html! {
        g .node .(level.class()) .active[node.view.serves] transform={ "translate(" (node.x) " " (node.y) ")" } {
            title { (node.name) ": " (state) }
            rect x=(-NODE_WIDTH / 2) y=(-NODE_HEIGHT / 2) width=(NODE_WIDTH) height=(NODE_HEIGHT) rx="8" {}
            text .name y="-13" { (name) }
            text .state y="6" { (state) }
            text .drbd y="24" { (drbd.join(", ")) }
        }
    }
}
