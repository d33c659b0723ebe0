//! What happened to services and nodes, as a picture (SVG) for somebody who was not there.

use std::fmt::Write;

use ha_failover::journal::Past;
use serde_json::{Value, json};

use crate::workload::verdict::History;

/// A node at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It has no power.
    Off,
    /// It boots.
    Boots,
    /// It runs, and DRBD does not have the resource.
    Runs,
    /// DRBD keeps a copy up to date.
    Secondary,
    /// It is DRBD Primary.
    Primary,
    /// It is Primary, and the store is mounted.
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

    /// Its name, its colour, and that of the text on it.
    fn looks(self) -> (&'static str, &'static str, &'static str) {
        match self {
            State::Off => ("off", "#4d4d4d", "#fff"),
            State::Boots => ("boots", "#bdbdbd", "#222"),
            State::Runs => ("runs, without DRBD", "#efefef", "#222"),
            State::Secondary => ("Secondary: keeps a copy", "#d6e6f4", "#222"),
            State::Primary => ("Primary", "#7fb2d9", "#222"),
            State::Mounted => ("Primary, store mounted", "#2b6ca3", "#fff"),
        }
    }
}

/// A service, as its clients saw it.
#[derive(Clone, Debug, Default)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// From the first to the last answer.
    pub from_ms: u64,
    /// The end of that, or [`OPEN`].
    pub to_ms: u64,
    /// When it did not answer: from, and to or [`OPEN`].
    pub away: Vec<(u64, u64)>,
}

impl Service {
    /// The service that a history is about, whose clock began at `begin_ms`; `None` if it never answered.
    #[must_use]
    pub fn seen(name: &str, history: &History, begin_ms: u64) -> Option<Self> {
        let (first, last) = history.span()?;
        let gaps = history.gaps(AWAY_MS).into_iter();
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
    /// The commands: when each began, how long it took, and its words.
    pub commands: Vec<(u64, u64, String)>,
}

/// A timeline. All times are in milliseconds since its beginning.
#[derive(Clone, Debug, Default)]
pub struct Picture {
    /// One line above it.
    pub title: String,
    /// The parts of the story: when each begins, and its name. They are numbered.
    pub parts: Vec<(u64, String)>,
    /// A lane for each service.
    pub services: Vec<Service>,
    /// A lane for each node.
    pub nodes: Vec<Node>,
    /// What was done to the nodes and the links between them.
    pub events: Vec<(u64, String)>,
    /// Lines below it.
    pub verdict: Vec<String>,
}

/// The end of what has not ended.
pub const OPEN: u64 = u64::MAX;

/// A service that does not answer for so long is away.
const AWAY_MS: u64 = 250;

const LEFT: f64 = 100.0;
const WIDTH: f64 = 1260.0;
/// The width of a letter, on average and a little more.
const LETTER: f64 = 6.7;
const HEAD: &str = "font-family=\"system-ui, sans-serif\" font-size=\"12\"";
const GOOD: &str = "#5aa469";
const BAD: &str = "#c62828";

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

    /// Takes in an event of an operation, which came at this time, as `failover --json` prints it.
    pub fn hears(&mut self, at: u64, event: &Value) {
        let text = |key: &str| event[key].as_str().unwrap_or_default();
        let step = text("step");
        let named = text("text").split_once("container ");
        let container = named.and_then(|(_, rest)| rest.split(' ').next());
        match text("event") {
            "switch" => {
                for (side, state) in [("from", State::Mounted), ("to", State::Secondary)] {
                    let node = event["plan"][side].as_str().map(|name| self.node(name));
                    if let Some(node) = node.filter(|n| n.states == [(0, State::Runs)]) {
                        node.states = vec![(0, state)];
                    }
                }
            }
            "begin" if step == "stop-container" => {
                if let Some(name) = container {
                    self.service(name).away.push((at, OPEN));
                }
            }
            "step" => {
                let ms = event["ms"].as_u64().unwrap_or_default();
                let done = matches!(text("outcome"), "done" | "already");
                let command = (at.saturating_sub(ms), ms, text("text").to_owned());
                let node = self.node(text("on"));
                node.commands.push(command);
                let state = State::after(step).filter(|_| done);
                node.states.extend(state.map(|state| (at, state)));
                if done
                    && ["start-container", "await-ready"].contains(&step)
                    && let Some(name) = container
                    && let Some((_, until)) = self.service(name).away.last_mut()
                {
                    *until = at;
                }
            }
            _ => {}
        }
    }

