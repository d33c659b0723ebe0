//! Moves a store that is fully started on this node: away from a fault, or back to its preferred
//! node.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::{info, warn};

use super::failback::FailbackTimer;
use crate::host::{JobResult, StoreJob};
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// The pause before a second move for the same kind of fault. The pause doubles up to the
/// placement's `calm` time, so that a fault which recurs on every node cannot bounce the store
/// between them.
const INITIAL_PAUSE_BETWEEN_MOVES: Duration = Duration::from_secs(15);

/// The pause before a switchover that found the store locked is attempted again.
const LOCKED_STORE_RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) struct Relocation {
    /// When each kind of fault last caused a move, and the pause after it.
    last_move_by_cause: BTreeMap<CauseKind, (Duration, Duration)>,
    last_target: Option<String>,
    failback_timer: FailbackTimer,
    /// The check of a switchover to the preferred node has passed, so the next step may fail back.
    failback_approved: bool,
}

impl Relocation {
    pub(super) fn new(service: &Service) -> Self {
        Relocation {
            last_move_by_cause: BTreeMap::new(),
            last_target: None,
            failback_timer: FailbackTimer::new(service.automatic_settings()),
            failback_approved: false,
        }
    }

    pub(super) fn clear_move_pauses(&mut self) {
        self.last_move_by_cause.clear();
    }

    pub(super) fn move_away_from_fault(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
        cause: Cause,
    ) {
        let mut last_attempt = self.last_move_by_cause.get(&cause.kind).copied();
        // A switchover that found the store locked has moved nothing. Forget that attempt after
        // [`LOCKED_STORE_RETRY_DELAY`], so that the longer pause between moves does not apply.
        last_attempt.take_if(|(attempted_at, _)| {
            service.lock_wait.is_some() && cx.now >= *attempted_at + LOCKED_STORE_RETRY_DELAY
        });
        // Try the next peer if the switchover to the last target has failed, or if a failing
        // container has come here from that peer.
        let failed_peer = self
            .last_target
            .as_ref()
            .filter(|_| service.switchover_error.is_some())
            .or(service
                .last_active_peer
                .as_ref()
                .filter(|_| cause.kind == CauseKind::Container));
        let mut peers_after_failed_peer = service
            .peers
            .iter()
            .skip_while(|peer| Some(*peer) != failed_peer)
            .skip(1);
        let next_target = peers_after_failed_peer
            .find_map(|peer| engine.choose_target(service, Some(peer), cause.kind).ok());
        let why_store_stays = match next_target
            .map_or_else(|| engine.choose_target(service, None, cause.kind), Ok)
        {
            Err(why_no_target) => why_no_target,
            Ok(_)
                if last_attempt
                    .is_some_and(|(attempted_at, pause)| cx.now < attempted_at + pause) =>
            {
                let error = service.switchover_error.as_deref();
                error
                    .unwrap_or("it moved for the same reason a moment ago")
                    .to_owned()
            }
            Ok(to) => {
                let calm_time = service
                    .automatic_settings()
                    .calm
                    .max(INITIAL_PAUSE_BETWEEN_MOVES);
                let pause = match last_attempt {
                    Some((attempted_at, pause)) if cx.now < attempted_at + pause + calm_time => {
                        calm_time.min(2 * pause)
                    }
                    _ => INITIAL_PAUSE_BETWEEN_MOVES,
                };
                self.last_move_by_cause.insert(cause.kind, (cx.now, pause));
                warn!(resource = %service.name, "requesting a switchover to {to}: {}", cause.text);
                service.switchover_error = None;
                self.last_target = Some(to.clone());
                return engine.switch_over(service, cx, &to, cause);
            }
        };
        service.degraded_reason = Some(format!("{}; {why_store_stays}", cause.text));
        service.report_running();
    }

    pub(super) fn fail_back(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
        service_is_healthy: bool,
    ) {
        let preferred_node = &service.resource.owner;
        let can_fail_back = service_is_healthy
            && self.failback_timer.is_enabled()
            && preferred_node != cx.me()
            && engine
                .choose_target(service, Some(preferred_node), CauseKind::Failback)
                .is_ok();
        if std::mem::take(&mut self.failback_approved) && can_fail_back {
            let to = preferred_node.clone();
            info!(resource = %service.name, "failing back to {to}");
            engine.switch_over(
                service,
                cx,
                &to,
                Cause::new(CauseKind::Failback, "failback to the preferred node"),
            );
        } else if self.failback_timer.poll_is_due(cx.now, can_fail_back) {
            service.submit(cx, StoreJob::CheckSwitchover(preferred_node.clone()));
        }
    }

    pub(super) fn failback_checked(&mut self, service: &Service, to: &str, result: JobResult) {
        match result {
            Ok(_) => self.failback_approved = true,
            Err(failure) => {
                warn!(resource = %service.name, "cannot fail back to {to}: {}", failure.why)
            }
        }
    }
}
