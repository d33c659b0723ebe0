//! Confirms that the source of a resync knows that it has ended.
//!
//! The target of a resync turns UpToDate before the source learns of that. If the link fails in
//! between, the source continues alone without suspending I/O, and nothing in the target's state
//! shows it. So the target counts as possibly stale from the start of a resync until the peer has
//! answered that it would suspend I/O on losing this node. A lost message causes a refused
//! takeover, never a lost write.
//!
//! DRBD's handler program calls [`on_event`], and runs [`complete`] in a detached process when that
//! asks for it.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use serde::Deserialize;

use crate::base::runtime;
use crate::control::cluster::Cluster;
use crate::control::peer::{Session, Ssh};
use crate::model::facts::{Disk, Drbd, Facts};
use crate::node::Node;
use crate::node::confirmation::{ASK_FOR, run_exchange, waits_for_peers};
use crate::node::nudge::any_pause_noted;
use crate::placement::DEFAULT_PATH;
use crate::placement::Resource;
use crate::state::resync_markers::{Marker, UNCONFIRMED_RESYNC_DIR};

/// Records a handler event about `object`, a minor (`minor-0`) or a resource. Never calls into
/// DRBD.
///
/// Returns whether [`complete`] must run for the object. The handler must not wait for that.
///
/// # Errors
///
/// When `/run` cannot be written. `before-resync-target` must then refuse the resync.
pub fn on_event(event: &str, object: &str, peer: Option<IpAddr>) -> io::Result<bool> {
    let dir = &runtime::resolve(UNCONFIRMED_RESYNC_DIR);
    match event {
        // A leftover pause would stall this resync for good.
        "before-resync-target" => {
            Marker::create_for_resync_target(dir, object).map(|()| any_pause_noted())
        }
        "before-resync-source" => {
            Marker::create_for_resync_source(dir, object, peer).map(|()| any_pause_noted())
        }
        "unfence-peer" => Marker::create_for_resync_source(dir, object, peer).map(|()| true),
        "after-resync-target" => Ok(true),
        _ => Ok(false),
    }
}

/// Asks for, or gives, the confirmation of a resync of `object`. Blocks until that is done or no
/// longer needed.
///
/// # Errors
///
/// When DRBD's state cannot be read. The resync then stays unconfirmed.
pub fn complete(object: &str) -> drbd_nl::Result<()> {
    complete_with(object, || Cluster::load(DEFAULT_PATH))
}

/// Like [`complete`], with the placement and the transport of `cluster`.
pub(crate) fn complete_with(
    object: &str,
    cluster: impl Fn() -> crate::Result<Cluster>,
) -> drbd_nl::Result<()> {
    run_exchange(
        object,
        |resource| cluster().ok()?.node(resource).ok(),
        &|resource, _, peer| cluster().ok()?.ask_to_confirm(resource, peer),
    )
}

impl Cluster {
    /// Asks `peer` whether it would suspend I/O on losing this node.
    pub(crate) fn ask_to_confirm(&self, resource: &Resource, peer: &str) -> Option<bool> {
        waits_for(self.connect(resource, peer).ok()?, resource, self.name())
    }
}

impl Node {
    /// Waits until the replicas are in sync, and records that. A standby only needs to match the
    /// active node. `shows` receives DRBD's state whenever it may have changed.
    ///
    /// The resource's lock is taken only to record the result, so other operations can run
    /// meanwhile.
    ///
    /// Fails early if the connection is StandAlone, or the replicas differ and no resync is
    /// running.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`](crate::ErrorKind::Observe) with the reason, also at the deadline;
    /// [`ErrorKind::State`](crate::ErrorKind::State) when it cannot be recorded.
    #[doc(hidden)]
    pub fn wait_sync(
        &mut self,
        deadline: Duration,
        shows: &mut dyn FnMut(&Drbd),
    ) -> crate::Result<()> {
        self.wait_until_confirmed(deadline, shows, &|resource, local, peer| {
            waits_for(
                Session::open(&Ssh::to(resource, peer)).ok()?,
                resource,
                local,
            )
        })
    }
}

/// Whether the peer of `session` would suspend I/O on losing the node `local`.
fn waits_for(mut session: Session, resource: &Resource, local: &str) -> Option<bool> {
    let answers = session
        .statuses(Some(&resource.name), false, ASK_FOR)
        .ok()?;
    let there = Facts::deserialize(answers.first()?.get("facts")?)
        .ok()?
        .drbd?;
    let this_node = there.peers.get(local)?;
    Some(this_node.connected() && this_node.all_disks(Disk::UpToDate) && waits_for_peers(&there))
}
