//! A timeline of services and nodes.

use ha_failover::Event;
use ha_failover::journal::HistoryEntry;
use ha_failover::operate::{EventBody, EventRecord, StepOutcome};
use serde_json::Value;

use super::workload::verdict::History;

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Powered off.
    Off,
    /// Booting.
    Boots,
    /// Up, with the DRBD resource down.
    Runs,
    /// DRBD Secondary.
    Secondary,
    /// DRBD Primary.
    Primary,
    /// DRBD Primary with the store mounted.
    Mounted,
}

impl State {
    /// The state after a step of a plan, by its stable name; `None` if that does not change it.
    #[must_use]
    pub fn after(step: &str) -> Option<Self> {
        Some(match step {
            "attach" | "demote" | "cut-off" => State::Secondary,
            "promote"
            | "promote-quorate"
            | "promote-without-quorum"
            | "promote-fenced"
            | "promote-unfenced"
            | "declare-data-current"
            | "initialize-from-here"
            | "unmount" => State::Primary,
            "mount" => State::Mounted,
            "take-down" => State::Runs,
            _ => return None,
        })
    }
}

/// A service, as its clients saw it.
#[derive(Clone, Debug, Default)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// The time of the first reply.
    pub from_ms: u64,
    /// The time of the last reply, or [`OPEN`].
    pub to_ms: u64,
    /// The periods of downtime: start, and end or [`OPEN`].
    pub away: Vec<(u64, u64)>,
}

impl Service {
    /// The service that a history is about, whose clock began at `begin_ms`; `None` if it never answered.
    #[must_use]
    pub fn seen(name: &str, history: &History, begin_ms: u64) -> Option<Self> {
        let (first, last) = history.span()?;
        let gaps = history.gaps(MIN_DOWNTIME_MS).into_iter();
        Some(Service {
            name: name.to_owned(),
            from_ms: begin_ms + first,
            to_ms: begin_ms + last,
            away: gaps
                .map(|(from, to)| (begin_ms + from, begin_ms + to))
                .collect(),
        })
    }
}

/// A node, and what was run there.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its states, each with its beginning, in any order.
    pub states: Vec<(u64, State)>,
    /// The commands: start time, duration and text.
    pub commands: Vec<(u64, u64, String)>,
}

/// A timeline. All times are in milliseconds since its beginning.
#[derive(Clone, Debug, Default)]
#[doc(alias = "Timeline")]
pub struct Picture {
    /// The heading.
    pub title: String,
    /// The numbered phases: start time and name.
    pub parts: Vec<(u64, String)>,
    /// A lane for each service.
    pub services: Vec<Service>,
    /// A lane for each node.
    pub nodes: Vec<Node>,
    /// What was done to the nodes and the links between them.
    pub events: Vec<(u64, String)>,
    /// The summary below the timeline.
    pub verdict: Vec<String>,
}

/// The end time of a period that is still in progress.
pub const OPEN: u64 = u64::MAX;

/// The shortest silence that counts as downtime.
const MIN_DOWNTIME_MS: u64 = 250;

impl Picture {
    /// The node of this name; a new one runs without DRBD from the beginning on.
    pub fn node(&mut self, name: &str) -> &mut Node {
        let at = self.nodes.iter().position(|node| node.name == name);
        let at = at.unwrap_or_else(|| {
            self.nodes.push(Node {
                name: name.to_owned(),
                states: vec![(0, State::Runs)],
                commands: Vec::new(),
            });
            self.nodes.len() - 1
        });
        &mut self.nodes[at]
    }

    /// The service of this name; a new one answers all the time.
    fn service(&mut self, name: &str) -> &mut Service {
        let at = self
            .services
            .iter()
            .position(|service| service.name == name);
        let at = at.unwrap_or_else(|| {
            self.services.push(Service {
                name: name.to_owned(),
                from_ms: 0,
                to_ms: OPEN,
                away: Vec::new(),
            });
            self.services.len() - 1
        });
        &mut self.services[at]
    }

    /// Adds an event that occurred `at` milliseconds into the timeline.
    pub fn record(&mut self, at: u64, event: &Event) {
        self.add(at, &event.record());
    }

    /// Like [`record`](Self::record), for a line of `failover --json`.
    pub fn hears(&mut self, at: u64, event: &Value) {
        self.add(at, &EventRecord::parse(event));
    }

