//! Moves a settled store: away from a fault, or back to its preferred node.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::{info, warn};

use super::failback::Failback;
use crate::host::{JobResult, StoreJob};
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// The pause before a second move for the same kind of fault. It doubles up to `calm`, so that a
/// fault which follows the store cannot bounce it between the nodes.
const FIRST_PAUSE: Duration = Duration::from_secs(15);

const LOCKED_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Relocation {
    /// When each kind of fault last caused a move, and the pause after it.
    attempts: BTreeMap<CauseKind, (Duration, Duration)>,
    last_target: Option<String>,
    failback: Failback,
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

    pub(super) fn escape(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
        cause: Cause,
    ) {
        let mut last = self.attempts.get(&cause.kind).copied();
        // An attempt that has found the store locked has moved nothing.
        last.take_if(|(at, _)| service.lock_wait.is_some() && cx.now >= *at + LOCKED_PAUSE);
        // After a failed attempt the next peer gets its turn, and also if the container has failed on the last one.
        let failed = self
            .last_target
            .as_ref()
            .filter(|_| service.switchover_error.is_some())
            .or(service
                .came_from
                .as_ref()
                .filter(|_| cause.kind == CauseKind::Container));
        let mut later = service
            .peers
            .iter()
            .skip_while(|peer| Some(*peer) != failed)
            .skip(1);
        let next = later.find_map(|peer| engine.target(service, Some(peer), cause.kind).ok());
        let obstacle = match next.map_or_else(|| engine.target(service, None, cause.kind), Ok) {
            Err(no) => no,
            Ok(_) if last.is_some_and(|(at, pause)| cx.now < at + pause) => {
                let error = service.switchover_error.as_deref();
                error
                    .unwrap_or("it moved for the same reason a moment ago")
                    .to_owned()
            }
            Ok(to) => {
                let calm = service.automatic().calm.max(FIRST_PAUSE);
                let pause = match last {
                    Some((at, pause)) if cx.now < at + pause + calm => calm.min(2 * pause),
                    _ => FIRST_PAUSE,
                };
                self.attempts.insert(cause.kind, (cx.now, pause));
                warn!(resource = %service.name, "requesting a switchover to {to}: {}", cause.text);
                service.switchover_error = None;
                self.last_target = Some(to.clone());
                return engine.switch_over(service, cx, &to, cause);
            }
        };
        service.degraded = Some(format!("{}; {obstacle}", cause.text));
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
        let possible = healthy
            && self.failback.is_enabled()
            && preferred != cx.me()
            && engine
                .target(service, Some(preferred), CauseKind::Failback)
                .is_ok();
        if std::mem::take(&mut self.failback_approved) && possible {
            let to = preferred.clone();
            info!(resource = %service.name, "failing back to {to}");
            engine.switch_over(
                service,
                cx,
                &to,
                Cause::new(CauseKind::Failback, "failback to the preferred node"),
            );
        } else if self.failback.observe(cx.now, possible) {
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
