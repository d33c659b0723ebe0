//! Tells people when the state of a store has become another one.
//!
//! Only a state that lasts is told, and the same store not again at once: a planned move, or a link that comes and
//! goes, is no flood. What is left out is made up for by the state that is told next. A critical state and a move do
//! not wait behind other notices.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use ha_failover::exit;
use ha_failover::node::wall_clock;
use ha_failover::placement::parse_duration;
use ha_failover::secret::{self, Redactor};
use ha_failover::watch::{Operation, Picture, Store};
use node_ops::program::{self, Ended};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::sync::watch;
use ureq::http::Uri;
use ureq::tls::{RootCerts, TlsConfig};

use crate::feed::Known;
use crate::log;

/// Notices that wait for one receiver; more are dropped, and said in the journal.
const WAITING: usize = 100;
/// Attempts at a webhook, and the time between them.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(10);

/// `/etc/ha-failover/notify.toml`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// A state is told once it has lasted so long.
    #[serde(default = "after", deserialize_with = "duration")]
    pub(crate) after: Duration,
    /// Of one store no more than one notice in this time, apart from critical ones and moves.
    #[serde(default = "between", deserialize_with = "duration")]
    pub(crate) between: Duration,
    /// Who is told.
    #[serde(default)]
    pub(crate) notify: Vec<Target>,
}

/// One that is told.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Target {
    /// A program with its arguments, where `{event}`, `{severity}`, `{resource}`, `{node}` and `{summary}` are replaced. It
    /// gets the notice as JSON on standard input.
    run: Option<Vec<String>>,
    /// An address to which the JSON is posted.
    webhook: Option<String>,
    /// Only these events.
    events: Option<Vec<String>>,
    #[serde(default = "deadline", deserialize_with = "duration")]
    deadline: Duration,
}

fn after() -> Duration {
    Duration::from_secs(5)
}

fn between() -> Duration {
    Duration::from_secs(60)
}

fn deadline() -> Duration {
    Duration::from_secs(10)
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(from)?;
    parse_duration(&text).map_err(serde::de::Error::custom)
}

/// Where systemd takes records with fields.
const JOURNAL: &str = "/run/systemd/journal/socket";
/// `MESSAGE_ID` there, without its last two digits.
const MESSAGE_ID: &str = "7c1e52b09a6d4f38b4e7d2a5c86304";

/// The place of an event is the end of its `MESSAGE_ID`: add new ones at the end.
const EVENTS: [&str; 15] = [
    "well",
    "moved",
    "degraded",
    "no-standby",
    "writes-held",
    "nobody-serves",
    "cannot-tell",
    "split-brain",
    "no-news",
    "news-again",
    "quorum-lost",
    "takeover-begun",
    "operation-failed",
    "held",
    "fencing-failed",
];

impl Config {
    pub(crate) fn load(path: &Path) -> Result<Self, String> {
        let fail = |e: String| format!("{}: {e}", path.display());
        let text = match std::fs::read_to_string(path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|e| fail(e.to_string()))?,
        };
        let config: Config = toml::from_str(&text).map_err(|e| {
            fail(without_secrets(&secret::syntax_error(
                &text,
                e.span(),
                e.message(),
            )))
        })?;
        for target in &config.notify {
            target.check().map_err(fail)?;
        }
        Ok(config)
    }
}