    fn add(&mut self, at: u64, event: &EventRecord) {
        match &event.body {
            EventBody::Switch { plan, .. } => self.begin_switchover(plan.from.as_deref(), &plan.to),
            EventBody::Begin(step) => self.begin_step(at, &step.step, step.container.as_deref()),
            EventBody::Step(result) => {
                let (node, step) = (event.on.as_deref().unwrap_or_default(), &result.step);
                let command = (at.saturating_sub(result.ms), result.ms, step.text.clone());
                self.node(node).commands.push(command);
                if matches!(result.outcome, StepOutcome::Done | StepOutcome::Already) {
                    self.complete_step(at, node, &step.step, step.container.as_deref());
                }
            }
            _ => {}
        }
    }

    /// Sets the initial roles of nodes that have no recorded state yet.
    fn begin_switchover(&mut self, from: Option<&str>, to: &str) {
        for (name, state) in [(from, State::Mounted), (Some(to), State::Secondary)] {
            let node = name.map(|name| self.node(name));
            if let Some(node) = node.filter(|node| node.states == [(0, State::Runs)]) {
                node.states = vec![(0, state)];
            }
        }
    }

    fn begin_step(&mut self, at: u64, step: &str, container: Option<&str>) {
        if let ("stop-container", Some(name)) = (step, container) {
            self.service(name).away.push((at, OPEN));
        }
    }

    fn complete_step(&mut self, at: u64, node: &str, step: &str, container: Option<&str>) {
        self.node(node)
            .states
            .extend(State::after(step).map(|state| (at, state)));
        if let ("start-container" | "await-ready", Some(name)) = (step, container)
            && let Some((_, until)) = self.service(name).away.last_mut()
        {
            *until = at;
        }
    }

