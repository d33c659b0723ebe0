#![allow(clippy::panic, reason = "tests")]

use super::BrokenRule::{self, *};
use super::explore::{SearchResult, check_recovery, check_safety};
use super::with_broken_rule;
use super::world::{Bounds, UNLIMITED_FAULTS};
use crate::refused::Refused;

/// The bounds with arbitrary clocks and no faults, from which the other bounds are derived.
const ANY_CLOCKS: Bounds = Bounds {
    max_faults: 0,
    max_events: u32::MAX,
    bounded_clocks: false,
    connection_renews_lease: false,
    allows_disk_failures: false,
    allows_switchovers: false,
    allows_fencing: false,
    allows_spontaneous_demotions: false,
    allows_false_heartbeat_alarms: false,
    allows_agent_delays: false,
    client_lease_node_mask: 0,
    allows_clean_shutdowns: false,
};
/// Clocks differ by no more than the margin.
const TIMED: Bounds = Bounds {
    bounded_clocks: true,
    ..ANY_CLOCKS
};
/// Both nodes keep a client lease.
const CLIENT_LEASES: Bounds = Bounds {
    connection_renews_lease: true,
    client_lease_node_mask: 0b11,
    ..TIMED
};

const README: &str = include_str!("../../README.md");

/// Asserts that the search found no violation, and that the README has the right number of states.
fn assert_no_violation(what: &str, search_result: &SearchResult) {
    let row = format!(
        "| {what} | {} | {} |",
        search_result.state_count, search_result.depth
    );
    eprintln!("{row}");
    if let Some((violated_property, events)) = &search_result.violation {
        panic!("{what}: {violated_property}: {events:#?}");
    }
    assert!(
        README.contains(&row),
        "the table in README.md needs this row:\n{row}"
    );
}

/// Checks that the search detects each broken rule.
fn assert_broken_rules_detected(
    cases: &[(BrokenRule, Bounds)],
    search: fn(&Bounds) -> SearchResult,
) {
    for (broken_rule, bounds) in cases {
        let search_result = with_broken_rule(*broken_rule, || search(bounds));
        let Some((violated_property, events)) = search_result.violation else {
            panic!(
                "{broken_rule:?} went unnoticed in {} states",
                search_result.state_count
            );
        };
        eprintln!(
            "{broken_rule:?}: {violated_property}, after {} events and {} states",
            events.len(),
            search_result.state_count
        );
    }
}

#[test]
fn two_nodes_lose_no_write() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        ..ANY_CLOCKS
    };
    assert_no_violation("two nodes, any clocks", &check_safety::<2>(&bounds));
}

#[test]
fn two_nodes_lose_no_write_when_services_stop_by_themselves() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        allows_spontaneous_demotions: true,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "two nodes, any clocks, services that end by themselves",
        &check_safety::<2>(&bounds),
    );
}

#[test]
fn two_nodes_lose_no_write_when_disks_fail() {
    let bounds = Bounds {
        max_faults: 2,
        allows_disk_failures: true,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "two nodes, any clocks, disks fail, at most 2 faults",
        &check_safety::<2>(&bounds),
    );
}

#[test]
fn two_nodes_never_serve_at_once_with_clocks_within_the_margin() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        ..TIMED
    };
    assert_no_violation(
        "two nodes, clocks within the margin",
        &check_safety::<2>(&bounds),
    );
}

#[test]
fn with_client_leases_two_nodes_never_serve_clients_at_once() {
    for (client_lease_node_mask, nodes) in [(0b11, "both"), (0b01, "the first active")] {
        let bounds = Bounds {
            max_faults: 1,
            allows_clean_shutdowns: true,
            max_events: 16,
            client_lease_node_mask,
            ..CLIENT_LEASES
        };
        assert_no_violation(
            &format!(
                "two nodes, clocks within the margin, rule 5, rule 10 on {nodes}, at most 1 fault and 16 events"
            ),
            &check_safety::<2>(&bounds),
        );
    }
}

