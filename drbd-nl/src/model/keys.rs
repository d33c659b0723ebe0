//! The keys of the objects in the model.

use super::address::AddressPair;
use super::ids::{NodeId, ResourceName, VolumeNumber};
use std::fmt;

/// An object of the model, by its key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
#[allow(
    missing_docs,
    reason = "the fields are the keys of the objects in `model`"
)]
pub enum ObjectKey {
    /// A resource.
    Resource { resource: ResourceName },
    /// A volume on this node.
    Device {
        resource: ResourceName,
        volume: VolumeNumber,
    },
    /// A connection; 8.4 has no node ids, and one connection for each resource.
    Connection {
        resource: ResourceName,
        peer_node_id: Option<NodeId>,
    },
    /// A volume as seen over a connection.
    PeerDevice {
        resource: ResourceName,
        peer_node_id: Option<NodeId>,
        volume: VolumeNumber,
    },
    /// A path of a connection.
    Path {
        resource: ResourceName,
        peer_node_id: Option<NodeId>,
        addresses: AddressPair,
    },
}

impl ObjectKey {
    /// The resource that the object is, or belongs to.
    #[must_use]
    pub fn resource(&self) -> &ResourceName {
        let (Self::Resource { resource }
        | Self::Device { resource, .. }
        | Self::Connection { resource, .. }
        | Self::PeerDevice { resource, .. }
        | Self::Path { resource, .. }) = self;
        resource
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = |f: &mut fmt::Formatter<'_>, id: &Option<NodeId>| match id {
            Some(id) => write!(f, " peer-node-id {id}"),
            None => Ok(()),
        };
        match self {
            Self::Resource { resource } => write!(f, "resource {resource}"),
            Self::Device { resource, volume } => write!(f, "device {resource}/{volume}"),
            Self::Connection {
                resource,
                peer_node_id,
            } => {
                write!(f, "connection {resource}")?;
                peer(f, peer_node_id)
            }
            Self::PeerDevice {
                resource,
                peer_node_id,
                volume,
            } => {
                write!(f, "peer-device {resource}/{volume}")?;
                peer(f, peer_node_id)
            }
            Self::Path {
                resource,
                peer_node_id,
                addresses,
            } => {
                write!(f, "path {resource}")?;
                peer(f, peer_node_id)?;
                write!(f, " {addresses}")
            }
        }
    }
}

/// Identifies a connection: by the peer's node id (DRBD 9), by its addresses, or as
/// the only one of its resource.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ConnectionRef {
    /// The resource.
    pub resource: ResourceName,
    /// The peer's node id (DRBD 9; 8.4 ignores it).
    pub peer_node_id: Option<NodeId>,
    /// The addresses of a path.
    pub addresses: Option<AddressPair>,
}

impl ConnectionRef {
    /// The only connection of a resource.
    #[must_use]
    pub fn only(resource: ResourceName) -> Self {
        Self {
            resource,
            peer_node_id: None,
            addresses: None,
        }
    }

    /// With the peer's node id (DRBD 9).
    #[must_use]
    pub fn peer_node_id(mut self, id: NodeId) -> Self {
        self.peer_node_id = Some(id);
        self
    }

    /// With the addresses of a path.
    #[must_use]
    pub fn addresses(mut self, addresses: AddressPair) -> Self {
        self.addresses = Some(addresses);
        self
    }
}

/// Identifies a volume as seen over a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PeerDeviceRef {
    /// The resource.
    pub resource: ResourceName,
    /// The volume.
    pub volume: VolumeNumber,
    /// The peer's node id (DRBD 9; not needed when there is one peer. 8.4 ignores it).
    pub peer_node_id: Option<NodeId>,
}

impl PeerDeviceRef {
    /// The volume over the only connection of its resource.
    #[must_use]
    pub fn only(resource: ResourceName, volume: VolumeNumber) -> Self {
        Self {
            resource,
            volume,
            peer_node_id: None,
        }
    }

    /// With the peer's node id (DRBD 9).
    #[must_use]
    pub fn peer_node_id(mut self, id: NodeId) -> Self {
        self.peer_node_id = Some(id);
        self
    }
}

impl fmt::Display for PeerDeviceRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.resource, self.volume)?;
        match self.peer_node_id {
            Some(id) => write!(f, " peer-node-id {id}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for ConnectionRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.resource)?;
        if let Some(id) = self.peer_node_id {
            write!(f, " peer-node-id {id}")?;
        }
        if let Some(addresses) = &self.addresses {
            write!(f, " {addresses}")?;
        }
        Ok(())
    }
}
