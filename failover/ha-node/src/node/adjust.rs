//! Compares the settings in the kernel with drbd.conf, and applies those that can change online.

use std::collections::BTreeSet;
use std::time::Duration;

use drbd_conf::Step;
use drbd_nl::{Dialect, FencingPolicy, Operation as DrbdOperation, Resource};

use super::Node;
use super::step::{Performed, error, failed};
use crate::node::Operation;
use crate::state::confirmed_policy;
use ha_core::done::{Done, Failure};
use ha_core::model::facts::{Drift, Role};

/// Settings that an adjustment leaves out: they are fixed while DRBD runs, or set by this crate.
const NOT_ADJUSTED: [&str; 5] = [
    "auto-promote",
    "load-balance-paths",
    "max-bio-bvecs",
    "size",
    "transport",
];

/// The settings that the steps of an adjustment would change.
pub(super) fn drift(steps: &[Step], running: &Resource, dialect: Dialect) -> Vec<Drift> {
    let mut all = BTreeSet::new();
    // The option sets have the same methods, but no common trait.
    macro_rules! compare {
        ($configured:expr, $running:expr) => {
            if let Some(running) = $running {
                for info in $configured.differing(running) {
                    if info.number(dialect).is_some() && !NOT_ADJUSTED.contains(&info.name) {
                        let default = || info.default.to_owned();
                        all.insert(Drift {
                            setting: info.name.to_owned(),
                            running: running.get(info.name).unwrap_or_else(default),
                            configured: $configured.get(info.name).unwrap_or_else(default),
                        });
                    }
                }
            }
        };
    }
    let connection_to = |id| {
        let mut connections = running.connections.iter();
        connections.find(|c| dialect == Dialect::V84 || c.peer_node_id == id)
    };
    for step in steps {
        match step {
            Step::Drbd(DrbdOperation::ChangeResourceOptions { options, .. }) => {
                compare!(options, running.options.as_ref());
            }
            Step::Drbd(DrbdOperation::ChangeDiskOptions { minor, options, .. }) => {
                let device = running.devices.iter().find(|d| d.minor == *minor);
                compare!(options, device.and_then(|d| d.options.as_ref()));
            }
            Step::Drbd(DrbdOperation::ChangeNetOptions {
                connection,
                options,
                ..
            }) => {
                let connection = connection_to(connection.peer_node_id);
                compare!(options, connection.and_then(|c| c.options.as_ref()));
            }
            Step::Drbd(DrbdOperation::ChangePeerDeviceOptions {
                peer_node_id,
                volume,
                options,
                ..
            }) => {
                let device =
                    connection_to(Some(*peer_node_id)).and_then(|c| c.peer_device(*volume));
                compare!(options, device.and_then(|d| d.options.as_ref()));
            }
            _ => {}
        }
    }
    all.into_iter().collect()
}

/// The steps that replace a disk, an address or a peer that is in use. They would interrupt
/// replication.
pub(super) fn disruptive(steps: &[Step]) -> Vec<String> {
    let replaces = |step: &&Step| {
        matches!(
            step,
            Step::Drbd(
                DrbdOperation::Detach { .. }
                    | DrbdOperation::NewMinor { .. }
                    | DrbdOperation::DelMinor { .. }
                    | DrbdOperation::Resize { .. }
                    | DrbdOperation::Disconnect { .. }
                    | DrbdOperation::NewPath { .. }
                    | DrbdOperation::DelPath { .. }
                    | DrbdOperation::DelConnection { .. }
            )
        )
    };
    steps
        .iter()
        .filter(replaces)
        .map(ToString::to_string)
        .collect()
}

/// The request of a step that only changes settings of an existing object.
fn online(step: Step, running: &Resource, dialect: Dialect) -> Option<DrbdOperation> {
    if drift(std::slice::from_ref(&step), running, dialect).is_empty() {
        return None;
    }
    let Step::Drbd(mut operation) = step else {
        return None;
    };
    if let (DrbdOperation::ChangeResourceOptions { options, .. }, Dialect::V9) =
        (&mut operation, dialect)
    {
        // Opening the device must not promote the node.
        options.auto_promote = Some(false);
    }
    Some(operation)
}

/// The fencing policy that a request sets. It is an option of the disk in DRBD 8.4, and of the
/// connection in DRBD 9.
fn policy_of(
    operation: &mut DrbdOperation,
    dialect: Dialect,
) -> Option<&mut Option<FencingPolicy>> {
    match (operation, dialect) {
        (DrbdOperation::ChangeDiskOptions { options, .. }, Dialect::V84) => {
            Some(&mut options.fencing)
        }
        (DrbdOperation::ChangeNetOptions { options, .. }, Dialect::V9) => {
            Some(&mut options.fencing)
        }
        _ => None,
    }
}

