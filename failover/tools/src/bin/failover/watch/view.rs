//! Draws a snapshot. This module does not access the system, so each state can
//! be tested on any screen size.

use std::cmp::Reverse;
use std::fmt::Write;

use ha_core::human;
use ha_failover::exit;
use ha_failover::status::{NodeState, View, rank};
use ha_failover::watch::{Snapshot, Store};
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::Paragraph;

/// The display options and the selection.
#[derive(Clone, Debug, Default)]
pub(crate) struct ViewState {
    /// The name of the store whose details are shown; if it does not exist, the
    /// first store.
    pub(crate) store: String,
    /// Show only stores with problems.
    pub(crate) problems_only: bool,
    /// Show only stores with this in their name or in that of a container.
    pub(crate) filter: String,
    /// The user types the filter.
    pub(crate) editing_filter: bool,
    /// A text that covers the whole screen.
    pub(crate) page: Option<Page>,
    /// The store that is to move, and what the user has typed to confirm that.
    pub(crate) confirming: Option<(String, String)>,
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
up, down, j, k   select a store
enter            show the store's full status
/                filter by store or container name
e                show the event log
f                toggle showing only stores with problems
w                show why a node cannot take over
p                show the switchover plan (dry run)
h                show this node's history
s                start a switchover (needs --allow-actions)
space            next page
esc              back
q, ctrl-c        quit

Symbols:
";

impl ViewState {
    /// The shown stores, the most serious problem first.
    pub(crate) fn stores<'a>(&self, snapshot: &'a Snapshot) -> Vec<&'a Store> {
        let wanted = |s: &&Store| {
            let mut names = s.containers.keys().chain([&s.overview.resource]);
            names.any(|name| name.contains(&self.filter))
                && (!self.problems_only || s.overview.exit != exit::DONE)
        };
        let mut stores: Vec<_> = snapshot.stores.iter().filter(wanted).collect();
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
    pub(crate) fn go(&mut self, snapshot: &Snapshot, down: bool) {
        let stores = self.stores(snapshot);
        let at = self.at(&stores);
        let to = if down { at + 1 } else { at.saturating_sub(1) };
        if let Some(store) = stores.get(to) {
            self.store.clone_from(&store.overview.resource);
        }
    }

    /// The store whose details are shown.
    pub(crate) fn selected<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Store> {
        let stores = self.stores(snapshot);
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

    /// The keys and symbols.
    pub(crate) fn help(&self) -> String {
        let legend = [
            NodeState::Active,
            NodeState::Standby,
            NodeState::NotReady,
            NodeState::Tiebreaker,
            NodeState::Unknown,
        ]
        .map(|state| format!("{}  {state}\n", self.symbol(state)));
        format!("{KEYS}{}", legend.concat())
    }

    fn symbol(&self, state: NodeState) -> &'static str {
        let (ascii, unicode) = match state {
            NodeState::Active => ("*", "●"),
            NodeState::Standby => ("o", "○"),
            NodeState::NotReady => ("x", "✖"),
            NodeState::Tiebreaker => ("+", "+"),
            _ => ("?", "?"),
        };
        if self.ascii { ascii } else { unicode }
    }
}

/// The whole screen.
pub(crate) fn draw(frame: &mut Frame<'_>, snapshot: &Snapshot, ui: &ViewState) {
    let area = frame.area();
    let (width, height) = (usize::from(area.width), usize::from(area.height));
    let mut lines = match &ui.page {
        Some(page) => text_page(page, width, height),
        None => overview(snapshot, ui, width, height),
    };
    lines.truncate(height.saturating_sub(1));
    frame.render_widget(Paragraph::new(lines), area);
    let last = Rect {
        y: area.bottom().saturating_sub(1),
        height: area.height.min(1),
        ..area
    };
    let dim = Style::new().add_modifier(Modifier::DIM);
    frame.render_widget(Paragraph::new(footer(ui)).style(dim), last);
}

