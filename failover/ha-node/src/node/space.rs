//! Space usage and device errors of a mounted store.

use std::collections::BTreeMap;
use std::fs::File;

use serde::Serialize;

use crate::node::Node;
use ha_core::error::{Error, ErrorKind, Result};

/// How the space of a store is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SpaceReport {
    /// Bytes of the device.
    pub total: u64,
    /// Bytes not yet allocated to data or metadata.
    pub unallocated: u64,
    /// One row for data, metadata, system.
    pub groups: Vec<SpaceRow>,
    /// Used bytes of metadata's emergency reserve: more than zero is an alarm.
    pub reserve_used: u64,
    /// The device's errors, by kind; empty if there were none.
    pub device_errors: Vec<String>,
    /// Snapshots by container.
    pub snapshots: BTreeMap<String, usize>,
}

/// Space of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SpaceRow {
    /// `Data`, `Metadata`, `System`, with its profile.
    pub kind: String,
    /// Allocated bytes.
    pub allocated: u64,
    /// Used bytes of these.
    pub used: u64,
}

impl Node {
    /// How the space of the mounted store is used.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`], also when the store is not mounted here.
    pub fn space(&mut self) -> Result<SpaceReport> {
        let facts = self.facts()?;
        if facts.mount.store.is_none() {
            return Err(Error::new(
                ErrorKind::Observe,
                format!(
                    "{}: the store of {} is not mounted here",
                    self.resource.mount.display(),
                    self.resource.name
                ),
            )
            .remedy("run it on the active node"));
        }
        let mount = self.resource.mount.clone();
        let observe = |e: btrfs_ops::Error| {
            Error::new(
                ErrorKind::Observe,
                format!("{}: its space cannot be read", mount.display()),
            )
            .caused_by(e)
        };
        let dir = File::open(&mount).map_err(|e| {
            Error::io(
                ErrorKind::Observe,
                format!("{}: cannot be opened", mount.display()),
                e,
            )
        })?;
        let space = btrfs_ops::space(&dir).map_err(observe)?;
        Ok(SpaceReport {
            total: space.total.0,
            unallocated: space.unallocated.0,
            reserve_used: space.reserve_used().0,
            groups: space
                .groups
                .iter()
                .map(|g| SpaceRow {
                    kind: format!("{:?}, {:?}", g.kind, g.profile),
                    allocated: g.allocated.0,
                    used: g.used.0,
                })
                .collect(),
            device_errors: device_errors(&dir),
            snapshots: facts
                .snapshots
                .iter()
                .map(|(c, all)| (c.clone(), all.len()))
                .collect(),
        })
    }
}

/// The errors of a Btrfs's devices as text; empty if there were none or they cannot be read.
pub(super) fn device_errors(dir: &File) -> Vec<String> {
    let mut words = Vec::new();
    for stats in btrfs_ops::device_stats(dir).unwrap_or_default() {
        for (count, what) in [
            (stats.write_errors, "failed writes"),
            (stats.read_errors, "failed reads"),
            (stats.flush_errors, "failed flushes"),
            (stats.corruption_errors, "corrupt blocks"),
            (stats.generation_errors, "lost writes"),
        ] {
            if count > 0 {
                words.push(format!("device {}: {count} {what}", stats.device));
            }
        }
    }
    words
}
