//! A change of one object, with its old and its new state: [`Change`].

use std::fmt;

use super::event::Action;
use super::keys::ObjectKey;
use super::state::{Connection, Device, Path, PeerDevice, Resource, State};

/// A difference between two states of the model.
///
/// # Examples
/// ```
/// use drbd_nl::{Change, ObjectState};
///
/// fn print_role_change(change: &Change) {
///     if let (Some(ObjectState::Resource(old)), Some(ObjectState::Resource(new))) =
///         (&change.old, &change.new)
///         && old.role != new.role
///     {
///         println!("{}: {} to {}", new.name, old.role, new.role);
///     }
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Change {
    /// The key of the object; for a renamed resource, with its old name.
    pub object: ObjectKey,
    /// [`Action::Create`], [`Action::Change`], [`Action::Destroy`] or
    /// [`Action::Rename`].
    pub action: Action,
    /// The object before the change; `None` if it was created.
    pub old: Option<ObjectState>,
    /// The object after the change; `None` if it was destroyed.
    pub new: Option<ObjectState>,
}

/// The state of one object, without the objects that it contains: each of them
/// has its own [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum ObjectState {
    /// A resource, with empty `devices` and `connections`.
    Resource(Box<Resource>),
    /// A volume on this node.
    Device(Box<Device>),
    /// A connection, with empty `paths` and `peer_devices`.
    Connection(Box<Connection>),
    /// A volume as seen over a connection.
    PeerDevice(Box<PeerDevice>),
    /// A path of a connection. DRBD 8.4 has no events for paths, so there it
    /// changes only when the state is read again.
    Path(Box<Path>),
}

/// One line for a log, such as `resource r0: Secondary -> Primary`. It shows the main states, and
/// no counters.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [old, new] = [&self.old, &self.new].map(|state| {
            state
                .as_ref()
                .map_or_else(|| "absent".to_owned(), ObjectState::summary)
        });
        if old == new {
            write!(f, "{}: {new}", self.object)
        } else {
            write!(f, "{}: {old} -> {new}", self.object)
        }
    }
}

impl ObjectState {
    fn summary(&self) -> String {
        match self {
            Self::Resource(r) if r.suspended.any() => format!("{}, suspended", r.role),
            Self::Resource(r) => r.role.to_string(),
            Self::Device(d) => d.disk_state.to_string(),
            Self::Connection(c) => format!("{}, peer {}", c.state, c.peer_role),
            Self::PeerDevice(p) => format!("{}, peer {}", p.replication, p.peer_disk_state),
            Self::Path(p) if p.established == Some(true) => "established".to_owned(),
            Self::Path(_) => "configured".to_owned(),
        }
    }

    pub(super) fn resource(resource: &Resource) -> Self {
        Self::Resource(Box::new(Resource {
            name: resource.name.clone(),
            options: resource.options.clone(),
            devices: Vec::new(),
            connections: Vec::new(),
            ..*resource
        }))
    }

    pub(super) fn connection(connection: &Connection) -> Self {
        Self::Connection(Box::new(Connection {
            name: connection.name.clone(),
            options: connection.options.clone(),
            statistics: connection.statistics.clone(),
            paths: Vec::new(),
            peer_devices: Vec::new(),
            ..*connection
        }))
    }

    /// A copy of an object of a sorted state.
    pub(super) fn find(state: &State, key: &ObjectKey) -> Option<Self> {
        let resource = state.by_name(key.resource())?;
        let connection = |id| resource.connections.iter().find(|c| c.peer_node_id == id);
        Some(match key {
            ObjectKey::Resource { .. } => Self::resource(resource),
            ObjectKey::Device { volume, .. } => {
                Self::Device(resource.device(*volume)?.clone().into())
            }
            ObjectKey::Connection { peer_node_id, .. } => {
                Self::connection(connection(*peer_node_id)?)
            }
            ObjectKey::PeerDevice {
                peer_node_id,
                volume,
                ..
            } => Self::PeerDevice(
                connection(*peer_node_id)?
                    .peer_device(*volume)?
                    .clone()
                    .into(),
            ),
            ObjectKey::Path {
                peer_node_id,
                addresses,
                ..
            } => {
                let mut paths = connection(*peer_node_id)?.paths.iter();
                Self::Path(
                    paths
                        .find(|path| path.addresses == *addresses)?
                        .clone()
                        .into(),
                )
            }
        })
    }
}