fn footer(ui: &ViewState) -> String {
    match (&ui.confirming, &ui.page) {
        (Some((name, typed)), _) => format!("Type {name} to switch it over: {typed}_"),
        _ if ui.editing_filter => format!("/{}_", ui.filter),
        (None, Some(_)) => "space more   esc back   q quit".into(),
        (None, None) if !ui.filter.is_empty() => {
            format!("q quit   esc all stores, not only /{}", ui.filter)
        }
        (None, None) => {
            let moves = if ui.actions { "   s switchover" } else { "" };
            format!("q quit   ? help   w why   p plan{moves}   f problems   h history")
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

fn overview(
    snapshot: &Snapshot,
    ui: &ViewState,
    width: usize,
    height: usize,
) -> Vec<Line<'static>> {
    let mut lines = verdict(snapshot, ui, width);
    if let Some(trouble) = &snapshot.trouble {
        let words = wrap(trouble, width, 0).into_iter();
        lines.extend(words.map(|l| Line::styled(l, ui.colour(exit::NOBODY_SERVES))));
    }
    lines.push(Line::default());
    let stores = ui.stores(snapshot);
    let details = details(snapshot, ui, width);
    // If there is too little space for everything, the details of the selected
    // store get the lower half.
    let room = height.saturating_sub(lines.len() + 3);
    let rows = stores
        .len()
        .min(room.saturating_sub(details.len()).max(room / 2));
    let selected = ui.at(&stores);
    let first = (selected + 1).saturating_sub(rows);
    lines.extend(matrix(snapshot, &stores, ui, width, first..first + rows));
    if rows < stores.len() {
        lines.push(Line::raw(format!(
            "  {} stores, {rows} shown",
            stores.len()
        )));
    }
    lines.extend(details);
    let left = height.saturating_sub(lines.len() + 3);
    if left > 0 && !snapshot.events.is_empty() {
        lines.push(Line::default());
        let events = snapshot.events.iter().flat_map(|e| wrap(e, width, 10));
        let events: Vec<_> = events.collect();
        let newest = events.len().saturating_sub(left);
        lines.extend(events[newest..].iter().cloned().map(Line::raw));
    }
    lines
}

/// The state in one sentence.
fn verdict(snapshot: &Snapshot, ui: &ViewState, width: usize) -> Vec<Line<'static>> {
    let Some(worst) = snapshot.worst() else {
        let text = if snapshot.at.is_empty() {
            "loading...".to_owned()
        } else {
            format!("{} has no stores", snapshot.node)
        };
        return vec![Line::raw(text)];
    };
    let bad = snapshot
        .stores
        .iter()
        .filter(|s| s.overview.exit != exit::DONE);
    let all = snapshot.stores.len();
    let text = match (bad.count(), all) {
        (_, 1) => worst.overview.summary.clone(),
        (0, all) => format!("All {all} stores are healthy."),
        (bad, all) => format!(
            "{bad} of {all} stores have problems. {}",
            worst.overview.summary
        ),
    };
    let text = format!("{}  {text}", snapshot.clock());
    let words = wrap(&text, width, 10).into_iter();
    words
        .map(|line| Line::styled(line, ui.colour(worst.overview.exit)))
        .collect()
}

/// Stores by nodes.
fn matrix(
    snapshot: &Snapshot,
    stores: &[&Store],
    ui: &ViewState,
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
        let here = if *node == snapshot.node {
            " (here)"
        } else {
            ""
        };
        let _ = write!(head, "{}", fit(&format!("{node}{here}"), column));
    }
    let mut lines = vec![Line::styled(
        head,
        Style::new().add_modifier(Modifier::UNDERLINED),
    )];
    let selected = ui.at(stores);
    for (n, store) in stores.iter().enumerate().filter(|(n, _)| shown.contains(n)) {
        let mark = if n == selected { "> " } else { "  " };
        let label = format!("{mark}{} ", fit(&store.overview.resource, name));
        let mut spans = vec![Span::styled(label, ui.colour(store.overview.exit))];
        for node in &nodes {
            let text = match store.overview.nodes.get(*node) {
                Some(view) => cell(view, ui, column),
                None => String::new(),
            };
            spans.push(Span::raw(fit(&text, column)));
        }
        lines.push(Line::from(spans));
    }
    lines
}