impl Target {
    fn check(&self) -> Result<(), String> {
        match (&self.run, &self.webhook) {
            (Some(run), None) => {
                let program = run.first().ok_or("`run` names no program")?;
                if !program.starts_with('/') {
                    let program = self.name();
                    return Err(format!("`run` needs the whole path of {program}"));
                }
            }
            (None, Some(address)) => {
                if host(address).is_none() {
                    return Err(
                        "a `webhook` is no address of the web, like https://chat.example/hook"
                            .into(),
                    );
                }
            }
            _ => return Err("each [[notify]] needs either `run` or `webhook`".into()),
        }
        let mut events = self.events.iter().flatten();
        match events.find(|e| !EVENTS.contains(&e.as_str())) {
            Some(event) => Err(format!(
                "there is no event {event}; the events are {}",
                EVENTS.join(", ")
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn name(&self) -> String {
        let program = self.run.as_ref().and_then(|run| run.first());
        let host = || host(self.webhook.as_deref()?);
        program
            .map(|program| secret::command_line(&[program]))
            .or_else(host)
            .unwrap_or_default()
    }
}

/// The only part of an address that holds no secret.
fn host(address: &str) -> Option<String> {
    let uri: Uri = address.parse().ok()?;
    let web = matches!(uri.scheme_str(), Some("http" | "https"));
    uri.host().filter(|_| web).map(str::to_owned)
}

/// A message of others for the log: it may quote an address.
fn without_secrets(text: &str) -> String {
    let words = text.split_inclusive(char::is_whitespace);
    words
        .map(|word| {
            if word.contains("://") {
                word.replace(word.trim_end(), "(an address)")
            } else {
                word.to_owned()
            }
        })
        .collect()
}

/// What people are told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Notice {
    /// Its number since the start of `failover-statusd`.
    pub(crate) sequence: u64,
    /// What has happened: one of a few words.
    pub(crate) event: &'static str,
    /// `info`, `warning` or `critical`.
    pub(crate) severity: &'static str,
    /// The store; none if it is about all of them.
    pub(crate) resource: Option<String>,
    /// The node that tells.
    pub(crate) node: String,
    /// The node that served last, by the earlier notices.
    pub(crate) from: Option<String>,
    /// The node that serves.
    pub(crate) to: Option<String>,
    /// Counts the owners.
    pub(crate) epoch: Option<u64>,
    /// The request of this node's operation that it is about, e.g. `takeover` or `handover`.
    pub(crate) cause: Option<String>,
    /// When that began, as `failover history` shows it.
    pub(crate) operation: Option<String>,
    /// Who wanted that, and why.
    pub(crate) reason: Option<String>,
    /// The state in a sentence, with the command to run.
    pub(crate) summary: String,
    /// What else is wrong.
    pub(crate) findings: Vec<String>,
    /// When the state was seen.
    pub(crate) at: String,
}

impl Notice {
    /// As a record in the native protocol of the systemd journal.
    pub(crate) fn record(&self) -> Vec<u8> {
        let place = EVENTS.iter().position(|event| *event == self.event);
        let id = place.map(|place| format!("{MESSAGE_ID}{place:02x}"));
        let priority = match self.severity {
            "critical" => "2",
            "warning" => "4",
            _ => "6",
        };
        let message = node_ops::shown_lines(&self.line()).to_string();
        let mut record = Vec::new();
        for (name, value) in [
            ("MESSAGE", Some(message.as_str())),
            ("MESSAGE_ID", id.as_deref()),
            ("PRIORITY", Some(priority)),
            ("SYSLOG_IDENTIFIER", Some("failover-statusd")),
            ("FAILOVER_EVENT", Some(self.event)),
            ("FAILOVER_RESOURCE", self.resource.as_deref()),
            ("FAILOVER_FROM", self.from.as_deref()),
            ("FAILOVER_TO", self.to.as_deref()),
            ("FAILOVER_CAUSE", self.cause.as_deref()),
        ] {
            if let Some(value) = value {
                // A new line would begin another field.
                record.extend(format!("{name}={}\n", value.replace('\n', " ")).bytes());
            }
        }
        record
    }

    fn line(&self) -> String {
        let line = format!(
            "{}: {} {}",
            self.event,
            self.summary,
            self.findings.join(". ")
        );
        line.trim_end().to_owned()
    }

    fn log(&self) {
        let send = || {
            let socket = UnixDatagram::unbound()?;
            socket.set_nonblocking(true)?;
            socket.send_to(&self.record(), JOURNAL)
        };
        if std::env::var_os("JOURNAL_STREAM").is_none() || send().is_err() {
            log(&self.line());
        }
    }
}

/// What can change about a store.
#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    event: &'static str,
    severity: &'static str,
    serves: Option<String>,
}

impl State {
    fn of(store: &Store) -> Self {
        let of = &store.overview;
        let standby = of
            .nodes
            .values()
            .any(ha_failover::status::View::could_serve);
        let drbd = store.facts.as_ref().and_then(|facts| facts.drbd.as_ref());
        let held = drbd.is_some_and(|drbd| drbd.suspended.is_some());
        let (event, severity) = match of.exit {
            exit::SPLIT_BRAIN => ("split-brain", "critical"),
            exit::NOBODY_SERVES => ("nobody-serves", "critical"),
            _ if held || of.writes_are_held() => ("writes-held", "critical"),
            exit::CANNOT_TELL => ("cannot-tell", "critical"),
            _ if !standby && of.verdict == "serving" => ("no-standby", "warning"),
            exit::DEGRADED => ("degraded", "warning"),
            _ => ("well", "info"),
        };
        let mut nodes = of.nodes.iter();
        State {
            event,
            severity,
            serves: nodes
                .find(|(_, view)| view.serves)
                .map(|(name, _)| name.clone()),
        }
    }
}

/// What is told once when it happens, beside the state that it leaves.
struct Incident<'a> {
    event: &'static str,
    severity: &'static str,
    summary: String,
    operation: Option<&'a Operation>,
}

impl<'a> Incident<'a> {
    fn all(store: &'a Store) -> Vec<Self> {
        let mut all = Vec::new();
        let mut add = |event, severity, text: &str, operation| {
            let summary = format!("{}: {text}", store.overview.resource);
            all.push(Incident {
                event,
                severity,
                summary,
                operation,
            });
        };
        let drbd = store.facts.as_ref().and_then(|facts| facts.drbd.as_ref());
        if drbd
            .and_then(|d| d.quorum.as_ref())
            .is_some_and(|q| !q.held)
        {
            add("quorum-lost", "warning", "this node has no quorum", None);
        }
        if let Some(agent) = &store.agent {
            for (event, severity, why) in [
                ("held", "warning", &agent.held),
                ("fencing-failed", "critical", &agent.fencing_failed),
            ] {
                why.iter().for_each(|why| add(event, severity, why, None));
            }
        }
        let open = store.facts.as_ref().and_then(|facts| facts.open.as_ref());
        let cut_short = open.filter(|_| store.working.is_none());
        for last in operations(store) {
            let unknown = cut_short.filter(|open| open.began == last.began);
            let outcome = last.outcome.as_deref().or(unknown.map(|_| "unknown"));
            if last.request == "takeover" {
                add(
                    "takeover-begun",
                    "warning",
                    "this node takes over",
                    Some(last),
                );
            }
            if let Some(outcome) = outcome.filter(|outcome| *outcome != "done") {
                let text = format!(
                    "{} has ended as {outcome}. {}",
                    last.request,
                    last.trouble.join(". ")
                );
                add("operation-failed", "warning", text.trim_end(), Some(last));
            }
        }
        all
    }

