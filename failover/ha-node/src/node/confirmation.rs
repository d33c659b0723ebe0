//! The node's part of the confirmation: it starts the exchange, waits for it,
//! and reads its results.

mod exchange;
mod generations;
mod reconnects;
mod testimony;
mod wire;
mod withdrawal;

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use drbd_nl::Connection;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::Node;
use super::drbd::at_the_end;
use super::host_snapshot::HostSnapshot;
use super::step::{Performed, failed};
use crate::node::Records;
use crate::node::cib;
use crate::state::confirmed_policy;
use crate::state::resync_markers::{self as markers, Marker, MarkerKind, UNCONFIRMED_RESYNC_DIR};
use crate::state::running::PidFile;
use exchange::{Exchange, Progress};
use ha_core::error::Result;
use ha_core::model::facts::{Disk, Drbd, Facts, Role};
use ha_core::model::hazards::unconfirmed_remedy;
use ha_core::placement::Resource;
use ha_core::runtime;
pub use testimony::Testimony;
use testimony::{Evidence, confirms_resyncs, node_id};

/// The option with which the helper is started for an exchange.
pub const CONFIRM: &str = "--confirm-resync";
/// Set for the detached helper, so that its options are not mistaken for a user's of the same name.
pub const DETACHED: &str = "FAILOVER_HELPER_DETACHED";

/// How long `status` and most commands wait for a confirmation that is under way.
const GRACE: Duration = Duration::from_secs(5);
/// The same for operations that end with a complete replica.
pub(super) const OPERATION_GRACE: Duration = Duration::from_secs(15);
/// How long `wait-sync` asks, and how long ssh may take.
pub const ASK_FOR: Duration = Duration::from_secs(30);
/// The first and the longest interval between two uses of the slower means, when UDP brings no
/// answer.
const ESCALATE: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(300)];
/// The time between two checks of a command that waits for the exchange.
const POLL: Duration = Duration::from_millis(25);

/// Asks a peer for its testimony, other than by UDP. The arguments are the resource, this node and
/// the peer.
pub(crate) type AskPeer<'a> = &'a dyn Fn(&Resource, &str, &str) -> Option<Testimony>;

/// Starts `helper` with an internal option, and does not wait for it.
pub fn spawn_detached(helper: &Path, option: &str, object: &str) -> io::Result<()> {
    let mut child = Command::new(helper)
        .args([option, object])
        .env(DETACHED, "1")
        // It must neither keep a store busy nor receive the terminal's signals.
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    // A long-running caller would otherwise collect zombies.
    let _ = std::thread::Builder::new().spawn(move || child.wait());
    Ok(())
}

/// Runs the exchange for `object` to its end, or watches for the need of one. `open`
/// returns the node for a resource name.
pub fn run_exchange(
    object: &str,
    open: impl Fn(&str) -> Option<Node>,
    ask: AskPeer<'_>,
) -> Result<()> {
    if let Some(name) = object.strip_prefix(reconnects::WATCH) {
        reconnects::watch(name, || open(name));
        return Ok(());
    }
    let Some(mut exchange) = Exchange::about(object, |name| Some(open(name)?.generations()))?
    else {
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
    let login = |evidence: &Evidence<'_>, connection: &Connection| {
        let node = node()?;
        let mut peers = node.resource.others(&node.name).into_iter();
        let peer = peers.find(|peer| node.connection_of(evidence, peer) == Some(connection))?;
        ask(&node.resource, &node.name, peer)
    };
    let ensure_watch = || {
        if !PidFile::of_reconnect_watch(&resource).is_running()
            && let Some(node) = node()
            && let Ok(drbd) = node.observed()
        {
            node.ensure_reconnect_watch(&drbd);
        }
    };
    let [mut interval, longest] = ESCALATE;
    let mut since = Instant::now();
    loop {
        match exchange.round(&login)? {
            Progress::Done => break,
            Progress::Waiting => (since, interval) = (Instant::now(), ESCALATE[0]),
            Progress::Unanswered { by_udp } => {
                let is_due = since.elapsed() >= interval || (!by_udp && interval == ESCALATE[0]);
                let escalate = || node().map(|node| node.escalate(ask));
                let markers = runtime::resolve(UNCONFIRMED_RESYNC_DIR);
                if is_due && one_at_a_time(&markers, escalate).is_some() {
                    (since, interval) = (Instant::now(), (interval * 2).min(longest));
                    // Without UDP, the exchange listens for minutes.
                    ensure_watch();
                }
            }
        }
    }
    if exchange.has_received_resync
        && let Some(node) = node()
        && let Ok(Some(drbd)) = node.snapshot()
    {
        node.record_disks(&drbd);
        // An exchange also ends when another replaces it, which confirms nothing.
        let is_unconfirmed = exchange.has_unconfirmed_resync();
        if drbd.freezes() && drbd.has_all_writes() && !is_unconfirmed {
            node.records.forget_generations_before_resync();
        }
    }
    ensure_watch();
    Ok(())
}

