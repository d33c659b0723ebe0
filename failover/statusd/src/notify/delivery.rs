//! Delivers notifications. Each receiver has a thread, so one that hangs delays only itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use super::alerts::FiringAlerts;
use super::config::{Format, Target, without_secrets};
use super::counters::DeliveryCounters;
use super::error::DeliveryError;
use super::notification::Notification;
use super::payload::Payload;
use super::{program, webhook};
use crate::log::log;

/// Further notifications for one receiver are dropped, and count as failed.
const QUEUE_LENGTH: usize = 1000;
/// The attempts to post a notification.
const ATTEMPTS: u32 = 4;

enum Job {
    Deliver(Arc<Notification>),
    /// Repeats the alerts of these stores.
    Repeat(BTreeSet<String>),
}

/// The notifications that wait for one receiver.
pub(crate) struct Queue {
    target: Target,
    sender: SyncSender<Job>,
    pub(crate) counters: Arc<DeliveryCounters>,
}

impl Queue {
    pub(crate) fn start((receiver, target): (String, &Target)) -> Self {
        let (sender, jobs) = sync_channel(QUEUE_LENGTH);
        let counters = Arc::new(DeliveryCounters {
            receiver,
            ..DeliveryCounters::default()
        });
        let target = target.clone();
        let queue = Queue {
            target: target.clone(),
            sender,
            counters: Arc::clone(&counters),
        };
        thread::spawn(move || work(&target, &jobs, &counters));
        queue
    }

    /// Queues a notification if the receiver needs it. Does not block.
    pub(super) fn offer(&self, notification: &Arc<Notification>) {
        let needed =
            self.target.wants(notification.event) || self.target.format == Format::Alertmanager;
        if needed
            && self
                .sender
                .try_send(Job::Deliver(Arc::clone(notification)))
                .is_err()
        {
            let what = format!("notification {}", notification.sequence);
            record_failure(&self.counters, &what, &DeliveryError::QueueFull);
        }
    }

    /// Keeps Alertmanager's alerts for `stores` from expiring. Does not block.
    pub(super) fn repeat_alerts(&self, stores: &BTreeSet<String>) {
        if self.target.format == Format::Alertmanager {
            // If the queue is full, a later call repeats them.
            let _ = self.sender.try_send(Job::Repeat(stores.clone()));
        }
    }
}

fn work(target: &Target, jobs: &Receiver<Job>, counters: &DeliveryCounters) {
    let mut firing = FiringAlerts::default();
    for job in jobs {
        match job {
            Job::Deliver(notification) => {
                match deliver(target, &notification, &mut firing, ATTEMPTS) {
                    Ok(sent) => _ = counters.delivered.fetch_add(sent.into(), Ordering::Relaxed),
                    Err(e) => record_failure(
                        counters,
                        &format!("notification {}", notification.sequence),
                        &e,
                    ),
                }
            }
            Job::Repeat(stores) => {
                let alerts = firing.repeat(&stores);
                let post = || webhook::post(target, &Payload::json(&alerts)?, 1);
                if !alerts.is_empty()
                    && let Err(e) = post()
                {
                    record_failure(counters, "the firing alerts", &e);
                }
            }
        }
    }
}

/// Returns whether there was anything to send.
pub(super) fn deliver(
    target: &Target,
    notification: &Notification,
    firing: &mut FiringAlerts,
    attempts: u32,
) -> Result<bool, DeliveryError> {
    if let Some(argv) = &target.run {
        return program::execute(argv, notification, target.deadline).map(|()| true);
    }
    let payload = match target.format {
        Format::Json => Payload::json(notification)?,
        Format::Slack => Payload::slack(notification)?,
        Format::Ntfy => Payload::ntfy(notification),
        Format::Alertmanager => match firing.update(notification, target.wants(notification.event))
        {
            alerts if alerts.is_empty() => return Ok(false),
            alerts => Payload::json(&alerts)?,
        },
    };
    webhook::post(target, &payload, attempts).map(|()| true)
}

fn record_failure(counters: &DeliveryCounters, what: &str, error: &DeliveryError) {
    log_failure(&counters.receiver, what, error);
    counters.failed.fetch_add(1, Ordering::Relaxed);
}

pub(super) fn log_failure(receiver: &str, what: &str, error: &DeliveryError) {
    let why = without_secrets(&error.to_string());
    log(&format!(
        "cannot deliver {what} to receiver {receiver}: {why}"
    ));
}