    fn key(&self) -> IncidentKey {
        (self.event, self.operation.map(|of| of.began.clone()))
    }
}

type IncidentKey = (&'static str, Option<String>);

fn operations(store: &Store) -> &[Operation] {
    store.figures.as_ref().map_or(&[], |of| &of.operations.last)
}

/// A fault without its counters: a resync that goes on is no new fault.
fn fault(text: &str) -> String {
    let words = text.split(' ').filter(|word| word.parse::<f64>().is_err());
    words.collect()
}

/// What is seen of a store, and what people were told of it.
struct Entry {
    now: State,
    since: Instant,
    /// What is wrong, and since when.
    faults: BTreeMap<String, Instant>,
    told: Option<State>,
    told_faults: BTreeSet<String>,
    /// When each event was told last.
    told_at: BTreeMap<&'static str, Instant>,
    /// The node that served last, as far as people know.
    owner: Option<String>,
    /// Since when each incident waits to be told; `None` if people know of it.
    incidents: BTreeMap<IncidentKey, Option<Instant>>,
    /// What the journal had when it was first seen is no news.
    knows_journal: bool,
    /// When an incident of each kind was told last.
    incident_at: BTreeMap<&'static str, Instant>,
    /// This node's last part in a move, when people were last told of one.
    moved_by: Option<Operation>,
}

fn last_move(store: &Store) -> Option<&Operation> {
    let moves = ["takeover", "handover", "release", "start", "stop"];
    let mut all = operations(store).iter();
    all.rfind(|of| moves.contains(&of.request.as_str()))
}

impl Entry {
    fn new(now: Instant, store: &Store) -> Self {
        Entry {
            incidents: BTreeMap::new(),
            knows_journal: false,
            incident_at: BTreeMap::new(),
            moved_by: last_move(store).cloned(),
            now: State::of(store),
            since: now,
            faults: BTreeMap::new(),
            told: None,
            told_faults: BTreeSet::new(),
            told_at: BTreeMap::new(),
            owner: None,
        }
    }

    fn see(&mut self, now: Instant, store: &Store) {
        let state = State::of(store);
        if self.now != state {
            (self.now, self.since) = (state, now);
        }
        let before = std::mem::take(&mut self.faults);
        for fault in store.overview.degraded.iter().map(|text| fault(text)) {
            let since = before.get(&fault).copied().unwrap_or(now);
            self.faults.insert(fault, since);
        }
        self.told_faults.retain(|f| self.faults.contains_key(f));
    }

    /// The incidents that are due. They count as told.
    fn happened<'a>(
        &mut self,
        now: Instant,
        store: &'a Store,
        after: Duration,
        between: Duration,
    ) -> Vec<Incident<'a>> {
        let mut all = Incident::all(store);
        let knew = std::mem::replace(&mut self.knows_journal, store.figures.is_some());
        self.incidents
            .retain(|key, _| all.iter().any(|i| i.key() == *key));
        all.retain(|incident| {
            // Without an operation it is a state, which may pass.
            let passes = incident.operation.is_none();
            let news = (knew || passes).then_some(now);
            let waits = self.incidents.entry(incident.key()).or_insert(news);
            let last = self.incident_at.get(incident.event);
            let cooled = last.is_none_or(|at| now.duration_since(*at) >= between);
            let due =
                waits.take_if(|since| cooled && (!passes || now.duration_since(*since) >= after));
            self.incident_at.extend(due.map(|_| (incident.event, now)));
            due.is_some()
        });
        all
    }

