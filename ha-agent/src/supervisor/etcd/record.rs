//! The life of the ownership record: its creation, its revisions, and manual mode without it.

use std::time::Duration;

use ha_arbiter::etcd::{Event, Known};
use ha_arbiter::{Answer, Request, Swap, VersionedRecord};
use ha_failover::agent::AgentState;
use ha_failover::facts::Drbd;
use tracing::{info, warn};

use super::notes::{Disarmed, Mode};
use super::state::{EtcdEngine, Phase, Switchover, request_name};
use crate::host::{JobResult, StateFile, StoreJob};
use crate::supervisor::node::{Asker, Context, next_multiple};
use crate::supervisor::service::Service;

/// How long suspended writes wait for the state directory. The saved revision only serves to
/// detect an etcd that was restored from a backup.
const SAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the notes are read while a peer's answer is awaited.
const ANSWER_POLL: Duration = Duration::from_millis(250);

impl EtcdEngine {
    /// Reads the record periodically, apart from the state machine.
    pub(super) fn observe(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.ask_when_due(service, cx, Request::Observe);
    }

    fn ask_when_due(&mut self, service: &mut Service, cx: &mut Context<'_>, request: Request) {
        let now = cx.now;
        if now < self.observe_at {
            return service.schedule.wake_at(now, self.observe_at);
        }
        self.observe_at = Duration::MAX;
        if self.setup.abandoned {
            cx.session(self.setup.session)
                .discard(now, &service.name, Asker::Discard);
        } else {
            self.ask(service, cx, Asker::Store(now), request);
        }
    }

    pub(super) fn take_answer(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        event: &Event<Asker>,
    ) {
        service.schedule.wake();
        // A lost comparison shows that etcd works.
        let error = event
            .error
            .as_ref()
            .filter(|_| event.answer != Answer::Lost)
            .or(cx.session(self.setup.session).lease_refusal());
        let error = error.map(ToString::to_string);
        match &error {
            _ if error == service.status.engine => {}
            Some(why) => warn!(resource = %service.name, "{why}"),
            None => info!(resource = %service.name, "etcd is reachable again"),
        }
        service.status.engine = error;
        if event.answer != Answer::Silent {
            self.reachability.note_answer(cx.now, &self.timing);
        }
        self.read_after_takeover(service, cx, event.answer);
        match event.answer {
            Answer::Seen(Some(seen)) | Answer::Acquired(seen, _) => self.set_record(service, seen),
            Answer::Seen(None) => self.no_record = true,
            Answer::Lost => self.no_record = false,
            _ => {}
        }
        let before = self.seen().map(|seen| seen.revision);
        if let Asker::Machine(incarnation, ticket) = event.tag {
            cx.host.crash_point("heard", request_name(&event.request));
            if let Some(machine) = self
                .machine
                .as_mut()
                .filter(|_| incarnation == self.incarnation)
            {
                machine.handle_response(cx.now, ticket, event.answer);
            }
        } else {
            self.take_own_answer(service, cx, event);
        }
        if self
            .seen()
            .is_some_and(|seen| Some(seen.revision) != before)
        {
            service.schedule.invalidate();
        }
    }

    fn take_own_answer(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        event: &Event<Asker>,
    ) {
        let interval = match self.switchover {
            Switchover::Asking { .. } => ANSWER_POLL,
            _ => self.setup.config.renew,
        };
        self.observe_at = next_multiple(cx.now, interval);
        match (event.tag, event.answer) {
            (Asker::Discard, Answer::Seen(None)) => {
                self.setup.abandoned = false;
                service.submit(cx, StoreJob::Save(StateFile::ClearAbandoned));
            }
            _ if self.machine.is_some() => {}
            (Asker::Store(sent), Answer::Acquired(..)) => {
                info!(resource = %service.name, "automatic failover is enabled");
                self.start_machine(sent);
            }
            (_, Answer::Seen(Some(_))) => {
                self.start_machine(Duration::ZERO);
            }
            _ => {}
        }
    }

    fn set_record(&mut self, service: &mut Service, seen: VersionedRecord) {
        self.no_record = false;
        if self
            .record
            .is_some_and(|known| known.revision >= seen.revision)
        {
            return;
        }
        self.record = Some(seen);
        let (status, record) = (&mut service.status, seen.record);
        (status.owner, status.epoch) =
            (Some(self.name(record.owner).to_owned()), Some(record.epoch));
        status.current = record
            .current
            .iter()
            .map(|node| self.name(node).to_owned())
            .collect();
    }

