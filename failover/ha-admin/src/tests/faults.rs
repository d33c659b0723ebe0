//! Plans and runs whole operations on a fake cluster, with a fault at each call that changes something.

use ha_core::secret::Secret;
use ha_failover::{Attestation, ExitStatus};

use super::fake_cluster::{FakeCluster, Fault, NodeState};
use crate::*;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Apply,
    EnableFencing,
    SetContainer,
    RemoveContainer,
}

const OPERATIONS: [Operation; 4] = [
    Operation::Apply,
    Operation::EnableFencing,
    Operation::SetContainer,
    Operation::RemoveContainer,
];

impl Operation {
    /// Plans the operation on node a, after the edit that `apply` is to distribute.
    fn plan<'a>(self, cluster: &FakeCluster, hosts: &'a Hosts) -> Plan<'a> {
        let plan = match self {
            Self::Apply => {
                cluster.state().survey.edit(0, "20s", "25s");
                Apply::default().plan(hosts)
            }
            Self::EnableFencing => {
                let mut agent = FenceAgent::new("fence_ipmilan");
                agent.password = Some(Secret::new("hunter2"));
                for (node, ip) in [("a", "10.0.1.1"), ("b", "10.0.1.2")] {
                    agent
                        .nodes
                        .insert(node.into(), [("ip".into(), ip.into())].into());
                }
                EnableFencing::Agent(agent).plan(hosts)
            }
            Self::SetContainer => {
                let mut set = SetContainer::new("r0", "web");
                set.ready = Some(ReadyCheck::Exec("true".into()));
                set.plan(hosts)
            }
            Self::RemoveContainer => {
                let mut remove = RemoveContainer::new("r0", "web");
                remove.erase = Some(Attestation::new("test: obsolete").unwrap());
                remove.plan(hosts)
            }
        };
        plan.unwrap()
    }

    /// Returns the exit status and the printed text.
    fn run(self, cluster: &FakeCluster) -> (ExitStatus, String) {
        let (hosts, mut text) = (cluster.connect(0), String::new());
        let status = self
            .plan(cluster, &hosts)
            .run(&mut |progress| text += &format!("{progress}\n"));
        (status, text)
    }

    /// The nodes after a run without a fault, and the number of its calls that change something.
    fn undisturbed(self) -> (Vec<NodeState>, usize) {
        let cluster = FakeCluster::new();
        let (status, text) = self.run(&cluster);
        assert_eq!(status, ExitStatus::Done, "{text}");
        let changes = cluster.state().changes;
        (cluster.nodes(), changes)
    }
}

/// Runs each operation with `fault` at each of its calls, and passes the cluster, the exit status and the text to `check`.
fn at_each_call(fault: Fault, mut check: impl FnMut(Operation, &FakeCluster, ExitStatus, &str)) {
    for operation in OPERATIONS {
        for call in 0..operation.undisturbed().1 {
            let cluster = FakeCluster::new();
            cluster.state().fault = Some((fault, call));
            let (status, text) = operation.run(&cluster);
            check(
                operation,
                &cluster,
                status,
                &format!("{fault:?} at call {call}:\n{text}"),
            );
        }
    }
}

#[test]
fn planning_an_operation_changes_nothing() {
    for operation in OPERATIONS {
        let cluster = FakeCluster::new();
        let hosts = cluster.connect(0);
        let plan = operation.plan(&cluster, &hosts);
        assert!(!plan.summary().steps.is_empty(), "{plan:?}");
        assert_eq!(cluster.state().changes, 0, "{operation:?}");
    }
}

#[test]
fn a_completed_operation_leaves_the_same_new_files_in_effect_on_both_nodes() {
    let before = FakeCluster::new().nodes();
    for operation in OPERATIONS {
        let nodes = operation.undisturbed().0;
        assert!(nodes[0].files != before[0].files, "{operation:?}");
        for node in &nodes {
            assert!(
                node.files == nodes[0].files && node.in_effect == node.files,
                "{operation:?}"
            );
            assert!(
                node.named == nodes[0].named && !node.has_pending_change,
                "{operation:?}"
            );
        }
    }
}

#[test]
fn a_failed_call_either_restores_both_nodes_or_exits_with_an_error() {
    let (before, mut rollbacks) = (FakeCluster::new().nodes(), 0);
    at_each_call(Fault::Error, |_, cluster, status, text| {
        if status == ExitStatus::RolledBack {
            rollbacks += 1;
            assert!(cluster.nodes() == before, "{text}");
        } else {
            assert_eq!(status, ExitStatus::Error, "{text}");
        }
    });
    assert!(rollbacks > OPERATIONS.len());
}

#[test]
fn a_call_without_a_reply_in_time_exits_with_the_status_unknown() {
    at_each_call(Fault::Timeout, |_, _, status, text| {
        assert_eq!(status, ExitStatus::Unknown, "{text}");
    });
}

#[test]
fn a_rerun_after_a_fault_at_any_call_ends_like_an_undisturbed_run() {
    for fault in [Fault::Error, Fault::Timeout, Fault::ClientCrash] {
        at_each_call(fault, |operation, cluster, _, first| {
            let expected = operation.undisturbed().0;
            // Only the reply to the last call was lost.
            if cluster.nodes() == expected {
                return;
            }
            let (status, second) = operation.run(cluster);
            assert_eq!(status, ExitStatus::Done, "{first}\n{second}");
            assert!(cluster.nodes() == expected, "{first}\n{second}");
        });
    }
}

#[test]
fn a_refused_plan_sends_no_call_that_changes_something() {
    let cluster = FakeCluster::new();
    let hosts = cluster.connect(0);
    let without_consent = RemoveContainer::new("r0", "web").plan(&hosts).unwrap();
    assert_eq!(without_consent.run(&mut |_| {}), ExitStatus::Refused);
    assert_eq!(cluster.state().changes, 0);
}

#[test]
fn clients_on_different_nodes_take_the_locks_in_the_same_order() {
    for local in [0, 1] {
        let cluster = FakeCluster::new();
        drop(Apply::default().plan(&cluster.connect(local)).unwrap());
        assert_eq!(cluster.state().locked, ["a", "b"]);
    }
}
