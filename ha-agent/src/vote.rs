//! Whether the other of two copies counts this node's vote ([`Counted`]), by what DRBD shows.
//!
//! A file of the node has it for the next agent, which may only start when the other copy is lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_arbiter::quorum::{Counted, Pair};
use ha_failover::facts::{Disk, Drbd, Role};
use node_ops::files;
use serde::{Deserialize, Serialize};

use crate::events::EventCounts;
use crate::runtime::log;

#[derive(Serialize, Deserialize)]
struct Noted {
    boot_id: String,
    generation: u64,
}

pub(super) struct Vote {
    resource: String,
    file: PathBuf,
    boot_id: String,
    notices: Duration,
    counted: Counted,
    /// What the file says of this boot; `None` until it was written.
    noted: Option<Option<u64>>,
    /// There are two copies. With more, a number as `quorum` keeps DRBD from going on alone.
    pair: bool,
}

impl Vote {
    /// Goes on where the last agent of this node has ended. A file that cannot be read proves
    /// nothing.
    pub(super) fn load(state_dir: &Path, resource: &str, boot_id: &str, notices: Duration) -> Self {
        let file = state_dir.join(resource).join("agent-counted.json");
        let noted = serde_json::from_slice(&std::fs::read(&file).unwrap_or_default());
        let recalled = |noted: Noted| Counted::recalled(noted.generation, noted.boot_id == boot_id);
        Vote {
            resource: resource.to_owned(),
            file,
            boot_id: boot_id.to_owned(),
            notices,
            counted: noted.map(recalled).unwrap_or_default(),
            noted: None,
            pair: true,
        }
    }

    pub(super) fn poll(&mut self, now: Duration, drbd: &Drbd, counts: EventCounts) {
        self.notices = self.notices.max(drbd.notices_within.unwrap_or_default());
        self.pair = drbd.copies().count() == 1;
        let Some((_, other)) = drbd.copies().next().filter(|_| self.pair) else {
            return;
        };
        let good = |disk| matches!(disk, Disk::UpToDate | Disk::Consistent);
        // One that was Inconsistent when it was lost may have been a Primary that has caught up.
        let outdated = other.volumes.values().any(|v| v.disk == Disk::Outdated);
        // The lowest bit only says whether a Primary has made it.
        let generations = drbd.volumes.values().filter_map(|v| v.current_uuid);
        let seen = Pair {
            serves: drbd.primary_with_quorum(),
            good: !counts.held_back && drbd.volumes.values().all(|v| good(v.disk)),
            connected: other.connected(),
            meetings: counts.meetings,
            behind: outdated || (other.connected() && other.counted_out()),
            served: other.role == Role::Primary,
            generation: generations.fold(0, |all, uuid| all.rotate_left(1) ^ (uuid >> 1)),
        };
        self.counted.poll(now, self.notices, &seen);
        let sure = self.counted.sure_of();
        if self.noted.replace(sure) != Some(sure)
            && let Err(e) = self.note(sure)
        {
            let text = "cannot save the state of the quorum vote";
            log(&self.resource, &format!("{text}: {e}"));
        }
    }

    /// Whether the other copy may keep a quorum without this node.
    pub(super) fn in_doubt(&self) -> bool {
        self.pair && self.counted.sure_of().is_none()
    }

    /// Until when the other copy's agent may be in doubt, although that copy has all data.
    pub(super) fn in_doubt_there(&self) -> Option<Duration> {
        self.counted.sure_there(self.notices).filter(|_| self.pair)
    }

    fn note(&self, sure: Option<u64>) -> Result<(), Box<dyn std::error::Error>> {
        let Some(generation) = sure else {
            // Also where the disk is full.
            return match std::fs::remove_file(&self.file) {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e.into()),
                _ => Ok(()),
            };
        };
        let dir = self.file.parent().ok_or("no directory")?;
        files::make_dirs(dir, files::PRIVATE_DIR)?;
        let boot_id = self.boot_id.clone();
        let text = serde_json::to_vec(&Noted {
            boot_id,
            generation,
        })?;
        Ok(files::replace(&self.file, &text)?)
    }
}
