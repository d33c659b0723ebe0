//! Promotion scores and monitor results, as pure functions.

use ha_failover::facts::{Drbd, Role};
use ha_failover::{Power, Request, Status, Takeover, exit};

use super::code;

/// The promotion score of a node that is active, or is ready for a switchover.
const IN_SYNC: u32 = 10_000;

/// The score of a node that can take over only after fencing.
const ALONE: u32 = 1_000;

/// The highest score of a node with a partial failure. An active one yields only to a standby that
/// is healthy and connected.
pub(super) fn impaired_score(role: Role) -> u32 {
    if role == Role::Primary {
        2 * ALONE
    } else {
        ALONE / 2
    }
}

/// The exit status of `monitor` after a probe has found a fault.
pub(super) fn degraded(status: u8) -> u8 {
    match status {
        code::SUCCESS => code::DEGRADED,
        code::PROMOTED => code::DEGRADED_PROMOTED,
        other => other,
    }
}

/// The reverse of [`degraded`].
pub(super) fn without_degradation(status: u8) -> u8 {
    match status {
        code::DEGRADED => code::SUCCESS,
        code::DEGRADED_PROMOTED => code::PROMOTED,
        other => other,
    }
}

/// Why a node cannot be promoted although its disk is fine.
const OUTDATED: &str = "outdated: a peer has writes that are missing on this node";

/// The request that `promote` makes, and the score if it is accepted. `ours`: this node was the
/// last owner. `off`: the nodes whose fencing is confirmed.
pub(super) fn promotion(drbd: &Drbd, ours: bool, off: &[String]) -> (Request, u32) {
    if !off.is_empty() || !drbd.apart().is_empty() {
        let mut takeover = Takeover::default();
        let off = off.iter().map(|node| (node.clone(), Power::Off));
        takeover.power = off.collect();
        takeover.fencer = Some("Pacemaker".into());
        let score = if drbd.role == Role::Primary {
            IN_SYNC
        } else {
            ALONE
        };
        return (Request::Takeover(takeover), score);
    }
    let request = if ours && drbd.primary_peer().is_none() {
        Request::Start
    } else {
        Request::handover(None)
    };
    (request, IN_SYNC)
}

/// Says if DRBD's role is not the one that Pacemaker expects, by the `role` of a recurring
/// `monitor`.
pub(super) fn role_mismatch(role: Option<Role>, expected: Option<Role>) -> Option<&'static str> {
    match (role?, expected?) {
        (Role::Primary, Role::Secondary) => {
            Some("this node is Primary, but Pacemaker has not promoted it")
        }
        (Role::Secondary, Role::Primary) => {
            Some("this node is Secondary, but Pacemaker has not demoted it")
        }
        _ => None,
    }
}

/// The exit status of `monitor`, and what is wrong.
pub(super) fn monitor_result(seen: &Status) -> (u8, Option<String>) {
    let (facts, verdict) = (&seen.facts, &seen.verdict);
    let Some(drbd) = &facts.drbd else {
        return match &facts.mount.store {
            None => (code::NOT_RUNNING, None),
            Some(_) => (code::ERROR, Some(verdict.says.clone())),
        };
    };
    let says = || {
        let degraded = verdict.degraded.iter().map(String::as_str);
        let all: Vec<_> = [verdict.says.as_str()]
            .into_iter()
            .chain(degraded)
            .collect();
        Some(all.join(" "))
    };
    if drbd.role != Role::Primary {
        if facts.replica().is_recorded_behind() {
            return (code::DEGRADED, Some(OUTDATED.into()));
        }
        let lacks = facts.split_brain.is_some() || !drbd.attached();
        return if lacks && seen.resource.has_data(&facts.node) {
            (code::DEGRADED, says())
        } else {
            (code::SUCCESS, None)
        };
    }
    let store = facts.mount.store.as_ref();
    if store.is_none_or(|s| s.read_only) || verdict.exit == exit::NOBODY_SERVES {
        return (code::FAILED_PROMOTED, says());
    }
    match verdict.exit {
        exit::DONE => (code::PROMOTED, None),
        _ => (code::DEGRADED_PROMOTED, says()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Two nodes; this one has the role, the other one the link and role.
    fn drbd(role: &str, link: &str, peer: &str) -> Drbd {
        let text = format!(
            r#"{{"role":"{role}","suspended":null,"volumes":{{}},"peers":{{
                "node2":{{"link":"{link}","role":"{peer}","volumes":{{}}}}}}}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn promotion_is_a_start_handover_or_takeover_depending_on_owner_and_link() {
        let ask = |drbd: &Drbd, ours: bool, off: &[&str]| {
            let off: Vec<_> = off.iter().map(|node| (*node).to_owned()).collect();
            let (request, score) = promotion(drbd, ours, &off);
            (request, score)
        };
        let both = drbd("Secondary", "Connected", "Secondary");
        assert_eq!(ask(&both, true, &[]), (Request::Start, IN_SYNC));
        assert_eq!(ask(&both, false, &[]), (Request::handover(None), IN_SYNC));
        let standby = drbd("Secondary", "Connected", "Primary");
        assert_eq!(ask(&standby, true, &[]), (Request::handover(None), IN_SYNC));
        // Whoever is off or not connected needs evidence, and a node that serves stays preferred.
        let alone = drbd("Secondary", "Connecting", "Unknown");
        for (drbd, off, expected) in [
            (&alone, &[][..], ALONE),
            (&both, &["node2"], ALONE),
            (&drbd("Primary", "Connecting", "Unknown"), &[], IN_SYNC),
        ] {
            let (request, score) = ask(drbd, true, off);
            assert!(matches!(request, Request::Takeover(_)), "{request:?}");
            assert_eq!(score, expected, "{drbd:?}");
        }
    }

    #[test]
    fn role_mismatch_is_reported_only_if_both_roles_are_known_and_differ() {
        assert!(role_mismatch(Some(Role::Primary), Some(Role::Secondary)).is_some());
        assert!(role_mismatch(Some(Role::Secondary), Some(Role::Primary)).is_some());
        assert_eq!(
            role_mismatch(Some(Role::Primary), Some(Role::Primary)),
            None
        );
        assert_eq!(
            role_mismatch(Some(Role::Secondary), Some(Role::Secondary)),
            None
        );
        assert_eq!(role_mismatch(Some(Role::Primary), None), None);
    }
}