    /// The events that are due. They count as told.
    fn due(&mut self, now: Instant, after: Duration, between: Duration) -> Vec<&'static str> {
        let State {
            event, severity, ..
        } = self.now;
        let lasts = |since: &Instant| now.duration_since(*since) >= after;
        let cooled = |at: &Instant| now.duration_since(*at) >= between;
        let may_repeat = |event: &str| self.told_at.get(event).is_none_or(cooled);
        let split = event == "split-brain";
        let serves = self.now.serves.clone().filter(|_| !split);
        let moved = self.owner.is_some() && serves.is_some() && self.owner != serves;

        let untold = |(fault, since)| !self.told_faults.contains(fault) && lasts(since);
        let news = self.told.as_ref() != Some(&self.now) || self.faults.iter().any(untold);
        let was_critical = self.told.as_ref().is_some_and(|t| t.severity == "critical");
        let may = severity == "critical" && (!was_critical || may_repeat(event))
            || moved && may_repeat("moved")
            || self.told_at.values().all(cooled);
        if !(news && may && (split || lasts(&self.since))) {
            return Vec::new();
        }
        let events = match (moved, event) {
            (true, "well") => vec!["moved"],
            (true, _) => vec!["moved", event],
            // That all is well is no news when this begins to look.
            (false, "well") if self.told.is_none() => Vec::new(),
            (false, _) => vec![event],
        };
        self.told = Some(self.now.clone());
        self.told_faults = self.faults.keys().cloned().collect();
        self.told_at
            .extend(events.iter().map(|event| (*event, now)));
        self.owner = serves.or(self.owner.take());
        events
    }
}

