//! The running jobs. Each ends exactly once: with its result, or at its deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::host::{Failure, FailureKind, Host, Job, JobId};

/// On a busy node, a step of an operation may overrun its own deadline by this much.
const ALLOWED_STEP_OVERRUN: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Jobs {
    last_id: JobId,
    /// Each running job with its deadline.
    running: BTreeMap<JobId, (Job, Duration)>,
}

impl Jobs {
    pub(crate) fn submit(&mut self, host: &mut dyn Host, job: Job) -> JobId {
        self.last_id += 1;
        host.submit(self.last_id, &job);
        let deadline = host.now() + job.timeout();
        self.running.insert(self.last_id, (job, deadline));
        self.last_id
    }

    /// Removes a job whose result has arrived. Returns `None` if the job has already timed out.
    pub(crate) fn finish(&mut self, id: JobId) -> Option<Job> {
        self.running.remove(&id).map(|(job, _)| job)
    }

    /// Postpones the deadline of a job that has reported progress. Returns `None` if the job has
    /// already timed out.
    pub(crate) fn extend_deadline(&mut self, id: JobId, step_ends: Duration) -> Option<&Job> {
        let (job, deadline) = self.running.get_mut(&id)?;
        *deadline = step_ends
            .saturating_add(ALLOWED_STEP_OVERRUN)
            .max(*deadline);
        Some(job)
    }

    /// Sets the time by which the job must end or report progress.
    pub(crate) fn set_deadline(&mut self, id: JobId, at: Duration) {
        if let Some((_, deadline)) = self.running.get_mut(&id) {
            *deadline = at;
        }
    }

    pub(crate) fn take_overdue(&mut self, now: Duration) -> Option<(JobId, Job, Failure)> {
        let (&id, _) = self
            .running
            .iter()
            .find(|(_, (_, deadline))| now >= *deadline)?;
        let why = "no progress before the deadline; a disk or the kernel may be hung";
        Some((
            id,
            self.finish(id)?,
            Failure::new(FailureKind::TimedOut, why),
        ))
    }
}
