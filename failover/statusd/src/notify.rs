//! Sends notifications when the state of a store changes.

mod alerts;
pub(crate) mod config;
pub(crate) mod counters;
pub(crate) mod debounce;
pub(crate) mod delivery;
mod detect;
pub(crate) mod error;
mod failover;
pub(crate) mod journal;
pub(crate) mod notification;
mod payload;
pub(crate) mod program;
mod webhook;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::feed::FeedState;
use crate::log::log;
use alerts::FiringAlerts;
use config::Config;
use debounce::Notifier;
use delivery::Queue;
use notification::{Event, Notification, Severity};

/// A missing feed is not reported for this long, because at boot it starts later.
const STARTUP_GRACE: Duration = Duration::from_secs(60);
/// Well below Alertmanager's default `resolve_timeout` of five minutes.
const ALERT_REPEAT: Duration = Duration::from_secs(60);

/// Sends each receiver a test notification, without retries. Returns the number of failures.
pub(crate) fn send_test(config: &Config, node: &str) -> usize {
    let summary = "This is a test notification from ha-failover.".into();
    let test = Notification::new(0, node, Event::Test, Severity::Info, summary);
    let mut failures = 0;
    for (name, target) in config.receivers() {
        match delivery::deliver(target, &test, &mut FiringAlerts::default(), 1) {
            Ok(_) => log(&format!(
                "delivered the test notification to receiver {name}"
            )),
            Err(e) => {
                delivery::log_failure(&name, "the test notification", &e);
                failures += 1;
            }
        }
    }
    failures
}

/// Checks the state every second. Never returns.
pub(crate) async fn run(feed: watch::Receiver<FeedState>, config: &Config, queues: &[Queue]) {
    let mut notifier = Notifier::new(config.after, config.between);
    let started = Instant::now();
    let mut repeated = started;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (state, now) = (feed.borrow().clone(), Instant::now());
        let due = match state.stale() {
            None => notifier.observe(now, &state.snapshot),
            Some(why) if started.elapsed() > STARTUP_GRACE => {
                Vec::from_iter(notifier.feed_lost(now, &state.snapshot, &why))
            }
            Some(_) => Vec::new(),
        };
        for notification in due.into_iter().map(Arc::new) {
            journal::write(&notification);
            queues.iter().for_each(|queue| queue.offer(&notification));
        }
        if now.duration_since(repeated) >= ALERT_REPEAT {
            repeated = now;
            let stores = state.snapshot.stores.iter();
            let stores = stores
                .map(|store| store.overview.resource.clone())
                .collect();
            queues.iter().for_each(|queue| queue.repeat_alerts(&stores));
        }
    }
}
