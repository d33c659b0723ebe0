//! The checks with which a standby answers whether it could start the store.

use std::time::Duration;

use crate::host::{JobResult, Output, StoreJob};
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How long a check of the state directory counts.
const STATE_DIR_VALID: Duration = Duration::from_secs(5);

/// How long a preflight finding counts.
const PREFLIGHT_VALID: Duration = Duration::from_secs(30);

/// A job whose last result is kept.
pub(super) struct Check {
    pub(super) error: Option<String>,
    pub(super) running: bool,
    job: StoreJob,
    validity: Duration,
    valid_until: Duration,
}

impl Check {
    /// Whether a start could be recorded in the state directory.
    pub(super) fn state_dir() -> Self {
        Self::new(StoreJob::CheckStateDir, STATE_DIR_VALID)
    }

    /// Whether the containers would start.
    pub(super) fn preflight() -> Self {
        Self::new(StoreJob::Preflight, PREFLIGHT_VALID)
    }

    fn new(job: StoreJob, validity: Duration) -> Self {
        Check {
            error: None,
            running: false,
            job,
            validity,
            valid_until: Duration::ZERO,
        }
    }

    /// Whether `error` is recent. If not, begins a check.
    pub(super) fn refresh(&mut self, service: &Service, cx: &mut Context<'_>) -> bool {
        let recent = cx.now < self.valid_until;
        if !recent && !std::mem::replace(&mut self.running, true) {
            service.submit(cx, self.job.clone());
        }
        recent
    }

    pub(super) fn checked(&mut self, now: Duration, result: JobResult) {
        self.error = match (result, &self.job) {
            (Ok(Output::Obstacle(obstacle)), _) => obstacle,
            // A preflight check that cannot run is no finding.
            (Ok(_), _) | (Err(_), StoreJob::Preflight) => None,
            (Err(failure), _) => Some(failure.why),
        };
        (self.running, self.valid_until) = (false, now + self.validity);
    }

    pub(super) fn expire(&mut self) {
        self.valid_until = Duration::ZERO;
    }
}