/// The state of one store on one node: a symbol and a word.
fn cell(view: &View, ui: &ViewState, width: usize) -> String {
    let sign = ui.symbol(view.state());
    let word = match (view.state(), view.containers) {
        (NodeState::Unknown, _) => return format!("{sign} unknown"),
        (state, Some((running, all))) => format!("{state} {running}/{all}"),
        (state, None) => state.to_string(),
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

fn details(snapshot: &Snapshot, ui: &ViewState, width: usize) -> Vec<Line<'static>> {
    let Some(store) = ui.selected(snapshot) else {
        return Vec::new();
    };
    let of = &store.overview;
    let mut texts = Vec::new();
    // The worst one is described at the top.
    if snapshot.worst().is_some_and(|w| w != store)
        || of.exit == exit::DONE && snapshot.stores.len() > 1
    {
        texts.push(of.summary.clone());
    }
    texts.extend(
        store
            .problems()
            .iter()
            .map(|problem| format!("! {}", problem.text)),
    );
    let disagree = of.disagree.iter();
    texts.extend(disagree.map(|text| format!("the nodes do not agree on {text}")));
    for sync in &store.syncs {
        let speed = sync
            .kib_per_second
            .map(|kib| format!("{}/s", human::kib(kib)));
        let bar = progress(sync.percent(), speed, sync.seconds(), ui.ascii);
        texts.push(format!("resync {} to {}  {bar}", sync.from, sync.to));
    }
    for job in &store.jobs {
        let bar = progress(job.percent(), job.speed(), job.seconds(), ui.ascii);
        texts.push(format!("{}  {bar}", job.kind));
    }
    if !store.containers.is_empty() {
        let all = store.containers.iter().map(|(name, state)| {
            match store.agent.as_ref().and_then(|agent| agent.ready.get(name)) {
                Some(false) => format!("{name} {state} UNHEALTHY"),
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
            .map(|w| format!("running: failover {w}")),
    );
    let old = of.nodes.iter().filter(|(_, view)| view.age_ms > 75_000);
    texts.extend(
        old.map(|(node, view)| format!("the status of {node} is {} s old", view.age_ms / 1000)),
    );
    if texts.is_empty() {
        return Vec::new();
    }
    let lines = texts.iter().flat_map(|text| wrap(text, width, 2));
    std::iter::once(Line::default())
        .chain(lines.map(Line::raw))
        .collect()
}

/// The state of this node's agent, if it has one.
fn engine(store: &Store) -> Option<String> {
    let agent = store.agent.as_ref().filter(|agent| agent.runs)?;
    let drbd = store.facts.as_ref().and_then(|facts| facts.drbd.as_ref());
    let engine = match drbd.and_then(|drbd| Some((drbd, drbd.quorum.as_ref()?))) {
        _ if agent.engine.is_some() => "etcd UNREACHABLE".to_owned(),
        Some((drbd, quorum)) => {
            let word = if quorum.held { "quorum" } else { "NO QUORUM" };
            let connected = drbd.peers.values().filter(|peer| peer.connected()).count();
            format!(
                "{word} with {} of {} nodes",
                connected + 1,
                drbd.peers.len() + 1
            )
        }
        None => "etcd reachable".to_owned(),
    };
    let lease = agent.lease_left_s.map(|left| format!(", lease {left} s"));
    let watchdog = match agent.watchdog {
        Some(true) => ", watchdog",
        Some(false) => ", no watchdog",
        None => "",
    };
    Some(format!(
        "agent: {}, {engine}{}{watchdog}",
        if agent.held.is_some() && agent.disarmed.is_none() {
            "blocked"
        } else {
            agent.mode()
        },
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