/// Decides what is told, and when.
pub(crate) struct Teller {
    after: Duration,
    between: Duration,
    stores: BTreeMap<String, Entry>,
    sequence: u64,
    /// After `no-news`: the earliest time for its all-clear.
    silent_until: Option<Instant>,
}

impl Teller {
    pub(crate) fn new(after: Duration, between: Duration) -> Self {
        Teller {
            after,
            between,
            stores: BTreeMap::new(),
            sequence: 0,
            silent_until: None,
        }
    }

    pub(crate) fn look(&mut self, now: Instant, picture: &Picture) -> Vec<Notice> {
        let mut notices = Vec::new();
        if self.silent_until.take_if(|until| now >= *until).is_some() {
            let summary = "The state of the stores is known again.".into();
            notices.push(self.notice(picture, "news-again", "info", summary));
        }
        // A store that has left the placement is forgotten.
        let mut before = std::mem::take(&mut self.stores);
        for store in &picture.stores {
            let of = &store.overview;
            let mut entry = before
                .remove(&of.resource)
                .unwrap_or_else(|| Entry::new(now, store));
            entry.see(now, store);
            let from = entry.owner.clone();
            let mut due = entry.happened(now, store, self.after, self.between);
            for event in entry.due(now, self.after, self.between) {
                let is_new = |last: &&Operation| {
                    entry.moved_by.replace((*last).clone()).as_ref() != Some(last)
                };
                due.push(Incident {
                    event,
                    severity: entry.now.severity,
                    summary: of.summary.clone(),
                    operation: last_move(store).filter(|_| event == "moved").filter(is_new),
                });
            }
            for told in due {
                notices.push(Notice {
                    epoch: store.facts.as_ref().map(|facts| facts.ledger.epoch),
                    cause: told.operation.map(|of| of.request.clone()),
                    operation: told.operation.map(|of| of.began.clone()),
                    reason: told.operation.and_then(|of| of.reason.clone()),
                    resource: Some(of.resource.clone()),
                    from: from.clone(),
                    to: entry.now.serves.clone(),
                    findings: of.degraded.clone(),
                    at: picture.at.clone(),
                    ..self.notice(picture, told.event, told.severity, told.summary)
                });
            }
            self.stores.insert(of.resource.clone(), entry);
        }
        notices
    }

    /// Nothing is known any more. That is told once, until its all-clear.
    pub(crate) fn silence(&mut self, now: Instant, picture: &Picture, why: &str) -> Option<Notice> {
        if let Some(until) = &mut self.silent_until {
            *until = (*until).max(now + self.after);
            return None;
        }
        self.silent_until = Some(now + self.between);
        let summary = format!("The state of the stores is not known: {why}");
        Some(self.notice(picture, "no-news", "warning", summary))
    }

    /// The next notice, about all stores.
    fn notice(
        &mut self,
        picture: &Picture,
        event: &'static str,
        severity: &'static str,
        summary: String,
    ) -> Notice {
        self.sequence += 1;
        Notice {
            sequence: self.sequence,
            event,
            severity,
            resource: None,
            node: picture.node.clone(),
            from: None,
            to: None,
            epoch: None,
            cause: None,
            operation: None,
            reason: None,
            summary,
            findings: Vec::new(),
            at: wall_clock(),
        }
    }
}

