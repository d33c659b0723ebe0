//! Checks that the protocol's premises hold on this node. The README of `ha-arbiter` lists them.
//!
//! If DRBD could resume I/O without the agent's consent, or does not use protocol C, a Primary can
//! acknowledge writes that its standby lacks. `may_lose_writes` must then be set, so that the
//! engine records the standby as outdated and no automatic failover loses those writes.

use std::time::Duration;

use ha_failover::facts::Drbd;

use super::state::EtcdEngine;
use crate::host::{JobResult, Output, StoreJob};
use crate::supervisor::kernel;
use crate::supervisor::node::{Context, MAX_READING_INTERVAL, next_multiple};
use crate::supervisor::service::Service;

/// How often the ledger and drbd.conf are read to learn which program handles DRBD's fence-peer
/// calls.
const FENCE_SETUP_READ_INTERVAL: Duration = Duration::from_secs(4);

impl EtcdEngine {
    pub(super) fn check_drbd_safety_settings(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        drbd: &Drbd,
    ) {
        if cx.now >= self.fence_setup_due_at {
            self.fence_setup_due_at = Duration::MAX;
            service.submit(cx, StoreJob::ReadFenceSetup);
        }
        let resource_name = &service.name;
        let foreign_helper = cx.node.foreign_helper.as_ref();
        let foreign_helper = foreign_helper
            .filter(|path| !(path.ends_with("drbdadm") && self.setup.fence.calls_helper));
        let no_failover_text = "there is no automatic failover from this node";
        let unsafe_setting_text = match (kernel::write_loss_risk(drbd), foreign_helper) {
            (Some(problem), _) => {
                Some(kernel::explain_setting_problem(resource_name, &problem, no_failover_text))
            }
            (None, Some(helper)) => Some(format!(
                "the DRBD module calls {} instead of drbd-helper, so {no_failover_text}. Remove `usermode_helper` from the \
                 placement and run `failover adopt {resource_name}`, or keep drbdadm and make drbd-helper its fence-peer handler",
                helper.display()
            )),
            (None, None) => self.setup.fence.handler_decides.then(|| {
                format!(
                    "it was handed back, and the fence-peer handler of drbd.conf decides, so {no_failover_text}. Run \
                     `failover adopt {resource_name}`"
                )
            }),
        };
        self.may_lose_writes = unsafe_setting_text.is_some();
        let why_lease_renewal_needs_etcd = if drbd.two_primaries {
            "the kernel allows two Primaries"
        } else {
            "the kernel's ping-int and ping-timeout are too long for the lease"
        };
        let lease_renewal_needs_etcd =
            self.setup.config.notices_loss.is_some() && self.timing.notices_loss.is_none();
        service.status.unprotected = unsafe_setting_text.or_else(|| {
            lease_renewal_needs_etcd.then(|| {
                kernel::explain_setting_problem(
                    resource_name,
                    why_lease_renewal_needs_etcd,
                    "the service stops when etcd is unreachable",
                )
            })
        });
    }

    pub(super) fn fence_setup_read_ended(
        &mut self,
        service: &mut Service,
        now: Duration,
        result: JobResult,
    ) {
        self.fence_setup_due_at = next_multiple(now, FENCE_SETUP_READ_INTERVAL);
        let Ok(Output::FenceSetup(fence_setup)) = result else {
            return;
        };
        self.fence_setup_read_at = now;
        if std::mem::replace(&mut self.setup.fence, fence_setup) != fence_setup {
            service.schedule.wake();
        }
    }

    /// Whether the fence-peer handler's settings were read from the ledger and drbd.conf shortly
    /// before `time`, or since. They are read periodically, but not while the node's jobs hang.
    pub(super) fn was_fence_setup_read_recently_at(&self, time: Duration) -> bool {
        time < self.fence_setup_read_at + FENCE_SETUP_READ_INTERVAL + 2 * MAX_READING_INTERVAL
    }
}
