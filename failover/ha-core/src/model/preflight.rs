//! The preflight data that nodes exchange.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Requirements by resource.
pub type Published = BTreeMap<String, Requirements>;

/// The configurations of a resource's containers, without values that may be secret.
///
/// Included files in the store are inlined. Those on the host are not, because each host may have
/// its own version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requirements {
    /// The settings that each container needs from its host, by its name.
    pub containers: BTreeMap<String, Vec<Setting>>,
    /// Those of them that no failover starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_stopped: Vec<String>,
    /// The active node's bridges that have an uplink.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with_uplink: Vec<String>,
    /// The UUID of the store's Btrfs.
    pub fsid: Option<String>,
    /// A checksum of each connection's authentication settings, by peer. Never stored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub authentication: BTreeMap<String, u16>,
}

/// An item of a container's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Setting {
    /// Its key, such as `lxc.mount.entry`.
    pub key: String,
    /// Its value, without secrets.
    pub value: String,
}

/// Which cached results of slow checks are acceptable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reuse {
    /// Any that has not expired.
    Recent,
    /// Only passes, so that a fault that was just repaired refuses nothing.
    Passes,
    /// None.
    Nothing,
}
