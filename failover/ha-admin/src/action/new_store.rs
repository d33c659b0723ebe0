//! The actions that give a new store its first content.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ha_core::human;
use ha_failover::{Request, Result};

use crate::base::error::usage;
use crate::base::parallel::side_by_side;
use crate::progress::reporter::Reporter;
use crate::protocol::{ZeroProgress, call};
use crate::session::host::Host;
use crate::session::hosts::Hosts;

/// Whether this run has zeroed every replica. It is not stored, because a later run could not rely on it.
#[derive(Clone, Default)]
pub(crate) struct Zeroed(Arc<AtomicBool>);

/// Has blank backing devices zero themselves, so that they need no initial sync.
pub(crate) struct Zero {
    /// Each node, and its device.
    pub(crate) devices: Vec<(String, PathBuf)>,
    /// It is abandoned as soon as it would take longer.
    pub(crate) within: Duration,
    pub(crate) result: Zeroed,
}

impl Zero {
    pub(super) fn perform(self, hosts: &Hosts, reporter: &mut Reporter<'_>) -> Result<()> {
        let started = Instant::now();
        let mut open = Vec::from_iter(self.devices.iter().map(|(node, device)| (node, device, 0)));
        for round in 0_u64.. {
            if open.is_empty() {
                break;
            }
            reporter.unless_cancelled()?;
            let replies = side_by_side(std::mem::take(&mut open), |(node, device, from)| {
                let call = call::Zero {
                    device: device.clone(),
                    from,
                };
                Ok((node, device, hosts.get(node)?.call(call)?))
            });
            for (node, device, progress) in replies.into_iter().collect::<Result<Vec<_>>>()? {
                let obstacle = match progress {
                    ZeroProgress::Done => None,
                    ZeroProgress::Impossible(why) => Some(why),
                    ZeroProgress::Reached { offset, size } => {
                        open.push((node, device, offset));
                        // The first round is too short to show the speed.
                        let total = (round > 0).then(|| projected(started.elapsed(), offset, size));
                        total.filter(|total| *total > self.within).map(|total| {
                            format!(
                                "{} would take {} to zero itself",
                                device.display(),
                                human::duration(total)
                            )
                        })
                    }
                };
                if let Some(why) = obstacle {
                    reporter.note(format!("{node}: {why}; the whole disk is copied"));
                    return Ok(());
                }
            }
        }
        self.result.0.store(true, Ordering::SeqCst);
        Ok(())
    }
}

fn projected(elapsed: Duration, done: u64, size: u64) -> Duration {
    let seconds = elapsed.as_secs_f64() * size as f64 / done as f64;
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
}

/// Creates the file system, unless one of these nodes has had the store.
pub(crate) struct Initialize {
    pub(crate) resource: String,
    pub(crate) nodes: Vec<String>,
    pub(crate) zeroed: Zeroed,
    pub(crate) node_size: Option<u32>,
}

impl Initialize {
    pub(super) fn perform(
        self,
        hosts: &Hosts,
        first: &Host,
        reporter: &mut Reporter<'_>,
    ) -> Result<()> {
        let mut exists = false;
        for node in &self.nodes {
            exists |= hosts.get(node)?.facts(&self.resource)?.ledger.epoch > 0;
        }
        if exists {
            reporter.note("the store exists, and is left as it is");
        } else {
            let zeroed = self.zeroed.0.load(Ordering::SeqCst);
            let request = Request::initialize_with(false, zeroed, self.node_size);
            first.operate(&self.resource, request)?;
        }
        self.node_size
            .map_or(Ok(()), |wanted| self.require_node_size(hosts, wanted))
    }

    /// An earlier run may have made the file system.
    fn require_node_size(&self, hosts: &Hosts, wanted: u32) -> Result<()> {
        for node in &self.nodes {
            let resource = self.resource.clone();
            let found = hosts.get(node)?.call(call::NodeSize { resource })?;
            if let Some(found) = found.filter(|found| *found != u64::from(wanted)) {
                return Err(usage(format!(
                    "{} already exists with Btrfs nodes of {}, which cannot be changed",
                    self.resource,
                    human::bytes(found)
                ))
                .remedy("leave out --btrfs-node-size, or create another store"));
            }
        }
        Ok(())
    }
}
