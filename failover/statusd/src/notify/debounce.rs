//! Decides when to notify.
//!
//! A state is reported once it has lasted, and at a limited rate per store, so a switchover or a
//! flapping link causes no flood. Critical states, recoveries and changes of the active node do not wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ha_failover::Code;
use ha_failover::status::Problem;
use ha_failover::watch::{Operation, Snapshot, Store};

use super::detect::{Incident, IncidentKey, State, last_move};
use super::failover;
use super::notification::{Event, Notification, Severity};

/// How long a connected peer may take to catch up after a critical state, or to send its status, without a warning.
const CATCH_UP: Duration = Duration::from_secs(30);

/// A store's observed state, and what has been reported about it.
struct Tracker {
    state: State,
    since: Instant,
    first_seen: Instant,
    /// When each current problem appeared, by its identity.
    faults: BTreeMap<String, Instant>,
    reported: Option<State>,
    reported_faults: BTreeSet<String>,
    /// When each event was reported last.
    reported_at: BTreeMap<Event, Instant>,
    /// The last active node that was reported, or the origin of a failover that was not.
    owner: Option<String>,
    /// Since when each incident waits to be reported; `None` once it has been.
    incidents: BTreeMap<IncidentKey, Option<Instant>>,
    /// Operations that precede the first snapshot with a journal are not reported.
    knows_journal: bool,
    /// When an incident of each kind was reported last.
    incident_at: BTreeMap<Event, Instant>,
    /// The operation behind the last `moved` notification.
    moved_by: Option<Operation>,
}

impl Tracker {
    fn new(now: Instant, store: &Store) -> Self {
        Tracker {
            incidents: BTreeMap::new(),
            knows_journal: false,
            incident_at: BTreeMap::new(),
            moved_by: last_move(store).cloned(),
            state: State::of(store),
            since: now,
            first_seen: now,
            faults: BTreeMap::new(),
            reported: None,
            reported_faults: BTreeSet::new(),
            reported_at: BTreeMap::new(),
            owner: None,
        }
    }