/// Runs `work` unless another exchange is doing so. On a busy node all answers are late, and an
/// ssh login for each store would delay them further.
fn one_at_a_time<T>(markers: &Path, work: impl FnOnce() -> T) -> Option<T> {
    let lock = File::open(markers).map(|dir| Flock::lock(dir, FlockArg::LockExclusiveNonblock));
    let taken = matches!(lock, Ok(Err((_, Errno::EWOULDBLOCK))));
    (!taken).then(work)
}

impl Node {
    /// Sets the facts about what the peers have not confirmed. For a status, it first waits a moment
    /// for a confirmation that is under way, and starts one that is missing.
    pub(super) fn gather_confirmation(&self, drbd: &Drbd, look: &HostSnapshot, facts: &mut Facts) {
        let is_standby = drbd.role != Role::Primary && self.resource.has_data(&self.name);
        let running = look.drbd.as_ref();
        let running = running.and_then(|state| state.resource(&self.resource.name));
        let connections: Vec<_> = running.iter().flat_map(|it| &it.connections).collect();
        let active = drbd.primary_peer().or(facts.ledger.owner.as_deref());
        let mut peers = at_the_end(&self.conf.others, &connections).into_iter();
        let active = peers.find(|(other, _)| Some(other.name.as_str()) == active);
        let active = active.and_then(|(_, connection)| connection).map(node_id);
        let lacks_policy = || {
            let confirmed = confirmed_policy::peers(&self.resource.name);
            let is_confirmed = active.map_or(!confirmed.is_empty(), |id| confirmed.contains(&id));
            is_standby && drbd.freezes() && !is_confirmed && self.needs_confirmation(drbd)
        };
        let arrival = || is_standby.then(|| self.generations().arrival()).flatten();
        let markers = Marker::parse_from_paths(&look.helper_reports, &self.records.objects(drbd));
        if self.shows() && drbd.is_current() && !facts.ledger.handed_back {
            if !markers.is_empty() && self.needs_confirmation(drbd) {
                self.await_markers(drbd, &markers, GRACE);
            }
            let is_open = || lacks_policy() || arrival().is_some();
            if drbd.primary_peer().is_some() && is_open() {
                self.await_exchange(look.begun, is_open);
            }
        }
        self.record_diskless_peers(drbd);
        self.repair_record_of_disks(drbd);
        self.ensure_reconnect_watch(drbd);
        let is_uncompared = is_standby && self.awaits_comparison(drbd);
        let has_marker =
            is_standby && !markers.is_empty() && self.records.awaits_end_of_resync(drbd);
        facts.replica_is_older = arrival().is_some_and(|it| it.is_older);
        facts.resync_unconfirmed = facts.replica_is_older
            || ((has_marker || is_uncompared) && self.needs_confirmation(drbd));
        facts.policy_unconfirmed = lacks_policy();
    }

    /// Waits while a question `is_open` and its exchange is young, for a status that has `begun`
    /// at that time. Starts an exchange if none runs, as after an upgrade.
    fn await_exchange(&self, begun: Instant, is_open: impl Fn() -> bool) {
        let exchange = PidFile::of_exchange(&self.resource.name);
        let is_young = || !exchange.is_running() || exchange.age().is_none_or(|age| age < GRACE);
        if !exchange.is_running() && !self.start_exchange() {
            return;
        }
        while is_open() && begun.elapsed() < GRACE && is_young() {
            self.waiting(|| std::thread::sleep(POLL));
        }
    }

    /// Starts the detached helper, and returns whether it runs. If it does not, the peers' word
    /// stays missing, which `status` reports.
    pub(super) fn start_exchange(&self) -> bool {
        let name = &self.resource.name;
        let start = || {
            let _ = self.generations().publish(name);
            spawn_detached(&self.helper, CONFIRM, name).is_ok()
        };
        self.resource.has_data(&self.name) && self.records.tidy(start).unwrap_or(false)
    }

    /// Starts the detached helper on a Secondary, unless it runs.
    pub(super) fn ensure_exchange(&self) {
        let is_secondary = || self.observed().is_ok_and(|drbd| drbd.role != Role::Primary);
        if !PidFile::of_exchange(&self.resource.name).is_running() && is_secondary() {
            self.start_exchange();
        }
    }

