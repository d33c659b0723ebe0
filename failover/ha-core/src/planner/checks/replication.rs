//! Checks DRBD's connections and disk states.

use crate::base::finding::Code;
use crate::base::human;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::facts::{BackingDisk, Disk, Drbd, PeerFacts, Replication, Role};
use crate::placement::listed;
use crate::planner::Planner;

impl<'a> Planner<'a> {
    /// Returns the kernel's state of the resource, or adds an error and returns `None` if the
    /// resource is down. Suspended I/O adds an error too, but the state is still returned.
    pub(in crate::planner) fn require_drbd_up(&mut self) -> Option<&'a Drbd> {
        let name = self.resource_name();
        let has_blank_disk = self
            .facts
            .disks
            .values()
            .any(|disk| matches!(disk, BackingDisk::Blank));
        let bring_up_command = self.remedy_on_this_node(if has_blank_disk {
            Run::Prepare
        } else {
            Run::Up
        });
        if !self.facts.module.loaded {
            self.add_error(
                Code::ModuleNotLoaded,
                "module drbd",
                "the DRBD module is not loaded",
                advice!("run {}; it loads the module", bring_up_command),
            );
            return None;
        }
        match &self.facts.drbd {
            Some(drbd) => {
                // A Secondary has no writes that could wait for a quorum.
                let writes_would_hang = drbd.role == Role::Primary || !drbd.lacks_quorum();
                if let Some(suspension_cause) =
                    drbd.suspended.as_ref().filter(|_| writes_would_hang)
                {
                    let peer_names = match &drbd.apart()[..] {
                        [] => self.peer_names_text(),
                        disconnected_nodes => listed(disconnected_nodes),
                    };
                    let remedy = if drbd.suspended_for_fencing {
                        format!(
                            "restore {peer_names} or the link, and I/O resumes; if {peer_names} is off, \
                             `failover takeover {name}` here confirms that and resumes I/O; \
                             if {peer_names} is already active, or this node must stop anyway: \
                             `failover stop {name} --fail-held-writes \"who: why\"`"
                        )
                    } else {
                        "resolve that first, then resume I/O".to_owned()
                    };
                    self.add_error(
                        Code::IoSuspended,
                        &name,
                        format!("its I/O is suspended ({suspension_cause}): writes would hang"),
                        remedy,
                    );
                }
                Some(drbd)
            }
            None => {
                if self.facts.conf.problem.is_none() {
                    self.add_error(
                        Code::ResourceDown,
                        &name,
                        "not configured in the kernel",
                        advice!("run {}", bring_up_command),
                    );
                }
                None
            }
        }
    }

    /// Refuses the request unless all other replicas are connected.
    pub(in crate::planner) fn check_all_connected(&mut self, drbd: &Drbd) {
        let peers = self.other_replica_nodes();
        self.check_connected_to(drbd, &peers);
    }

    /// Refuses the request unless all of `nodes` are connected, and names the likely cause.
    pub(in crate::planner) fn check_connected_to(&mut self, drbd: &Drbd, nodes: &[&str]) {
        let name = self.resource_name();
        let mut disconnected_nodes = nodes.iter().filter(|n| !drbd.connected_to(n)).peekable();
        // Under DRBD 9 one side of a split brain may keep trying to connect, so the report of the
        // split brain is checked before the state of the connection.
        if disconnected_nodes.peek().is_some() && self.facts.split_brain.is_some() {
            self.report_split_brain();
            return;
        }
        for peer in disconnected_nodes {
            let is_standalone = drbd.peers.get(*peer).is_none_or(PeerFacts::given_up);
            if let Some(damage) = self.facts.damage().filter(|_| is_standalone) {
                self.findings.push(damage);
            } else if is_standalone {
                self.add_error(
                    Code::SplitBrainSuspected,
                    &name,
                    format!(
                        "the connection to {peer} is not configured (StandAlone): it was \
                     disconnected manually, or DRBD dropped it because the data diverged"
                    ),
                    advice!(
                        "compare `failover status` on both nodes; if nothing diverged, run {}",
                        self.remedy_on_this_node(Run::Up)
                    ),
                );
            } else {
                self.add_error(
                    Code::NotConnected,
                    &name,
                    format!("no connection to {peer}"),
                    format!("bring {peer} and the replication link up; `failover takeover` is for a node that is off"),
                );
            }
        }
    }

    pub(in crate::planner) fn report_split_brain(&mut self) {
        let name = self.resource_name();
        let peer_names = self.peer_names_text();
        let reported_at = self.facts.split_brain.clone().unwrap_or_default();
        self.add_error(
            Code::SplitBrain,
            &name,
            format!("split brain: both nodes have written independently, and DRBD has closed the connection ({reported_at})"),
            format!(
                "decide whose changes are discarded; then on that node `failover \
                 resolve-split-brain {name} --victim ITS-NAME --keep DIRECTORY --accept \
                 \"who: why\"`, and the same on the survivor ({peer_names} or this node)"
            ),
        );
    }

    /// Refuses the request unless all local disks are UpToDate.
    pub(in crate::planner) fn check_local_disks_up_to_date(&mut self, drbd: &Drbd) {
        let node = &self.facts.node;
        let name = self.resource_name();
        if drbd.all_disks(Disk::UpToDate) {
            return;
        }
        let disk_states: Vec<_> = drbd
            .volumes
            .iter()
            .map(|(n, v)| match drbd.out_of_sync_kib(*n) {
                Some(kib) if kib > 0 => {
                    format!("volume {n} {} with {} out of sync", v.disk, human::kib(kib))
                }
                _ => format!("volume {n} {}", v.disk),
            })
            .collect();
        let mut peer_volumes = drbd.copies().flat_map(|(_, p)| p.volumes.values());
        let remedy = if peer_volumes.any(|v| v.replication == Replication::SyncTarget) {
            "a resync is running; wait until it ends"
        } else {
            "connect to an UpToDate peer and let it resync"
        };
        self.add_error(
            Code::DiskNotUpToDate,
            name,
            format!(
                "the disk of {node} is not UpToDate: {}",
                disk_states.join(", ")
            ),
            remedy,
        );
    }

    /// Reports that this replica and that of `peer` differ although both count as UpToDate. It is
    /// not known which of them is correct.
    pub(in crate::planner) fn report_out_of_sync(&mut self, kib: u64, peer: &str) {
        let out_of_sync_size = human::kib(kib);
        let name = self.resource_name();
        // While a node is active, differing replicas are an error that refuses the request. With no
        // active node they are only a warning, so that the service can still be started.
        let has_primary = |drbd: &Drbd| drbd.role == Role::Primary || drbd.primary_peer().is_some();
        let add_finding = if self.facts.drbd.as_ref().is_some_and(has_primary) {
            Self::add_error
        } else {
            Self::add_warning
        };
        add_finding(
            self,
            Code::OutOfSync,
            name.clone(),
            format!(
                "{out_of_sync_size} differ from the replica on {peer}, although both are UpToDate (found \
                 by an online verify; DRBD does not resync it automatically)"
            ),
            advice!(
                "determine which replica is correct; on the node with the bad one run {}, which overwrites it from the peer",
                Run::Resync.of(&name).with_consent("--accept")
            ),
        );
    }

    /// Checks that a connected node has the newest data. A running resync from this node to a peer
    /// is only a warning.
    pub(in crate::planner) fn check_local_data_newest(&mut self, drbd: &Drbd) {
        self.check_local_disks_up_to_date(drbd);
        let name = self.resource_name();
        for (peer, peer_facts) in drbd.copies().filter(|(_, c)| c.connected()) {
            if let Some(kib) = drbd.differs_from(peer) {
                self.report_out_of_sync(kib, peer);
            }
            if peer_facts.busy() {
                self.add_error(
                    Code::ResyncRunning,
                    &name,
                    format!("a resync with {peer} is starting or paused"),
                    "run the command again in a moment",
                );
            } else if !peer_facts.has_all() {
                self.add_warning(
                    Code::PeerDiskNotUpToDate,
                    &name,
                    format!(
                        "the disk of {peer} is resyncing; there is no redundancy until it \
                     finishes"
                    ),
                    advice!("{} waits for it", self.remedy_on_this_node(Run::WaitSync)),
                );
            }
        }
    }

    /// Refuses the request unless this node and `peer` have identical, complete data.
    pub(in crate::planner) fn check_in_sync_with(&mut self, drbd: &Drbd, peer: &str) {
        self.check_local_disks_up_to_date(drbd);
        self.check_peer_replica(drbd, peer);
    }

    /// Refuses the request unless all replicas are identical and complete.
    pub(in crate::planner) fn check_all_in_sync(&mut self, drbd: &Drbd) {
        self.check_local_disks_up_to_date(drbd);
        for peer in self.other_replica_nodes() {
            self.check_peer_replica(drbd, peer);
        }
    }

    fn check_peer_replica(&mut self, drbd: &Drbd, peer: &str) {
        let Some(peer_facts) = drbd.peers.get(peer).filter(|p| p.connected()) else {
            return;
        };
        if let Some(kib) = drbd.differs_from(peer) {
            self.report_out_of_sync(kib, peer);
        }
        let name = self.resource_name();
        if !peer_facts.has_all() {
            let disk_states: Vec<_> = peer_facts
                .volumes
                .iter()
                .map(|(n, v)| match v.out_of_sync_kib {
                    Some(kib) if kib > 0 => {
                        format!("volume {n} {} with {} out of sync", v.disk, human::kib(kib))
                    }
                    _ => format!("volume {n} {}", v.disk),
                })
                .collect();
            self.add_error(
                Code::PeerDiskNotUpToDate,
                &name,
                format!(
                    "the disk of {peer} is not UpToDate: {}",
                    disk_states.join(", ")
                ),
                "wait until the resync ends",
            );
        }
        if peer_facts.busy() {
            self.add_error(
                Code::ResyncRunning,
                &name,
                "a resync is starting or paused",
                "wait until it ends",
            );
        }
    }
}
