//! The life of the ownership record: its creation, its revisions, and manual mode without it.
//!
//! Only the active node creates the first record, and only while all replicas are in sync. That
//! record lists every node as current, so a peer that was behind could otherwise take over without
//! acknowledged writes.
//!
//! It also waits until every peer has confirmed that it has left manual mode. A manual takeover does
//! not read the record, and would lose the writes that the owner acknowledges alone under it. A node
//! enters manual mode only after etcd shows that its confirmation is withdrawn.
//!
//! Each new revision that the state machine sees invalidates the earlier readings of DRBD, because
//! rule 4 of `ha-arbiter` needs a reading that began after the record was read.
//!
//! When the record is deleted, the manual commands are told whether this node had all acknowledged
//! writes. Without that, a manual takeover could start on a stale replica unnoticed.

use std::time::Duration;

use ha_arbiter::etcd::{Event, Known};
use ha_arbiter::{Answer, Request, Swap, VersionedRecord};
use ha_failover::agent::AgentState;
use ha_failover::facts::Drbd;
use tracing::{info, warn};

use super::notes::{Disarmed, Mode};
use super::state::{EtcdEngine, ServicePhase, Switchover, request_name};
use crate::host::{JobResult, StateFile, StoreJob};
use crate::supervisor::node::{Context, EtcdRequester, next_multiple};
use crate::supervisor::service::Service;

