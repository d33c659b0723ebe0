//! The node's part of a resync [confirmation](crate::confirmation): markers and the UDP exchange.

mod exchange;

use std::fs::File;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::Node;
use super::host_snapshot::HostSnapshot;
use super::step::{Performed, failed};
use crate::base::runtime;
use crate::model::facts::{Drbd, Role};
use crate::model::hazards::unconfirmed_remedy;
use crate::node::cib;
use crate::placement::Resource;
use crate::state::resync_markers::{self as markers, Marker, ResyncSide, UNCONFIRMED_RESYNC_DIR};
use exchange::{Exchange, Progress};

/// How long `status` waits for a confirmation that is under way, instead of reporting it as
/// missing.
pub(super) const STATUS_GRACE: Duration = Duration::from_secs(5);
/// The same for operations that end with a complete replica.
pub(super) const OPERATION_GRACE: Duration = Duration::from_secs(15);
/// How long `wait-sync` asks, and how long ssh may take.
pub(crate) const ASK_FOR: Duration = Duration::from_secs(30);
/// The first and the longest interval between two uses of the slower means, when UDP brings no
/// answer.
const ESCALATE: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(300)];

/// Asks a peer, other than by UDP, whether it would suspend I/O on losing this node. The arguments are
/// the resource, this node and the peer.
pub(crate) type AskPeer<'a> = &'a dyn Fn(&Resource, &str, &str) -> Option<bool>;