    fn unreported_move<'a>(&self, store: &'a Store) -> Option<&'a Operation> {
        last_move(store).filter(|last| self.moved_by.as_ref() != Some(last))
    }

    fn update(&mut self, now: Instant, store: &Store) {
        let state = State::of(store);
        if !self.knows_journal {
            self.moved_by = last_move(store).cloned();
        }
        // Without ssh, a standby learns only from its own operation which node was active.
        let last = self.unreported_move(store);
        if let Some(last) = last.filter(|last| failover::is_failover(last) && last.from.is_some()) {
            self.owner.clone_from(&last.from);
        }
        if self.state != state {
            (self.state, self.since) = (state, now);
        }
        let before = std::mem::take(&mut self.faults);
        for fault in store.overview.degradations().iter().map(Problem::identity) {
            let since = before.get(&fault).copied().unwrap_or(now);
            self.faults.insert(fault, since);
        }
        self.reported_faults.retain(|f| self.faults.contains_key(f));
    }

    /// The incidents that are due. They count as reported.
    fn due_incidents<'a>(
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
            let transient = incident.operation.is_none();
            let pending = (knew || transient).then_some(now);
            let waits = self.incidents.entry(incident.key()).or_insert(pending);
            let last = self.incident_at.get(&incident.event);
            let cooled = last.is_none_or(|at| now.duration_since(*at) >= between);
            let due = waits
                .take_if(|since| cooled && (!transient || now.duration_since(*since) >= after));
            self.incident_at.extend(due.map(|_| (incident.event, now)));
            due.is_some()
        });
        all
    }

    /// The events that are due. They count as reported.
    fn due(
        &mut self,
        now: Instant,
        store: &Store,
        after: Duration,
        between: Duration,
    ) -> Vec<Event> {
        let State {
            event, severity, ..
        } = self.state;
        let lasted = now.duration_since(self.since);
        let is_expected = match event {
            Event::SplitBrain => false,
            Event::NoActiveNode | Event::Degraded if failover::is_in_transition(store, lasted) => {
                true
            }
            _ => failover::is_under_way(store, lasted),
        };
        if is_expected {
            return Vec::new();
        }
        // Only the link has failed, which the active node reports.
        let is_served = store.agent.as_ref().is_some_and(|it| it.served_elsewhere);
        if event == Event::StateUnknown && is_served {
            return Vec::new();
        }
        let lasts = |since: &Instant| now.duration_since(*since) >= after;
        let cooled = |at: &Instant| now.duration_since(*at) >= between;
        let may_repeat = |event: Event| self.reported_at.get(&event).is_none_or(cooled);
        let split = event == Event::SplitBrain;
        let active = self.state.active.clone().filter(|_| !split);
        let has_begun =
            self.incident_at.get(&Event::TakeoverBegun) > self.reported_at.get(&Event::Moved);
        // The first active node counts at once, even if its state is too brief or too early to report.
        if self.owner.is_none() && !has_begun {
            self.owner.clone_from(&active);
        }
        // After a boot no former owner is known, but a failover that was reported still needs its end.
        let moved = (self.owner.is_some() || has_begun) && active.is_some() && self.owner != active;

        let unreported = |(fault, since)| !self.reported_faults.contains(fault) && lasts(since);
        let pending =
            self.reported.as_ref() != Some(&self.state) || self.faults.iter().any(unreported);
        let was_critical = self
            .reported
            .as_ref()
            .is_some_and(|t| t.severity == Severity::Critical);
        let may = severity == Severity::Critical && (!was_critical || may_repeat(event))
            || was_critical && severity != Severity::Critical && may_repeat(event)
            // The end of what was reported is not put off, because its beginning was subject to the limit.
            || !was_critical && event == Event::Healthy && !moved
            || moved && (may_repeat(Event::Moved) || has_begun)
            || self.reported_at.values().all(cooled);
        let drbd = store.facts.as_ref().and_then(|facts| facts.drbd.as_ref());
        // A node that has just booted brings DRBD up, and catches up. Its peer has reported its absence.
        let is_joining = self.reported.is_none()
            && (severity == Severity::Warning || drbd.is_none())
            && !moved
            && !cooled(&self.first_seen);
        // A peer's status may lag behind its connection, as after a pause.
        let lacks_status = store.overview.nodes.values().any(|it| it.unknown.is_some());
        let is_catching_up = (was_critical || lacks_status || only_a_peer_refuses(store))
            && severity == Severity::Warning
            && !moved
            && drbd.is_some_and(|drbd| drbd.connected())
            && lasted < CATCH_UP;
        if is_joining || is_catching_up || !(pending && may && (split || lasts(&self.since))) {
            return Vec::new();
        }
        // A healthy state is reported neither at startup nor twice, as when the active node only becomes known.
        let was_healthy = (self.reported.as_ref())
            .map_or(self.reported_at.is_empty(), |it| it.event == Event::Healthy);
        let events = match (moved, event) {
            (true, _) if severity != Severity::Critical => vec![Event::Moved],
            (true, _) => vec![Event::Moved, event],
            (false, Event::Healthy) if was_healthy => Vec::new(),
            (false, _) => vec![event],
        };
        // The state after a move is among its findings. It follows by itself if it lasts.
        let is_deferred = events == [Event::Moved] && event != Event::Healthy;
        self.reported = (!is_deferred).then(|| self.state.clone());
        self.reported_faults = self.faults.keys().cloned().collect();
        self.reported_at
            .extend(events.iter().map(|event| (*event, now)));
        self.owner = active.or(self.owner.take());
        events
    }
}

/// Whether the only problem is that another node's agent would not act. That node is sampled only every 5 to 10 s, so a
/// refusal that lasts for a moment after a reconnect can appear to last that long.
fn only_a_peer_refuses(store: &Store) -> bool {
    let me = store.facts.as_ref().map(|facts| &facts.node);
    let is_refusal_of_peer =
        |it: &Problem| it.code == Some(Code::AgentRefuses) && it.node.as_ref() != me;
    let problems = store.overview.degradations();
    !problems.is_empty() && problems.iter().all(is_refusal_of_peer)
}