/// How long suspended writes wait for the record's revision to be saved in the state directory. The
/// wait is short, because the saved revision only serves to detect an etcd that was restored from a
/// backup.
const REVISION_SAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the notes in etcd are read while a switchover waits for its target to say whether it
/// can start the store.
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl EtcdEngine {
    /// Reads the record from etcd if the next periodic read is due. The engine sends this request
    /// itself, so it works without polling the state machine.
    pub(super) fn read_record_when_due(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.ask_etcd_when_due(service, cx, Request::Observe);
    }

    fn ask_etcd_when_due(&mut self, service: &mut Service, cx: &mut Context<'_>, request: Request) {
        let now = cx.now;
        if now < self.next_request_at {
            return service.schedule.wake_at(now, self.next_request_at);
        }
        self.next_request_at = Duration::MAX;
        if self.setup.abandoned {
            cx.etcd_session(self.setup.session).discard(
                now,
                &service.name,
                EtcdRequester::DiscardAbandonedRecord,
            );
        } else {
            self.ask_etcd(service, cx, EtcdRequester::Engine(now), request);
        }
    }

    pub(super) fn handle_etcd_answer(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        event: &Event<EtcdRequester>,
    ) {
        service.schedule.wake();
        // A compare-and-swap that lost against another node is not reported as an error, because
        // the answer shows that etcd works.
        let etcd_error = event
            .error
            .as_ref()
            .filter(|_| event.answer != Answer::Lost)
            .or(cx.etcd_session(self.setup.session).lease_refusal());
        let etcd_error = etcd_error.map(ToString::to_string);
        match &etcd_error {
            _ if etcd_error == service.status.engine => {}
            Some(why) => warn!(resource = %service.name, "{why}"),
            None => info!(resource = %service.name, "etcd is reachable again"),
        }
        service.status.engine = etcd_error;
        if event.answer != Answer::Silent {
            self.etcd_reachability.note_answer(cx.now, &self.timing);
        }
        self.reread_etcd_after_takeover(service, cx, event.answer);
        match event.answer {
            Answer::Seen(Some(versioned_record)) | Answer::Acquired(versioned_record, _) => {
                self.set_record(service, versioned_record)
            }
            Answer::Seen(None) => self.etcd_has_no_record = true,
            Answer::Lost => self.etcd_has_no_record = false,
            _ => {}
        }
        let previous_revision = self
            .state_machine_record()
            .map(|versioned| versioned.revision);
        if let EtcdRequester::StateMachine(incarnation, ticket) = event.tag {
            cx.host.crash_point("heard", request_name(&event.request));
            if let Some(state_machine) = self
                .state_machine
                .as_mut()
                .filter(|_| incarnation == self.state_machine_incarnation)
            {
                state_machine.handle_response(cx.now, ticket, event.answer);
            }
        } else {
            self.handle_answer_to_engine_request(service, cx, event);
        }
        if self
            .state_machine_record()
            .is_some_and(|versioned| Some(versioned.revision) != previous_revision)
        {
            service.schedule.invalidate_readings();
        }
    }

    fn handle_answer_to_engine_request(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        event: &Event<EtcdRequester>,
    ) {
        let read_interval = match self.switchover {
            Switchover::AskingTarget { .. } => READINESS_POLL_INTERVAL,
            _ => self.setup.config.renew,
        };
        self.next_request_at = next_multiple(cx.now, read_interval);
        match (event.tag, event.answer) {
            (EtcdRequester::DiscardAbandonedRecord, Answer::Seen(None)) => {
                self.setup.abandoned = false;
                service.submit(cx, StoreJob::Save(StateFile::ClearAbandoned));
            }
            _ if self.state_machine.is_some() => {}
            (EtcdRequester::Engine(request_sent_at), Answer::Acquired(..)) => {
                info!(resource = %service.name, "automatic failover is enabled");
                self.start_state_machine(request_sent_at);
            }
            (_, Answer::Seen(Some(_))) => {
                self.start_state_machine(Duration::ZERO);
            }
            _ => {}
        }
    }

    fn set_record(&mut self, service: &mut Service, versioned_record: VersionedRecord) {
        self.etcd_has_no_record = false;
        if self
            .record
            .is_some_and(|previous| previous.revision > versioned_record.revision)
        {
            return;
        }
        self.record = Some(versioned_record);
        let (status, record) = (&mut service.status, versioned_record.record);
        (status.owner, status.epoch) = (
            Some(self.node_name(record.owner).to_owned()),
            Some(record.epoch),
        );
        status.current = record
            .current
            .iter()
            .map(|node| self.node_name(node).to_owned())
            .collect();
    }

    /// Saves the record's revision in the state directory, if it is newer than the saved revision
    /// or the last save has failed.
    pub(super) fn save_record_revision(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        answer: Answer,
    ) {
        let record_exists = matches!(answer, Answer::Seen(Some(_)) | Answer::Acquired(..));
        let known_revisions = cx.etcd_session(self.setup.session).known(&service.name);
        let Some(known_revisions) = known_revisions.filter(|known| record_exists || known.restored)
        else {
            return;
        };
        let is_newer_than_saved = |saved: Known| {
            known_revisions.record > saved.record || (known_revisions.restored && !saved.restored)
        };
        if std::mem::take(&mut self.revision_save_failed)
            || self.setup.known.is_none_or(is_newer_than_saved)
        {
            (self.setup.known, self.revision_save_deadline) =
                (Some(known_revisions), cx.now + REVISION_SAVE_TIMEOUT);
            service.submit(cx, StoreJob::Save(StateFile::Known(known_revisions)));
        }
    }

    pub(super) fn state_file_saved(
        &mut self,
        service: &mut Service,
        file: StateFile,
        result: JobResult,
    ) {
        match file {
            StateFile::Known(saved_revisions) if self.setup.known == Some(saved_revisions) => {
                self.revision_save_deadline = Duration::ZERO;
                self.revision_save_failed = result.is_err();
                service.schedule.wake();
            }
            StateFile::EnterManual { marker, .. } => {
                self.entering_manual_mode = false;
                self.manual_mode_entry_error = result.err().map(|failure| failure.why);
                if self.manual_mode_entry_error.is_none() {
                    (self.setup.known, self.revision_save_failed) = (None, false);
                    self.setup.manual_marker = marker.or(self.setup.manual_marker.take());
                    service.schedule.wake();
                } else if marker.is_some() {
                    // The marker may have been written all the same.
                    self.setup.manual_marker = Some(String::new());
                }
            }
            StateFile::ClearManualMarker => {
                self.leaving_manual_mode = false;
                match result {
                    Ok(_) => service.schedule.wake(),
                    Err(_) => self.setup.manual_marker = Some(String::new()),
                }
            }
            _ => {}
        }
    }

    /// Looks for the record in etcd. If there is none, the active node creates it once all peers
    /// have its data.
    pub(super) fn find_or_create_record(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        drbd: &Drbd,
    ) {
        if !self.etcd_has_no_record {
            return self.read_record_when_due(service, cx);
        }
        let is_active_here = service.is_primary && self.ledger_says_active;
        self.phase = if is_active_here {
            ServicePhase::Running
        } else {
            ServicePhase::Stopped
        };
        let config = &self.setup.config;
        let is_ready = is_active_here && config.nodes.is_within(self.drbd_view.clean);
        let confirmation = Some(self.notes.deleted_record_note_revision);
        let may_act_by_hand = service
            .peers
            .iter()
            .map(String::as_str)
            .chain([cx.me()])
            .find(|node| {
                let member = self.notes.member_statuses.get(*node);
                member.is_none_or(|member| member.left_manual_mode != confirmation)
            });
        let may_act_by_hand = may_act_by_hand.map(str::to_owned);
        if is_ready && may_act_by_hand.is_none() && !self.in_manual_mode() {
            let first_record_swap = Swap::first(self.setup.me, config.nodes, config.lease);
            return self.ask_etcd_when_due(service, cx, Request::Acquire(first_record_swap));
        }
        self.read_record_when_due(service, cx);
        if self.setup.known.is_some() {
            self.enter_manual_mode(service, cx, None);
        }
        let why_no_record = match (&self.manual_mode_entry_error, drbd.primary_peer()) {
            (Some(error), _) => error.clone(),
            _ if self.may_lose_writes => "DRBD's settings in the kernel are unsafe".to_owned(),
            (_, Some(node)) => format!(
                "{node} is active, but etcd has no record. Does failover-agent run there, with \
                 the same `endpoints` and `prefix`?"
            ),
            (_, None) => match may_act_by_hand.filter(|_| is_ready) {
                Some(node) => format!(
                    "{node} has not confirmed that it has left manual mode. Its failover-agent must \
                     run, reach etcd, and be of release 0.2.4 or later"
                ),
                None => "waiting until a node is active and all replicas are in sync".to_owned(),
            },
        };
        service.status.set_state(
            AgentState::NoRecord,
            format!("not managed yet: {why_no_record}"),
        );
    }

    /// Whether the cluster is disarmed with `ignore` and the record is deleted. While the record
    /// exists it stays in force, and `ignore` acts like `freeze`.
    pub(super) fn in_manual_mode(&self) -> bool {
        self.etcd_has_no_record && self.notes.is_disarmed_as(Mode::Ignore)
    }

    pub(super) fn step_in_manual_mode(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.forget_record(service);
        service.flap_guard.reset_pause_and_counts();
        self.read_record_when_due(service, cx);
        // This marker identifies the record's deletion, so that manual mode is entered only once
        // for each deletion. It is the revision of the `forgotten` note that the deletion leaves in
        // etcd, because this node may never have seen the record itself.
        let record_deletion_id = Some(self.notes.deleted_record_note_revision.to_string());
        let own_note = self.notes.member_statuses.get(cx.me());
        let status_text = if own_note.is_some_and(|member| member.left_manual_mode.is_some()) {
            None
        } else if self.setup.manual_marker == record_deletion_id && self.setup.known.is_none() {
            self.notes.disarmed.as_ref().map(Disarmed::line)
        } else {
            self.enter_manual_mode(service, cx, record_deletion_id);
            self.manual_mode_entry_error.clone()
        };
        service.status.set_state(
            AgentState::Manual,
            status_text.unwrap_or_else(|| "entering manual mode".into()),
        );
    }

    /// Removes the marker of manual mode, unless the cluster is disarmed with `ignore`. Returns
    /// whether the marker is gone for good.
    pub(super) fn leave_manual_mode(&mut self, service: &Service, cx: &mut Context<'_>) -> bool {
        if self.notes_version == 0 || self.notes.is_disarmed_as(Mode::Ignore) {
            return false;
        }
        if !self.leaving_manual_mode && self.setup.manual_marker.take().is_some() {
            self.leaving_manual_mode = true;
            service.submit(cx, StoreJob::Save(StateFile::ClearManualMarker));
        }
        !self.leaving_manual_mode && !self.entering_manual_mode && !self.setup.abandoned
    }

    /// Saves in the state directory whether this node has all acknowledged writes, so that a manual
    /// takeover can tell if its replica is stale. The answer comes from the deleted record.
    fn enter_manual_mode(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        record_deletion_id: Option<String>,
    ) {
        if !std::mem::replace(&mut self.entering_manual_mode, true) {
            let deleted_record = self.notes.deleted_record.as_ref();
            let has_all_writes =
                deleted_record.map(|record| record.current.iter().any(|node| node == cx.me()));
            service.submit(
                cx,
                StoreJob::Save(StateFile::EnterManual {
                    has_all: has_all_writes,
                    marker: record_deletion_id,
                }),
            );
        }
    }

    /// Drops the record and the state machine. Without a record no node takes over automatically,
    /// so this node needs no lease.
    pub(super) fn forget_record(&mut self, service: &mut Service) {
        (self.state_machine, self.record, self.queued_switchover) = (None, None, None);
        (self.phase, self.switchover, self.ledger_says_active) =
            (ServicePhase::Stopped, Switchover::None, false);
        service.clear_stuck();
        service.status.owner = None;
        service.status.current.clear();
    }
}
