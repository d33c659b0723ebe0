//! Resolves a split brain by discarding the local data.

use crate::client::Drbd;
use crate::error::{Error, ErrorKind, Result};
use crate::model::{
    ConnectionRef, DiskState, Minor, NetOptions, Resource, Role, Sectors, Text, Uuid, VolumeNumber,
};
use crate::op::Operation;
use crate::outcome::Outcome;
use crate::socket::{Connector, Deadline};
use std::fmt;
use std::time::Duration;

const OP: &str = "discard-local-data";

/// A decision to discard what was written here since the nodes were
/// disconnected, and to take the peer's data instead. It is made from the state
/// that was read, can be shown to a person, and is then carried out by
/// [`Drbd::discard_local_data`].
///
/// It can only be made while disconnected, and is only carried out while the
/// local data is still the generation that it names.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
#[must_use = "this is only a plan"]
pub struct DiscardPlan {
    /// The connection to make again.
    pub connection: ConnectionRef,
    /// The data that will be lost.
    pub losses: Vec<Loss>,
    /// The resource is Primary and must be demoted first, so the processes that
    /// use it must end.
    pub demote: bool,
}

/// What is lost of one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Loss {
    /// The volume.
    pub volume: VolumeNumber,
    /// Its minor.
    pub minor: Minor,
    /// The generation that ends.
    pub generation: Option<Uuid>,
    /// How much was written since the nodes were disconnected, at least; `None`
    /// where the kernel does not report it.
    pub written: Option<Sectors>,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {} (minor {}", self.volume, self.minor)?;
        if let Some(generation) = self.generation {
            write!(f, ", generation {generation}")?;
        }
        match self.written {
            Some(written) => write!(f, "): at least {} KiB written here", written.0 / 2),
            None => f.write_str("): what was written here since the nodes parted"),
        }
    }
}

impl fmt::Display for DiscardPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resource = &self.connection.resource;
        write!(
            f,
            "throw away for {resource}, and take the peer's data instead:"
        )?;
        for loss in &self.losses {
            write!(f, "\n  {loss}")?;
        }
        if self.demote {
            write!(f, "\n{resource} is Primary here and is demoted first")?;
        }
        Ok(())
    }
}

impl Resource {
    /// Plans how to resolve a split brain in favour of the peer.
    ///
    /// `connection` is the connection to make again. 8.4 needs its addresses,
    /// because it forgets a connection that is StandAlone. Use the state of a
    /// [`snapshot`](Drbd::snapshot): the model of a watcher does not show how
    /// much a disconnected 8.4 has written.
    ///
    /// # Errors
    /// All reasons against it: the peer is connected (so there is nothing to
    /// resolve), or there is no local data.
    pub fn discard_plan(
        &self,
        connection: &ConnectionRef,
    ) -> std::result::Result<DiscardPlan, Vec<String>> {
        let mut against = Vec::new();
        if connection.resource != self.name {
            against.push(format!("{} is another resource", connection.resource));
        }
        let found =
            self.connections
                .iter()
                .find(|c| match (c.peer_node_id, connection.peer_node_id) {
                    (Some(is), Some(wanted)) => is == wanted,
                    _ => true,
                });
        if let Some(found) = found.filter(|found| found.is_connected()) {
            against.push(format!(
                "{} is Connected to {found}: there is no split brain to solve",
                self.name
            ));
        }
        let losses: Vec<_> = self
            .devices
            .iter()
            .filter(|device| device.disk_state != DiskState::Diskless)
            .map(|device| Loss {
                volume: device.volume,
                minor: device.minor,
                generation: device.statistics.current_uuid,
                written: found
                    .and_then(|c| c.peer_device(device.volume))
                    .map(|peer| peer.statistics.out_of_sync)
                    .or(device.out_of_sync),
            })
            .collect();
        if losses.is_empty() {
            against.push(format!("{} has no data here to throw away", self.name));
        }
        if !against.is_empty() {
            return Err(against);
        }
        Ok(DiscardPlan {
            connection: connection.clone(),
            losses,
            demote: self.role == Role::Primary,
        })
    }
}

impl<C: Connector + Send + Sync + 'static> Drbd<C>
where
    C::Transport: Send + 'static,
{
    /// Carries out a [`DiscardPlan`]: disconnects, demotes, and connects again
    /// as the side whose data is discarded. The peer must be connecting; if it
    /// is StandAlone, tell it to connect.
    ///
    /// `name` and `options` are those of
    /// [`Operation::ConnectDiscardingLocalData`].
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] when the local data is no longer what the
    /// plan names; nothing was changed then. [`ErrorKind::Busy`] when the
    /// resource is Primary and in use; it is disconnected then. Otherwise as
    /// [`Drbd::run`].
    pub fn discard_local_data(
        &self,
        plan: &DiscardPlan,
        name: Option<Text>,
        options: NetOptions,
        timeout: Duration,
    ) -> Result<Outcome> {
        let deadline = Deadline::after(timeout);
        let resource = &plan.connection.resource;
        let refused =
            |text: String| Error::local(OP, resource.to_string(), ErrorKind::InvalidInput, text);
        let state = self.snapshot(timeout);
        let state = state.map_err(|error| error.named(OP, resource.to_string()))?;
        let now = state
            .by_name(resource)
            .ok_or_else(|| refused("there is no such resource any more".into()))?
            .discard_plan(&plan.connection)
            .map_err(|against| refused(against.join("; ")))?;
        let named = |plan: &DiscardPlan| {
            let losses = plan.losses.iter();
            losses
                .map(|loss| (loss.minor, loss.generation))
                .collect::<Vec<_>>()
        };
        if named(&now) != named(plan) {
            let text = "the data here is not what the plan names any more: look again";
            return Err(refused(text.into()));
        }
        let connection = || plan.connection.clone();
        let disconnect = Operation::Disconnect {
            connection: connection(),
        };
        let secondary = Operation::Secondary {
            resource: resource.clone(),
        };
        let connect = Operation::ConnectDiscardingLocalData {
            connection: connection(),
            name,
            options: Box::new(options),
        };
        let (mut last, mut changed) = (Outcome::Unknown, false);
        for operation in [disconnect, secondary, connect] {
            let step = self.run(&operation, deadline.left());
            last = step.map_err(|error| error.with_effect(changed))?;
            if last == Outcome::Unknown {
                break;
            }
            changed |= last == Outcome::Done;
        }
        Ok(last)
    }
}
