//! Conditions on one node that leave the service running, but would spoil a switchover or failover.

use crate::base::finding::{Code, Finding};
use crate::model::facts::{DRILL_CONTAINER, Drbd, Facts, Role};
use crate::placement::Resource;

impl Facts {
    /// Lists what would spoil a switchover or failover although the service works. `status` shows
    /// each as degraded.
    #[must_use]
    pub fn hazards(&self, resource: &Resource) -> Vec<Finding> {
        if self.ledger.handed_back {
            return Vec::new();
        }
        let (name, node) = (&resource.name, &self.node);
        let mut all = self.unplaced(resource);
        all.extend(
            self.disk_mismatches
                .keys()
                .filter_map(|volume| self.disk_mismatch(*volume)),
        );
        for drift in self.drift.iter().filter(|drift| drift.affects_failover()) {
            all.push(Finding::warning(
                Code::ResourceDiffers,
                name,
                drift.to_string(),
                format!("run `failover reload {name}` on {node}"),
            ));
        }
        all.extend(self.small_metadata());
        all.extend(self.damage());
        for change in &self.differs_offline {
            all.push(Finding::warning(
                Code::ResourceDiffers,
                name,
                format!("drbd.conf needs `{change}`, which the next boot of {node} would do"),
                "run `failover apply` and the steps that it prints, or revert the edit",
            ));
        }
        let peers = self.drbd.iter().flat_map(|drbd| &drbd.peers);
        all.extend(peers.filter(|(_, peer)| peer.uncounted).map(|(tiebreaker, _)| {
            Finding::warning(
                Code::NoQuorum,
                name,
                format!("its metadata does not list {tiebreaker}, so {node} would lose quorum with the other replica"),
                format!("run `failover up {name}` on {node}"),
            )
        }));
        // The agent keeps its own record of which replicas are current.
        let manual = resource.automatic.is_none();
        if manual && self.resync_unconfirmed && self.drbd.as_ref().is_some_and(Drbd::is_current) {
            all.push(Finding::warning(
                Code::DataMayBeStale,
                name,
                format!("the peer has not confirmed the end of the resync to {node}, so a takeover would be refused"),
                unconfirmed_remedy(name, node),
            ));
        } else if manual && self.is_current_without_evidence() {
            all.push(Finding::warning(
                Code::DataMayBeStale,
                name,
                format!("only the connection shows that {node} is up to date, so a takeover after its loss would be refused"),
                format!("run `failover wait-sync {name}` on {node}"),
            ));
        }
        all
    }

    /// Whether a command, DRBD's handler or its counters have shown that the replica was current
    /// during this boot. Unlike the connection's state, that evidence outlasts the loss of the peer.
    pub(crate) fn was_current_in_this_boot(&self) -> bool {
        self.ledger.was_current_in(&self.boot_id)
            || self.resync_ended.is_some()
            || self.received_writes
    }

    /// Whether this standby matches the active node, and only the connection shows that.
    fn is_current_without_evidence(&self) -> bool {
        let is_ready = |d: &Drbd| d.primary_peer().is_some() && d.freezes() && d.is_current();
        self.drbd.as_ref().is_some_and(is_ready)
            && !self.ledger.handed_back
            && !self.ledger_unseen()
            && !self.was_current_in_this_boot()
    }

    /// The verdict that this replica must not overwrite another.
    #[must_use]
    pub fn damage(&self) -> Option<Finding> {
        let (name, node) = (&self.resource, &self.node);
        let is_stranded = |drbd: &Drbd| drbd.role != Role::Primary && drbd.given_up();
        let first = match &self.drbd {
            Some(drbd) if is_stranded(drbd) => format!(
                "unless a peer has taken over, start the service on {node} with `failover takeover {name}`. Then "
            ),
            _ => String::new(),
        };
        self.damaged.as_ref().map(|when| {
            Finding::error(
                Code::OutOfSync,
                name,
                format!("the replica on {node} may be damaged in blocks that a peer has intact, so no resync starts from it since {when}"),
                format!(
                    "{first}`failover verify {name} --last` shows the files, and a `failover scrub {name}` that finds no damage lifts this. To give the peer's version up, \
                     run `failover verify {name} --overwrite-peers \"who: why\"` on {node}"
                ),
            )
        })
    }

    /// The volumes whose DRBD 9 metadata has one bitmap slot.
    pub(crate) fn small_metadata(&self) -> impl Iterator<Item = Finding> {
        let (name, node) = (&self.resource, &self.node);
        self.backing.iter().filter(|(_, b)| b.may_skip_log).map(move |(number, _)| {
            Finding::warning(
                Code::ActivityLogMayBeSkipped,
                name,
                format!(
                    "volume {number} has DRBD 9 metadata with room for one peer: after a role change, writes may \
                     bypass the activity log, and a crash can then make the replicas differ silently"
                ),
                format!(
                    "while {node} is the standby, run `failover replace-disk {name} {node} --disk DEVICE` with a \
                     device that is larger by 1 MiB and 32 MiB per TiB; a module that emulates DRBD 8.4 must be replaced first"
                ),
            )
        })
    }

    /// Containers and volumes in use that the placement does not move. They keep this node from
    /// being demoted.
    pub(crate) fn unplaced(&self, resource: &Resource) -> Vec<Finding> {
        let lxcpath = resource.lxcpath.display();
        let containers = self.unplaced_containers.iter().map(|container| {
            Finding::error(
                Code::ContainerNotPlaced,
                format!("container {container}"),
                "it runs from the store and is not in the placement",
                self.unless_of_a_drill(
                    container,
                    format!("stop it (`lxc-stop -P {lxcpath} -n {container}`), or add it to the placement on all nodes"),
                ),
            )
        });
        let volumes = self.volume_users.iter().map(|(volume, users)| {
            Finding::error(
                Code::VolumeNotPlaced,
                format!("volume {volume} of {}", resource.name),
                format!("it is in use ({}), and only volume {} moves with the store", users.join(", "), resource.volume),
                "stop using it: move its data into the store, or give it a DRBD resource and a placement entry of its own",
            )
        });
        containers.chain(volumes).collect()
    }

    /// The `remedy` for a container outside the placement, preceded by a drill's if it has that name.
    pub(crate) fn unless_of_a_drill(&self, container: &str, remedy: String) -> String {
        if container != DRILL_CONTAINER {
            return remedy;
        }
        let (name, node) = (&self.resource, &self.node);
        format!(
            "a running drill removes it at its end; after a killed one, run `failover drill {name} --clean` on {node}. \
             Only if it is your own, {remedy}"
        )
    }

    /// The refusal to attach a volume whose disk contradicts its metadata.
    pub(crate) fn disk_mismatch(&self, volume: u16) -> Option<Finding> {
        let mismatch = self.disk_mismatches.get(&volume)?;
        Some(Finding::error(
            Code::DiskDataMismatch,
            self.conf.volumes.get(&volume)?.disk.display().to_string(),
            mismatch.to_string(),
            mismatch.remedy(&self.resource),
        ))
    }
}

/// What to do on `node` when the end of its resync stays unconfirmed.
pub(crate) fn unconfirmed_remedy(resource: &str, node: &str) -> String {
    format!(
        "check that `fencing resource-and-stonith` is in effect on the peer, and that {node} reaches it by UDP on DRBD's \
         port or by ssh; then run `failover wait-sync {resource}` on {node} (without ssh: `down`, then `up`)"
    )
}
