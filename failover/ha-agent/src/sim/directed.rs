//! Histories, each with a fixed order of faults. None may meet a limit.

use super::history::play;
use super::scenario::Kind::{self, *};
use super::scenario::{Cluster, Fault, SECOND, Scenario, Topology};
use super::world::World;

const PAIR: Cluster = Cluster {
    detection: 6500,
    client_lease: false,
    fence_device: false,
    heartbeat: false,
    etcd_on_nodes: false,
    check_writes: true,
    ..Cluster::DEFAULT
};

/// A kind, its node, and the seconds of its beginning and, unless it lasts, of its end. node0 is active.
type Step = (Kind, usize, u64, Option<u64>);

/// Plays the steps with several timings.
#[track_caller]
fn holds(cluster: Cluster, steps: &[Step]) -> Vec<World> {
    let fault = |&(kind, node, from, until): &Step| Fault {
        lasts: until.map(|until| (until - from) * SECOND),
        // A command with an odd detail ignores signals.
        detail: 1,
        ..Fault::lasting(kind, node, from * SECOND)
    };
    let faults: Vec<_> = steps.iter().map(fault).collect();
    let history = |seed| {
        let faults = faults.clone();
        play(
            &Scenario {
                seed,
                cluster,
                faults,
            },
            true,
        )
    };
    let worlds: Vec<_> = (0..10).map(history).collect();
    for world in &worlds {
        let trace = world.trace.as_deref().unwrap_or_default();
        assert_eq!(
            (world.verdict, world.limits.first()),
            (None, None),
            "{trace}"
        );
    }
    worlds
}

#[test]
fn isolating_an_active_node_whose_drbd_fencing_is_ineffective_causes_no_split_brain() {
    for premise in [ForeignHelper, HandedBack, WeakFencing] {
        holds(PAIR, &[(premise, 0, 10, None), (Isolated, 0, 30, None)]);
    }
}

#[test]
fn disk_failure_after_a_resync_during_an_etcd_outage_loses_no_write() {
    let steps = [
        (LinkCut, 0, 10, Some(30)),
        (EtcdDown, 0, 29, Some(48)),
        (DiskFailed, 0, 46, None),
        (LinkCut, 0, 120, None),
    ];
    holds(PAIR, &steps);
}

#[test]
fn a_disk_whose_failure_was_recorded_nowhere_does_not_start_alone_after_a_power_cut() {
    for failed in [0, 1] {
        for obstacle in [StateDirFull, AgentDown, AgentFrozen] {
            let steps = [
                (EtcdDown, 0, 10, Some(30)),
                (obstacle, failed, 11, Some(30)),
                (DiskFailed, failed, 12, Some(16)),
                (PowerLoss, failed, 15, Some(30)),
                (PowerLoss, 1 - failed, 15, None),
            ];
            holds(PAIR, &steps);
        }
    }
}

#[test]
fn a_standby_whose_resync_was_not_confirmed_does_not_take_over_even_after_a_reboot() {
    let steps = [
        (EtcdDown, 0, 10, Some(90)),
        (IsolatedAfterResync, 0, 11, None),
        (Reboot, 1, 12, None),
        (PowerLoss, 0, 80, None),
    ];
    holds(PAIR, &steps);
    holds(
        PAIR,
        &[&steps[..], &[(PowerLoss, 1, 81, Some(85))]].concat(),
    );
}

#[test]
fn no_record_is_created_while_the_standby_has_not_left_manual_mode() {
    for obstacle in [EtcdUnreachable, AgentDown, StateDirFull, StateDirHung] {
        holds(
            PAIR,
            &[(ManualMode, 0, 10, Some(40)), (obstacle, 1, 35, Some(80))],
        );
    }
}

#[test]
fn losing_client_and_replication_links_of_the_active_node_at_once_causes_no_split_brain() {
    holds(PAIR, &[(CablePulled, 0, 10, None)]);
}

#[test]
fn service_recovers_when_its_missing_dependency_returns() {
    holds(
        PAIR,
        &[
            (DependencyAway, 0, 10, Some(400)),
            (ContainerExits, 0, 10, None),
        ],
    );
}

#[test]
fn service_recovers_if_the_standby_loses_power_before_its_promotion() {
    holds(
        PAIR,
        &[(Isolated, 0, 10, Some(60)), (PowerLoss, 1, 40, None)],
    );
}

#[test]
fn a_resynced_peer_takes_over_from_an_owner_that_reboots_in_maintenance() {
    let steps = [
        (LinkCut, 0, 10, Some(32)),
        (Maintenance, 0, 30, None),
        (PowerLoss, 0, 30, Some(35)),
    ];
    holds(PAIR, &steps);
}

#[test]
fn a_broken_drbd_conf_leaves_the_store_supervised() {
    let steps = [
        (ConfBroken, 0, 10, None),
        (AgentKilled, 0, 12, None),
        (Isolated, 0, 30, None),
    ];
    holds(PAIR, &steps);
}

