//! Obtains the peer's word that this node's replica is current. No node vouches for itself.
//!
//! A standby needs three statements from the active node before it may take over:
//!
//! - The source of the last resync knows that it has ended. The target turns UpToDate first, and if
//!   the link fails in between, the source continues alone without suspending I/O.
//! - `fencing resource-and-stonith` is in effect on the peer. DRBD does not compare that setting.
//! - The replica has not returned with an older Btrfs generation than it once had, as a restored
//!   image does. Such a replica is copied in full.
//!
//! A lost message causes a refused takeover, never a lost write.
//!
//! No daemon is needed. DRBD's handlers and the commands that bring a resource up each start a
//! detached copy of the helper, which asks and answers by UDP until both nodes are satisfied. If
//! the peer does not answer, it is asked by ssh.

use std::io;
use std::net::IpAddr;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::control::cluster::Cluster;
use crate::control::peer::Session;
use crate::control::peer::protocol::{PeerRequest, PeerState};
use ha_core::model::facts::Drbd;
use ha_core::placement::Resource;
use ha_core::runtime;
use ha_node::node::Node;
use ha_node::node::confirmation::{ASK_FOR, Testimony, run_exchange};
use ha_node::node::nudge::any_pause_noted;
use ha_node::state::resync_markers::{Marker, MarkerKind, UNCONFIRMED_RESYNC_DIR};
use ha_node::state::running::PidFile;
use ha_node::threads;

/// How long a command waits to tell the peers that this node has left.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `fence-peer` waits for the detached helper to read the superblock. The service's writes
/// are suspended meanwhile.
const LOOK_AFTER_LOSS_TIMEOUT: Duration = Duration::from_millis(1500);
/// The same for `before-resync-target`, where the helper may also have to ask by ssh.
const LOOK_BEFORE_RESYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// A handler's request that the detached helper reads the superblock, before DRBD changes it.
pub(crate) struct Look(Marker);

impl Look {
    /// Makes the request if `event` needs one. The caller must then start [`complete`].
    pub(crate) fn request(event: &str, object: &str) -> io::Result<Option<Self>> {
        let kind = match event {
            "before-resync-target" => MarkerKind::LookBeforeResync,
            // A promotion has looked itself, and must not be delayed.
            "fence-peer" if !PidFile::of_promotion(object).is_running() => {
                MarkerKind::LookAfterLoss
            }
            _ => return Ok(None),
        };
        let dir = runtime::resolve(UNCONFIRMED_RESYNC_DIR);
        Marker::create(&dir, object, kind).map(|marker| Some(Look(marker)))
    }

    /// Waits for the helper, but only briefly, because a hung disk must not block DRBD's handler.
    pub(crate) fn wait(&self) {
        let limit = match self.0.kind {
            MarkerKind::LookAfterLoss => LOOK_AFTER_LOSS_TIMEOUT,
            _ => LOOK_BEFORE_RESYNC_TIMEOUT,
        };
        let begun = Instant::now();
        while self.0.exists() && begun.elapsed() < limit {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.0.remove();
    }
}

/// Records a handler event about `object`, a minor (`minor-0`) or a resource. Never calls into
/// DRBD.
///
/// Returns whether [`complete`] must run for the object. The handler must not wait for that.
///
/// # Errors
///
/// When `/run` cannot be written. `before-resync-target` must then refuse the resync.
pub(crate) fn on_event(event: &str, object: &str, peer: Option<IpAddr>) -> io::Result<bool> {
    let dir = &runtime::resolve(UNCONFIRMED_RESYNC_DIR);
    match event {
        // A leftover pause would stall this resync for good.
        "before-resync-target" => {
            Marker::create(dir, object, MarkerKind::Target).map(|_| any_pause_noted())
        }
        "before-resync-source" => {
            Marker::create(dir, object, MarkerKind::Source(peer)).map(|_| true)
        }
        "after-resync-target" => Ok(true),
        // DRBD 9 also calls this after a connect that needed no resync.
        "unfence-peer" => {
            Ok(!object.starts_with("minor-") && !PidFile::of_exchange(object).is_running())
        }
        _ => Ok(false),
    }
}

/// Asks for and gives the confirmations about `object`. Blocks until that is done or no longer
/// needed. `cluster` supplies the placement and the transport, if UDP brings no answer.
///
/// # Errors
///
/// When DRBD's state cannot be read, or `/run` cannot be written.
pub(crate) fn complete(
    object: &str,
    cluster: impl Fn() -> crate::Result<Cluster>,
) -> crate::Result<()> {
    run_exchange(
        object,
        |resource| cluster().ok()?.node(resource).ok(),
        &|resource, _, peer| cluster().ok()?.ask_to_confirm(resource, peer),
    )
}

impl Cluster {
    /// Asks `peer` what it can confirm to this node.
    pub(crate) fn ask_to_confirm(&self, resource: &Resource, peer: &str) -> Option<Testimony> {
        testimony_of(self.connect(resource, peer).ok()?, resource, self.name())
    }

