//! Reads DRBD once for all stores, and steps each store when the reading is recent enough for it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::node::Context;
use super::store::Store;
use crate::host::{Job, JobResult, Name, Output, Reading};

/// How long a reading is reused if nothing has happened to a store.
const REUSE: Duration = Duration::from_millis(300);

/// The longest pause between two readings that are needed.
const MAX_PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Reader {
    last: Reading,
    last_began: Duration,
    /// The stores have not been stepped since `last` arrived.
    is_new: bool,
    running_since: Option<Duration>,
    not_before: Duration,
    error: Option<String>,
}

impl Reader {
    /// Returns when a store needs the next step.
    pub(super) fn step_stores(
        &mut self,
        cx: &mut Context<'_>,
        stores: &mut BTreeMap<Name, Store>,
    ) -> Duration {
        let is_new = std::mem::take(&mut self.is_new);
        let age = cx.now.saturating_sub(self.last_began);
        let (mut next, mut wanted) = (Duration::MAX, false);
        for (name, store) in stores.iter_mut() {
            let schedule = &mut store.service.schedule;
            if schedule.is_due(cx.now) {
                if schedule.accepts_reading(is_new, age < REUSE) {
                    store.step(cx, self.last.stores.get(name), age);
                } else if let Some(waited) = schedule.give_up_waiting(cx.now) {
                    store.step_without_reading(cx, waited, self.error.as_deref());
                }
            }
            wanted |= store.service.schedule.is_due(cx.now);
            next = next.min(store.service.schedule.next_step(cx.now));
        }
        if !wanted || self.running_since.is_some() {
            return next;
        }
        if cx.now < self.not_before {
            return next.min(self.not_before);
        }
        let mut inspect = Vec::new();
        for (name, store) in stores {
            let inspected = store.needs_local_state(cx.now);
            store.service.schedule.reading_began(inspected);
            inspect.extend(inspected.then(|| name.clone()));
        }
        self.running_since = Some(cx.now);
        cx.submit(Job::Read { inspect });
        next
    }

    pub(super) fn finish(
        &mut self,
        cx: &mut Context<'_>,
        stores: &mut BTreeMap<Name, Store>,
        result: JobResult,
    ) {
        let began = self.running_since.take().unwrap_or(cx.now);
        let mut reading = match result {
            Ok(Output::Reading(reading)) => reading,
            other => {
                self.error = other.err().map(|failure| failure.why);
                self.not_before = cx.now + MAX_PAUSE;
                return;
            }
        };
        // A storm of events leaves most of the CPU to the operations that cause it.
        self.not_before = cx.now + (2 * cx.now.saturating_sub(began)).min(MAX_PAUSE);
        if let Some(modes) = reading.modes.take() {
            cx.node.modes = modes;
        }
        cx.node.foreign_helper = reading.foreign_helper.take();
        cx.node.connected = std::mem::take(&mut reading.connected);
        for peer in &cx.node.connected {
            cx.node.fencing.clear_failure(peer);
        }
        for store in stores.values_mut() {
            store.service.schedule.reading_arrived();
        }
        (self.last, self.last_began, self.is_new, self.error) = (reading, began, true, None);
    }
}