    /// The last operation that a node has in its journal and in which a container was started or stopped; `None` if there
    /// is none. What other nodes did meanwhile is not in it.
    #[must_use]
    pub fn of_past(node: &str, resource: &str, all: &[Past]) -> Option<Self> {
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
            let mut event =
                json!({"event": "begin", "on": node, "step": step.step, "text": step.text});
            picture.hears(step.at_ms, &event);
            if step.step == "start-container"
                && let Some((_, name)) = step.text.split_once("container ")
            {
                let service = picture.service(name);
                if service.away.is_empty() {
                    service.away.push((away, OPEN));
                }
            }
            event["event"] = "step".into();
            event["ms"] = ms.into();
            event["outcome"] = step.outcome.as_deref().unwrap_or("interrupted").into();
            picture.hears(step.at_ms + ms, &event);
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

    fn end(&self) -> u64 {
        let services = self
            .services
            .iter()
            .map(|s| s.to_ms)
            .filter(|to| *to != OPEN);
        let nodes = self.nodes.iter();
        let commands = nodes.flat_map(|n| n.commands.iter().map(|(at, ms, _)| at + ms));
        let events = self.events.iter().map(|(at, _)| *at);
        services
            .chain(commands)
            .chain(events)
            .max()
            .unwrap_or(0)
            .max(1)
    }

    /// The picture as a file.
    #[must_use]
    pub fn to_svg(&self) -> String {
        let mut draw = Draw {
            scale: WIDTH / self.end() as f64,
            end: self.end(),
            ..Draw::default()
        };
        draw.text(
            12.0,
            24.0,
            "font-size=\"17\" font-weight=\"bold\"",
            &self.title,
        );
        let top = 44.0;
        draw.top = top + 22.0;
        self.draw_services(&mut draw);
        self.draw_nodes(&mut draw);
        self.draw_events(&mut draw);
        let bottom = draw.top;
        draw.axis(top + 14.0, bottom);
        let mut free = 0.0;
        for (number, (at, _)) in (1..).zip(&self.parts) {
            let (line, x) = (draw.x(*at), draw.x(*at).max(free));
            free = x + 21.0;
            let _ = writeln!(
                draw.back,
                "<line x1=\"{line:.1}\" y1=\"{top}\" x2=\"{line:.1}\" y2=\"{bottom:.1}\" stroke=\"#777\" stroke-dasharray=\"2 3\"/>"
            );
            let _ = writeln!(
                draw.front,
                "<circle cx=\"{x:.1}\" cy=\"{top}\" r=\"10\" fill=\"#333\"/>"
            );
            draw.text(
                x,
                top + 4.0,
                "text-anchor=\"middle\" fill=\"#fff\" font-weight=\"bold\"",
                &number.to_string(),
            );
        }
        draw.top += 34.0;
        self.draw_legend(&mut draw);
        self.draw_parts(&mut draw);
        for line in &self.verdict {
            draw.text(LEFT, draw.top + 10.0, "font-weight=\"bold\"", line);
            draw.top += 19.0;
        }
        let (width, height) = (LEFT + WIDTH + 40.0, draw.top + 6.0);
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height:.0}\" width=\"{width}\" height=\"{height:.0}\" {HEAD}>\n\
             <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{}{}</svg>\n",
            draw.back, draw.front
        )
    }

    fn draw_services(&self, draw: &mut Draw) {
        for service in &self.services {
            let y = draw.lane(&service.name, "service");
            let until = service.to_ms.min(draw.end);
            draw.bar((service.from_ms, until), y, 22.0, GOOD, "answers");
            let mut free = 0.0;
            for (from, to) in &service.away {
                let to = (*to).min(draw.end);
                let length = lasted(to.saturating_sub(*from));
                draw.bar(
                    (*from, to),
                    y,
                    22.0,
                    BAD,
                    &format!("no answer for {length}"),
                );
                let middle = (draw.x(*from) + draw.x(to)) / 2.0;
                let half = length.len() as f64 * 3.6 + 3.0;
                if middle - half > free {
                    let how = format!("text-anchor=\"middle\" fill=\"{BAD}\" font-weight=\"bold\"");
                    draw.text(middle, y + 35.0, &how, &length);
                    free = middle + half;
                }
            }
            draw.top = y + 48.0;
        }
    }

    fn draw_nodes(&self, draw: &mut Draw) {
        for node in &self.nodes {
            let y = draw.lane(&node.name, "node");
            let mut states = node.states.clone();
            states.sort_by_key(|(at, _)| *at);
            states.dedup_by_key(|(_, state)| *state);
            let ends = states.iter().skip(1).map(|(at, _)| *at).chain([draw.end]);
            for ((from, state), to) in states.iter().zip(ends) {
                let (name, fill, ink) = state.looks();
                draw.bar((*from, to), y, 22.0, fill, name);
                let short = name.split([':', ',']).next().unwrap_or(name);
                let room = (to.saturating_sub(*from)) as f64 * draw.scale - 8.0;
                let fits = [name, short]
                    .into_iter()
                    .find(|n| n.len() as f64 * LETTER < room);
                if let Some(name) = fits {
                    draw.text(
                        draw.x(*from) + 5.0,
                        y + 15.0,
                        &format!("fill=\"{ink}\""),
                        name,
                    );
                }
            }
            // A command is drawn in the first row that is free.
            let mut rows: Vec<u64> = Vec::new();
            for (at, ms, words) in &node.commands {
                let free = rows.iter().position(|until| until <= at);
                let row = free.unwrap_or(rows.len());
                match rows.get_mut(row) {
                    Some(until) => *until = at + ms,
                    None => rows.push(at + ms),
                }
                let top = y + 25.0 + row as f64 * 16.0;
                let title = format!("{words}: {}", lasted(*ms));
                draw.bar((*at, at + ms), top, 14.0, "#f3ead7", &title);
                let letters = ((*ms as f64 * draw.scale - 6.0) / (LETTER * 0.9)) as usize;
                if letters > 7 {
                    let shown: String = if words.chars().count() > letters {
                        words.chars().take(letters - 1).chain(['…']).collect()
                    } else {
                        words.clone()
                    };
                    draw.text(draw.x(*at) + 3.0, top + 11.0, "font-size=\"10.5\"", &shown);
                }
            }
            draw.top = y + 34.0 + rows.len() as f64 * 16.0;
        }
    }

    fn draw_events(&self, draw: &mut Draw) {
        if self.events.is_empty() {
            return;
        }
        let y = draw.lane("events", "");
        let mut rows: Vec<f64> = Vec::new();
        for (at, what) in &self.events {
            let x = draw.x(*at);
            let width = what.chars().count() as f64 * LETTER + 14.0;
            // Near the right end the text stands on the left of its mark.
            let left = x + width > LEFT + WIDTH + 35.0;
            let from = if left { x - width } else { x - 6.0 };
            let free = rows.iter().position(|until| *until < from);
            let row = free.unwrap_or(rows.len());
            let until = from + width + 8.0;
            match rows.get_mut(row) {
                Some(taken) => *taken = until,
                None => rows.push(until),
            }
            let top = y + row as f64 * 17.0;
            let _ = writeln!(
                draw.front,
                "<path d=\"M{:.1} {:.1}h10l-5 9z\" fill=\"{BAD}\"/>",
                x - 5.0,
                top + 4.0
            );
            let (at, anchor) = if left {
                (x - 8.0, "text-anchor=\"end\"")
            } else {
                (x + 8.0, "")
            };
            draw.text(at, top + 13.0, anchor, what);
        }
        draw.top = y + 12.0 + rows.len() as f64 * 17.0;
    }

    fn draw_legend(&self, draw: &mut Draw) {
        let used = |state: State| {
            let mut states = self.nodes.iter().flat_map(|n| &n.states);
            states.any(|(_, s)| *s == state)
        };
        let all = [
            State::Off,
            State::Boots,
            State::Runs,
            State::Secondary,
            State::Primary,
            State::Mounted,
        ];
        let states = all.into_iter().filter(|state| used(*state));
        let states = states.map(|state| (state.looks().1, state.looks().0));
        let services = [(GOOD, "service answers"), (BAD, "service does not answer")];
        let commands = [("#f3ead7", "command")];
        let mut x = LEFT;
        for (fill, name) in services.into_iter().chain(states).chain(commands) {
            let _ = writeln!(
                draw.front,
                "<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"14\" height=\"12\" fill=\"{fill}\" stroke=\"#888\" stroke-width=\"0.5\"/>",
                draw.top
            );
            draw.text(x + 19.0, draw.top + 10.0, "", name);
            x += name.len() as f64 * LETTER + 40.0;
        }
        draw.top += 34.0;
    }

    fn draw_parts(&self, draw: &mut Draw) {
        let rows = self.parts.len().div_ceil(2);
        for (at, (from, name)) in self.parts.iter().enumerate() {
            let (column, row) = (at / rows.max(1), at % rows.max(1));
            let (x, y) = (
                LEFT + column as f64 * WIDTH / 2.0,
                draw.top + row as f64 * 19.0,
            );
            let number = (at + 1).to_string();
            draw.text(
                x + 12.0,
                y,
                "text-anchor=\"end\" font-weight=\"bold\"",
                &number,
            );
            let second = format!("{:.1} s", *from as f64 / 1000.0);
            draw.text(x + 66.0, y, "text-anchor=\"end\" fill=\"#666\"", &second);
            draw.text(x + 76.0, y, "", name);
        }
        draw.top += rows as f64 * 19.0;
    }
}