/// Looks each second, for ever. A receiver that hangs delays only itself.
pub(crate) async fn tell(known: watch::Receiver<Known>, config: Config) {
    let mut teller = Teller::new(config.after, config.between);
    let targets: Vec<_> = config.notify.into_iter().map(begin).collect();
    let begun = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = known.borrow().clone();
        let notices = match now.stale() {
            None => teller.look(Instant::now(), &now.picture),
            // At a boot the two begin one after the other.
            Some(why) if begun.elapsed() > Duration::from_secs(60) => teller
                .silence(Instant::now(), &now.picture, &why)
                .into_iter()
                .collect(),
            Some(_) => Vec::new(),
        };
        for notice in notices {
            notice.log();
            let notice = Arc::new(notice);
            for (target, queue) in &targets {
                let wanted = target.events.as_ref();
                if wanted.is_none_or(|events| events.iter().any(|e| e == notice.event))
                    && queue.try_send(Arc::clone(&notice)).is_err()
                {
                    log(&format!("{} takes no notices: one is lost", target.name()));
                }
            }
        }
    }
}

type Queue = SyncSender<Arc<Notice>>;

fn begin(target: Target) -> (Target, Queue) {
    let (queue, notices) = sync_channel(WAITING);
    let of = target.clone();
    thread::spawn(move || deliver(&of, &notices));
    (target, queue)
}

fn deliver(target: &Target, notices: &Receiver<Arc<Notice>>) {
    while let Ok(notice) = notices.recv() {
        let done = match (&target.run, &target.webhook) {
            (Some(run), _) => start(run, &notice, target.deadline),
            (_, Some(address)) => post(address, &notice, target.deadline),
            _ => Ok(()),
        };
        if let Err(why) = done {
            log(&format!(
                "notice {} was not taken by {}: {}",
                notice.sequence,
                target.name(),
                without_secrets(&why)
            ));
        }
    }
}

pub(crate) fn start(run: &[String], notice: &Notice, deadline: Duration) -> Result<(), String> {
    let fill = |text: &String| {
        // In one go: what is put in may have braces of its own.
        let mut out = String::new();
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once('{') {
            out.push_str(before);
            let word = after.split_once('}');
            let value = word.and_then(|(word, _)| match word {
                "event" => Some(notice.event),
                "severity" => Some(notice.severity),
                "resource" => Some(notice.resource.as_deref().unwrap_or("all")),
                "node" => Some(notice.node.as_str()),
                "summary" => Some(notice.summary.as_str()),
                _ => None,
            });
            match (value, word) {
                (Some(value), Some((_, after))) => {
                    out.push_str(value);
                    rest = after;
                }
                _ => {
                    out.push('{');
                    rest = after;
                }
            }
        }
        out + rest
    };
    let json = serde_json::to_vec(notice).map_err(|e| e.to_string())?;
    let program = PathBuf::from(&run[0]);
    let mut command = Command::new(program);
    command.args(run[1..].iter().map(fill));
    let ran = program::run_with_input(&mut command, &json, deadline).map_err(|e| e.to_string())?;
    let said = Redactor::for_command(run).redact(&ran.said);
    match ran.ended {
        Ended::Status(status) if status.success() => Ok(()),
        Ended::Status(status) => Err(format!("{status}: {said}")),
        _ => Err(format!("killed after {} s: {said}", deadline.as_secs())),
    }
}

pub(crate) fn post(address: &str, notice: &Notice, deadline: Duration) -> Result<(), String> {
    let json = serde_json::to_vec(notice).map_err(|e| e.to_string())?;
    #[allow(
        deprecated,
        reason = "what others want for keeping secrets for decades takes minutes to build"
    )]
    let provider = rustls::crypto::ring::default_provider();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(provider))
        .root_certs(RootCerts::PlatformVerifier)
        .build();
    let agent = ureq::Agent::config_builder()
        .timeout_global(Some(deadline))
        .tls_config(tls)
        .build()
        .new_agent();
    let mut why = String::new();
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            thread::sleep(PAUSE * attempt);
        }
        let sent = agent
            .post(address)
            .content_type("application/json")
            .send(&json[..]);
        match sent {
            Ok(_) => return Ok(()),
            // It has understood, and does not want it: it will not later.
            Err(ureq::Error::StatusCode(status @ 400..500)) if status != 408 && status != 429 => {
                return Err(format!("HTTP status {status}"));
            }
            Err(e) => why = without_secrets(&e.to_string()),
        }
    }
    Err(why)
}
