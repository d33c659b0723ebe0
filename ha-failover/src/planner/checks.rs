//! Checks of the planner: conditions for requests, and warnings.

use super::{Planner, QUICK};
use crate::base::finding::{Code, Severity};
use crate::model::action::Action;
use crate::model::facts::{
    BackingDisk, ConfProblem, ContainerState, Disk, Drbd, PeerFacts, Replication, Role, UnseenKind,
};
use crate::model::request::Request;
use crate::placement::{differences, listed};

impl<'a> Planner<'a> {
    /// The conditions for every request; `false` if further checks make no sense.
    pub(super) fn everywhere(&mut self, request: &Request) -> bool {
        let facts = self.facts;
        let name = self.name();
        if let Err(e) = self.resource.has(&facts.node) {
            self.error(
                Code::NodeNotInPlacement,
                &name,
                e.to_string(),
                e.hint().unwrap_or("correct the placement"),
            );
            return false;
        }
        if !facts.privileged {
            self.error(
                Code::NotPrivileged,
                &facts.node,
                "not running as root (CAP_SYS_ADMIN and CAP_NET_ADMIN are needed)",
                "run it as root",
            );
            return false;
        }
        if !self.resource.has_data(&facts.node) && request.needs_disk() {
            self.error(
                Code::NoDisk,
                &facts.node,
                format!("according to the placement it has no disk for {name}: it votes, and never serves"),
                "run the command on a node with a disk",
            );
            return false;
        }
        for line in &facts.journal_damage {
            self.warn(
                Code::JournalDamaged,
                &name,
                format!("{line} of this node's journal cannot be read"),
                "an operation that was cut short may be missing in it: compare what runs with what should; the line is kept",
            );
        }
        self.unseen(request);
        self.maintenance(request);
        let before = self.findings.len();
        self.drbd_conf();
        let leaves = matches!(
            request,
            Request::Stop
                | Request::StopFailingWrites { .. }
                | Request::Down
                | Request::Release { .. }
        );
        for finding in &mut self.findings[before..] {
            // Problems in files never prevent stopping: the running state is known from the kernel, the mount table and
            // the ledger. A wrong address does not prevent serving either.
            let only_written = leaves
                || (facts.conf.problem.is_none()
                    && matches!(request, Request::Takeover(_))
                    && finding.evidence.contains(" has the address "));
            if only_written {
                finding.severity = Severity::Warning;
            }
        }
        true
    }

    /// A node in maintenance must not start to serve. What runs there continues.
    fn maintenance(&mut self, request: &Request) {
        let begins = request.begins_to_serve() && !self.is_primary();
        let Some(maintenance) = self.facts.maintenance.as_ref().filter(|_| begins) else {
            return;
        };
        let node = self.facts.node.clone();
        self.error(
            Code::Maintenance,
            &node,
            format!(
                "in maintenance since {}: {}",
                maintenance.since, maintenance.reason
            ),
            format!("`failover maintenance {node} off` ends the maintenance"),
        );
    }

    /// Something that could not be examined prevents requests that need it, but never stopping.
    fn unseen(&mut self, request: &Request) {
        let snapshots = matches!(
            request,
            Request::Snapshot { .. }
                | Request::RestoreSnapshot { .. }
                | Request::DeleteSnapshot { .. }
        );
        for unseen in &self.facts.unseen {
            let matters = match (request, unseen.kind) {
                (Request::Stop | Request::StopFailingWrites { .. } | Request::Down, _) => false,
                (_, UnseenKind::OwnerRecord) if unseen.damaged => false,
                // The peer could not claim the store.
                (Request::Release { .. }, kind) => kind == UnseenKind::OwnerRecord,
                (_, UnseenKind::Snapshots) => snapshots,
                _ => true,
            };
            let cost = match unseen.kind {
                UnseenKind::Ledger => "; nothing is recorded on this node",
                UnseenKind::Placement => "; the last used version is used",
                _ => "",
            };
            let aside = match unseen.kind {
                UnseenKind::Ledger => {
                    "if the file is damaged, move it away: this node then knows neither owner nor epoch, and goes by the store's record"
                }
                UnseenKind::OwnerRecord if unseen.damaged => {
                    "the next node that claims the store replaces it, with an epoch above all that it knows, \
                    and keeps a copy of this one"
                }
                UnseenKind::Journal => {
                    "if the file is damaged, move it away: an operation that was cut short is then not known"
                }
                UnseenKind::Placement => "correct the file",
                _ => "correct that first",
            };
            let remedy = match &unseen.remedy {
                Some(remedy) if !unseen.damaged => format!("{remedy}; {aside}"),
                _ => aside.to_owned(),
            };
            let (subject, evidence) = (self.name(), format!("{}{cost}", unseen.why));
            if matters {
                self.error(Code::CannotBeRead, subject, evidence, remedy);
            } else {
                self.warn(Code::CannotBeRead, subject, evidence, remedy);
            }
        }
    }