/// A length of time, for people.
fn lasted(ms: u64) -> String {
    match ms {
        ..1000 => format!("{ms} ms"),
        1000..60_000 => format!("{:.1} s", ms as f64 / 1000.0),
        _ => format!("{} min {} s", ms / 60_000, ms % 60_000 / 1000),
    }
}

#[derive(Default)]
struct Draw {
    scale: f64,
    end: u64,
    /// Where the next lane begins.
    top: f64,
    back: String,
    front: String,
}

impl Draw {
    fn x(&self, at: u64) -> f64 {
        LEFT + at as f64 * self.scale
    }

    fn text(&mut self, x: f64, y: f64, how: &str, text: &str) {
        let text = escape(text);
        let _ = writeln!(
            self.front,
            "<text x=\"{x:.1}\" y=\"{y:.1}\" {how}>{text}</text>"
        );
    }

    fn lane(&mut self, name: &str, kind: &str) -> f64 {
        let y = self.top;
        let at = if kind.is_empty() { 15.0 } else { 10.0 };
        self.text(
            LEFT - 10.0,
            y + at,
            "text-anchor=\"end\" font-weight=\"bold\"",
            name,
        );
        self.text(
            LEFT - 10.0,
            y + 22.0,
            "text-anchor=\"end\" font-size=\"10\" fill=\"#666\"",
            kind,
        );
        y
    }