    /// Tells the peers that were connected `before` this node took the resource down with which
    /// generation it has left. DRBD calls no handler there when a node leaves in order.
    pub(crate) fn report_departure(&self, node: &Node, before: &Drbd) {
        let Some(generation) = node.generation_at_departure(before) else {
            return;
        };
        let (sender, finished) = mpsc::channel::<()>();
        for (peer, _) in before.copies().filter(|(_, peer)| peer.connected()) {
            let (cluster, resource) = (self.clone(), node.resource().clone());
            let (peer, sender) = (peer.to_owned(), sender.clone());
            let request = PeerRequest::Departure {
                resource: resource.name.clone(),
                node: self.name().to_owned(),
                generation,
            };
            // Errors are ignored: a node must be able to stop while ssh does not work.
            let _ = threads::spawn("ha-departure", move || {
                if let Ok(mut session) = cluster.connect(&resource, &peer)
                    && session.has_confirmation
                {
                    let _ = session.query(&request, DEPARTURE_TIMEOUT);
                }
                drop(sender);
            });
        }
        drop(sender);
        let _ = finished.recv_timeout(DEPARTURE_TIMEOUT);
    }

    /// Asks the peers by ssh whether one of them, or `target`, waits to take `resource` over.
    /// Returns the one that does.
    pub(crate) fn waiting_peer(&self, resource: &Resource, target: Option<&str>) -> Option<String> {
        let is_waiting = |peer: &&str| -> Option<bool> {
            let mut session = self.connect(resource, peer).ok()?;
            let PeerState { facts, working, .. } = state_of(&mut session, resource)?;
            let step = facts.open?.last_step()?;
            // Without the lock's holder, the step is that of a killed handover.
            Some(working.is_some() && step.step == "await-peer-secondary" && step.outcome.is_none())
        };
        let mut peers = resource.others(self.name());
        peers.retain(|peer| target.is_none_or(|target| target == *peer));
        let waiting = peers.iter().find(|peer| is_waiting(peer) == Some(true));
        waiting.map(|peer| (*peer).to_owned())
    }
}

/// What the peer of `session` confirms to the node `local`.
fn testimony_of(mut session: Session, resource: &Resource, local: &str) -> Option<Testimony> {
    if !session.has_confirmation {
        let there = state_of(&mut session, resource)?.facts.drbd?;
        let sees_up_to_date = there.peers.get(local)?.is_up_to_date();
        return Some(Testimony::of_state(&there, sees_up_to_date));
    }
    let request = PeerRequest::Confirm {
        resource: resource.name.clone(),
        node: local.to_owned(),
    };
    Testimony::deserialize(session.query(&request, ASK_FOR).ok()?.first()?).ok()
}

fn state_of(session: &mut Session, resource: &Resource) -> Option<PeerState> {
    let answers = session
        .statuses(Some(&resource.name), false, ASK_FOR)
        .ok()?;
    PeerState::deserialize(answers.first()?).ok()
}