/// Decides what is reported, and when.
pub(crate) struct Notifier {
    after: Duration,
    between: Duration,
    stores: BTreeMap<String, Tracker>,
    sequence: u64,
    /// After `no-news`: the earliest time for its all-clear.
    silent_until: Option<Instant>,
}

impl Notifier {
    pub(crate) fn new(after: Duration, between: Duration) -> Self {
        Notifier {
            after,
            between,
            stores: BTreeMap::new(),
            sequence: 0,
            silent_until: None,
        }
    }

    pub(crate) fn observe(&mut self, now: Instant, snapshot: &Snapshot) -> Vec<Notification> {
        let mut notifications = Vec::new();
        if self.silent_until.take_if(|until| now >= *until).is_some() {
            let summary = "The state of the stores is known again.".into();
            notifications.push(self.notification(
                snapshot,
                Event::FeedRestored,
                Severity::Info,
                summary,
            ));
        }
        // A store that has left the placement is forgotten.
        let mut before = std::mem::take(&mut self.stores);
        for store in &snapshot.stores {
            let of = &store.overview;
            let mut tracker = before
                .remove(&of.resource)
                .unwrap_or_else(|| Tracker::new(now, store));
            tracker.update(now, store);
            let from = tracker.owner.clone();
            let mut due = tracker.due_incidents(now, store, self.after, self.between);
            for event in tracker.due(now, store, self.after, self.between) {
                let is_new = |last: &&Operation| {
                    tracker.moved_by.replace((*last).clone()).as_ref() != Some(last)
                };
                due.push(Incident {
                    event,
                    severity: tracker.state.severity,
                    summary: of.summary.clone(),
                    operation: last_move(store)
                        .filter(|_| event == Event::Moved)
                        .filter(is_new),
                });
            }
            for mut incident in due {
                let (former, me) = (from.as_deref(), snapshot.node.as_str());
                let mut downtime_ms = None;
                match (incident.event, incident.operation) {
                    (Event::TakeoverBegun, _) => {
                        incident.summary = failover::begun(store, former, me)
                    }
                    (Event::Moved, Some(operation))
                        if failover::is_failover(operation)
                            && tracker.state.active.as_deref() == Some(me) =>
                    {
                        incident.summary = failover::ended(store, operation, former, me);
                        downtime_ms = failover::downtime_ms(store, operation);
                    }
                    _ => {}
                }
                notifications.push(Notification {
                    downtime_ms,
                    epoch: store.facts.as_ref().map(|facts| facts.ledger.epoch),
                    cause: incident.operation.map(|of| of.request.clone()),
                    operation: incident.operation.map(|of| of.began.clone()),
                    resource: Some(of.resource.clone()),
                    from: from.clone(),
                    to: tracker.state.active.clone(),
                    at: snapshot.at.clone(),
                    ..self
                        .notification(
                            snapshot,
                            incident.event,
                            incident.severity,
                            incident.summary,
                        )
                        .with_reason(incident.operation.and_then(|of| of.reason.as_deref()))
                        .with_findings(of.problems().into_iter().map(|p| p.text))
                });
            }
            self.stores.insert(of.resource.clone(), tracker);
        }
        notifications
    }

    /// Reports a stale feed, once per outage.
    pub(crate) fn feed_lost(
        &mut self,
        now: Instant,
        snapshot: &Snapshot,
        why: &str,
    ) -> Option<Notification> {
        if let Some(until) = &mut self.silent_until {
            *until = (*until).max(now + self.after);
            return None;
        }
        self.silent_until = Some(now + self.between);
        let summary = format!("The state of the stores is unknown: {why}");
        Some(self.notification(snapshot, Event::FeedLost, Severity::Warning, summary))
    }

    /// The next notification, about all stores.
    fn notification(
        &mut self,
        snapshot: &Snapshot,
        event: Event,
        severity: Severity,
        summary: String,
    ) -> Notification {
        self.sequence += 1;
        Notification::new(self.sequence, &snapshot.node, event, severity, summary)
    }
}
