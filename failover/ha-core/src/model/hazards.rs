//! Conditions on one node that leave the service running, but would spoil a switchover or failover.

use crate::base::finding::{Code, Finding, Severity};
use crate::base::remedy::{Advice, Subcommand as Run, advice};
use crate::model::facts::{DRILL_CONTAINER, Drbd, Facts, Role};
use crate::model::records::damage::DamageReason;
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
            all.push(Finding::new(
                Severity::Warning,
                Code::ResourceDiffers,
                name,
                drift.to_string(),
                // A reload would activate half of that change.
                match &self.interrupted_change {
                    Some(command) => advice!(
                        "run the interrupted {} again",
                        Advice::repeat(command, node)
                    ),
                    None => advice!("run {} on {node}", Run::Reload.of(name).on(node)),
                },
            ));
        }
        let omitted = self
            .store
            .iter()
            .flat_map(|it| it.containers_still_unplaced(resource, &self.lxcpath));
        all.extend(omitted.map(|container| omitted_container(&container, resource, node)));
        all.extend(self.small_metadata());
        all.extend(self.damage());
        for change in &self.differs_offline {
            all.push(Finding::new(
                Severity::Warning,
                Code::ResourceDiffers,
                name,
                format!("drbd.conf needs `{change}`, which interrupts replication on {node}"),
                advice!(
                    "run {} and the steps that it prints, or revert the edit",
                    Run::Apply.alone().on(node)
                ),
            ));
        }
        let peers = self.drbd.iter().flat_map(|drbd| &drbd.peers);
        all.extend(peers.filter(|(_, peer)| peer.uncounted).map(|(tiebreaker, _)| {
            Finding::new(Severity::Warning, Code::NoQuorum,
                name,
                format!("its metadata does not list {tiebreaker}, so {node} would lose quorum with the other replica"),
                advice!("run {} on {node}", Run::Up.of(name).on(node)),
            )
        }));
        // The agent keeps its own record of which replicas are current, and checks the policies.
        let manual = resource.automatic.is_none();
        let is_in_sync = self.drbd.as_ref().is_some_and(Drbd::is_current);
        all.extend(
            self.missing_policy()
                .filter(|_| manual && resource.has_data(node)),
        );
        if self.replica_is_older {
            all.push(Finding::new(Severity::Warning, Code::DataMayBeStale,
                name,
                format!("the replica on {node} is older than its peer knows it to have been, as after a restored image"),
                advice!("it is copied in full once the nodes are connected; {} on {node} waits for that. In a split brain, {node} is the victim", Run::WaitSync.of(name).on(node)),
            ));
        } else if self.resync_unconfirmed && is_in_sync {
            all.push(Finding::new(Severity::Warning, Code::DataMayBeStale,
                name,
                format!("the peer has not confirmed the end of the resync to {node}, so a takeover would be refused"),
                unconfirmed_remedy(name, node),
            ));
        } else if manual && self.is_current_without_evidence() {
            all.push(Finding::new(Severity::Warning, Code::DataMayBeStale,
                name,
                format!("only the connection shows that {node} is up to date, so a takeover after its loss would be refused"),
                advice!("run {} on {node}", Run::WaitSync.of(name).on(node)),
            ));
        }
        all
    }

    /// Why a standby could not prove that it has all writes after the loss of the active node.
    fn missing_policy(&self) -> Option<Finding> {
        let (name, node) = (&self.resource, &self.node);
        let drbd = self.drbd.as_ref().filter(|drbd| drbd.is_current())?;
        let active = drbd.primary_peer()?;
        let (problem, remedy) = if self.policy_unconfirmed {
            (
                format!(
                    "{active} has not confirmed that `fencing resource-and-stonith` is in effect there"
                ),
                advice!(
                    "if it is not, set it in drbd.conf and run {} on {active}; otherwise run {} on {active}, which answers",
                    Run::Reload.of(name).on(active),
                    Run::Up.of(name).on(active)
                ),
            )
        } else if drbd.fencing.is_some() && !drbd.freezes() && drbd.quorum.is_none() {
            (
                format!("DRBD runs without `fencing resource-and-stonith` on {node}"),
                advice!(
                    "set it in drbd.conf on all nodes, and run {} on each",
                    Run::Reload.of(name)
                ),
            )
        } else {
            return None;
        };
        Some(Finding::new(
            Severity::Warning,
            Code::FreshnessNotProved,
            name,
            format!("{problem}, so {active} may write alone, and a takeover would be refused"),
            remedy,
        ))
    }

    /// Whether this standby matches the active node, and only the connection shows that.
    fn is_current_without_evidence(&self) -> bool {
        let is_ready = |d: &Drbd| d.primary_peer().is_some() && d.freezes() && d.is_current();
        self.drbd.as_ref().is_some_and(is_ready)
            && !self.ledger.handed_back
            && !self.ledger_unseen()
            && self.recorded_proof_of_current_data().is_none()
    }

    /// The verdict that this replica must not overwrite another.
    #[must_use]
    pub fn damage(&self) -> Option<Finding> {
        let (name, node) = (&self.resource, &self.node);
        // A marker that release 0.2.2 stored has only the time.
        let (when, verdict) = (self.damaged.as_ref()?, self.damage_verdict.as_ref());
        let is_stranded = |drbd: &Drbd| drbd.role != Role::Primary && drbd.given_up();
        let first = match &self.drbd {
            Some(drbd) if is_stranded(drbd) => {
                let is_standby = self.ledger.owner.as_ref().is_some_and(|it| it != node);
                let activate = if is_standby {
                    Run::Takeover
                } else {
                    Run::Start
                };
                advice!(
                    "unless a peer is active, run {} on {node} (with automatic failover, disarm it first). Then ",
                    activate.of(name).on(node)
                )
            }
            _ => Advice::default(),
        };
        let why = match verdict.map(|it| it.reason) {
            Some(DamageReason::FoundDamaged) => " (a check has found damage)",
            Some(DamageReason::Inconclusive) => {
                " (Btrfs's checksums do not cover all that differs)"
            }
            Some(DamageReason::VerifyUnfinished) => {
                " (a verify has not judged the differences yet)"
            }
            Some(DamageReason::TookOver) => {
                " (it differed from the active one before the takeover, or the record of the last verify is unreadable)"
            }
            Some(DamageReason::TakeoverUnfinished) => {
                " (its takeover ended before it could read the record of the last verify)"
            }
            _ => "",
        };
        let scrub = Run::Scrub.of(name).on(node);
        let evidence = match verdict {
            Some(it) if it.awaits_scrub() => advice!(
                "a {} that finds no damage lifts this; it starts by itself when the peer connects",
                scrub
            ),
            Some(it) if it.blocks.is_none() && self.drbd.as_ref().is_some_and(Drbd::connected) => advice!(
                "the blocks are not all known, so run {} on {node} first, which judges them",
                Run::Verify.of(name).on(node)
            ),
            Some(it) if !it.scrub_can_decide() && it.reason != DamageReason::Unknown => {
                "no scrub can judge all these blocks: check the files with their application, and copy the peer's version if it is the good one".into()
            }
            _ => advice!(
                "restore the damaged files, and run {}, which lifts this if it can judge all of them and finds no damage",
                scrub
            ),
        };
        Some(Finding::new(
            Severity::Error,
            Code::OutOfSync,
            name,
            format!(
                "the replica on {node} may be damaged in blocks that a peer has intact{why}, so no resync starts from it since {when}"
            ),
            advice!(
                "{}`failover verify {name} --last` shows the files; {}. To give the peer's version up, run {} on {node}",
                first,
                evidence,
                Run::Verify
                    .of(name)
                    .with_consent("--overwrite-peers")
                    .on(node)
            ),
        ))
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
                     bypass the activity log, so every crash of {node} needs a resync of the whole volume"
                ),
                format!(
                    "while {node} is the standby, run `failover replace-disk {name} {node} --disk DEVICE` with a \
                     device that is larger by 1 MiB and 32 MiB per TiB; a module that emulates DRBD 8.4 must be replaced first"
                ),
            )
        })
    }

    /// Refuses to use the original of an interrupted move. The rerun would put the copy in its place regardless.
    #[must_use]
    pub fn retired_original(&self, container: &str) -> Option<Finding> {
        let to = self.containers.get(container)?.moved_to.as_ref()?;
        let resume = Run::MoveContainer.of(&self.resource).with(container);
        Some(Finding::new(
            Severity::Error,
            Code::OperationOpen,
            format!("container {container}"),
            format!("its move to {to} was interrupted, and only the copy counts now"),
            advice!("run {} first", resume.with("--to").with(to)),
        ))
    }

    /// Containers and volumes in use that the placement does not move. They keep this node from
    /// being demoted.
    pub(crate) fn unplaced(&self, resource: &Resource) -> Vec<Finding> {
        let lxcpath = resource.lxcpath.display();
        let containers = self.unplaced_containers.iter().map(|container| {
            Finding::new(Severity::Error, Code::ContainerNotPlaced,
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
    pub fn unless_of_a_drill(&self, container: &str, remedy: String) -> Advice {
        if container != DRILL_CONTAINER {
            return remedy.into();
        }
        let (name, node) = (&self.resource, &self.node);
        advice!(
            "a running drill removes it at its end; after a killed one, run {} on {node}. Only if it is your own, {remedy}",
            Run::Drill.of(name).with("--clean").on(node)
        )
    }

    /// The refusal to attach a volume whose disk contradicts its metadata.
    pub(crate) fn disk_mismatch(&self, volume: u16) -> Option<Finding> {
        let mismatch = self.disk_mismatches.get(&volume)?;
        Some(Finding::new(
            Severity::Error,
            Code::DiskDataMismatch,
            self.conf.volumes.get(&volume)?.disk.display().to_string(),
            mismatch.to_string(),
            mismatch.remedy(&self.resource, &self.node),
        ))
    }
}

/// A container that ran on an earlier owner of the store, and that the placement of `node` lacks.
pub fn omitted_container(container: &str, resource: &Resource, node: &str) -> Finding {
    let name = &resource.name;
    Finding::new(
        Severity::Warning,
        Code::ContainerNotPlaced,
        format!("container {container}"),
        format!(
            "it is not started, because only the placement of the formerly active node has it, not that of {node}"
        ),
        advice!(
            "run {} when that node is back, or add the container to the placement of {node}; then run {}. \
             If it is not needed, remove it from {}",
            Run::Apply.alone(),
            Run::Start.of(name).on(node),
            resource.lxcpath.display().to_string()
        ),
    )
}

/// What to do on `node` when the end of its resync stays unconfirmed.
pub fn unconfirmed_remedy(resource: &str, node: &str) -> Advice {
    advice!(
        "check that `fencing resource-and-stonith` is in effect on the peer, and that {node} reaches it by UDP on DRBD's \
         port, which needs a `shared-secret`, or by ssh; then run {} on {node} (without ssh: `failover up` on the peer first)",
        Run::WaitSync.of(resource).on(node)
    )
}
