//! Tracks the running jobs. Each job ends exactly once: with its result, or at its deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::host::{Failure, FailureKind, Host, Job, JobId};

/// On a busy node, a step of an operation may overrun its own deadline by this much.
const ALLOWED_STEP_OVERRUN: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct RunningJobs {
    last_job_id: JobId,
    /// Each running job with its deadline.
    running_jobs: BTreeMap<JobId, (Job, Duration)>,
}

impl RunningJobs {
    pub(crate) fn submit(&mut self, host: &mut dyn Host, job: Job) -> JobId {
        self.last_job_id += 1;
        host.submit(self.last_job_id, &job);
        let deadline = host.now() + job.timeout();
        self.running_jobs.insert(self.last_job_id, (job, deadline));
        self.last_job_id
    }

    /// Removes a job whose result has arrived. Returns `None` if the job has already timed out.
    pub(crate) fn remove_finished(&mut self, id: JobId) -> Option<Job> {
        self.running_jobs.remove(&id).map(|(job, _)| job)
    }

    /// Postpones the deadline of a job that has reported progress. Returns `None` if the job has
    /// already timed out.
    pub(crate) fn extend_deadline(&mut self, id: JobId, step_deadline: Duration) -> Option<&Job> {
        let (job, deadline) = self.running_jobs.get_mut(&id)?;
        *deadline = step_deadline
            .saturating_add(ALLOWED_STEP_OVERRUN)
            .max(*deadline);
        Some(job)
    }

    /// Sets the time by which the job must end or report progress.
    pub(crate) fn set_deadline(&mut self, id: JobId, new_deadline: Duration) {
        if let Some((_, deadline)) = self.running_jobs.get_mut(&id) {
            *deadline = new_deadline;
        }
    }

    pub(crate) fn take_overdue(&mut self, now: Duration) -> Option<(JobId, Job, Failure)> {
        let (&id, _) = self
            .running_jobs
            .iter()
            .find(|(_, (_, deadline))| now >= *deadline)?;
        let why = "no progress before the deadline; a disk or the kernel may be hung";
        Some((
            id,
            self.remove_finished(id)?,
            Failure::new(FailureKind::TimedOut, why),
        ))
    }
}
