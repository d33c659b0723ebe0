//! Gives a store up without stopping it: the containers are silenced, and its I/O fails.

use std::time::Duration;

use tracing::warn;

use super::Service;
use crate::host::{JobResult, StoreJob};
use crate::supervisor::node::{Context, RETRY};

/// How long a stop has to get to the `deactivate` hook by itself.
const HOOK_DELAY: Duration = Duration::from_secs(5);

/// Lasts until the store is unmounted and Secondary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Eviction {
    #[default]
    None,
    /// The last attempt has failed, and the next is due then.
    Due(Duration),
    Running,
    /// Nothing answers or writes here any more, so the node needs no reset.
    Done {
        deactivate_at: Duration,
    },
}

impl Service {
    pub(crate) fn evict(&mut self, cx: &mut Context<'_>, why: &str) {
        if self.eviction == Eviction::None {
            warn!(resource = %self.name, "evicting the store: {why}");
            self.eviction = Eviction::Due(cx.now);
            self.interrupt(cx);
            self.continue_eviction(cx);
        }
    }

    pub(crate) fn continue_eviction(&mut self, cx: &mut Context<'_>) {
        match &mut self.eviction {
            Eviction::Due(at) if cx.now >= *at => {
                (self.eviction, self.silenced) = (Eviction::Running, true);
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
        self.schedule.invalidate();
        self.retry_at = Duration::ZERO;
        self.eviction = match result {
            Ok(_) => Eviction::Done {
                deactivate_at: now + HOOK_DELAY,
            },
            Err(failure) => {
                warn!(resource = %self.name, "cannot evict the store: {}", failure.why);
                Eviction::Due(now + RETRY)
            }
        };
    }

    pub(crate) fn is_evicting(&self) -> bool {
        self.eviction != Eviction::None
    }

    pub(crate) fn is_evicted(&self) -> bool {
        matches!(self.eviction, Eviction::Done { .. })
    }

    /// Nothing of the store is left on this node.
    pub(crate) fn end_eviction(&mut self) {
        if self.eviction != Eviction::Running {
            self.eviction = Eviction::None;
        }
    }
}
