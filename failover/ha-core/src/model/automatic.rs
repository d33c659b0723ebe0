//! What automatic failover requires of drbd.conf and of its timeouts.

use std::path::Path;
use std::time::Duration;

use super::facts::Conf;
use super::quorum;
use crate::base::finding::{Code, Finding};
use crate::base::human;
use crate::placement::{EngineLost, Resource};

/// A lease must outlast two failed renewals, stepping down and the margin for clocks.
const LEASE_FLOOR: Duration = Duration::from_secs(15);

/// By so much a lease must outlast DRBD's detection: one renewal, stepping down and that margin.
const AFTER_DETECTION: Duration = Duration::from_secs(7);

/// Whether a handler of drbd.conf only calls `drbd-helper`.
#[must_use]
pub fn is_helper_call(handler: &str) -> bool {
    let program = handler.split_whitespace().next().unwrap_or_default();
    Path::new(program).ends_with("drbd-helper") && !handler.contains([';', '&', '|', '\n'])
}

/// Checks `[resource.automatic]` against the drbd.conf of `node`. `failover-agent` does not manage a resource
/// that has an error here.
#[must_use]
pub fn check_settings(conf: &Conf, resource: &Resource, node: &str) -> Vec<Finding> {
    let Some(automatic) = resource
        .automatic
        .as_ref()
        .filter(|_| conf.problem.is_none() && resource.needs_agent(node))
    else {
        return Vec::new();
    };
    if resource.by_quorum() {
        return quorum::findings(conf, resource);
    }
    let mut findings = Vec::new();
    let mut error = |problem: String, remedy: String| {
        findings.push(Finding::error(
            Code::AgentSettings,
            &resource.name,
            problem,
            remedy,
        ));
    };
    let fenced = conf.fencing.as_deref() == Some("resource-and-stonith");
    for (setting, present) in [
        ("fencing resource-and-stonith", fenced),
        (
            "protocol C",
            conf.protocol.as_deref().is_none_or(|p| p == "C"),
        ),
    ] {
        if !present {
            error(
                format!("without `{setting}`, an automatic failover can lose acknowledged writes"),
                format!("set it in {}", conf.path.display()),
            );
        }
    }
    let detection = conf
        .notices_within
        .filter(|_| automatic.engine_lost != EngineLost::Stop);
    let floor = LEASE_FLOOR.max(
        detection
            .unwrap_or_default()
            .saturating_add(AFTER_DETECTION),
    );
    if automatic.lease <= floor {
        let mut problem = format!(
            "a lease of {} is too short",
            human::duration(automatic.lease)
        );
        let mut remedy = format!("set `lease` to at least \"{}s\"", floor.as_secs() + 1);
        if let Some(detection) = detection.filter(|_| floor > LEASE_FLOOR) {
            problem += &format!(
                ": DRBD needs up to {} to detect a failed link",
                human::duration(detection)
            );
            remedy += ", or lower ping-int or ping-timeout";
        }
        error(problem, remedy);
    }
    findings
}