    /// Builds the timeline of the last journaled operation that started or stopped a container, if
    /// any. It shows only this node's steps.
    #[must_use]
    pub fn of_past(node: &str, resource: &str, all: &[HistoryEntry]) -> Option<Self> {
        let serves = |step: &str| ["start-container", "stop-container"].contains(&step);
        let past = all
            .iter()
            .rfind(|past| past.steps.iter().any(|s| serves(s.step)))?;
        let mut picture = Picture {
            title: format!("{node}: {} {resource}, {}", past.request, past.began),
            ..Picture::default()
        };
        // What it was before is seen by the first step that ends it.
        let first = past.steps.iter().find_map(|s| match s.step {
            "stop-container" | "unmount" | "demote" => Some(State::Mounted),
            "attach" => Some(State::Runs),
            step => State::after(step).map(|_| State::Secondary),
        });
        picture.node(node).states = vec![(0, first.unwrap_or(State::Mounted))];
        // Another node has served until then.
        let mut away = 0;
        for step in &past.steps {
            let ms = step.ms.unwrap_or_default();
            let container = step.container.as_deref();
            picture.begin_step(step.at_ms, step.step, container);
            if let ("start-container", Some(name)) = (step.step, container) {
                let service = picture.service(name);
                if service.away.is_empty() {
                    service.away.push((away, OPEN));
                }
            }
            picture
                .node(node)
                .commands
                .push((step.at_ms, ms, step.text.clone()));
            if matches!(step.outcome.as_deref(), Some("done" | "already")) {
                picture.complete_step(step.at_ms + ms, node, step.step, container);
            }
            if step.step == "await-peer-secondary" {
                away = step.at_ms + ms;
            }
        }
        if past.to.as_deref().is_some_and(|to| to != node) {
            // Since then the other node starts them, which is not seen here.
            for service in &mut picture.services {
                if let Some((from, OPEN)) = service.away.last().copied() {
                    service.away.pop();
                    service.to_ms = from;
                }
            }
        }
        Some(picture)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn svg_shows_each_downtime_with_its_length_and_escapes_titles() {
        let mut picture = Picture {
            title: "r0 <moves>".into(),
            parts: vec![(0, "first".into()), (10, "second & last".into())],
            services: vec![Service {
                name: "web".into(),
                from_ms: 0,
                to_ms: 20_000,
                away: vec![(5000, 6100)],
            }],
            events: vec![(19_900, "node1 loses power".into())],
            ..Picture::default()
        };
        let node = picture.node("node1");
        node.states.push((1000, State::Mounted));
        node.states.push((19_900, State::Off));
        node.commands.push((500, 700, "failover start r0".into()));
        let svg = picture.to_svg();
        for part in [
            "down for 1.1 s",
            ">1.1 s</text>",
            "r0 &lt;moves&gt;",
            "second &amp; last",
            "Primary, store mounted",
            "node1 loses power",
            ">off</text>",
        ] {
            assert!(svg.contains(part), "no {part} in {svg}");
        }
        assert!(!svg.contains("NaN") && !svg.contains("booting"), "{svg}");
        // Two numbers that begin together do not cover each other.
        let circles: Vec<&str> = svg.split("<circle cx=\"").skip(1).collect();
        let at: Vec<f64> = circles
            .iter()
            .filter_map(|c| c.split('"').next()?.parse().ok())
            .collect();
        assert!(at.len() == 2 && at[1] - at[0] > 20.0, "{at:?}");
    }

    #[test]
    fn switchover_events_become_node_states_and_service_downtime() {
        let mut picture = Picture::default();
        picture.begin_switchover(Some("node1"), "node2");
        for (at, mut event) in [
            (
                10,
                json!({"event": "begin", "on": "node1", "step": "stop-container", "container": "web", "text": "stop container web"}),
            ),
            (
                500,
                json!({"event": "step", "on": "node1", "step": "stop-container", "container": "web", "text": "stop container web", "ms": 490, "outcome": "done"}),
            ),
            (
                520,
                json!({"event": "step", "on": "node1", "step": "demote", "text": "become Secondary", "ms": 5, "outcome": "done"}),
            ),
            (
                530,
                json!({"event": "step", "on": "node2", "step": "promote", "text": "become Primary", "ms": 9, "outcome": "failed"}),
            ),
            (
                900,
                json!({"event": "step", "on": "node2", "step": "await-ready", "text": "any wording", "container": "web", "ms": 80, "outcome": "done"}),
            ),
        ] {
            let common = json!({"n": 1, "of": 9, "undo": false, "at": "", "at_ms": at});
            event
                .as_object_mut()
                .unwrap()
                .extend(common.as_object().unwrap().clone());
            picture.hears(at, &event);
        }
        assert_eq!(picture.services[0].away, [(10, 900)]);
        assert_eq!(
            picture.nodes[0].states,
            [(0, State::Mounted), (520, State::Secondary)]
        );
        assert_eq!(picture.nodes[1].states, [(0, State::Secondary)]);
        assert!(picture.to_svg().contains("down for 890 ms"));
    }

    /// What the journal has of an operation with these steps: when each began, how long it took, what it did.
    fn past(request: &str, wait: &str, steps: &[(u64, u64, Value)]) -> Vec<HistoryEntry> {
        let actions = steps.iter().map(|(_, _, action)| json!({"action": action}));
        let plan = json!({
            "node": "node1", "request": {"request": request},
            "steps": actions.chain([json!({"action": {"do": wait, "node": "node2"}})]).collect::<Vec<_>>(),
        });
        let record = |at: u64, entry: &str, more: Value| {
            let mut line =
                json!({"op": "1", "mono_ms": at, "wall": "2026-12-31T11:00:00Z", "entry": entry});
            line.as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            serde_json::from_value::<ha_failover::journal::Record>(line).unwrap()
        };
        let mut all = vec![record(1000, "begin", json!({"plan": plan, "pid": 7}))];
        for (n, (at, ms, action)) in (1..).zip(steps) {
            all.push(record(
                1000 + at,
                "intent",
                json!({"n": n, "action": action}),
            ));
            let result = json!({"n": n, "outcome": "done", "ms": ms});
            all.push(record(1000 + at + ms, "result", result));
        }
        all.push(record(9000, "end", json!({"outcome": "done"})));
        ha_failover::journal::history(&all)
    }

    #[test]
    fn journal_operation_becomes_node_states_and_service_downtime() {
        let mount = || json!({"do": "mount", "device": "/dev/drbd0", "target": "/srv/store1"});
        let start = json!({"do": "start-container", "name": "web"});
        let stop = json!({"do": "stop-container", "name": "web"});
        let gives = past(
            "release",
            "await-peer-primary",
            &[(10, 500, stop), (520, 5, json!({"do": "demote"}))],
        );
        let picture = Picture::of_past("node1", "r0", &gives).unwrap();
        let web = &picture.services[0];
        assert_eq!((web.to_ms, &web.away[..]), (10, &[][..]));
        assert_eq!(
            picture.nodes[0].states,
            [(0, State::Mounted), (525, State::Secondary)]
        );
        let takes = past("takeover", "", &[(10, 5, mount()), (20, 300, start)]);
        let picture = Picture::of_past("node1", "r0", &takes).unwrap();
        assert_eq!(picture.services[0].away, [(0, 320)]);
        assert_eq!(
            picture.nodes[0].states,
            [(0, State::Secondary), (15, State::Mounted)]
        );
        assert!(picture.to_svg().contains("takeover r0"));
        let up = past("up", "", &[(0, 9, mount())]);
        assert_eq!(Picture::of_past("node1", "r0", &up).map(|p| p.title), None);
    }

    #[test]
    fn empty_picture_renders_as_a_complete_svg() {
        assert!(Picture::default().to_svg().ends_with("</svg>\n"));
    }
}
