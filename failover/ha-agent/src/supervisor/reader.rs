//! Reads DRBD once for all stores, and steps each store when the reading is recent enough for it.
//!
//! At most one read job runs at a time. Each store's schedule relies on that to tell whether a
//! reading began before or after an event. A store that gets no usable reading is stepped without a
//! reading, so that a hung DRBD request does not stop the renewal of its lease.

use std::collections::BTreeMap;
use std::time::Duration;

use super::node::Context;
use super::store::Store;
use crate::host::{Job, JobResult, Name, Output, Reading};

/// How long a reading is reused if nothing has happened to a store.
const READING_REUSE_TIME: Duration = Duration::from_millis(300);

/// The longest pause after a reading of DRBD while a store waits for the next reading.
const MAX_READING_PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct DrbdReader {
    last_reading: Reading,
    last_reading_began_at: Duration,
    /// The stores have not been stepped since `last_reading` arrived.
    reading_is_new: bool,
    read_job_began_at: Option<Duration>,
    next_read_at: Duration,
    read_error: Option<String>,
}

impl DrbdReader {
    /// Steps the stores that are due, and starts a reading if a store needs one. Returns the
    /// earliest time at which a store needs its next step.
    pub(super) fn step_stores(
        &mut self,
        cx: &mut Context<'_>,
        stores: &mut BTreeMap<Name, Store>,
    ) -> Duration {
        let reading_is_new = std::mem::take(&mut self.reading_is_new);
        let reading_age = cx.now.saturating_sub(self.last_reading_began_at);
        let (mut next_step_at, mut needs_reading) = (Duration::MAX, false);
        for (name, store) in stores.iter_mut() {
            let schedule = &mut store.service.schedule;
            if schedule.is_due(cx.now) {
                if schedule.accepts_reading(reading_is_new, reading_age < READING_REUSE_TIME) {
                    store.step(cx, self.last_reading.stores.get(name), reading_age);
                } else if let Some(waited_time) = schedule.waited_time_if_step_is_overdue(cx.now) {
                    store.step_without_reading(cx, waited_time, self.read_error.as_deref());
                }
            }
            needs_reading |= store.service.schedule.is_due(cx.now);
            next_step_at = next_step_at.min(store.service.schedule.next_step(cx.now));
        }
        if !needs_reading || self.read_job_began_at.is_some() {
            return next_step_at;
        }
        if cx.now < self.next_read_at {
            return next_step_at.min(self.next_read_at);
        }
        let mut stores_needing_local_state = Vec::new();
        for (name, store) in stores {
            let needs_local_state_now = store.needs_local_state(cx.now);
            store
                .service
                .schedule
                .note_drbd_reading_began(needs_local_state_now);
            stores_needing_local_state.extend(needs_local_state_now.then(|| name.clone()));
        }
        self.read_job_began_at = Some(cx.now);
        cx.submit(Job::Read {
            inspect: stores_needing_local_state,
        });
        next_step_at
    }

    pub(super) fn read_job_ended(
        &mut self,
        cx: &mut Context<'_>,
        stores: &mut BTreeMap<Name, Store>,
        result: JobResult,
    ) {
        let job_began_at = self.read_job_began_at.take().unwrap_or(cx.now);
        let mut reading = match result {
            Ok(Output::Reading(reading)) => reading,
            other => {
                self.read_error = other.err().map(|failure| failure.why);
                self.next_read_at = cx.now + MAX_READING_PAUSE;
                return;
            }
        };
        // Pause for twice as long as the reading took. Operations cause bursts of DRBD events, each
        // of which asks for a reading, and readings without a pause would take the CPU from those
        // operations.
        self.next_read_at =
            cx.now + (2 * cx.now.saturating_sub(job_began_at)).min(MAX_READING_PAUSE);
        if let Some(modes) = reading.modes.take() {
            cx.node.modes = modes;
        }
        cx.node.foreign_helper = reading.foreign_helper.take();
        cx.node.connected_peers = std::mem::take(&mut reading.connected);
        for peer in &cx.node.connected_peers {
            cx.node.fencing.clear_fence_failure(peer);
        }
        for store in stores.values_mut() {
            store.service.schedule.note_drbd_reading_arrived();
        }
        (
            self.last_reading,
            self.last_reading_began_at,
            self.reading_is_new,
            self.read_error,
        ) = (reading, job_began_at, true, None);
    }
}
