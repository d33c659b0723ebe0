//! Draws a picture. This module does not access the system, so each state can
//! be tested on any screen size.

use std::cmp::Reverse;
use std::fmt::Write;

use ha_failover::exit;
use ha_failover::status::{View, rank};
use ha_failover::watch::{Picture, Store};
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::Paragraph;

/// The display options that the user has chosen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Choice {
    /// The name of the store whose details are shown; if it does not exist, the
    /// first store.
    pub(crate) store: String,
    /// Show only stores with problems.
    pub(crate) faults: bool,
    /// Show only stores with this in their name or in that of a container.
    pub(crate) filter: String,
    /// The user types the filter.
    pub(crate) filters: bool,
    /// A text that covers the whole screen.
    pub(crate) page: Option<Page>,
    /// The store that is to move, and what the user has typed to confirm that.
    pub(crate) asks: Option<(String, String)>,
    /// Use only ASCII characters.
    pub(crate) ascii: bool,
    /// No colours.
    pub(crate) plain: bool,
    /// Keys that change something work.
    pub(crate) actions: bool,
}

/// A text that can be scrolled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) text: String,
    pub(crate) from: usize,
}

impl Page {
    pub(crate) fn new(title: String, text: String) -> Self {
        Page {
            title,
            text,
            from: 0,
        }
    }

    /// The text as lines for a screen of this width.
    fn lines(&self, width: usize) -> Vec<String> {
        let lines = self.text.lines();
        lines.flat_map(|line| wrap(line, width, 2)).collect()
    }

    /// Scrolls by so many lines, but not past the last one.
    pub(crate) fn go(&mut self, by: isize, width: usize) {
        let last = self.lines(width).len().saturating_sub(1);
        self.from = self.from.saturating_add_signed(by).min(last);
    }
}

const KEYS: &str = "\
up, down, j, k   choose a store
enter            all that is known of the store
/                show only stores with a word in their name, or in a container's
e                all changes that were seen
f                show only stores with problems, or all again
w                why each node could not serve the store
p                the plan of a move; nothing is changed
h                what was done on this node
s                move the store to another node (with --allow-actions)
space            next page of a text
esc              back
q, ctrl-c        leave

Signs:
";

impl Choice {
    /// The shown stores, the most serious problem first.
    pub(crate) fn stores<'a>(&self, picture: &'a Picture) -> Vec<&'a Store> {
        let wanted = |s: &&Store| {
            let mut names = s.containers.keys().chain([&s.overview.resource]);
            names.any(|name| name.contains(&self.filter))
                && (!self.faults || s.overview.exit != exit::DONE)
        };
        let mut stores: Vec<_> = picture.stores.iter().filter(wanted).collect();
        stores.sort_by_key(|s| Reverse(rank(s.overview.exit)));
        stores
    }

    /// The position of the selected store.
    fn at(&self, stores: &[&Store]) -> usize {
        let mut all = stores.iter();
        all.position(|s| s.overview.resource == self.store)
            .unwrap_or_default()
    }

    /// Selects the next store, or the previous one.
    pub(crate) fn go(&mut self, picture: &Picture, down: bool) {
        let stores = self.stores(picture);
        let at = self.at(&stores);
        let to = if down { at + 1 } else { at.saturating_sub(1) };
        if let Some(store) = stores.get(to) {
            self.store.clone_from(&store.overview.resource);
        }
    }

    /// The store whose details are shown.
    pub(crate) fn chosen<'a>(&self, picture: &'a Picture) -> Option<&'a Store> {
        let stores = self.stores(picture);
        stores.get(self.at(&stores)).copied()
    }

    fn colour(&self, exit: u8) -> Style {
        let colour = match exit {
            _ if self.plain => return Style::new().add_modifier(Modifier::BOLD),
            exit::DONE => Color::Green,
            exit::DEGRADED | exit::CANNOT_TELL => Color::Yellow,
            _ => Color::Red,
        };
        Style::new().fg(colour).add_modifier(Modifier::BOLD)
    }

    /// The keys and the signs.
    pub(crate) fn help(&self) -> String {
        let [serves, ready, unable, silent] = self.signs();
        format!(
            "{KEYS}{serves}  this node serves the store\n{ready}  this node could take over\n\
             {unable}  this node could not take over\n{silent}  this node has not answered"
        )
    }

    fn signs(&self) -> [&'static str; 4] {
        if self.ascii {
            ["*", "o", "x", "?"]
        } else {
            ["●", "○", "✖", "?"]
        }
    }

    fn sign(&self, view: &View) -> &'static str {
        self.signs()[match view {
            View {
                unknown: Some(_), ..
            } => 3,
            View { serves: true, .. } => 0,
            View {
                cannot_serve: None, ..
            } => 1,
            _ => 2,
        }]
    }
}

