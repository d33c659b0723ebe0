//! Sends notifications when the state of a store changes.

pub(crate) mod config;
pub(crate) mod debounce;
pub(crate) mod delivery;
mod detect;
pub(crate) mod journal;
pub(crate) mod notification;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::feed::FeedState;
use config::Config;
use debounce::Notifier;
use delivery::Queue;

/// A missing feed is not reported for this long, because at boot it starts later.
const STARTUP_GRACE: Duration = Duration::from_secs(60);

/// Checks the state every second. Never returns.
pub(crate) async fn run(feed: watch::Receiver<FeedState>, config: Config) {
    let mut notifier = Notifier::new(config.after, config.between);
    let queues: Vec<_> = config.notify.into_iter().map(Queue::start).collect();
    let started = Instant::now();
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
    }
}
