//! Decides whether and how a block device can hold a replica.

use std::path::{Path, PathBuf};

use ha_core::human;
use ha_failover::{Attestation, Code, Finding};

use crate::action::Action;
use crate::plan::Plan;
use crate::planners::survey::NodeSurvey;
use crate::protocol::{DiskInfo, Format, Layout, call};

const ACTIVITY_LOG: u64 = 32 << 10;

/// The number of bitmaps in new metadata.
pub(crate) fn bitmaps(drbd9: bool, nodes: usize) -> u32 {
    if drbd9 {
        u32::try_from(nodes).unwrap_or(u32::MAX).max(3) - 1
    } else {
        1
    }
}

/// The room for data beside internal metadata.
pub(crate) fn internal_capacity(size: u64, bitmaps: u32) -> u64 {
    drbd_md::internal_usable(size, bitmaps, ACTIVITY_LOG).map_or(0, drbd_md::Sectors::bytes)
}

/// The amount of data that external metadata of this size can describe: a bit covers 4 KiB.
pub(crate) fn external_capacity(size: u64, bitmaps: u32) -> u64 {
    (size.saturating_sub(ACTIVITY_LOG + 4096) / u64::from(bitmaps)).saturating_mul(8 * 4096)
}

/// The devices that one operation takes on one node.
pub(crate) struct Disks<'a> {
    pub(crate) node: &'a NodeSurvey,
    consent: Option<Attestation>,
    taken: Vec<(PathBuf, Option<u32>)>,
    formats: Vec<Format>,
}

impl<'a> Disks<'a> {
    pub(crate) fn new(node: &'a NodeSurvey, consent: Option<&Attestation>) -> Self {
        Disks {
            node,
            consent: consent.cloned(),
            taken: Vec::new(),
            formats: Vec::new(),
        }
    }

    fn subject(&self, device: &Path) -> String {
        format!("{}: {}", self.node.name, device.display())
    }

    /// Refuses the plan and returns `None` if the device is unusable, or belongs to another volume than `owner`.
    pub(crate) fn inspect(
        &mut self,
        plan: &mut Plan<'_>,
        path: &Path,
        slot: Option<u32>,
        owner: (&str, u32),
    ) -> Option<&'a DiskInfo> {
        let info = match self.node.disks.get(&(path.to_owned(), slot)) {
            Some(Ok(info)) => info,
            Some(Err(finding)) => {
                plan.finding(finding.clone());
                return None;
            }
            None => {
                plan.finding(Finding::error(
                    Code::DiskUnusable,
                    self.subject(path),
                    "it was not inspected",
                    "run the command again",
                ));
                return None;
            }
        };
        let overlaps = |(device, other): &(PathBuf, Option<u32>)| {
            info.real.contains(device) && slot.zip(*other).is_none_or(|(a, b)| a == b)
        };
        let problem = match info
            .configured
            .iter()
            .find(|(resource, volume)| (resource.as_str(), *volume) != owner)
        {
            Some((resource, volume)) => {
                format!("drbd.conf uses it for volume {volume} of {resource}")
            }
            None if self.taken.iter().any(overlaps) => "it is named for two purposes".to_owned(),
            None => {
                self.taken
                    .extend(info.real.iter().map(|device| (device.clone(), slot)));
                return Some(info);
            }
        };
        plan.finding(Finding::error(
            Code::DiskUnusable,
            self.subject(path),
            problem,
            "choose another device",
        ));
        None
    }

    pub(crate) fn require_capacity(
        &self,
        plan: &mut Plan<'_>,
        info: &DiskInfo,
        capacity: u64,
        needed: u64,
    ) {
        if capacity < needed {
            plan.finding(Finding::error(
                Code::DiskTooSmall,
                self.subject(&info.device),
                format!(
                    "it is enough for {} of data, {} less than the store needs",
                    human::bytes(capacity),
                    human::bytes(needed - capacity)
                ),
                "use a larger device",
            ));
        }
    }

    /// Schedules a device to be made blank. `minor` is the DRBD device that will have released it.
    pub(crate) fn take(
        &mut self,
        plan: &mut Plan<'_>,
        info: &DiskInfo,
        layout: Layout,
        minor: Option<u32>,
    ) {
        let subject = self.subject(&info.device);
        let released = minor.is_some_and(|minor| info.minors == [minor]);
        if !info.holders.is_empty() && !released {
            plan.finding(Finding::error(
                Code::DiskUnusable,
                subject,
                format!("it is in use by {}", info.holders.join(", ")),
                "release it, or choose another device",
            ));
        } else if !info.contents.is_empty() {
            plan.destroys(subject, info.contents.join(", "), self.consent.as_ref());
        }
        self.reset(info, layout);
    }

    /// Schedules the same for a device whose content is known to be obsolete.
    pub(crate) fn reset(&mut self, info: &DiskInfo, layout: Layout) {
        self.formats.push(Format {
            device: info.device.clone(),
            layout,
            contents: info.contents.clone(),
            slots: None,
        });
    }

    /// Has the last scheduled device get metadata with one bitmap slot.
    pub(crate) fn with_one_slot(&mut self) {
        self.formats
            .last_mut()
            .into_iter()
            .for_each(|format| format.slots = Some(1));
    }

    /// Adds the step for the scheduled devices, which first detaches a volume if one is given.
    pub(crate) fn format(&mut self, plan: &mut Plan<'_>, resource: &str, detach: Option<u16>) {
        let disks = std::mem::take(&mut self.formats);
        let describe = |Format { device, layout, .. }: &Format| match layout {
            Layout::Gpt => format!("partition {} (GPT)", device.display()),
            Layout::Msdos => format!("partition {} (msdos)", device.display()),
            Layout::Unpartitioned => format!("clear {}", device.display()),
            Layout::Slot(slot) => format!("clear slot {slot} of {}", device.display()),
        };
        let parts: Vec<_> = detach
            .map(|_| "detach the old disk".to_owned())
            .into_iter()
            .chain(disks.iter().map(describe))
            .collect();
        if !disks.is_empty() {
            let format = call::Format {
                resource: resource.to_owned(),
                detach,
                disks,
            };
            plan.act(
                &self.node.name,
                "format-disk",
                parts.join(", "),
                Action::call(format),
            );
        }
    }
}

/// The ways to use the device that was inspected for `path`, best first, each with the resulting
/// backing device and its size. Those that keep the name in drbd.conf exclude the others.
pub(crate) fn layouts<'i>(
    info: &'i DiskInfo,
    path: &Path,
    configured: Option<&Path>,
) -> Vec<(Layout, &'i Path, u64)> {
    let mut all: Vec<_> = info
        .layouts
        .iter()
        .map(|(layout, backing, size)| (*layout, backing.as_path(), *size))
        .collect();
    if info.device == path {
        all.push((Layout::Unpartitioned, &info.device, info.size));
    }
    if all
        .iter()
        .any(|(_, backing, _)| Some(*backing) == configured)
    {
        all.retain(|(_, backing, _)| Some(*backing) == configured);
    }
    all
}