    /// Saves the record's revision if it is new.
    pub(super) fn save_known(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        answer: Answer,
    ) {
        let exists = matches!(answer, Answer::Seen(Some(_)) | Answer::Acquired(..));
        let known = cx.session(self.setup.session).known(&service.name);
        let Some(known) = known.filter(|known| exists || known.restored) else {
            return;
        };
        let is_new =
            |saved: Known| known.record > saved.record || (known.restored && !saved.restored);
        if std::mem::take(&mut self.known_unsaved) || self.setup.known.is_none_or(is_new) {
            (self.setup.known, self.saving_until) = (Some(known), cx.now + SAVE_TIMEOUT);
            service.submit(cx, StoreJob::Save(StateFile::Known(known)));
        }
    }

    pub(super) fn saved(&mut self, service: &mut Service, file: StateFile, result: JobResult) {
        match file {
            StateFile::Known(known) if self.setup.known == Some(known) => {
                self.saving_until = Duration::ZERO;
                self.known_unsaved = result.is_err();
                service.schedule.wake();
            }
            StateFile::EnterManual { marker, .. } => {
                self.entering_manual = false;
                self.manual_error = result.err().map(|failure| failure.why);
                if self.manual_error.is_none() {
                    (self.setup.known, self.known_unsaved) = (None, false);
                    self.setup.manual_marker = marker.or(self.setup.manual_marker.take());
                    service.schedule.wake();
                }
            }
            StateFile::ClearManualMarker if result.is_err() => {
                self.setup.manual_marker = Some(String::new())
            }
            _ => {}
        }
    }

    /// The active node creates the first record once all peers have its data.
    pub(super) fn find_record(&mut self, service: &mut Service, cx: &mut Context<'_>, drbd: &Drbd) {
        if !self.no_record {
            return self.observe(service, cx);
        }
        let active = service.primary && self.claimed;
        self.phase = if active {
            Phase::Running
        } else {
            Phase::Stopped
        };
        let config = &self.setup.config;
        if active && config.nodes.is_within(self.view.clean) && !self.in_manual_mode() {
            let first = Swap::first(self.setup.me, config.nodes, config.lease);
            return self.ask_when_due(service, cx, Request::Acquire(first));
        }
        self.observe(service, cx);
        if self.setup.known.is_some() {
            self.enter_manual_mode(service, cx, None);
        }
        let why = match (&self.manual_error, drbd.primary_peer()) {
            (Some(error), _) => error.clone(),
            _ if self.loses_writes => "DRBD's settings in the kernel are unsafe".to_owned(),
            (_, Some(node)) => format!(
                "{node} is active, but etcd has no record. Does failover-agent run there, with \
                 the same `endpoints` and `prefix`?"
            ),
            (_, None) => "waiting until a node is active and all replicas are in sync".to_owned(),
        };
        service
            .status
            .set_state(AgentState::NoRecord, format!("not managed yet: {why}"));
    }

    /// While the record exists it still counts, and `ignore` acts like `freeze`.
    pub(super) fn in_manual_mode(&self) -> bool {
        self.no_record && self.notes.has(Mode::Ignore)
    }

    pub(super) fn stay_manual(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.forget_record(service);
        service.flap_guard.resume();
        self.observe(service, cx);
        // Once for each deleted record, which this node may never have seen.
        let marker = Some(self.notes.forgotten_at.to_string());
        let text = if self.setup.manual_marker == marker && self.setup.known.is_none() {
            self.notes.disarmed.as_ref().map(Disarmed::line)
        } else {
            self.enter_manual_mode(service, cx, marker);
            self.manual_error.clone()
        };
        service.status.set_state(
            AgentState::Manual,
            text.unwrap_or_else(|| "entering manual mode".into()),
        );
    }

    /// Tells the manual commands what the last record knew.
    fn enter_manual_mode(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        marker: Option<String>,
    ) {
        if !std::mem::replace(&mut self.entering_manual, true) {
            let last = self.notes.forgotten.as_ref();
            let has_all = last.map(|last| last.current.iter().any(|node| node == cx.me()));
            let has_all = if service.disk_marker.is_set {
                Some(false)
            } else {
                has_all
            };
            service.submit(
                cx,
                StoreJob::Save(StateFile::EnterManual { has_all, marker }),
            );
        }
    }

    /// Without a record no node takes over by itself, so this one needs no lease.
    pub(super) fn forget_record(&mut self, service: &mut Service) {
        (self.machine, self.record, self.queued) = (None, None, None);
        (self.phase, self.switchover, self.claimed) = (Phase::Stopped, Switchover::None, false);
        service.clear_stuck();
        service.status.owner = None;
        service.status.current.clear();
    }
}
