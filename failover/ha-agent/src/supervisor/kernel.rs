//! Checks the DRBD settings that are in effect, which may differ from drbd.conf.
//!
//! Failover keeps all acknowledged writes only with protocol C, and with a setting that stops an
//! isolated Primary from writing alone: `fencing resource-and-stonith` with etcd, or a quorum that
//! only one side of a partition can have. An operator can change these settings at run time, so the
//! checks take the kernel's values from each reading.

use std::time::Duration;

use ha_arbiter::Config;
use ha_failover::facts::Drbd;

/// Why this node, as Primary, could acknowledge writes that a connected standby lacks.
pub(super) fn write_loss_risk(drbd: &Drbd) -> Option<String> {
    // A missing fencing policy is not a risk: DRBD 8.4 reports none without a disk, and DRBD 9
    // reports none without a connection.
    match &drbd.fencing {
        Some(policy) if !drbd.freezes() => Some(format!(
            "the kernel uses `fencing {policy}` instead of resource-and-stonith"
        )),
        _ => protocol_problem(drbd),
    }
}

/// Describes the problem if DRBD does not replicate synchronously.
pub(super) fn protocol_problem(drbd: &Drbd) -> Option<String> {
    drbd.asynchronous()
        .then(|| "the kernel does not use protocol C".to_owned())
}

/// Why DRBD's quorum would let both sides of a partition write.
pub(super) fn quorum_setting_problem(drbd: &Drbd, replica_count: usize) -> Option<String> {
    let quorum_setting = match &drbd.quorum {
        Some(quorum) if quorum.excludes_others(replica_count) => return None,
        Some(quorum) => quorum.needs.as_str(),
        None => "off",
    };
    Some(format!(
        "the kernel uses `quorum {quorum_setting}`, which lets both sides of a partition write"
    ))
}

/// Returns `configured` with DRBD's actual failure detection time, if that is longer. If the
/// detection time is too long for the lease, a DRBD connection no longer counts as a renewal of the
/// lease (rule 5 of `ha-arbiter`).
pub(super) fn timing_with_detection(configured: &Config, detection_time: Duration) -> Config {
    let mut timing = configured.clone();
    timing.notices_loss = timing
        .notices_loss
        .map(|configured_time| configured_time.max(detection_time));
    if timing.check().is_err() {
        timing.notices_loss = None;
    }
    timing
}

/// Formats a problem in DRBD's settings for the status, with its consequence and the remedy.
pub(super) fn explain_setting_problem(resource: &str, problem: &str, consequence: &str) -> String {
    format!(
        "{problem}, so {consequence}. Check drbd.conf, then run `failover reload {resource}` on \
         every node"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use ha_failover::facts::{Protocol, QuorumFacts};

    #[test]
    fn weak_fencing_protocol_or_quorum_in_the_kernel_is_detected() {
        let mut drbd = Drbd::bare();
        for (fencing, protocol, loses) in [
            (Some("resource-and-stonith"), Protocol::C, false),
            (Some("resource-and-stonith"), Protocol::B, true),
            (Some("resource-only"), Protocol::C, true),
            (Some("dont-care"), Protocol::C, true),
            (None, Protocol::C, false),
        ] {
            (drbd.fencing, drbd.protocol) = (fencing.map(str::to_owned), Some(protocol));
            assert_eq!(write_loss_risk(&drbd).is_some(), loses, "{drbd:?}");
        }
        for (needs, weak) in [
            (None, true),
            (Some("1"), true),
            (Some("2"), false),
            (Some("majority"), false),
        ] {
            drbd.quorum = needs.map(|needs| QuorumFacts::new(needs, true));
            assert_eq!(
                quorum_setting_problem(&drbd, 3).is_some(),
                weak,
                "{needs:?}"
            );
        }
    }

    #[test]
    fn longer_ping_times_in_the_kernel_override_the_configured_loss_detection() {
        let seconds = Duration::from_secs;
        let setup = Config {
            nodes: ha_arbiter::Members::new(["a", "b"]).unwrap().all(),
            lease: seconds(20),
            margin: seconds(2),
            stop: seconds(3),
            renew: seconds(2),
            patience: seconds(3),
            grace: seconds(1),
            notices_loss: Some(seconds(5)),
        };
        for (kernel, used) in [(3, Some(5)), (12, Some(12)), (13, None)] {
            assert_eq!(
                timing_with_detection(&setup, seconds(kernel)).notices_loss,
                used.map(seconds)
            );
        }
    }
}