#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_with_client_leases_two_nodes_never_serve_clients_at_once() {
    let bounds = Bounds {
        max_faults: 2,
        allows_clean_shutdowns: true,
        max_events: 17,
        ..CLIENT_LEASES
    };
    assert_no_violation(
        "two nodes, clocks within the margin, rule 5, rule 10 on both, at most 2 faults and 17 events",
        &check_safety::<2>(&bounds),
    );
}

#[test]
fn model_check_finds_a_violation_for_each_broken_client_lease_rule() {
    let bounds = Bounds {
        max_faults: 1,
        allows_clean_shutdowns: true,
        ..CLIENT_LEASES
    };
    let cases = [
        PeerRenewalNotReadAgain,
        RenewalInvisibleToPeers,
        LostPeerCountsAsOutdated,
        ClockDriftExceedsMargin,
    ];
    assert_broken_rules_detected(
        &cases.map(|broken_rule| (broken_rule, bounds)),
        check_safety::<2>,
    );
}

#[test]
fn one_of_two_nodes_serves_again_once_enough_faults_are_repaired() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        max_events: 14,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "two nodes, at most 14 events, recovery",
        &check_recovery::<2>(&bounds),
    );
}

#[test]
fn false_heartbeat_alarms_lose_no_write() {
    let bounds = Bounds {
        allows_false_heartbeat_alarms: true,
        allows_agent_delays: true,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "two nodes, any clocks, false alarms, delays, no fault",
        &check_safety::<2>(&bounds),
    );
}

#[test]
fn false_heartbeat_alarms_never_let_two_nodes_serve_at_once() {
    let bounds = Bounds {
        allows_false_heartbeat_alarms: true,
        allows_agent_delays: true,
        connection_renews_lease: true,
        max_events: 24,
        ..TIMED
    };
    assert_no_violation(
        "two nodes, clocks within the margin, rule 5, false alarms, delays, no fault, at most 24 events",
        &check_safety::<2>(&bounds),
    );
}

#[test]
fn model_check_with_false_alarms_detects_a_broken_rule() {
    let cases = [
        (IoNotSuspended, ANY_CLOCKS),
        (MissedHeartbeatCountsAsFenced, TIMED),
    ];
    assert_broken_rules_detected(
        &cases.map(|(broken_rule, bounds)| {
            (
                broken_rule,
                Bounds {
                    allows_false_heartbeat_alarms: true,
                    ..bounds
                },
            )
        }),
        check_safety::<2>,
    );
}

#[test]
fn three_nodes_lose_no_write() {
    assert_no_violation(
        "three nodes, any clocks, no fault",
        &check_safety::<3>(&ANY_CLOCKS),
    );
}

#[test]
fn model_check_finds_a_lost_write_for_each_broken_data_rule() {
    let any = Bounds {
        max_faults: UNLIMITED_FAULTS,
        ..ANY_CLOCKS
    };
    let allows_disk_failures = Bounds {
        max_faults: 2,
        allows_disk_failures: true,
        ..ANY_CLOCKS
    };
    let cases = [
        (CheckSkipped(Refused::NotCurrent), any),
        (NonOwnerOutdatesPeers, any),
        (IoNotSuspended, any),
        (RevisionNotCompared, any),
        (UnchangedRecordNotWritten, any),
        (DrbdReadBeforeRecord, any),
        (IoResumedWithoutSwap, any),
        (TicketNotCompared, any),
        (StaleHandlerResultAccepted, any),
        // The peer can be switched on again, and the record would let it take over.
        (PoweredOffPeerCountsAsOutdated, any),
        (OwnDiskFailureNotRecorded, allows_disk_failures),
        // This case breaks no rule. It shows a window that rule 7 does not cover.
        (FaultBeforeDiskFailureRecorded, allows_disk_failures),
    ];
    assert_broken_rules_detected(&cases, check_safety::<2>);
    assert_broken_rules_detected(&[(OnlyLostPeersOutdated, any)], check_safety::<3>);
}

