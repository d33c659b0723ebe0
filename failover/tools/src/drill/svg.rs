//! Renders a timeline as SVG.

use std::fmt::Write;

use super::picture::{OPEN, Picture, State};

const LEFT: f64 = 100.0;
const WIDTH: f64 = 1260.0;
/// The width of a letter, on average and a little more.
const LETTER: f64 = 6.7;
const HEAD: &str = "font-family=\"system-ui, sans-serif\" font-size=\"12\"";
const GOOD: &str = "#5aa469";
const BAD: &str = "#c62828";

impl State {
    /// Its name, its colour, and that of the text on it.
    fn style(self) -> (&'static str, &'static str, &'static str) {
        match self {
            State::Off => ("off", "#4d4d4d", "#fff"),
            State::Boots => ("booting", "#bdbdbd", "#222"),
            State::Runs => ("up, DRBD down", "#efefef", "#222"),
            State::Secondary => ("Secondary (standby)", "#d6e6f4", "#222"),
            State::Primary => ("Primary", "#7fb2d9", "#222"),
            State::Mounted => ("Primary, store mounted", "#2b6ca3", "#fff"),
        }
    }
}

impl Picture {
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

    /// Renders the timeline as an SVG document.
    #[must_use]
    pub fn to_svg(&self) -> String {
        let mut canvas = Canvas {
            scale: WIDTH / self.end() as f64,
            end: self.end(),
            ..Canvas::default()
        };
        canvas.text(
            12.0,
            24.0,
            "font-size=\"17\" font-weight=\"bold\"",
            &self.title,
        );
        let top = 44.0;
        canvas.top = top + 22.0;
        self.draw_services(&mut canvas);
        self.draw_nodes(&mut canvas);
        self.draw_events(&mut canvas);
        let bottom = canvas.top;
        canvas.axis(top + 14.0, bottom);
        let mut free = 0.0;
        for (number, (at, _)) in (1..).zip(&self.parts) {
            let (line, x) = (canvas.x(*at), canvas.x(*at).max(free));
            free = x + 21.0;
            let _ = writeln!(
                canvas.back,
                "<line x1=\"{line:.1}\" y1=\"{top}\" x2=\"{line:.1}\" y2=\"{bottom:.1}\" stroke=\"#777\" stroke-dasharray=\"2 3\"/>"
            );
            let _ = writeln!(
                canvas.front,
                "<circle cx=\"{x:.1}\" cy=\"{top}\" r=\"10\" fill=\"#333\"/>"
            );
            canvas.text(
                x,
                top + 4.0,
                "text-anchor=\"middle\" fill=\"#fff\" font-weight=\"bold\"",
                &number.to_string(),
            );
        }
        canvas.top += 34.0;
        self.draw_legend(&mut canvas);
        self.draw_parts(&mut canvas);
        for line in &self.verdict {
            canvas.text(LEFT, canvas.top + 10.0, "font-weight=\"bold\"", line);
            canvas.top += 19.0;
        }
        let (width, height) = (LEFT + WIDTH + 40.0, canvas.top + 6.0);
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height:.0}\" width=\"{width}\" height=\"{height:.0}\" {HEAD}>\n\
             <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{}{}</svg>\n",
            canvas.back, canvas.front
        )
    }

    fn draw_services(&self, canvas: &mut Canvas) {
        for service in &self.services {
            let y = canvas.lane(&service.name, "service");
            let until = service.to_ms.min(canvas.end);
            canvas.bar((service.from_ms, until), y, 22.0, GOOD, "available");
            let mut free = 0.0;
            for (from, to) in &service.away {
                let to = (*to).min(canvas.end);
                let length = format_duration(to.saturating_sub(*from));
                canvas.bar((*from, to), y, 22.0, BAD, &format!("down for {length}"));
                let middle = (canvas.x(*from) + canvas.x(to)) / 2.0;
                let half = length.len() as f64 * 3.6 + 3.0;
                if middle - half > free {
                    let how = format!("text-anchor=\"middle\" fill=\"{BAD}\" font-weight=\"bold\"");
                    canvas.text(middle, y + 35.0, &how, &length);
                    free = middle + half;
                }
            }
            canvas.top = y + 48.0;
        }
    }

    fn draw_nodes(&self, canvas: &mut Canvas) {
        for node in &self.nodes {
            let y = canvas.lane(&node.name, "node");
            let mut states = node.states.clone();
            states.sort_by_key(|(at, _)| *at);
            states.dedup_by_key(|(_, state)| *state);
            let ends = states.iter().skip(1).map(|(at, _)| *at).chain([canvas.end]);
            for ((from, state), to) in states.iter().zip(ends) {
                let (name, fill, ink) = state.style();
                canvas.bar((*from, to), y, 22.0, fill, name);
                let short = name.split([':', ',']).next().unwrap_or(name);
                let room = (to.saturating_sub(*from)) as f64 * canvas.scale - 8.0;
                let fits = [name, short]
                    .into_iter()
                    .find(|n| n.len() as f64 * LETTER < room);
                if let Some(name) = fits {
                    canvas.text(
                        canvas.x(*from) + 5.0,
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
                let title = format!("{words}: {}", format_duration(*ms));
                canvas.bar((*at, at + ms), top, 14.0, "#f3ead7", &title);
                let letters = ((*ms as f64 * canvas.scale - 6.0) / (LETTER * 0.9)) as usize;
                if letters > 7 {
                    let shown: String = if words.chars().count() > letters {
                        words.chars().take(letters - 1).chain(['…']).collect()
                    } else {
                        words.clone()
                    };
                    canvas.text(
                        canvas.x(*at) + 3.0,
                        top + 11.0,
                        "font-size=\"10.5\"",
                        &shown,
                    );
                }
            }
            canvas.top = y + 34.0 + rows.len() as f64 * 16.0;
        }
    }

    fn draw_events(&self, canvas: &mut Canvas) {
        if self.events.is_empty() {
            return;
        }
        let y = canvas.lane("events", "");
        let mut rows: Vec<f64> = Vec::new();
        for (at, what) in &self.events {
            let x = canvas.x(*at);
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
                canvas.front,
                "<path d=\"M{:.1} {:.1}h10l-5 9z\" fill=\"{BAD}\"/>",
                x - 5.0,
                top + 4.0
            );
            let (at, anchor) = if left {
                (x - 8.0, "text-anchor=\"end\"")
            } else {
                (x + 8.0, "")
            };
            canvas.text(at, top + 13.0, anchor, what);
        }
        canvas.top = y + 12.0 + rows.len() as f64 * 17.0;
    }

    fn draw_legend(&self, canvas: &mut Canvas) {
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
        let states = states.map(|state| (state.style().1, state.style().0));
        let services = [(GOOD, "service available"), (BAD, "downtime")];
        let commands = [("#f3ead7", "command")];
        let mut x = LEFT;
        for (fill, name) in services.into_iter().chain(states).chain(commands) {
            let _ = writeln!(
                canvas.front,
                "<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"14\" height=\"12\" fill=\"{fill}\" stroke=\"#888\" stroke-width=\"0.5\"/>",
                canvas.top
            );
            canvas.text(x + 19.0, canvas.top + 10.0, "", name);
            x += name.len() as f64 * LETTER + 40.0;
        }
        canvas.top += 34.0;
    }

    fn draw_parts(&self, canvas: &mut Canvas) {
        let rows = self.parts.len().div_ceil(2);
        for (at, (from, name)) in self.parts.iter().enumerate() {
            let (column, row) = (at / rows.max(1), at % rows.max(1));
            let (x, y) = (
                LEFT + column as f64 * WIDTH / 2.0,
                canvas.top + row as f64 * 19.0,
            );
            let number = (at + 1).to_string();
            canvas.text(
                x + 12.0,
                y,
                "text-anchor=\"end\" font-weight=\"bold\"",
                &number,
            );
            let second = format!("{:.1} s", *from as f64 / 1000.0);
            canvas.text(x + 66.0, y, "text-anchor=\"end\" fill=\"#666\"", &second);
            canvas.text(x + 76.0, y, "", name);
        }
        canvas.top += rows as f64 * 19.0;
    }
}

/// A length of time, for people.
fn format_duration(ms: u64) -> String {
    match ms {
        ..1000 => format!("{ms} ms"),
        1000..60_000 => format!("{:.1} s", ms as f64 / 1000.0),
        _ => format!("{} min {} s", ms / 60_000, ms % 60_000 / 1000),
    }
}

#[derive(Default)]
struct Canvas {
    scale: f64,
    end: u64,
    /// Where the next lane begins.
    top: f64,
    back: String,
    front: String,
}

impl Canvas {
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