/// The whole screen.
pub(crate) fn draw(frame: &mut Frame<'_>, picture: &Picture, choice: &Choice) {
    let area = frame.area();
    let (width, height) = (usize::from(area.width), usize::from(area.height));
    let mut lines = match &choice.page {
        Some(page) => text_page(page, width, height),
        None => overview(picture, choice, width, height),
    };
    lines.truncate(height.saturating_sub(1));
    frame.render_widget(Paragraph::new(lines), area);
    let last = Rect {
        y: area.bottom().saturating_sub(1),
        height: area.height.min(1),
        ..area
    };
    let dim = Style::new().add_modifier(Modifier::DIM);
    frame.render_widget(Paragraph::new(footer(choice)).style(dim), last);
}

fn footer(choice: &Choice) -> String {
    match (&choice.asks, &choice.page) {
        (Some((name, typed)), _) => format!("Type {name} to move it: {typed}_"),
        _ if choice.filters => format!("/{}_", choice.filter),
        (None, Some(_)) => "space more   esc back   q leave".into(),
        (None, None) if !choice.filter.is_empty() => {
            format!("q leave   esc all stores, not only /{}", choice.filter)
        }
        (None, None) => {
            let moves = if choice.actions { "   s move" } else { "" };
            format!("q leave   ? help   w why   p plan{moves}   f faults   h history")
        }
    }
}

fn text_page(page: &Page, width: usize, height: usize) -> Vec<Line<'static>> {
    let bold = Style::new().add_modifier(Modifier::BOLD);
    let mut lines = vec![Line::styled(page.title.clone(), bold), Line::default()];
    let text = page.lines(width).into_iter();
    lines.extend(text.skip(page.from).take(height).map(Line::raw));
    lines
}

fn overview(picture: &Picture, choice: &Choice, width: usize, height: usize) -> Vec<Line<'static>> {
    let mut lines = verdict(picture, choice, width);
    if let Some(trouble) = &picture.trouble {
        let words = wrap(trouble, width, 0).into_iter();
        lines.extend(words.map(|l| Line::styled(l, choice.colour(exit::NOBODY_SERVES))));
    }
    lines.push(Line::default());
    let stores = choice.stores(picture);
    let details = details(picture, choice, width);
    // If there is too little space for everything, the details of the selected
    // store get the lower half.
    let room = height.saturating_sub(lines.len() + 3);
    let rows = stores
        .len()
        .min(room.saturating_sub(details.len()).max(room / 2));
    let chosen = choice.at(&stores);
    let first = (chosen + 1).saturating_sub(rows);
    lines.extend(matrix(picture, &stores, choice, width, first..first + rows));
    if rows < stores.len() {
        lines.push(Line::raw(format!(
            "  {} stores, {rows} shown",
            stores.len()
        )));
    }
    lines.extend(details);
    let left = height.saturating_sub(lines.len() + 3);
    if left > 0 && !picture.events.is_empty() {
        lines.push(Line::default());
        let events = picture.events.iter().flat_map(|e| wrap(e, width, 10));
        let events: Vec<_> = events.collect();
        let newest = events.len().saturating_sub(left);
        lines.extend(events[newest..].iter().cloned().map(Line::raw));
    }
    lines
}