    pub(super) fn drbd_conf(&mut self) {
        let facts = self.facts;
        let conf = &facts.conf;
        let path = conf.path.display().to_string();
        match &conf.problem {
            Some(ConfProblem::Unusable(text)) => {
                self.error(
                    Code::DrbdConfUnusable,
                    path,
                    text,
                    "correct the file at the place it names",
                );
                return;
            }
            Some(ConfProblem::NoResource(text)) => {
                self.error(
                    Code::DrbdConfNoResource,
                    path,
                    text,
                    format!(
                        "add resource {} to drbd.conf or correct the placement",
                        self.name()
                    ),
                );
                return;
            }
            Some(ConfProblem::NoSuchNode(text)) => {
                self.error(
                    Code::DrbdConfNoSuchNode,
                    path,
                    text,
                    "the names after `on` must be what `uname -n` prints on each node",
                );
                return;
            }
            None => {}
        }
        self.same_nodes(&path);
        if !self.resource.has_data(&facts.node) {
            return;
        }
        let Some(volume) = conf.volumes.get(&self.resource.volume) else {
            let has: Vec<_> = conf.volumes.keys().map(u16::to_string).collect();
            self.error(
                Code::PlacementDisagreesWithDrbdConf,
                &path,
                format!(
                    "{} has no volume {}; it has {}",
                    self.name(),
                    self.resource.volume,
                    has.join(", ")
                ),
                "correct `volume` in the placement",
            );
            return;
        };
        let mut others = volume.peer_minors.iter();
        if let Some((peer, theirs)) = others.find(|(_, theirs)| **theirs != volume.minor) {
            self.warn(
                Code::DrbdConfAdvice,
                &path,
                format!(
                    "{} is minor {} here and {theirs} on {peer}",
                    self.name(),
                    volume.minor
                ),
                "use the same minor on all nodes, or never name the device by hand",
            );
        }
        if conf.two_primaries {
            self.error(
                Code::DrbdConfPromotes,
                &path,
                "allow-two-primaries is on",
                "remove it: Btrfs mounted twice destroys itself",
            );
        }
        if !conf.become_primary_on.is_empty() {
            self.warn(
                Code::DrbdConfPromotes,
                &path,
                format!("become-primary-on {}: DRBD's own boot script would promote without asking the peer", conf.become_primary_on.join(" ")),
                "remove it and keep drbd.service off; this tool promotes",
            );
        }
        for (number, _) in facts.backing.iter().filter(|(_, b)| b.may_skip_log) {
            self.warn(
                Code::ActivityLogMayBeSkipped,
                self.name(),
                format!(
                    "volume {number}: DRBD 9 metadata with room for one peer: after a change of roles DRBD may not note in its activity log where it writes; if this node is lost then, {} can miss those writes without knowing",
                    self.peer()
                ),
                "create the metadata again with room for two (`drbdadm create-md --max-peers 2`), on one node at a time, and let it resync",
            );
        }
        // One line for all of them: remarks that matter for a plan have findings of their own.
        let remarks = conf.advice.len();
        if remarks > 0 {
            self.warn(
                Code::DrbdConfAdvice,
                &path,
                format!("{remarks} remark{}", if remarks == 1 { "" } else { "s" }),
                "it works as it is; `doctor` lists them",
            );
        }
        if let Some(protocol) = conf.protocol.as_ref().filter(|p| *p != "C") {
            self.warn(
                Code::WeakPromise,
                &path,
                format!("protocol {protocol}: an acknowledged write may exist on this node only"),
                "use protocol C if no acknowledged write may be lost",
            );
        }
    }

