//! Arms or disarms all etcd stores, and answers the operator once etcd has the change.
//!
//! A store's record is deleted only after its `disarmed` note has been read back from etcd. Without
//! that note, the active node would create a new record at once. The operator gets a success only
//! when every store has completed these steps.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_arbiter::etcd::{Event, Lifetime};
use ha_arbiter::{Answer, Request};
use ha_failover::agent::AgentResponse;
use ha_failover::disarmed::{Disarmed, Mode};

use super::etcd::notes::DISARMED_NOTE;
use super::node::{Context, EtcdRequester};
use crate::host::{ClientId, Name};

const ETCD_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);
const ETCD_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct ModeChange {
    client: ClientId,
    /// The text of the `disarmed` note, or `None` to delete the note and so arm the cluster.
    disarmed_note: Option<String>,
    /// The new mode is `ignore`. Manual operations bypass the record, which would then be out of
    /// date, so the record must be deleted.
    deletes_record: bool,
    deadline: Duration,
    pending_stores: BTreeMap<Name, PendingStore>,
    last_error: String,
}

struct PendingStore {
    session: usize,
    stage: ModeChangeStage,
    next_request_at: Duration,
    request_in_flight: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ModeChangeStage {
    WritingNote,
    /// The store's notes were read from etcd after the `disarmed` note was sent, and must now be
    /// checked for the change.
    NotesRead,
    DeletingRecord,
    Done,
}

impl ModeChange {
    pub(super) fn begin(
        cx: &mut Context<'_>,
        client: ClientId,
        disarmed: Option<&Disarmed>,
        stores: impl Iterator<Item = (Name, usize)>,
    ) -> Self {
        let disarmed_note =
            disarmed.map(|disarmed| serde_json::to_string(disarmed).expect("strings serialize"));
        let mut pending_stores = BTreeMap::new();
        for (name, session) in stores {
            cx.etcd_session(session).set_note(
                &name,
                DISARMED_NOTE,
                disarmed_note.as_deref(),
                Lifetime::Permanent,
            );
            pending_stores.insert(
                name,
                PendingStore {
                    session,
                    stage: ModeChangeStage::WritingNote,
                    next_request_at: cx.now,
                    request_in_flight: false,
                },
            );
        }
        ModeChange {
            client,
            disarmed_note,
            deletes_record: disarmed.is_some_and(|disarmed| disarmed.mode == Mode::Ignore),
            deadline: cx.now + ETCD_CONFIRMATION_TIMEOUT,
            pending_stores,
            last_error: "etcd did not confirm the change in time".into(),
        }
    }

    pub(super) fn handle_etcd_event(&mut self, event: &Event<EtcdRequester>) {
        let store = self.pending_stores.get_mut(&event.resource);
        let Some(store) = store.filter(|_| event.tag == EtcdRequester::ModeChange(self.client))
        else {
            return;
        };
        store.request_in_flight = false;
        store.stage = match (store.stage, event.answer) {
            (ModeChangeStage::WritingNote, Answer::Seen(_)) => ModeChangeStage::NotesRead,
            (ModeChangeStage::DeletingRecord, Answer::Seen(None)) => ModeChangeStage::Done,
            (stage, _) => stage,
        };
        if let Some(error) = &event.error {
            self.last_error = error.to_string();
        }
    }

    /// Sends the requests that are due. Returns whether the client has been answered, which ends
    /// the mode change.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> bool {
        let (now, requester) = (cx.now, EtcdRequester::ModeChange(self.client));
        for (name, store) in &mut self.pending_stores {
            let session = cx.etcd_session(store.session);
            if store.stage == ModeChangeStage::NotesRead {
                let note_in_etcd = session
                    .notes(name)
                    .get(DISARMED_NOTE)
                    .map(|note| &note.text);
                (store.stage, store.next_request_at) =
                    match note_in_etcd == self.disarmed_note.as_ref() {
                        false => (ModeChangeStage::WritingNote, store.next_request_at),
                        true if self.deletes_record => (ModeChangeStage::DeletingRecord, now),
                        true => (ModeChangeStage::Done, now),
                    };
            }
            if now >= self.deadline {
                session.cancel_note(name, DISARMED_NOTE);
            } else if store.stage != ModeChangeStage::Done
                && !store.request_in_flight
                && now >= store.next_request_at
            {
                (store.request_in_flight, store.next_request_at) = (true, now + ETCD_POLL_INTERVAL);
                match store.stage {
                    ModeChangeStage::DeletingRecord => session.forget(now, name, requester),
                    _ => session.ask(now, name, requester, Request::Observe),
                }
            }
        }
        self.pending_stores
            .retain(|_, store| store.stage != ModeChangeStage::Done);
        let response = match self.pending_stores.keys().next() {
            None => AgentResponse::Done {},
            Some(_) if now < self.deadline => return false,
            Some(name) => AgentResponse::Error {
                error: format!(
                    "{name}: {}. A change that did not reach etcd has no effect",
                    self.last_error
                ),
            },
        };
        cx.host.respond(self.client, response);
        true
    }
}