/// The state in one sentence.
fn verdict(picture: &Picture, choice: &Choice, width: usize) -> Vec<Line<'static>> {
    let Some(worst) = picture.worst() else {
        let text = if picture.at.is_empty() {
            "looking…".to_owned()
        } else {
            format!("{}: no store is here", picture.node)
        };
        return vec![Line::raw(text)];
    };
    let bad = picture
        .stores
        .iter()
        .filter(|s| s.overview.exit != exit::DONE);
    let all = picture.stores.len();
    let text = match (bad.count(), all) {
        (_, 1) => worst.overview.summary.clone(),
        (0, all) => format!("All {all} stores are well."),
        (bad, all) => format!(
            "{bad} of {all} stores with problems. {}",
            worst.overview.summary
        ),
    };
    let text = format!("{}  {text}", picture.clock());
    let words = wrap(&text, width, 10).into_iter();
    words
        .map(|line| Line::styled(line, choice.colour(worst.overview.exit)))
        .collect()
}

/// Stores by nodes.
fn matrix(
    picture: &Picture,
    stores: &[&Store],
    choice: &Choice,
    width: usize,
    shown: std::ops::Range<usize>,
) -> Vec<Line<'static>> {
    let mut nodes: Vec<&String> = stores
        .iter()
        .flat_map(|s| s.overview.nodes.keys())
        .collect();
    nodes.sort_unstable();
    nodes.dedup();
    let Some(count) = std::num::NonZero::new(nodes.len()) else {
        return Vec::new();
    };
    let names = stores.iter().map(|s| s.overview.resource.chars().count());
    let name = names.max().unwrap_or_default().clamp(5, 20);
    let column = width.saturating_sub(name + 3) / count;
    let mut head = format!("  {:name$} ", "store");
    for node in nodes.iter().copied() {
        let here = if *node == picture.node { " (here)" } else { "" };
        let _ = write!(head, "{}", fit(&format!("{node}{here}"), column));
    }
    let mut lines = vec![Line::styled(
        head,
        Style::new().add_modifier(Modifier::UNDERLINED),
    )];
    let chosen = choice.at(stores);
    for (n, store) in stores.iter().enumerate().filter(|(n, _)| shown.contains(n)) {
        let mark = if n == chosen { "> " } else { "  " };
        let label = format!("{mark}{} ", fit(&store.overview.resource, name));
        let mut spans = vec![Span::styled(label, choice.colour(store.overview.exit))];
        for node in &nodes {
            let text = match store.overview.nodes.get(*node) {
                Some(view) => cell(view, choice, column),
                None => String::new(),
            };
            spans.push(Span::raw(fit(&text, column)));
        }
        lines.push(Line::from(spans));
    }
    lines
}

/// The state of one store on one node: a symbol and a word.
fn cell(view: &View, choice: &Choice, width: usize) -> String {
    let sign = choice.sign(view);
    if view.unknown.is_some() {
        return format!("{sign} no answer");
    }
    let word = match (view.serves, view.containers, &view.cannot_serve) {
        (true, Some((running, all)), _) => format!("serves {running}/{all}"),
        (true, None, _) => "serves".into(),
        (false, _, None) => "ready".into(),
        (false, _, Some(_)) => "NOT ABLE".into(),
    };
    let role = view.role.as_deref().unwrap_or("down");
    let long = match &view.disk {
        Some(disk) => format!("{sign} {word}, {role} {disk}"),
        None => format!("{sign} {word}, {role}"),
    };
    if long.chars().count() < width {
        long
    } else {
        format!("{sign} {word}")
    }
}

