//! Moves a store that is fully started on this node: away from a fault, or back to its preferred
//! node.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::{info, warn};

use super::failback::Failback;
use crate::host::{JobResult, StoreJob};
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// The pause before a second move for the same kind of fault. It doubles up to the placement's
/// `calm` time, so that a fault which recurs on every node cannot bounce the store between them.
const INITIAL_PAUSE_BETWEEN_MOVES: Duration = Duration::from_secs(15);

/// The pause before a switchover that found the store locked is attempted again.
const LOCKED_STORE_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Relocation {
    /// When each kind of fault last caused a move, and the pause after it.
    attempts: BTreeMap<CauseKind, (Duration, Duration)>,
    last_target: Option<String>,
    failback: Failback,
    /// The check of a switchover to the preferred node has passed, so the next step may fail back.
    failback_approved: bool,
}

impl Relocation {
    pub(super) fn new(service: &Service) -> Self {
        Relocation {
            attempts: BTreeMap::new(),
            last_target: None,
            failback: Failback::new(service.automatic()),
            failback_approved: false,
        }
    }

    pub(super) fn retry_now(&mut self) {
        self.attempts.clear();
    }

    pub(super) fn move_away_from_fault(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
        cause: Cause,
    ) {
        let mut last_attempt = self.attempts.get(&cause.kind).copied();
        // If the last switchover found the store locked, it has moved nothing. Forget that attempt
        // after [`LOCKED_STORE_PAUSE`], so that the longer pause between moves does not apply.
        last_attempt
            .take_if(|(at, _)| service.lock_wait.is_some() && cx.now >= *at + LOCKED_STORE_PAUSE);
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
        let mut later_peers = service
            .peers
            .iter()
            .skip_while(|peer| Some(*peer) != failed_peer)
            .skip(1);
        let next =
            later_peers.find_map(|peer| engine.choose_target(service, Some(peer), cause.kind).ok());
        let obstacle = match next
            .map_or_else(|| engine.choose_target(service, None, cause.kind), Ok)
        {
            Err(why_no_target) => why_no_target,
            Ok(_) if last_attempt.is_some_and(|(at, pause)| cx.now < at + pause) => {
                let error = service.switchover_error.as_deref();
                error
                    .unwrap_or("it moved for the same reason a moment ago")
                    .to_owned()
            }
            Ok(to) => {
                let calm = service.automatic().calm.max(INITIAL_PAUSE_BETWEEN_MOVES);
                let pause = match last_attempt {
                    Some((at, pause)) if cx.now < at + pause + calm => calm.min(2 * pause),
                    _ => INITIAL_PAUSE_BETWEEN_MOVES,
                };
                self.attempts.insert(cause.kind, (cx.now, pause));
                warn!(resource = %service.name, "requesting a switchover to {to}: {}", cause.text);
                service.switchover_error = None;
                self.last_target = Some(to.clone());
                return engine.switch_over(service, cx, &to, cause);
            }
        };
        service.degraded_reason = Some(format!("{}; {obstacle}", cause.text));
        service.report_running();
    }

    pub(super) fn fail_back(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
        healthy: bool,
    ) {
        let preferred = &service.resource.owner;
        let can_fail_back = healthy
            && self.failback.is_enabled()
            && preferred != cx.me()
            && engine
                .choose_target(service, Some(preferred), CauseKind::Failback)
                .is_ok();
        if std::mem::take(&mut self.failback_approved) && can_fail_back {
            let to = preferred.clone();
            info!(resource = %service.name, "failing back to {to}");
            engine.switch_over(
                service,
                cx,
                &to,
                Cause::new(CauseKind::Failback, "failback to the preferred node"),
            );
        } else if self.failback.observe(cx.now, can_fail_back) {
            service.submit(cx, StoreJob::CheckSwitchover(preferred.clone()));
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