/// Whether a request makes, changes or ends a connection.
fn concerns_connection(operation: &DrbdOperation) -> bool {
    matches!(
        operation,
        DrbdOperation::Connect { .. }
            | DrbdOperation::Disconnect { .. }
            | DrbdOperation::NewPeer { .. }
            | DrbdOperation::NewPath { .. }
            | DrbdOperation::DelPath { .. }
            | DrbdOperation::DelConnection { .. }
            | DrbdOperation::ChangePeerDeviceOptions { .. }
    )
}

impl Node {
    /// The requests that give the running resource those settings of drbd.conf that can change online.
    fn online_changes(&self) -> Performed<Vec<DrbdOperation>> {
        let family = self.family()?;
        let state = self.state_of_drbd().map_err(|e| error(&e))?;
        let running = state.resource(&self.resource.name);
        let running = running.ok_or_else(|| self.not_configured())?;
        let steps = self.conf.adjustment(running, &family).map_err(failed)?;
        let operations = steps
            .into_iter()
            .filter_map(|step| online(step, running, family.dialect));
        Ok(operations.collect())
    }
}

impl Operation<'_> {
    /// Gives the running resource the addresses and peers of drbd.conf. Requires the lock. The standbys must do it
    /// before the active node, so that they outdate themselves and its I/O is not suspended.
    ///
    /// # Errors
    ///
    /// If DRBD refuses.
    pub fn reconnect(&self) -> Result<Done, Failure> {
        let state = self.node.state_of_drbd().map_err(|e| error(&e))?;
        let Some(running) = state.resource(&self.resource.name) else {
            return Ok(Done::already());
        };
        let steps = self
            .node
            .conf
            .adjustment(running, &self.node.family()?)
            .map_err(failed)?;
        let operations = super::conf::operations(steps)
            .into_iter()
            .filter(concerns_connection);
        let (operations, deadline) = (Vec::from_iter(operations), self.resource.deadlines.drbd);
        if running.role != drbd_nl::Role::Primary
            && operations
                .iter()
                .any(|o| matches!(o, DrbdOperation::Disconnect { .. }))
        {
            self.forget_data_was_current()?;
        }
        let done = self.run_all(&operations, deadline)?;
        for operation in operations {
            if let DrbdOperation::DelConnection { connection } = operation
                && let Some(peer_node_id) = connection.peer_node_id
            {
                // It would still count as a voter. DRBD refuses if the peer was only replaced, and without a disk.
                let forget = DrbdOperation::ForgetPeer {
                    resource: self.node.resource_name()?,
                    peer_node_id,
                };
                let _ = self.try_run("request", &forget, deadline)?;
            }
        }
        Ok(done)
    }

    pub(super) fn adjust(&self, deadline: Duration) -> Performed {
        let (before, dialect) = (self.node.observed()?, self.node.dialect()?);
        // A stronger policy says nothing about the writes that the peer has acknowledged alone so far.
        if before.role != Role::Primary && !before.connected() && !before.holds_writes_for_peers() {
            self.forget_data_was_current()?;
        }
        let mut operations = self.node.online_changes()?;
        let gives_up_policy = |operation: &mut DrbdOperation| {
            policy_of(operation, dialect)
                .is_some_and(|policy| *policy != Some(FencingPolicy::ResourceAndStonith))
        };
        let done = if before.role == Role::Primary
            && before.freezes()
            // With a quorum, a takeover does not rest on the policy.
            && before.quorum.is_none()
            && operations.iter_mut().any(gives_up_policy)
        {
            // The other settings change first, because the peers learn some through the connection.
            for policy in operations
                .iter_mut()
                .filter_map(|it| policy_of(it, dialect))
            {
                *policy = Some(FencingPolicy::ResourceAndStonith);
            }
            self.run_all(&operations, deadline)?;
            self.withdraw_policy(deadline, || {
                self.run_all(&self.node.online_changes()?, deadline)
            })?
        } else {
            self.run_all(&operations, deadline)?
        };
        let after = self.node.observed()?;
        self.records.note_policy(&after);
        if after.freezes() != before.freezes() {
            self.records
                .tidy(|| confirmed_policy::forget(&self.resource.name))?;
            if after.freezes() {
                self.node.answer_waiting_peers();
            }
        }
        Ok(done)
    }
}
