//! Evicts a store, which gives it up without a stop: its containers are killed, and its I/O is made
//! to fail.
//!
//! An eviction counts as done only when its job has succeeded, and a failed job is retried. Only
//! then is the watchdog's deadline lifted, because until then the containers may still answer
//! clients.
//!
//! From the beginning of an eviction until the store is stopped, [`Service::may_start`] is false
//! and [`Service::step_down`] forces its stop. A start would run on a file system whose writes have
//! failed.

use std::time::Duration;

use tracing::warn;

use super::Service;
use crate::host::{JobResult, StoreJob};
use crate::supervisor::node::{Context, RETRY_DELAY};

/// How long after an eviction a stop gets to run the `deactivate` hook, before the agent runs the
/// hook separately.
const DEACTIVATE_HOOK_DELAY: Duration = Duration::from_secs(5);

/// The progress of an eviction, which lasts until the store is unmounted and Secondary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Eviction {
    #[default]
    None,
    /// The next attempt to evict the store is due at this time.
    NextAttemptAt(Duration),
    Running,
    /// The store no longer answers clients or writes on this node, so the node needs no reset.
    Done {
        deactivate_at: Duration,
    },
}

impl Service {
    pub(crate) fn evict(&mut self, cx: &mut Context<'_>, why: &str) {
        if self.eviction == Eviction::None {
            warn!(resource = %self.name, "evicting the store: {why}");
            self.eviction = Eviction::NextAttemptAt(cx.now);
            self.interrupt_operation(cx);
            self.continue_eviction(cx);
        }
    }

    pub(crate) fn continue_eviction(&mut self, cx: &mut Context<'_>) {
        match &mut self.eviction {
            Eviction::NextAttemptAt(at) if cx.now >= *at => {
                (self.eviction, self.containers_killed) = (Eviction::Running, true);
                self.submit(cx, StoreJob::Evict);
            }
            Eviction::Done { deactivate_at } if cx.now >= *deactivate_at => {
                *deactivate_at = Duration::MAX;
                self.submit(cx, StoreJob::Deactivate);
            }
            _ => {}
        }
    }

    pub(crate) fn eviction_ended(&mut self, now: Duration, result: JobResult) {
        self.schedule.invalidate_readings();
        self.operation_retry_at = Duration::ZERO;
        self.eviction = match result {
            Ok(_) => Eviction::Done {
                deactivate_at: now + DEACTIVATE_HOOK_DELAY,
            },
            Err(failure) => {
                warn!(resource = %self.name, "cannot evict the store: {}", failure.why);
                Eviction::NextAttemptAt(now + RETRY_DELAY)
            }
        };
    }

    pub(crate) fn is_evicting(&self) -> bool {
        self.eviction != Eviction::None
    }

    pub(crate) fn is_evicted(&self) -> bool {
        matches!(self.eviction, Eviction::Done { .. })
    }

    /// Ends an eviction because nothing of the store is left on this node. An eviction whose job is
    /// still running continues.
    pub(crate) fn end_eviction(&mut self) {
        if self.eviction != Eviction::Running {
            self.eviction = Eviction::None;
        }
    }
}
