//! The hidden option `--die-at`, with which crash tests kill a program at an exact point.

use std::sync::Arc;
use std::time::Duration;

use ha_failover::operate::{EventBody, EventRecord};
use ha_failover::{Cluster, Event, EventKind};
use ha_node::node::PointHook;
use nix::sys::signal::{Signal, kill};

/// What happens at a named point, such as `before:STEP`, `after:STEP` or `in:STEP:POINT`.
#[derive(Clone, Debug)]
pub enum Failpoint {
    /// `POINT`: the process kills itself with SIGKILL.
    Kill(String),
    /// `slow:POINT`: the thread sleeps for 5 s.
    Delay(String),
    /// `never`: every point is logged.
    Trace,
}

impl Failpoint {
    /// Parses the value of `--die-at`.
    #[must_use]
    pub fn new(value: &str) -> Self {
        match value.strip_prefix("slow:") {
            Some(point) => Failpoint::Delay(point.to_owned()),
            None if value == "never" => Failpoint::Trace,
            None => Failpoint::Kill(value.to_owned()),
        }
    }

    /// Passes the point before or after a step. Call it once the event is printed.
    pub fn observe(&self, event: &Event) {
        match &event.what {
            EventKind::Begun { action, .. } => self.pass(&format!("before:{}", action.name())),
            EventKind::Ended { action, .. } => self.pass(&format!("after:{}", action.name())),
            _ => {}
        }
    }

    /// Like [`Failpoint::observe`], for an event as plain data.
    pub fn observe_record(&self, record: &EventRecord) {
        match &record.body {
            EventBody::Begin(step) => self.pass(&format!("before:{}", step.step)),
            EventBody::Step(result) => self.pass(&format!("after:{}", result.step.step)),
            _ => {}
        }
    }

    /// Enables the points inside the steps of a cluster's operations.
    #[must_use]
    pub fn install(&self, cluster: Cluster) -> Cluster {
        cluster.at_points(self.hook("in:"))
    }

    /// Enables those points, and the points of the agent in this process.
    #[cfg(feature = "agent")]
    #[must_use]
    pub fn install_in_agent(&self, cluster: Cluster) -> Cluster {
        ha_agent::set_point_hook(self.hook(""));
        self.install(cluster)
    }

    fn hook(&self, prefix: &'static str) -> PointHook {
        let failpoint = self.clone();
        Arc::new(move |scope, name| failpoint.pass(&format!("{prefix}{scope}:{name}")))
    }

    fn pass(&self, point: &str) {
        match self {
            Failpoint::Kill(at) if at == point => {
                let _ = kill(nix::unistd::getpid(), Signal::SIGKILL);
            }
            Failpoint::Delay(at) if at == point => std::thread::sleep(Duration::from_secs(5)),
            Failpoint::Trace => crate::complain(&format!("point: {point}")),
            _ => {}
        }
    }
}