    /// The nodes and their addresses must be the same in drbd.conf and in the placement.
    fn same_nodes(&mut self, path: &str) {
        let facts = self.facts;
        let (node, peers) = (&facts.node, &facts.conf.peers);
        let placed: Vec<&String> = self.resource.nodes.keys().filter(|n| *n != node).collect();
        let connected: Vec<&String> = peers.keys().collect();
        if !connected.is_empty() && connected != placed {
            let evidence = match (&connected[..], &placed[..]) {
                ([theirs], [peer]) => format!(
                    "the peer of {node} is `{theirs}` in drbd.conf and `{peer}` in the placement"
                ),
                _ => format!(
                    "{node} is connected to {} in drbd.conf, and the placement has {}",
                    listed(&connected),
                    listed(&placed)
                ),
            };
            self.error(
                Code::PlacementDisagreesWithDrbdConf,
                path,
                evidence,
                "use the same names in both files",
            );
        }
        let address = |node: &str| self.resource.nodes.get(node).map(|n| n.address.to_string());
        let mut ours: Vec<_> = peers.values().filter_map(|p| p.address.as_ref()).collect();
        ours.sort_unstable();
        ours.dedup();
        let mut differ = Vec::new();
        if let (Some(placed), Some(first)) = (address(node), ours.first())
            && !ours.contains(&&placed)
        {
            differ.push((node, *first, placed));
        }
        // A node with a separate link to each other node has several addresses.
        if ours.len() == 1 {
            let theirs = peers
                .iter()
                .filter_map(|(n, p)| Some((n, p.peer_address.as_ref()?, address(n)?)));
            differ.extend(theirs.filter(|(_, address, placed)| *address != placed));
        }
        for (node, address, placed) in differ {
            self.error(
                Code::PlacementDisagreesWithDrbdConf,
                path,
                format!(
                    "{node} has the address {address} in drbd.conf and {placed} in the placement"
                ),
                "use the same address in both files",
            );
        }
    }

    /// Checks the module, for requests that configure.
    pub(super) fn module(&mut self) {
        let module = &self.facts.module;
        self.helper_is_there();
        if !module.loaded {
            return;
        }
        if let Some(helper) = self.other_helper() {
            let wanted = module.wanted_helper.display();
            let name = self.name();
            let runs = self
                .facts
                .drbd
                .as_ref()
                .is_some_and(|d| d.role == Role::Primary || d.primary_peer().is_some());
            // drbd-utils has the module loaded at each boot, with drbdadm as its helper.
            let managed =
                self.facts.ledger.owner.is_some() || !self.facts.ledger.backing.is_empty();
            if !runs && (managed || self.facts.strangers.is_empty()) {
                let helper = module.wanted_helper.clone();
                self.step(Action::SetHelper { helper }, QUICK);
                return;
            }
            let remedy = if runs {
                format!(
                    "{name} is being served: run `failover adopt {name}` on {} nodes, the serving node first; it names this helper and stops nothing",
                    if self.others().len() > 1 {
                        "all"
                    } else {
                        "both"
                    }
                )
            } else {
                let others = match &self.facts.strangers[..] {
                    [] => String::new(),
                    others => format!(
                        " (then the handlers of {} are no longer called as drbd.conf says)",
                        others.join(", ")
                    ),
                };
                format!(
                    "first run `printf %s {wanted} > /sys/module/drbd/parameters/usermode_helper`{others}, then this command again; if {helper} must stay, name it in the placement as local.usermode_helper"
                )
            };
            self.error(
                Code::ModuleHelperDiffers,
                "module drbd",
                format!(
                    "DRBD was loaded before, and the kernel calls {helper} for its handlers, not {wanted}"
                ),
                remedy,
            );
        }
    }