#[test]
fn hung_disks_isolation_or_unstoppable_containers_cause_no_watchdog_reset() {
    let cluster = Cluster { stores: 3, ..PAIR };
    let histories: [&[Step]; 5] = [
        &[(DiskHung, 1, 10, None)],
        &[(Isolated, 0, 10, None)],
        &[(StoreFrozen, 0, 10, None)],
        &[(Unkillable, 0, 10, None), (ContainerBroken, 0, 10, None)],
        &[(Locked, 0, 10, None), (ContainerBroken, 0, 10, None)],
    ];
    for steps in histories {
        let resets = holds(cluster, steps)
            .iter()
            .map(|world| world.counts.resets)
            .sum::<u64>();
        assert_eq!(resets, 0, "{steps:?}");
    }
}

#[test]
fn false_heartbeat_alarm_restarts_no_service() {
    let histories: [(Topology, &[Step]); 5] = [
        (Topology::EtcdPair, &[(EtcdUnreachable, 0, 10, Some(90))]),
        (Topology::QuorumPair, &[(LinkCut, 2, 10, Some(90))]),
        (Topology::QuorumPair, &[(PowerLoss, 2, 10, Some(90))]),
        (Topology::QuorumTriple, &[(PowerLoss, 2, 10, Some(90))]),
        (Topology::QuorumTriple, &[(FalseAlarm, 2, 40, Some(40))]),
    ];
    for (topology, steps) in histories {
        let cluster = Cluster {
            topology,
            heartbeat: true,
            ..PAIR
        };
        let steps = [steps, &[(FalseAlarm, 1, 40, Some(40))]].concat();
        for world in holds(cluster, &steps) {
            assert_eq!(world.counts.starts, 0, "{topology:?}: {steps:?}");
        }
    }
}

#[test]
fn a_disk_failure_on_the_active_node_causes_one_move_with_under_half_a_lease_of_downtime() {
    for world in holds(PAIR, &[(DiskFailed, 0, 10, None)]) {
        assert!(world.counts.starts == 1 && world.counts.longest_outage < PAIR.lease / 2);
    }
}

#[test]
fn the_standby_takes_over_within_ten_seconds_and_powers_the_failed_node_on_again() {
    for failure in [KernelHang, Isolated, PowerLoss] {
        for world in holds(Cluster::DEFAULT, &[(failure, 0, 20, None)]) {
            assert_eq!(
                (world.counts.starts, world.counts.power_ons),
                (1, 1),
                "{failure:?}"
            );
        }
    }
}

#[test]
fn without_a_fence_device_the_standby_still_takes_over_within_ten_seconds() {
    let cluster = Cluster {
        fence_device: false,
        ..Cluster::DEFAULT
    };
    for failure in [KernelHang, Isolated, PowerLoss] {
        holds(cluster, &[(failure, 0, 20, None)]);
    }
}

#[test]
fn a_short_pause_a_network_outage_or_losing_witness_and_standby_restarts_nothing() {
    let histories: [&[Step]; 5] = [
        // The replication link does not lead through the switch.
        &[
            (ClientNetworkDown, 0, 20, Some(90)),
            (ClientNetworkDown, 1, 20, Some(90)),
            (EtcdDown, 0, 20, Some(92)),
        ],
        &[(AgentFrozen, 0, 20, Some(24)), (Isolated, 0, 20, Some(24))],
        &[(AllLinksCut, 0, 20, Some(50)), (EtcdDown, 0, 20, Some(50))],
        &[(WitnessDown, 0, 10, Some(120)), (Reboot, 1, 20, None)],
        &[
            (WitnessDown, 0, 10, Some(120)),
            (PowerLoss, 1, 20, Some(60)),
        ],
    ];
    for steps in histories {
        for world in holds(Cluster::DEFAULT, steps) {
            let counts = world.counts;
            assert_eq!(
                (counts.starts, counts.fenced, counts.resets),
                (0, 0, 0),
                "{steps:?}"
            );
        }
    }
}

#[test]
fn a_hung_agent_of_a_connected_or_unrivalled_node_interrupts_nothing() {
    for hang in [AgentFrozen, SupervisorStalled, AgentDown] {
        let hang = (hang, 0, 40, Some(75));
        let histories: [&[Step]; 2] = [&[hang], &[(PowerLoss, 1, 20, Some(90)), hang]];
        for steps in histories {
            for world in holds(Cluster::DEFAULT, steps) {
                let counts = world.counts;
                let disruptions = (counts.starts, counts.resets, counts.isolated_ms / SECOND);
                assert_eq!(disruptions, (0, 0, 0), "{steps:?}");
            }
        }
    }
}

