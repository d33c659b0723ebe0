//! The sizes of the disks below DRBD: the space that they offer, and the place
//! of their metadata.

use std::collections::BTreeMap;
use std::path::Path;

use bounded_read::Limit;
use drbd_md::{LastKnown, Placement, Target};
use drbd_nl::{Core, Family};
use node_ops::files;

use super::Node;
use super::step::{Performed, failed};
use ha_core::model::facts::{BackingFacts, Disk, Facts};
use ha_core::model::records::ledger::{Backing, Ledger};

impl Node {
    /// Sizes by the kernel's word, which `size` gives for a disk and the size noted of it; the
    /// disks themselves are not read, because they may hang.
    pub(super) fn backing(
        &self,
        ledger: &Ledger,
        family: Option<&Family>,
        size: impl Fn(&Path, Option<u64>) -> Option<u64>,
    ) -> BTreeMap<u16, BackingFacts> {
        let volumes = self.conf.facts.volumes.iter();
        volumes
            .filter_map(|(number, volume)| {
                let noted = ledger.backing.get(number);
                let size = size(&volume.disk, noted.map(|b| b.size))?;
                let offers = match self.conf.targets.get(number)?.placement() {
                    Placement::Internal => noted.and_then(|b| {
                        drbd_md::internal_usable(size, b.max_peers, b.al_bytes).map(|s| s.bytes())
                    }),
                    _ => Some(size),
                };
                let may_skip_log = noted.is_some_and(|b| b.max_peers == 1)
                    && family.is_some_and(|f| f.core != Core::V84);
                let noted = noted.map(|b| b.size);
                Some((
                    *number,
                    BackingFacts {
                        size,
                        noted,
                        offers,
                        may_skip_log,
                    },
                ))
            })
            .collect()
    }

    /// Records attached disks whose metadata is at the end of a different size
    /// than the recorded one.
    pub(super) fn note_backing(&self, facts: &Facts, ledger: &mut Ledger) {
        for (number, backing) in &facts.backing {
            let volume = facts.drbd.as_ref().and_then(|d| d.volumes.get(number));
            let attached = volume.is_some_and(|v| v.disk > Disk::Failed);
            if !attached || backing.noted == Some(backing.size) {
                continue;
            }
            let Some(target) = self.conf.targets.get(number) else {
                continue;
            };
            // A disk that was enlarged but is not yet used in full has no
            // metadata at its end.
            if target.placement() == Placement::Internal
                && let Ok(sb) = drbd_md::read(target)
            {
                let al = u64::from(sb.al_stripes) * u64::from(sb.al_stripe_size_4k) * 4096;
                let note = Backing::new(backing.size, sb.max_peers, al);
                ledger.backing.insert(*number, note);
            }
        }
    }

    /// Writes the sizes of the disks for drbd-utils, which uses them to find
    /// metadata after a disk was enlarged.
    pub(super) fn leave_notes(&self) -> Performed<()> {
        let ledger = self.records.state.ledger().map_err(|e| failed(e.chain()))?;
        for (number, volume) in &self.conf.facts.volumes {
            let Some(backing) = ledger.backing.get(number) else {
                continue;
            };
            let Some(Ok(sb)) = self.conf.targets.get(number).map(drbd_md::read) else {
                continue;
            };
            let note = LastKnown::new(backing.size, &volume.disk, &sb);
            let path = LastKnown::path(volume.minor);
            let private = files::PRIVATE_DIR;
            self.records
                .tidy(|| {
                    path.parent()
                        .map_or(Ok(()), |d| files::make_dirs(d, private))?;
                    files::replace(&path, note.to_string().as_bytes())
                })?
                .map_err(|e| failed(e.to_string()))?;
        }
        Ok(())
    }
}

/// The size of a device when its end was at the end of existing DRBD metadata;
/// `None` if there is none.
pub(super) fn size_before(target: &Target, noted: Option<u64>, minor: Option<u32>) -> Option<u64> {
    if target.placement() != Placement::Internal {
        return None;
    }
    // The tool that ran it before may have left a record, too.
    let other = minor
        .and_then(|minor| bounded_read::read_to_string(LastKnown::path(minor), Limit::STATE).ok())
        .and_then(|text| LastKnown::parse(&text));
    let sizes = noted.into_iter().chain(other.map(|note| note.size));
    sizes
        .into_iter()
        .find(|size| matches!(drbd_md::read_before_grow(target, *size), Ok(Some(_))))
}
