//! Updates of a resource's status that both engines share.

use std::time::Duration;

use ha_failover::Resource;
use ha_failover::agent::{AgentState, FailoverTimes, ResourceStatus};

use crate::flap_guard::FlapGuard;
use crate::restart::ProbeFailures;
use crate::runtime::{log, now};

pub(super) fn initial(resource: &Resource) -> ResourceStatus {
    let mut status = ResourceStatus::new(&resource.name);
    status.placement = Some(resource.digest());
    status.decides = resource.by_quorum();
    if !status.decides {
        status.set_state(
            AgentState::Initializing,
            "waiting for the first response from etcd",
        );
    }
    status
}

pub(super) fn misconfigured(resource: &str, reason: String) -> ResourceStatus {
    let mut status = ResourceStatus::new(resource);
    let text = "not managed until its configuration is fixed and failover-agent is restarted";
    status.set_state(AgentState::Misconfigured, text);
    status.engine = Some(reason);
    status
}

pub(super) trait StatusExt {
    fn set_probes(&mut self, resource: &Resource, failures: &ProbeFailures);
    /// Records why the node `me` has stopped starting the resource or restarting a container.
    fn set_blocked(&mut self, me: &str, flap_guard: &FlapGuard, restarts_exhausted: Option<&str>);
    fn set_running(&mut self, restarts_exhausted: Option<&str>);
    fn set_down(&mut self);
    /// One line for the log and for systemd.
    fn line(&self) -> String;
}

impl StatusExt for ResourceStatus {
    fn set_probes(&mut self, resource: &Resource, failures: &ProbeFailures) {
        let names = resource.containers.iter().map(|c| &c.name);
        self.ready = names
            .map(|name| (name.clone(), !failures.contains_key(name)))
            .collect();
    }

    fn set_blocked(&mut self, me: &str, flap_guard: &FlapGuard, restarts_exhausted: Option<&str>) {
        self.held = flap_guard
            .why(now())
            .or(restarts_exhausted)
            .map(str::to_owned);
        if self.served_by.as_deref() != Some(me) {
            self.ready.clear();
        }
    }

    fn set_running(&mut self, restarts_exhausted: Option<&str>) {
        let Some(why) = restarts_exhausted else {
            return self.set_active();
        };
        let name = &self.resource;
        let text = format!("active but degraded: {why}; run `failover resume {name}` to retry");
        self.set_state(AgentState::ActiveDegraded, text);
    }

    fn set_down(&mut self) {
        let text = format!("DRBD is down; run `failover up {}`", self.resource);
        self.set_state(AgentState::Down, text);
    }

    fn line(&self) -> String {
        let engine = self.engine.as_ref();
        let engine = engine.map_or(String::new(), |why| format!(" ({why})"));
        let disarmed = self.disarmed.as_ref();
        let disarmed = disarmed.map_or(String::new(), |d| format!("; {}", d.line()));
        format!(
            "{}: {}{engine}{disarmed}",
            self.resource,
            self.description()
        )
    }
}

/// Measures the downtime that this node observes.
#[derive(Default)]
pub(super) struct DowntimeTimer {
    /// Since when no node has been active.
    since: Option<Duration>,
    start_began: Duration,
}

impl DowntimeTimer {
    pub(super) fn observe(&mut self, any_active: bool) {
        self.since = (!any_active).then(|| self.since.unwrap_or_else(now));
    }

    pub(super) fn begin_start(&mut self) {
        self.start_began = now();
    }

    /// Logs and publishes the times of a start that has succeeded.
    pub(super) fn finish_start(&self, status: &mut ResourceStatus) {
        let Some(since) = self.since else {
            return;
        };
        let end = now();
        let elapsed = [since, self.start_began].map(|at| end.saturating_sub(at));
        let [downtime, start] = elapsed.map(|time| time.as_secs_f32());
        log(
            &status.resource,
            &format!("downtime {downtime:.1} s, including {start:.1} s to start"),
        );
        let mut times = FailoverTimes::default();
        [times.downtime_ms, times.start_ms] =
            elapsed.map(|time| time.as_millis().try_into().unwrap_or(u64::MAX));
        status.last_failover = Some(times);
    }
}