#[test]
fn a_node_with_a_hung_agent_stops_answering_before_its_successor_starts() {
    let cluster = Cluster {
        fence_device: false,
        watchdog: false,
        ..Cluster::DEFAULT
    };
    let steps = [
        (AgentFrozen, 0, 32, Some(90)),
        (AllLinksCut, 0, 40, Some(90)),
    ];
    for world in holds(cluster, &steps) {
        assert_eq!(world.counts.starts, 1);
    }
}

#[test]
fn the_fast_timing_keeps_containers_on_the_network_without_etcd_or_without_the_link() {
    let histories: [&[Step]; 3] = [
        &[(EtcdDown, 0, 20, Some(90))],
        &[(AllLinksCut, 0, 20, Some(90))],
        &[(WitnessDown, 0, 10, Some(120)), (Reboot, 1, 20, None)],
    ];
    for steps in histories {
        for world in holds(Cluster::FAST, steps) {
            let disruptions = (world.counts.starts, world.counts.isolated_ms);
            assert_eq!(disruptions, (0, 0), "{steps:?}");
        }
    }
}

#[test]
fn a_stopped_agent_leaves_neither_a_promise_nor_a_deadline_behind() {
    // The agent of node0 waits for a standby for a while, and then exits without a switchover.
    let fences = |standby_returns: u64| {
        let steps = [
            (AgentStopped, 1, 20, Some(standby_returns)),
            (AgentStopped, 0, 25, Some(150)),
            (AllLinksCut, 0, standby_returns + 4, Some(150)),
        ];
        holds(Cluster::FAST, &steps)[0].counts.fenced
    };
    assert!((30..70).step_by(5).map(fences).sum::<u64>() > 0);
    let stays_on_the_network: &[Step] = &[
        (EtcdDown, 0, 20, Some(50)),
        (AgentStopped, 0, 26, Some(70)),
        (Reboot, 1, 60, None),
    ];
    for world in holds(Cluster::FAST, stays_on_the_network) {
        assert!(world.counts.isolated_ms < SECOND);
    }
}

#[test]
fn with_client_leases_off_the_service_survives_a_standby_reboot_during_a_witness_outage() {
    let cluster = Cluster {
        etcd_on_nodes: true,
        ..PAIR
    };
    for world in holds(
        cluster,
        &[(WitnessDown, 0, 10, Some(120)), (Reboot, 1, 20, None)],
    ) {
        assert_eq!(world.counts.starts, 0);
    }
}

#[test]
fn stopping_the_agent_while_isolated_leaves_the_containers_to_the_next_one() {
    let steps = [
        (AllLinksCut, 0, 20, Some(70)),
        (EtcdDown, 0, 20, Some(70)),
        (AgentStopped, 0, 30, Some(75)),
    ];
    for world in holds(Cluster::DEFAULT, &steps) {
        assert_eq!((world.counts.starts, world.counts.resets), (0, 0));
    }
}

#[test]
fn an_isolated_node_rejoins_as_the_standby_if_the_record_was_deleted_after_a_failover() {
    let steps = [(Isolated, 0, 30, Some(100)), (ManualMode, 1, 39, Some(90))];
    holds(Cluster::DEFAULT, &steps);
}

#[test]
fn a_node_that_is_fenced_just_after_it_has_reconnected_is_switched_on() {
    let cluster = Cluster {
        fence_device: true,
        watchdog: false,
        detection: 2500,
        ..PAIR
    };
    for repaired in 42..46 {
        let steps = [
            (AgentFrozen, 0, 10, None),
            (Isolated, 0, 40, Some(repaired)),
        ];
        holds(cluster, &steps);
    }
}

#[test]
fn health_checks_resume_if_the_state_directory_hangs_during_a_switchover() {
    let cluster = Cluster {
        topology: Topology::QuorumTriple,
        ..PAIR
    };
    for hangs in 16..20 {
        let steps = [
            (Switchover, 0, 15, None),
            (StateDirHung, 1, hangs, None),
            (ReadOnly, 1, 25, None),
        ];
        holds(cluster, &steps);
    }
}

#[test]
fn a_slow_etcd_does_not_put_off_a_takeover_for_ever() {
    let steps = [(EtcdSlow, 0, 10, None), (PowerLoss, 0, 30, None)];
    holds(Cluster::DEFAULT, &steps);
}

#[test]
fn isolating_a_handed_back_node_whose_agent_jobs_hang_causes_no_split_brain() {
    let steps = [
        (JobsHang, 0, 15, Some(60)),
        (HandedBack, 0, 16, Some(60)),
        (Isolated, 0, 23, Some(60)),
        (AgentFrozen, 0, 24, Some(30)),
    ];
    holds(Cluster::DEFAULT, &steps);
}

#[test]
fn a_busy_store_that_turns_read_only_after_its_disk_hung_moves_to_the_peer() {
    let steps = [
        (DiskHung, 0, 10, None),
        (ShellInStore, 0, 20, None),
        (ReadOnly, 0, 250, None),
    ];
    holds(Cluster::DEFAULT, &steps);
}
