//! Arms or disarms all etcd stores, and answers the operator once etcd has the change.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_arbiter::etcd::{Event, Lifetime};
use ha_arbiter::{Answer, Request};
use ha_failover::agent::AgentResponse;
use ha_failover::disarmed::{Disarmed, Mode};

use super::etcd::notes::DISARMED;
use super::node::{Asker, Context};
use crate::host::{ClientId, Name};

const TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(200);

pub(super) struct ModeChange {
    client: ClientId,
    note: Option<String>,
    /// Manual operations bypass the record, so it must go.
    deletes_record: bool,
    deadline: Duration,
    pending: BTreeMap<Name, Pending>,
    error: String,
}

struct Pending {
    session: usize,
    stage: Stage,
    ask_at: Duration,
    asking: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Writing,
    /// The notes were read after the request, and may show the change.
    ReadBack,
    Deleting,
    Done,
}

impl ModeChange {
    pub(super) fn begin(
        cx: &mut Context<'_>,
        client: ClientId,
        disarmed: Option<&Disarmed>,
        stores: impl Iterator<Item = (Name, usize)>,
    ) -> Self {
        let note = disarmed.map(|d| serde_json::to_string(d).expect("strings serialize"));
        let mut pending = BTreeMap::new();
        for (name, session) in stores {
            cx.session(session)
                .set_note(&name, DISARMED, note.as_deref(), Lifetime::Permanent);
            pending.insert(
                name,
                Pending {
                    session,
                    stage: Stage::Writing,
                    ask_at: cx.now,
                    asking: false,
                },
            );
        }
        ModeChange {
            client,
            note,
            deletes_record: disarmed.is_some_and(|d| d.mode == Mode::Ignore),
            deadline: cx.now + TIMEOUT,
            pending,
            error: "etcd did not confirm the change in time".into(),
        }
    }

    pub(super) fn observe(&mut self, event: &Event<Asker>) {
        let store = self.pending.get_mut(&event.resource);
        let Some(store) = store.filter(|_| event.tag == Asker::ModeChange(self.client)) else {
            return;
        };
        store.asking = false;
        store.stage = match (store.stage, event.answer) {
            (Stage::Writing, Answer::Seen(_)) => Stage::ReadBack,
            (Stage::Deleting, Answer::Seen(None)) => Stage::Done,
            (stage, _) => stage,
        };
        if let Some(error) = &event.error {
            self.error = error.to_string();
        }
    }

    /// Returns whether the client has been answered.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> bool {
        let (now, asker) = (cx.now, Asker::ModeChange(self.client));
        for (name, store) in &mut self.pending {
            let session = cx.session(store.session);
            if store.stage == Stage::ReadBack {
                let stored = session.notes(name).get(DISARMED).map(|note| &note.text);
                (store.stage, store.ask_at) = match stored == self.note.as_ref() {
                    false => (Stage::Writing, store.ask_at),
                    true if self.deletes_record => (Stage::Deleting, now),
                    true => (Stage::Done, now),
                };
            }
            if now >= self.deadline {
                session.cancel_note(name, DISARMED);
            } else if store.stage != Stage::Done && !store.asking && now >= store.ask_at {
                (store.asking, store.ask_at) = (true, now + POLL);
                match store.stage {
                    Stage::Deleting => session.forget(now, name, asker),
                    _ => session.ask(now, name, asker, Request::Observe),
                }
            }
        }
        self.pending.retain(|_, store| store.stage != Stage::Done);
        let response = match self.pending.keys().next() {
            None => AgentResponse::Done {},
            Some(_) if now < self.deadline => return false,
            Some(name) => AgentResponse::Error {
                error: format!(
                    "{name}: {}. A change that did not reach etcd has no effect",
                    self.error
                ),
            },
        };
        cx.host.respond(self.client, response);
        true
    }
}
