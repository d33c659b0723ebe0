//! The checks with which a standby answers whether it could start the store, and the owner whether it may give it up.

use std::time::Duration;

use crate::host::{JobResult, Output, StoreJob};
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How long the result of a check of the state directory is valid.
const STATE_DIR_CHECK_VALIDITY: Duration = Duration::from_secs(5);

/// How long the result of the preflight checks is valid.
const PREFLIGHT_VALIDITY: Duration = Duration::from_secs(30);

/// A check that runs as a job, with its last result cached for a limited time.
pub(super) struct CachedCheck {
    pub(super) error: Option<String>,
    pub(super) job_is_running: bool,
    job: StoreJob,
    result_validity: Duration,
    result_valid_until: Duration,
}

impl CachedCheck {
    /// Creates the check whether a start could be recorded in the state directory.
    pub(super) fn state_dir() -> Self {
        Self::new(StoreJob::CheckStateDir, STATE_DIR_CHECK_VALIDITY)
    }

    /// Creates the check whether the containers would start on this node.
    pub(super) fn preflight() -> Self {
        Self::new(StoreJob::Preflight, PREFLIGHT_VALIDITY)
    }

    /// Creates the check whether all data of the containers moves with the store.
    pub(super) fn mounts() -> Self {
        Self::new(StoreJob::CheckMounts, PREFLIGHT_VALIDITY)
    }

    fn new(job: StoreJob, validity: Duration) -> Self {
        CachedCheck {
            error: None,
            job_is_running: false,
            job,
            result_validity: validity,
            result_valid_until: Duration::ZERO,
        }
    }

    /// Returns whether the cached result in `error` is still valid. If the result has expired,
    /// begins a new check.
    pub(super) fn is_fresh_or_rerun(&mut self, service: &Service, cx: &mut Context<'_>) -> bool {
        let result_is_fresh = cx.now < self.result_valid_until;
        if !result_is_fresh && !std::mem::replace(&mut self.job_is_running, true) {
            service.submit(cx, self.job.clone());
        }
        result_is_fresh
    }

    pub(super) fn check_ended(&mut self, now: Duration, result: JobResult) {
        self.error = match (result, &self.job) {
            (Ok(Output::Obstacle(obstacle)), _) => obstacle,
            // A preflight check that fails to run does not count as an obstacle.
            (Ok(_), _) | (Err(_), StoreJob::Preflight | StoreJob::CheckMounts) => None,
            (Err(failure), _) => Some(failure.why),
        };
        (self.job_is_running, self.result_valid_until) = (false, now + self.result_validity);
    }

    pub(super) fn expire_result(&mut self) {
        self.result_valid_until = Duration::ZERO;
    }
}