#[test]
fn model_check_finds_two_serving_nodes_for_each_broken_timing_rule() {
    // One fault makes the search faster, so it is used for each broken rule that it exposes.
    let one = Bounds {
        max_faults: 1,
        ..TIMED
    };
    let any = Bounds {
        max_faults: UNLIMITED_FAULTS,
        ..TIMED
    };
    let cases = [
        (CheckSkipped(Refused::MaySpeak), one),
        (NoWatchdog, one),
        (RenewalWithoutHolderCheck, one),
        (ClockDriftExceedsMargin, one),
        (LeaseCountedFromResponse, one),
        (
            LinkFailureNoticedLate,
            Bounds {
                connection_renews_lease: true,
                ..one
            },
        ),
        (
            TakeoverWaitNotRestarted,
            Bounds {
                connection_renews_lease: true,
                ..any
            },
        ),
        (ServesWithoutConfirmingRecord, any),
        (
            StaleFencingEvidenceKept,
            Bounds {
                allows_fencing: true,
                ..any
            },
        ),
    ];
    assert_broken_rules_detected(&cases, check_safety::<2>);
}

#[test]
fn model_check_finds_no_node_serving_if_io_is_never_resumed() {
    assert_broken_rules_detected(&[(IoNeverResumed, ANY_CLOCKS)], check_recovery::<2>);
}

#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_one_of_two_nodes_serves_again_once_enough_faults_are_repaired() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        ..ANY_CLOCKS
    };
    assert_no_violation("two nodes, recovery", &check_recovery::<2>(&bounds));
}

#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_two_nodes_lose_no_write_in_switchovers() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        allows_switchovers: true,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "two nodes, any clocks, switchovers",
        &check_safety::<2>(&bounds),
    );
}

#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_two_nodes_with_fencing_are_safe_under_any_faults() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        allows_fencing: true,
        ..TIMED
    };
    assert_no_violation(
        "two nodes, clocks within the margin, fencing",
        &check_safety::<2>(&bounds),
    );
}

#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_two_connected_nodes_that_serve_without_etcd_are_safe() {
    let bounds = Bounds {
        max_faults: UNLIMITED_FAULTS,
        connection_renews_lease: true,
        ..TIMED
    };
    assert_no_violation(
        "two nodes, clocks within the margin, rule 5",
        &check_safety::<2>(&bounds),
    );
}

#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_three_nodes_lose_no_write() {
    let bounds = Bounds {
        max_faults: 1,
        max_events: 21,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "three nodes, any clocks, at most 1 fault and 21 events",
        &check_safety::<3>(&bounds),
    );
}

/// Combines the kinds of event that the other searches enable one at a time.
#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_disk_faults_switchovers_fencing_and_etcd_loss_combined_are_safe() {
    let all = Bounds {
        max_faults: 2,
        max_events: 20,
        bounded_clocks: true,
        connection_renews_lease: true,
        allows_disk_failures: true,
        allows_switchovers: true,
        allows_fencing: true,
        allows_spontaneous_demotions: true,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "two nodes, clocks within the margin, disks, switchovers, fencing and rule 5, at most 2 faults and 20 events",
        &check_safety::<2>(&all),
    );
    let three = Bounds {
        max_faults: 1,
        max_events: 14,
        ..all
    };
    assert_no_violation(
        "three nodes, clocks within the margin, disks, switchovers, fencing and rule 5, at most 1 fault and 14 events",
        &check_safety::<3>(&three),
    );
}

#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_one_of_three_nodes_serves_again_once_enough_faults_are_repaired() {
    let bounds = Bounds {
        max_faults: 1,
        max_events: 10,
        ..ANY_CLOCKS
    };
    assert_no_violation(
        "three nodes, at most 1 fault and 10 events, recovery",
        &check_recovery::<3>(&bounds),
    );
}

/// With a third node, a node's information about a lost one may be old.
#[test]
#[ignore = "takes minutes; ./check --deep"]
fn deep_model_check_finds_a_lost_write_if_three_nodes_trust_stale_state() {
    let one = Bounds {
        max_faults: 1,
        ..ANY_CLOCKS
    };
    assert_broken_rules_detected(
        &[
            (ServesWithoutConfirmingRecord, one),
            (TakeoverWithoutSeeingAllPeers, one),
        ],
        check_safety::<3>,
    );
}
