//! Pauses and resumes resync, a harmless state change that gets DRBD out of two stalls.
//!
//! A note in `/run` tells a pause that an interrupted call has left from an administrator's.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use drbd_nl::{Core, Operation as DrbdOperation, Outcome, PeerDeviceRef};
use node_ops::files;

use super::Node;
use super::drbd::failure;
use super::step::{Performed, failed};
use crate::node::Records;
use ha_core::done::Failure;
use ha_core::runtime;
use ha_core::stored;

/// Has a file for each volume whose resync may have been paused here.
const NOTES: &str = stored::PAUSED.name;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Whether any resource may have a pause that this node has begun and not ended.
pub fn any_pause_noted() -> bool {
    fs::read_dir(runtime::resolve(NOTES)).is_ok_and(|mut notes| notes.next().is_some())
}

impl Node {
    /// Tells the source of a resync again that it has ended here. DRBD 8.4 may have dropped the
    /// first report ([`PeerVolume::has_all`](ha_core::model::facts::PeerVolume::has_all)), and reports again
    /// when a resync is paused; so this pauses one and resumes it. Does nothing on DRBD 9, and
    /// pauses nothing unless the data here [is current](ha_core::model::facts::Drbd::is_current). Takes some
    /// seconds at most. Needs root.
    ///
    /// Call it periodically while this node is outdated. Each call resumes a pause left by an
    /// interrupted one, but not a manual pause.
    ///
    /// # Errors
    ///
    /// The kernel refuses, is slow, or cannot be asked; or `/run` cannot be written.
    pub fn report_end_of_resync(&self) -> Result<(), Failure> {
        let drbd = self.observed()?;
        match self.family()?.core {
            Core::V84 if drbd.is_current() => self.nudge(),
            Core::V84 => self.end_own_pauses(),
            _ => Ok(()),
        }
    }

    /// Changes the state of each volume and restores it. Leaves a manual pause alone.
    pub(super) fn nudge(&self) -> Performed<()> {
        for (peer_device, note) in self.pause_targets()? {
            if note.exists() {
                continue;
            }
            files::make_dirs(&runtime::resolve(NOTES), files::PRIVATE_DIR)
                .and_then(|()| files::replace(&note, b""))
                .map_err(|e| failed(e.to_string()))?;
            let pause = DrbdOperation::PauseSync {
                peer_device: peer_device.clone(),
            };
            match self.request(&pause)? {
                Outcome::AlreadyThere => self.records.remove_note(&note)?,
                _ => self.resume(peer_device, &note)?,
            }
        }
        self.end_own_pauses()
    }

    /// Resumes what an interrupted [`Node::nudge`] has left paused.
    pub(super) fn end_own_pauses(&self) -> Performed<()> {
        if !any_pause_noted() {
            return Ok(());
        }
        let mut noted = self
            .pause_targets()?
            .into_iter()
            .filter(|(_, note)| note.exists());
        noted.try_for_each(|(peer_device, note)| self.resume(peer_device, &note))
    }

    fn resume(&self, peer_device: PeerDeviceRef, note: &Path) -> Performed<()> {
        let resumed = self.request(&DrbdOperation::ResumeSync { peer_device })?;
        resumed.done().map_err(|e| failure(&e))?;
        self.records.remove_note(note)
    }

    fn request(&self, operation: &DrbdOperation) -> Performed<Outcome> {
        self.records
            .tidy(|| self.with_drbd(|drbd| drbd.run(operation, TIMEOUT)))?
            .map_err(|e| failure(&e))
    }

    /// Each volume on the connection with the lowest node ID, and the path of its note.
    fn pause_targets(&self) -> Performed<Vec<(PeerDeviceRef, PathBuf)>> {
        let name = &self.resource.name;
        let state = self.state_of_drbd().map_err(|e| failed(e.chain()))?;
        let Some(resource) = state.resource(name) else {
            return Ok(Vec::new());
        };
        let peer = resource
            .connections
            .iter()
            .filter_map(|c| c.peer_node_id)
            .min();
        let targets = resource.devices.iter().map(|device| {
            let mut target = PeerDeviceRef::only(resource.name.clone(), device.volume);
            target.peer_node_id = peer;
            (
                target,
                runtime::resolve(NOTES).join(format!("{name}.{}", device.volume.0)),
            )
        });
        Ok(targets.collect())
    }
}

impl Records {
    fn remove_note(&self, note: &Path) -> Performed<()> {
        match self.tidy(|| fs::remove_file(note))? {
            Err(e) if note.exists() => Err(failed(format!("{}: {e}", note.display()))),
            _ => Ok(()),
        }
    }
}