fn details(picture: &Picture, choice: &Choice, width: usize) -> Vec<Line<'static>> {
    let Some(store) = choice.chosen(picture) else {
        return Vec::new();
    };
    let of = &store.overview;
    let mut texts = Vec::new();
    // The worst one is described at the top.
    if picture.worst().is_some_and(|w| w != store)
        || of.exit == exit::DONE && picture.stores.len() > 1
    {
        texts.push(of.summary.clone());
    }
    texts.extend(of.degraded.iter().map(|text| format!("degraded: {text}")));
    let disagree = of.disagree.iter();
    texts.extend(disagree.map(|text| format!("the nodes do not agree on {text}")));
    for sync in &store.syncs {
        let speed = sync
            .kib_per_second
            .map(|kib| format!("{} MiB/s", kib / 1024));
        let bar = progress(sync.percent(), speed, sync.seconds(), choice.ascii);
        texts.push(format!("resync {} to {}  {bar}", sync.from, sync.to));
    }
    for job in &store.jobs {
        let bar = progress(job.percent(), job.speed(), job.seconds(), choice.ascii);
        texts.push(format!("{}  {bar}", job.kind));
    }
    if !store.containers.is_empty() {
        let all = store.containers.iter().map(|(name, state)| {
            match store.agent.as_ref().and_then(|agent| agent.ready.get(name)) {
                Some(false) => format!("{name} {state} NOT READY"),
                _ => format!("{name} {state}"),
            }
        });
        texts.push(format!(
            "containers: {}",
            all.collect::<Vec<_>>().join(", ")
        ));
    }
    texts.extend(engine(store));
    texts.extend(
        store
            .working
            .iter()
            .map(|w| format!("at work: failover {w}")),
    );
    let old = of.nodes.iter().filter(|(_, view)| view.age_ms > 30_000);
    texts.extend(
        old.map(|(node, view)| format!("what {node} says is {} s old", view.age_ms / 1000)),
    );
    if texts.is_empty() {
        return Vec::new();
    }
    let lines = texts.iter().flat_map(|text| wrap(text, width, 2));
    std::iter::once(Line::default())
        .chain(lines.map(Line::raw))
        .collect()
}

/// How this node's agent is, if it has one.
fn engine(store: &Store) -> Option<String> {
    let agent = store.agent.as_ref().filter(|agent| agent.runs)?;
    let drbd = store.facts.as_ref().and_then(|facts| facts.drbd.as_ref());
    let engine = match drbd.and_then(|drbd| Some((drbd, drbd.quorum.as_ref()?))) {
        _ if agent.engine.is_some() => "etcd DOES NOT ANSWER".to_owned(),
        Some((drbd, quorum)) => {
            let word = if quorum.held { "quorum" } else { "NO QUORUM" };
            let connected = drbd.peers.values().filter(|peer| peer.connected()).count();
            format!(
                "{word} with {} of {} nodes",
                connected + 1,
                drbd.peers.len() + 1
            )
        }
        None => "etcd answers".to_owned(),
    };
    let lease = agent.lease_left_s.map(|left| format!(", lease {left} s"));
    let watchdog = match agent.watchdog {
        Some(true) => ", watchdog",
        Some(false) => ", no watchdog",
        None => "",
    };
    Some(format!(
        "agent: {}, {engine}{}{watchdog}",
        agent.mode(),
        lease.unwrap_or_default()
    ))
}

fn progress(percent: u64, speed: Option<String>, seconds: Option<u64>, ascii: bool) -> String {
    const BAR: usize = 20;
    let full = usize::try_from(percent).unwrap_or(100) * BAR / 100;
    let (done, rest) = if ascii { ("#", "-") } else { ("█", "░") };
    let mut text = format!(
        "{}{} {percent} %",
        done.repeat(full),
        rest.repeat(BAR - full)
    );
    if let Some(speed) = speed {
        let _ = write!(text, ", {speed}");
    }
    if let Some(seconds) = seconds {
        let _ = match seconds {
            0..120 => write!(text, ", {seconds} s left"),
            _ => write!(text, ", {} min left", seconds / 60),
        };
    }
    text
}

/// A text in exactly this number of columns.
fn fit(text: &str, width: usize) -> String {
    let text: String = text.chars().take(width).collect();
    format!("{text:width$}")
}

/// Wraps a line between words; the following lines are indented.
fn wrap(text: &str, width: usize, indent: usize) -> Vec<String> {
    let width = width.max(indent + 8);
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let mut word: Vec<char> = word.chars().collect();
        loop {
            let line = lines.last_mut().map_or(0, |l| l.chars().count());
            let begins = line == 0 || (lines.len() > 1 && line == indent);
            let gap = usize::from(!begins);
            let room = width.saturating_sub(line + gap);
            if let Some(last) = lines.last_mut()
                && (word.len() <= room || begins)
            {
                last.push_str(&" ".repeat(gap));
                last.extend(word.drain(..word.len().min(room)));
                if word.is_empty() {
                    break;
                }
            }
            lines.push(" ".repeat(indent));
        }
    }
    lines
}