/// Runs the exchange for `object` to its end. `open` returns the node for a resource name.
pub(crate) fn run_exchange(
    object: &str,
    open: impl Fn(&str) -> Option<Node>,
    ask: AskPeer<'_>,
) -> drbd_nl::Result<()> {
    let Some(mut exchange) = Exchange::about(object)? else {
        return Ok(());
    };
    // The exchange itself needs no placement, which may be in another file.
    let resource = exchange.resource().to_owned();
    let node = || open(&resource);
    if super::nudge::any_pause_noted()
        && let Some(node) = node()
    {
        // DRBD refuses state changes during a handshake.
        for _ in 0..10 {
            if node.end_own_pauses().is_ok() {
                break;
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    let received = exchange.is_target();
    drive(
        &mut exchange,
        || true,
        || node().is_some_and(|node| node.escalate(ask)),
    )?;
    if received
        && let Some(node) = node()
        && let Ok(Some(drbd)) = node.snapshot()
    {
        node.record_disks(&drbd);
    }
    Ok(())
}

/// Runs an exchange while it is `wanted`. `escalate` returns whether it got the confirmation by
/// other means.
fn drive(
    exchange: &mut Exchange,
    wanted: impl Fn() -> bool,
    escalate: impl Fn() -> bool,
) -> drbd_nl::Result<()> {
    let [mut interval, longest] = ESCALATE;
    let mut since = Instant::now();
    while wanted() {
        match exchange.round()? {
            Progress::Done => break,
            Progress::Unanswered(markers) if since.elapsed() >= interval => {
                let Some(confirmed) =
                    one_at_a_time(&runtime::resolve(UNCONFIRMED_RESYNC_DIR), &escalate)
                else {
                    continue;
                };
                if confirmed {
                    markers.iter().for_each(Marker::remove);
                }
                (since, interval) = (Instant::now(), (interval * 2).min(longest));
            }
            Progress::Unanswered(_) | Progress::Waiting => {}
        }
    }
    Ok(())
}

/// Runs `work` unless another exchange is doing so. On a busy node all answers are late, and an
/// ssh login for each store would delay them further.
fn one_at_a_time<T>(markers: &Path, work: impl FnOnce() -> T) -> Option<T> {
    let lock = File::open(markers).map(|dir| Flock::lock(dir, FlockArg::LockExclusiveNonblock));
    let taken = matches!(lock, Ok(Err((_, Errno::EWOULDBLOCK))));
    (!taken).then(work)
}

/// Whether a node acknowledges no write that an UpToDate peer lacks. Without a disk it cannot.
pub(crate) fn waits_for_peers(drbd: &Drbd) -> bool {
    drbd.freezes() || drbd.has_lost_its_disks()
}

/// Whether the answer of a peer counts: it is the Primary, or there is none.
fn is_authority(drbd: &Drbd, role: Role) -> bool {
    role == Role::Primary || (drbd.primary_peer().is_none() && drbd.connected())
}

impl Node {
    /// Whether a resync to this node lacks its confirmation. Waits up to `grace` after its end, on
    /// either side.
    pub(super) fn resync_unconfirmed(
        &self,
        drbd: &Drbd,
        look: &HostSnapshot,
        grace: Duration,
    ) -> bool {
        let markers = Marker::parse_from_paths(&look.helper_reports, &self.objects(drbd));
        if markers.is_empty() || !self.needs_confirmation(drbd) {
            return false;
        }
        self.await_markers(drbd, &markers, grace);
        drbd.role != Role::Primary && self.awaits_confirmation(drbd)
    }

    /// Waits for a confirmation that is under way, on either side.
    pub(super) fn await_confirmation(&self, drbd: &Drbd) {
        if self.needs_confirmation(drbd) {
            self.await_markers(drbd, &self.markers(drbd), OPERATION_GRACE);
        }
    }

    /// Obtains the confirmation for a replica that DRBD shows as current.
    pub(super) fn confirm_resync(&self, ask: AskPeer<'_>) -> Performed<()> {
        // Events do not carry the fencing policy.
        let drbd = &self.observed()?;
        let name = &self.resource.name;
        let required = self.needs_confirmation(drbd) && self.resource.automatic.is_none();
        if !required || !self.awaits_confirmation(drbd) {
            self.await_confirmation(drbd);
            return Ok(());
        }
        let begun = Instant::now();
        let wanted = || begun.elapsed() < ASK_FOR && !self.interrupted.load(Ordering::SeqCst);
        let asked = Exchange::about(name).and_then(|exchange| match exchange {
            Some(mut exchange) => drive(&mut exchange, wanted, || self.escalate(ask)),
            None => Ok(()),
        });
        asked.map_err(|e| super::drbd::failure(&e))?;
        if self.awaits_confirmation(drbd) {
            let peer = self.peer();
            return Err(failed(format!(
                "{name}: the resync has ended, but {peer} has not confirmed that"
            ))
            .remedy(unconfirmed_remedy(name, &self.name).text));
        }
        Ok(())
    }

    /// Without the fencing policy no exchange runs, so nothing else repeats a dropped report of a
    /// resync's end.
    pub(super) fn repeat_report_if_unfenced(&self, drbd: &Drbd) {
        if !drbd.freezes() && drbd.role != Role::Primary && self.report_end_of_resync().is_err() {
            // A slow handler delays the requests. The replica is complete either way.
            let _ = self.end_own_pauses();
        }
    }

    /// Drops pending confirmations: the resource is down, or this replica is now the one in use.
    pub(super) fn forget_unconfirmed(&self) {
        let minors = self.conf.facts.volumes.values().map(|v| v.minor);
        let all = Marker::list(
            &runtime::resolve(UNCONFIRMED_RESYNC_DIR),
            &markers::drbd_object_names(&self.resource.name, minors),
        );
        all.iter()
            .filter(|m| m.side == ResyncSide::Target)
            .for_each(Marker::remove);
    }

    /// Without the policy a takeover is refused anyway, and Pacemaker records outdated nodes
    /// itself.
    fn needs_confirmation(&self, drbd: &Drbd) -> bool {
        drbd.freezes() && cib::managed(Path::new("/"), &self.resource.name, &self.name).is_none()
    }

    fn awaits_confirmation(&self, drbd: &Drbd) -> bool {
        self.markers(drbd)
            .iter()
            .any(|m| m.side == ResyncSide::Target)
    }

    fn await_markers(&self, drbd: &Drbd, markers: &[Marker], grace: Duration) {
        let under_way = |marker: &Marker| {
            marker
                .time_since_resync_end()
                .is_some_and(|age| age < grace)
        };
        while drbd.is_current() && markers.iter().filter(|m| under_way(m)).count() > 0 {
            self.waiting(|| std::thread::sleep(Duration::from_millis(50)));
        }
    }

    fn objects(&self, drbd: &Drbd) -> Vec<String> {
        markers::drbd_object_names(&self.resource.name, drbd.volumes.values().map(|v| v.minor))
    }

    fn markers(&self, drbd: &Drbd) -> Vec<Marker> {
        Marker::list(
            &runtime::resolve(UNCONFIRMED_RESYNC_DIR),
            &self.objects(drbd),
        )
    }

    /// Repeats the report that DRBD 8.4 may have dropped, and asks by ssh, which a peer with 0.2.0
    /// also answers.
    fn escalate(&self, ask: AskPeer<'_>) -> bool {
        // Tried again at the next call.
        let _ = self.report_end_of_resync();
        let Ok(Some(drbd)) = self.snapshot() else {
            return false;
        };
        drbd.copies().any(|(peer, seen)| {
            is_authority(&drbd, seen.role) && ask(&self.resource, &self.name, peer) == Some(true)
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_one_resync_confirmation_at_a_time_may_fall_back_to_ssh() {
        let dir = tempfile::tempdir().unwrap();
        let second = || one_at_a_time(dir.path(), || ());
        assert_eq!(one_at_a_time(dir.path(), second), Some(None));
        assert_eq!(second(), Some(()));
        assert_eq!(one_at_a_time(&dir.path().join("missing"), || ()), Some(()));
    }
}