    /// Whether this node needs a statement of a peer that it could get now.
    fn has_question(&self) -> bool {
        let has_question = |evidence: &Evidence<'_>| {
            let mut connections = evidence.resource.connections.iter();
            connections.any(|it| evidence.is_complete(it) && evidence.has_question_for(it))
        };
        self.resource.has_data(&self.name) && self.with_evidence(has_question).unwrap_or(false)
    }

    /// Asks the peers what is open, and waits a moment for their answers. With `also_answers`, the
    /// exchange is started even if only a peer may have a question.
    pub(super) fn exchange_confirmations(&self, drbd: &Drbd, also_answers: bool) {
        let has_replica_peer = drbd.copies().any(|(_, peer)| peer.connected());
        let is_standby = drbd.role != Role::Primary;
        let is_wanted = (also_answers && (has_replica_peer || is_standby))
            || (is_standby && self.has_question());
        if is_wanted && self.start_exchange() {
            let begun = Instant::now();
            while begun.elapsed() < GRACE && self.has_question() && !self.is_interrupted() {
                self.waiting(|| std::thread::sleep(2 * POLL));
            }
        }
    }

    /// Waits a moment until a standby that already asks has this node's answer.
    pub(super) fn answer_waiting_peers(&self) {
        let dir = runtime::resolve(UNCONFIRMED_RESYNC_DIR);
        let owed = Marker::create(&dir, &self.resource.name, MarkerKind::Source(None));
        let (begun, is_started) = (Instant::now(), self.start_exchange());
        if let Ok(owed) = owed {
            while is_started && owed.exists() && begun.elapsed() < GRACE / 5 {
                self.waiting(|| std::thread::sleep(POLL));
            }
            owed.remove();
        }
    }

    /// Refuses to serve a replica that a peer finds to be older than it once was.
    pub(super) fn verify_not_older(&self, drbd: &Drbd) -> Performed<()> {
        if self.generations().arrival().is_none() {
            return Ok(());
        }
        self.exchange_confirmations(drbd, false);
        let is_older = self.generations().arrival().is_some_and(|it| it.is_older);
        let is_whole = |drbd: &Drbd| drbd.all_disks(Disk::UpToDate);
        if !is_older && (!is_whole(drbd) || is_whole(&self.observed()?)) {
            return Ok(());
        }
        let name = &self.resource.name;
        Err(failed(format!(
            "{name}: this replica is older than {} knows it to have been, as after a restored image",
            self.peer()
        ))
        .remedy(format!(
            "see `failover status {name}`"
        )))
    }

    /// Runs a promotion for which no operator has vouched, after comparing the generations.
    pub fn promote_unless_older<T>(
        &self,
        seen: &Drbd,
        promote: impl FnOnce() -> Performed<T>,
    ) -> Performed<T> {
        self.verify_not_older(seen)?;
        if seen.role != Role::Primary {
            self.record_peers_before_promotion(seen);
        }
        self.records.promoting(promote)
    }

    /// Waits for the confirmation of a resync that is under way, on either side.
    pub(super) fn await_confirmation(&self, drbd: &Drbd) {
        if self.needs_confirmation(drbd) {
            self.await_markers(drbd, &self.records.markers(drbd), OPERATION_GRACE);
        }
    }

    /// Obtains the confirmation for a replica that DRBD shows as current. It also returns if the
    /// replica ceases to be complete.
    pub(super) fn confirm_resync(&self, ask: AskPeer<'_>) -> Performed<()> {
        // Events do not carry the fencing policy.
        let drbd = &self.observed()?;
        if !self.has_question() {
            self.await_confirmation(drbd);
            return Ok(());
        }
        if !self.needs_confirmation(drbd) {
            self.exchange_confirmations(drbd, false);
            return Ok(());
        }
        self.start_exchange();
        let (begun, mut ask_at) = (Instant::now(), 2 * ESCALATE[0]);
        while self.has_question() {
            if begun.elapsed() >= ASK_FOR || self.is_interrupted() {
                let (name, peer) = (&self.resource.name, self.peer());
                return Err(failed(format!(
                    "{name}: the replicas are in sync, but {peer} has not confirmed that"
                ))
                .remedy(unconfirmed_remedy(name, &self.name).text));
            }
            // The helper asks by ssh too, but only the caller may know the placement and transport.
            if begun.elapsed() >= ask_at {
                self.escalate(ask);
                ask_at *= 2;
            }
            std::thread::sleep(2 * POLL);
        }
        Ok(())
    }

    /// Without the fencing policy the end of a resync is not confirmed, so nothing else repeats a
    /// dropped report of it.
    pub(super) fn repeat_report_if_unfenced(&self, drbd: &Drbd) {
        if !drbd.freezes() && drbd.role != Role::Primary && self.report_end_of_resync().is_err() {
            // A slow handler delays the requests. The replica is complete either way.
            let _ = self.end_own_pauses();
        }
    }

    /// Drops the unconfirmed resyncs: the resource is down, or this replica is now the one in use.
    pub(super) fn forget_unconfirmed(&self) {
        let minors = self.conf.facts.volumes.values().map(|v| v.minor);
        let all = Marker::list(
            &runtime::resolve(UNCONFIRMED_RESYNC_DIR),
            &markers::drbd_object_names(&self.resource.name, minors),
        );
        all.iter()
            .filter(|m| m.kind == MarkerKind::Target)
            .for_each(Marker::remove);
    }

    /// Drops the peers' confirmations, and ends the exchange: nothing keeps them valid any more.
    pub(super) fn forget_confirmations(&self) {
        self.forget_unconfirmed();
        confirmed_policy::forget(&self.resource.name);
        PidFile::of_exchange(&self.resource.name).remove();
        PidFile::of_reconnect_watch(&self.resource.name).remove();
    }

    /// What this node confirms to `peer`.
    pub fn testimony_for(&self, peer: &str) -> Result<Testimony> {
        self.with_evidence(|evidence| {
            let connection = self.connection_of(evidence, peer);
            connection.map_or_else(Testimony::default, |it| evidence.testimony_for(it))
        })
    }

    fn connection_of<'a>(&'a self, evidence: &Evidence<'a>, peer: &str) -> Option<&'a Connection> {
        let connections: Vec<_> = evidence.resource.connections.iter().collect();
        let mut peers = at_the_end(&self.conf.others, &connections).into_iter();
        peers.find(|(other, _)| other.name == peer)?.1
    }

    /// Without the policy or a quorum a takeover is refused anyway, and Pacemaker records outdated
    /// nodes itself.
    fn needs_confirmation(&self, drbd: &Drbd) -> bool {
        confirms_resyncs(drbd)
            && cib::managed(Path::new("/"), &self.resource.name, &self.name).is_none()
    }

    /// Whether this standby looks current, but no peer has confirmed that it has not gone back in
    /// time. Reads the state directory.
    #[must_use]
    pub fn awaits_comparison(&self, drbd: &Drbd) -> bool {
        let looks_current = drbd.primary_peer().is_some();
        drbd.role != Role::Primary
            && (self.generations().arrival())
                .is_some_and(|it| looks_current || it.has_followed_peer || it.is_older)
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

    pub(super) fn is_interrupted(&self) -> bool {
        self.caller.interrupted.load(Ordering::SeqCst)
    }

    /// Repeats the report of a resync's end, which DRBD 8.4 may have dropped, and asks by ssh.
    /// Errors are ignored, because the caller tries again.
    fn escalate(&self, ask: AskPeer<'_>) {
        // The markers must be older than the state which shows that their resyncs have ended.
        let resyncs = self.with_evidence(|evidence| evidence.resync_markers());
        let resyncs = resyncs.unwrap_or_default();
        // DRBD reports only after its handler. Until then, a request for a report would block all others in the kernel.
        let runs_handlers = |object: &String| PidFile::of_resync_handlers(object).is_running();
        if !resyncs.is_empty() && !self.names_for_helper(None).iter().any(runs_handlers) {
            let _ = self.report_end_of_resync();
        }
        let _ = self.with_evidence(|evidence| {
            for peer in self.resource.others(&self.name) {
                if let Some(connection) = self.connection_of(evidence, peer)
                    && evidence.is_complete(connection)
                    && evidence.has_question_for(connection)
                    && let Some(said) = ask(&self.resource, &self.name, peer)
                    // A resync that has begun meanwhile may have withdrawn that testimony.
                    && evidence.resync_markers().iter().all(|it| resyncs.contains(it))
                {
                    evidence.accept(connection, &said, &resyncs);
                }
            }
        });
    }
}

impl Records {
    /// Runs a promotion, during which DRBD's `fence-peer` handler starts no exchange.
    pub(super) fn promoting<T>(&self, promote: impl FnOnce() -> Performed<T>) -> Performed<T> {
        let file = PidFile::of_promotion(&self.resource);
        // Without the file, the handler only takes longer.
        let _ = self.tidy(|| file.claim())?;
        let promoted = promote();
        file.remove();
        promoted
    }

    /// Whether this standby waits for the source of its last resync to confirm the end. Reads only
    /// the runtime directory.
    #[must_use]
    pub fn awaits_end_of_resync(&self, drbd: &Drbd) -> bool {
        let is_target = |marker: &Marker| marker.kind == MarkerKind::Target;
        drbd.role != Role::Primary && self.markers(drbd).iter().any(is_target)
    }

    fn objects(&self, drbd: &Drbd) -> Vec<String> {
        markers::drbd_object_names(&self.resource, drbd.volumes.values().map(|v| v.minor))
    }

    fn markers(&self, drbd: &Drbd) -> Vec<Marker> {
        Marker::list(
            &runtime::resolve(UNCONFIRMED_RESYNC_DIR),
            &self.objects(drbd),
        )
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