    /// The program that the kernel calls for its handlers, if it is the wrong one.
    pub(super) fn other_helper(&self) -> Option<String> {
        let module = &self.facts.module;
        let wanted = module.wanted_helper.as_os_str();
        module.helper.clone().filter(|h| wanted != h.as_str())
    }

    pub(super) fn helper_is_there(&mut self) {
        let module = &self.facts.module;
        if !module.wanted_helper.as_os_str().is_empty()
            && self
                .facts
                .missing_programs
                .iter()
                .any(|p| module.wanted_helper.as_os_str() == p.as_str())
        {
            self.error(
                Code::ProgramMissing,
                module.wanted_helper.display().to_string(),
                "the program the kernel calls for DRBD's handlers is not there",
                "install it beside `failover`, or name it in the placement by local.usermode_helper",
            );
        }
    }

    /// The resource in the kernel, or a finding that it is missing.
    pub(super) fn running_resource(&mut self) -> Option<&'a Drbd> {
        let name = self.name();
        let new = self
            .facts
            .disks
            .values()
            .any(|disk| matches!(disk, BackingDisk::Blank));
        let first = if new { "prepare" } else { "up" };
        if !self.facts.module.loaded {
            self.error(
                Code::ModuleNotLoaded,
                "module drbd",
                "DRBD is not in this kernel",
                format!("run `failover {first} {name}`; it loads the module"),
            );
            return None;
        }
        match &self.facts.drbd {
            Some(drbd) => {
                // A Secondary has no writes that could wait for a quorum.
                let waits = drbd.role == Role::Primary || !drbd.lacks_quorum();
                if let Some(by) = drbd.suspended.as_ref().filter(|_| waits) {
                    let peer = match &drbd.apart()[..] {
                        [] => self.peer(),
                        apart => listed(apart),
                    };
                    let remedy = if drbd.suspended_for_fencing {
                        format!(
                            "restore {peer} or the link, and the writes continue; if {peer} is off, \
                            `failover takeover {name}` here proves it and resumes them; if {peer} serves \
                            already, or this node must stop anyway: \
                            `failover stop {name} --fail-held-writes \"who: why\"`"
                        )
                    } else {
                        "resolve that first, then resume I/O".to_owned()
                    };
                    self.error(
                        Code::IoSuspended,
                        &name,
                        format!("its I/O is suspended ({by}): what writes to it would hang"),
                        remedy,
                    );
                }
                Some(drbd)
            }
            None => {
                if self.facts.conf.problem.is_none() {
                    self.error(
                        Code::ResourceDown,
                        &name,
                        "not configured in the kernel",
                        format!("run `failover {first} {name}`"),
                    );
                }
                None
            }
        }
    }

    /// All other copies must be connected.
    pub(super) fn connected(&mut self, drbd: &Drbd) {
        let others = self.others();
        self.connected_to(drbd, &others);
    }

    pub(super) fn connected_to(&mut self, drbd: &Drbd, nodes: &[&str]) {
        let name = self.name();
        let mut apart = nodes.iter().filter(|n| !drbd.connected_to(n)).peekable();
        // One side may keep trying to connect (9).
        if apart.peek().is_some() && self.facts.split_brain.is_some() {
            self.split_brain();
            return;
        }
        for peer in apart {
            if drbd.peers.get(*peer).is_none_or(PeerFacts::given_up) {
                self.error(
                    Code::SplitBrainSuspected,
                    &name,
                    format!("the connection to {peer} is not configured (StandAlone): somebody disconnected it, or DRBD gave it up because the data diverged"),
                    format!("compare `failover status` on both nodes; if nothing diverged, run `failover up {name}`"),
                );
            } else {
                self.error(
                    Code::NotConnected,
                    &name,
                    format!("no connection to {peer}"),
                    format!("bring {peer} and the replication link up; `failover takeover` is for a node that is off"),
                );
            }
        }
    }

    pub(super) fn split_brain(&mut self) {
        let name = self.name();
        let peer = self.peer();
        let when = self.facts.split_brain.clone().unwrap_or_default();
        self.error(
            Code::SplitBrain,
            &name,
            format!("split brain: both nodes have written independently, and DRBD has closed the connection ({when})"),
            format!(
                "decide whose changes are discarded; then on that node \
                `failover resolve-split-brain {name} --victim ITS-NAME --keep DIRECTORY --accept \"who: why\"`, and the same on the other one ({peer} or this)"
            ),
        );
    }

    pub(super) fn local_disk(&mut self, drbd: &Drbd) {
        let name = self.name();
        if drbd.all_disks(Disk::UpToDate) {
            return;
        }
        let states: Vec<_> = drbd
            .volumes
            .iter()
            .map(|(n, v)| match drbd.out_of_sync_kib(*n) {
                Some(kib) if kib > 0 => format!("volume {n} {} with {kib} KiB out of sync", v.disk),
                _ => format!("volume {n} {}", v.disk),
            })
            .collect();
        let mut copies = drbd.copies().flat_map(|(_, p)| p.volumes.values());
        let remedy = if copies.any(|v| v.replication == Replication::SyncTarget) {
            "a resync is running; wait until it ends"
        } else {
            "connect to a peer with good data and let it resync"
        };
        self.error(
            Code::DiskNotUpToDate,
            name,
            format!("the local disk is not UpToDate: {}", states.join(", ")),
            remedy,
        );
    }

    /// Two copies that differ although both count as UpToDate: it is not known which one is right.
    pub(super) fn copies_differ(&mut self, kib: u64, peer: &str) {
        let name = self.name();
        self.error(
            Code::OutOfSync,
            &name,
            format!(
                "{kib} KiB differ between the copy here and that of {peer}, and both count as UpToDate (an online verify found it; DRBD does not resync it by itself)"
            ),
            format!(
                "find out which copy is right; on the node with the wrong one run `failover resync {name} --accept \"who: why\"`, which replaces it with the other copy"
            ),
        );
    }

    /// Connected, and this node's data is the newest: resyncs to other nodes may still be active.
    pub(super) fn newest_here(&mut self, drbd: &Drbd) {
        self.local_disk(drbd);
        let name = self.name();
        for (peer, copy) in drbd.copies().filter(|(_, c)| c.connected()) {
            if let Some(kib) = drbd.differs_from(peer) {
                self.copies_differ(kib, peer);
            }
            if copy.busy() {
                self.error(
                    Code::ResyncRunning,
                    &name,
                    format!(
                        "this node and {peer} are still comparing whose data is newer, or a verify is active"
                    ),
                    "run the command again in a moment",
                );
            } else if !copy.has_all() {
                self.warn(
                    Code::PeerDiskNotUpToDate,
                    &name,
                    format!("the disk of {peer} is being brought up to date; until then every write is on one disk only"),
                    format!("`failover wait-sync {name}` waits for it"),
                );
            }
        }
    }

    /// This node and another one must have identical, complete data.
    pub(super) fn in_sync_with(&mut self, drbd: &Drbd, peer: &str) {
        self.local_disk(drbd);
        self.copy_in_sync(drbd, peer);
    }

    /// All copies must be identical and complete.
    pub(super) fn all_in_sync(&mut self, drbd: &Drbd) {
        self.local_disk(drbd);
        for peer in self.others() {
            self.copy_in_sync(drbd, peer);
        }
    }

    fn copy_in_sync(&mut self, drbd: &Drbd, peer: &str) {
        let Some(copy) = drbd.peers.get(peer).filter(|p| p.connected()) else {
            return;
        };
        if let Some(kib) = drbd.differs_from(peer) {
            self.copies_differ(kib, peer);
        }
        let name = self.name();
        if !copy.has_all() {
            let states: Vec<_> = copy
                .volumes
                .iter()
                .map(|(n, v)| match v.out_of_sync_kib {
                    Some(kib) if kib > 0 => {
                        format!("volume {n} {} with {kib} KiB to go", v.disk)
                    }
                    _ => format!("volume {n} {}", v.disk),
                })
                .collect();
            self.error(
                Code::PeerDiskNotUpToDate,
                &name,
                format!("the disk of {peer} is not UpToDate: {}", states.join(", ")),
                "wait until the resync ends",
            );
        }
        if copy.busy() {
            self.error(
                Code::ResyncRunning,
                &name,
                "a verify or a paused resync is running",
                "wait until it ends",
            );
        }
    }

    pub(super) fn compare_placement(&mut self, theirs: Option<&str>) {
        let ours = self.resource.digest();
        if let Some(theirs) = theirs.filter(|t| *t != ours) {
            let peer = self.peer();
            self.error(
                Code::PlacementDiffers,
                self.name(),
                format!("the placement here is {ours}, on {peer} it is {theirs}"),
                "make the two files equal (all but [local]); with `--peer-placement FILE`, a copy of the other one, this shows where they differ",
            );
        }
    }

    /// Reports that the store is served with another placement than that of the current file.
    pub(super) fn placement_in_use(&mut self) {
        let Some(record) = &self.facts.store else {
            return;
        };
        let differ = differences(&self.resource.canonical(), &record.placement);
        if differ.is_empty() || record.owner != self.facts.node {
            return;
        }
        let name = self.name();
        self.warn(
            Code::PlacementDiffers,
            &name,
            format!(
                "it was last started with another placement: {}",
                differ.join("; ")
            ),
            format!("run `failover reload {name}` to take the changed file into use"),
        );
    }

    /// Checks whether the store could be mounted and the containers started here.
    pub(super) fn fit_to_serve(&mut self) {
        let mount = &self.facts.mount;
        let point = self.resource.mount.display().to_string();
        if let Some(source) = &mount.occupied_by {
            self.error(
                Code::MountPointOccupied,
                &point,
                format!("{source} is mounted there"),
                "unmount it",
            );
        } else if mount.store.is_none() {
            self.others_held();
            if !mount.point_exists {
                self.error(
                    Code::MountPointMissing,
                    &point,
                    "the mount point is not a directory",
                    format!("run `failover prepare {}` or make it", self.name()),
                );
            } else if mount.point_has_entries {
                self.error(
                    Code::MountPointNotEmpty,
                    &point,
                    "the mount point has entries that the mount would hide",
                    "find out what wrote there while the store was not mounted, and move it",
                );
            }
        }
        for place in &mount.elsewhere {
            self.error(
                Code::StoreMountedElsewhere,
                place.display().to_string(),
                format!("the device of {} is mounted here too", self.name()),
                "unmount it",
            );
        }
        if let Some(store) = &mount.store {
            self.mounted_store(&store.clone());
        }
        let wanted = self
            .resource
            .containers
            .iter()
            .flat_map(|c| c.addresses.iter().map(move |a| (&a.bridge, &c.name)));
        for (bridge, container) in wanted {
            if self.facts.bridges.get(bridge) == Some(&false) {
                self.error(
                    Code::BridgeMissing,
                    bridge,
                    format!("container {container} needs bridge {bridge} and this host has none"),
                    "make the bridge, with the interface of the service network as its port",
                );
            }
        }
        for (name, container) in &self.facts.containers {
            let subject = format!("container {name}");
            if let Some(problem) = &container.problem {
                self.error(
                    Code::ContainerConfig,
                    &subject,
                    problem,
                    "correct its configuration in the store",
                );
            }
            if container.state == Some(ContainerState::Missing) {
                self.error(
                    Code::ContainerMissing,
                    &subject,
                    format!("it has no configuration below {}", self.resource.lxcpath.display()),
                    format!("`failover create-container {} {name} ...`, or take it out of the placement", self.resource.name),
                );
            }
            if container.autostart {
                self.warn(
                    Code::ContainerAutostart,
                    &subject,
                    "lxc.start.auto is on: lxc-autostart would start it at boot",
                    "set lxc.start.auto = 0",
                );
            }
            for bridge in &container.bridges {
                if self.facts.bridges.get(bridge) == Some(&false) {
                    self.error(
                        Code::BridgeMissing,
                        bridge,
                        format!("{subject} names it in its configuration and this host has none"),
                        "make the bridge",
                    );
                }
            }
        }
    }

    /// While a commit of another Btrfs waits for suspended writes, it holds the device lock of that file system, which
    /// every mount of a Btrfs needs (`btrfs_free_stale_devices`, seen with Linux 6.1).
    fn others_held(&mut self) {
        for other in &self.facts.held {
            self.warn(
                Code::OtherStoreHeld,
                other,
                "DRBD holds its writes: a mount on this node may wait until they go on",
                format!("let them go on first: bring its peer back, or `failover takeover {other}` here if the peer is off"),
            );
        }
    }

    pub(super) fn mounted_store(&mut self, store: &crate::model::facts::StoreMount) {
        let point = self.resource.mount.display().to_string();
        if store.fs_type != "btrfs" {
            self.error(
                Code::NotBtrfs,
                &point,
                format!(
                    "{} is {}, not Btrfs",
                    self.resource.lxcpath.display(),
                    store.fs_type
                ),
                "mount the resource's Btrfs there; containers need subvolumes",
            );
        }
        if store.read_only {
            self.error(
                Code::StoreReadOnly,
                &point,
                "mounted read-only, perhaps after I/O errors",
                "look at the kernel log; unmount and mount again when the disk is good",
            );
        }
        if !store.device_errors.is_empty() {
            self.warn(
                Code::StoreErrors,
                &point,
                format!(
                    "its device has had errors: {}",
                    store.device_errors.join(", ")
                ),
                "look at the kernel log and the disk; a scrub finds what is damaged",
            );
        }
        if store.free == Some(0) {
            self.warn(
                Code::StoreFull,
                &point,
                "the store is full",
                "make room before the containers need it",
            );
        }
        if let (Some(known), Some(now)) = (&self.facts.ledger.fsid, &store.fsid)
            && known != now
        {
            self.error(
                Code::StoreIdDiffers,
                &point,
                format!("the file system is {now}, this node's ledger knows {known}"),
                "find out which disk this is before anything writes to it",
            );
        }
    }

    /// The same for the mount point only, because the containers do not exist before the first initialization.
    pub(super) fn fit_to_mount_only(&mut self) {
        let point = self.resource.mount.display().to_string();
        let mount = &self.facts.mount;
        if mount.store.is_none() {
            self.others_held();
        }
        if let Some(source) = &mount.occupied_by {
            self.error(
                Code::MountPointOccupied,
                point,
                format!("{source} is mounted there"),
                "unmount it",
            );
        } else if mount.store.is_none() && !mount.point_exists {
            self.error(
                Code::MountPointMissing,
                point,
                "the mount point is not a directory",
                format!("run `failover prepare {}` or make it", self.name()),
            );
        } else if mount.store.is_none() && mount.point_has_entries {
            self.error(
                Code::MountPointNotEmpty,
                point,
                "the mount point has entries that the mount would hide",
                "find out what wrote there, and move it",
            );
        }
    }

    /// A node may only be Primary for a reason that it has recorded.
    pub(super) fn primary_with_reason(&mut self, drbd: &Drbd, requests: &[&str]) {
        let ours = self.facts.ledger.owner.as_deref() == Some(&self.facts.node);
        let open = requests.iter().any(|r| self.open_is(r)) || self.facts.ledger_unseen();
        if !ours && !open && drbd.role == Role::Primary {
            let alone = if drbd.connected() {
                ""
            } else {
                " without its peer"
            };
            self.error(
                Code::PrimaryWithoutRecord,
                self.name(),
                format!("this node is Primary{alone}, but no record says that it should be"),
                format!("another tool promoted it: find out which; `failover adopt {}` starts to manage it", self.name()),
            );
        }
    }

    pub(super) fn holders(&mut self) {
        self.findings.extend(self.facts.unplaced(self.resource));
        for holder in &self.facts.mount.holders {
            self.error(
                Code::MountHeld,
                self.resource.mount.display().to_string(),
                format!("held by {holder}"),
                "end that first; nothing has been stopped yet",
            );
        }
        for place in &self.facts.mount.elsewhere {
            self.error(
                Code::StoreMountedElsewhere,
                place.display().to_string(),
                "the store is mounted here too and would keep the device busy",
                "unmount it",
            );
        }
    }
}