    fn bar(&mut self, (from, to): (u64, u64), y: f64, height: f64, fill: &str, title: &str) {
        let width = (to.saturating_sub(from) as f64 * self.scale).max(1.0);
        let _ = writeln!(
            self.front,
            "<rect x=\"{:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height}\" fill=\"{fill}\" stroke=\"#fff\" stroke-width=\"0.5\"><title>{}</title></rect>",
            self.x(from),
            escape(title)
        );
    }

    /// The seconds, at distances that leave room for their numbers.
    fn axis(&mut self, top: f64, bottom: f64) {
        let steps = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1800];
        let fits = |step: &u64| *step as f64 * 1000.0 * self.scale > 55.0;
        let step = steps.into_iter().find(fits).unwrap_or(3600);
        for second in (0..=self.end / 1000).step_by(usize::try_from(step).unwrap_or(1)) {
            let x = self.x(second * 1000);
            let _ = writeln!(
                self.back,
                "<line x1=\"{x:.1}\" y1=\"{top:.1}\" x2=\"{x:.1}\" y2=\"{bottom:.1}\" stroke=\"#ddd\"/>"
            );
            self.text(
                x,
                bottom + 14.0,
                "text-anchor=\"middle\" fill=\"#666\"",
                &format!("{second} s"),
            );
        }
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_time_away_is_red_and_has_its_length() {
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
            "no answer for 1.1 s",
            ">1.1 s</text>",
            "r0 &lt;moves&gt;",
            "second &amp; last",
            "Primary, store mounted",
            "node1 loses power",
            ">off</text>",
        ] {
            assert!(svg.contains(part), "no {part} in {svg}");
        }
        assert!(!svg.contains("NaN") && !svg.contains("boots"), "{svg}");
        // Two numbers that begin together do not cover each other.
        let circles: Vec<&str> = svg.split("<circle cx=\"").skip(1).collect();
        let at: Vec<f64> = circles
            .iter()
            .filter_map(|c| c.split('"').next()?.parse().ok())
            .collect();
        assert!(at.len() == 2 && at[1] - at[0] > 20.0, "{at:?}");
    }

    #[test]
    fn events_of_a_move_become_lanes() {
        let mut picture = Picture::default();
        for (at, event) in [
            (
                5,
                json!({"event": "switch", "plan": {"from": "node1", "to": "node2"}}),
            ),
            (
                10,
                json!({"event": "begin", "on": "node1", "step": "stop-container", "text": "stop container web"}),
            ),
            (
                500,
                json!({"event": "step", "on": "node1", "step": "stop-container", "text": "stop container web", "ms": 490, "outcome": "done"}),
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
                json!({"event": "step", "on": "node2", "step": "await-ready", "text": "wait until container web answers", "ms": 80, "outcome": "done"}),
            ),
        ] {
            picture.hears(at, &event);
        }
        assert_eq!(picture.services[0].away, [(10, 900)]);
        assert_eq!(
            picture.nodes[0].states,
            [(0, State::Mounted), (520, State::Secondary)]
        );
        assert_eq!(picture.nodes[1].states, [(0, State::Secondary)]);
        assert!(picture.to_svg().contains("no answer for 890 ms"));
    }

    /// What the journal has of an operation with these steps: when each began, how long it took, what it did.
    fn past(request: &str, wait: &str, steps: &[(u64, u64, Value)]) -> Vec<Past> {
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
    fn the_journal_is_drawn() {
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
    fn nothing_is_drawn_as_nothing() {
        assert!(Picture::default().to_svg().ends_with("</svg>\n"));
    }
}
