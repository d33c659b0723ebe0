//! Helpers for the steps of this node: failures from errors, and retries.

use std::time::{Duration, Instant};

use super::Node;
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::{Error, chain};

/// The result of a step, or of a part of it.
pub(super) type Performed<T = Done> = std::result::Result<T, Failure>;

/// A request to DRBD gets at least this time, however little is left. Without an answer, what was
/// refused all along would end as unknown, and the steps before it would not be rolled back.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn failed(message: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Failed, message)
}

pub(super) fn host(error: &node_ops::Error) -> Failure {
    let failure = failed(chain(error));
    match error.kind() {
        node_ops::ErrorKind::Permission => failure.remedy("run it as root"),
        node_ops::ErrorKind::ModuleNotFound => {
            failure.remedy("install DRBD's kernel module for this kernel")
        }
        node_ops::ErrorKind::NotReady => {
            failure.remedy("the device is Secondary here; promote it first")
        }
        _ => failure,
    }
}

/// Converts an error of this crate to a failed step, with its remedy.
pub(super) fn error(e: &Error) -> Failure {
    let failure = failed(e.chain());
    match e.hint() {
        Some(remedy) => failure.remedy(remedy),
        None => failure,
    }
}

/// Increasing pauses between attempts.
pub(super) struct Retry {
    begun: Instant,
    limit: Duration,
    pause: Duration,
}

impl Retry {
    pub(super) fn within(limit: Duration) -> Self {
        Retry {
            begun: Instant::now(),
            limit,
            pause: Duration::from_millis(20),
        }
    }

    pub(super) fn left(&self) -> Duration {
        self.limit.saturating_sub(self.begun.elapsed())
    }

    /// Waits a little; `false` when there is no time left.
    pub(super) fn again(&mut self, node: &Node) -> bool {
        if self.left().is_zero() {
            return false;
        }
        node.waiting(|| std::thread::sleep(self.pause.min(self.left())));
        self.pause = (self.pause * 2).min(Duration::from_secs(1));
        true
    }
}
