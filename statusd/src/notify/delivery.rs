//! Delivers notifications. Each receiver has a thread, so one that hangs delays only itself.

use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use ha_failover::human;
use ha_failover::secret::Redactor;
use node_ops::program::{self, Ended};
use ureq::tls::{RootCerts, TlsConfig};

use super::config::{Target, without_secrets};
use super::notification::Notification;
use crate::log::log;

/// Further notifications for one receiver are dropped and logged.
const QUEUE_LENGTH: usize = 100;
/// The attempts per webhook call, and the step by which the pause between them grows.
const ATTEMPTS: u32 = 4;
const BACKOFF: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum DeliveryError {
    #[error("cannot encode it: {0}")]
    Encode(#[from] serde_json::Error),
    #[error("{0}")]
    Transport(String),
    #[error("{status}: {output}")]
    Failed { status: ExitStatus, output: String },
    #[error("killed after {}: {output}", human::duration(*.deadline))]
    TimedOut { deadline: Duration, output: String },
    #[error("HTTP status {0}")]
    Rejected(u16),
}

/// The notifications that wait for one receiver.
pub(super) struct Queue {
    target: Target,
    sender: SyncSender<Arc<Notification>>,
}

impl Queue {
    pub(super) fn start(target: Target) -> Self {
        let (sender, receiver) = sync_channel(QUEUE_LENGTH);
        let queue = Queue {
            target: target.clone(),
            sender,
        };
        thread::spawn(move || receiver.iter().for_each(|next| deliver(&target, &next)));
        queue
    }

    /// Queues a notification if the receiver wants it. Does not block.
    pub(super) fn offer(&self, notification: &Arc<Notification>) {
        let wanted = self
            .target
            .events
            .as_ref()
            .is_none_or(|events| events.contains(&notification.event));
        if wanted && self.sender.try_send(Arc::clone(notification)).is_err() {
            log(&format!(
                "notification {} was dropped: the queue for {} is full",
                notification.sequence,
                self.target.name()
            ));
        }
    }
}

fn deliver(target: &Target, notification: &Notification) {
    let result = match (&target.run, &target.webhook) {
        (Some(argv), _) => execute(argv, notification, target.deadline),
        (_, Some(url)) => post(url, notification, target.deadline),
        _ => Ok(()),
    };
    if let Err(e) = result {
        log(&format!(
            "cannot deliver notification {} to {}: {}",
            notification.sequence,
            target.name(),
            without_secrets(&e.to_string())
        ));
    }
}

/// `argv` must not be empty.
pub(crate) fn execute(
    argv: &[String],
    notification: &Notification,
    deadline: Duration,
) -> Result<(), DeliveryError> {
    let json = serde_json::to_vec(notification)?;
    let mut command = Command::new(&argv[0]);
    command.args(
        argv[1..]
            .iter()
            .map(|argument| expand(argument, notification)),
    );
    let ran = program::run_with_input(&mut command, &json, deadline)
        .map_err(|e| DeliveryError::Transport(e.to_string()))?;
    let output = Redactor::for_command(argv).redact(&ran.said);
    match ran.ended {
        Ended::Status(status) if status.success() => Ok(()),
        Ended::Status(status) => Err(DeliveryError::Failed { status, output }),
        _ => Err(DeliveryError::TimedOut { deadline, output }),
    }
}

/// Replaces placeholders in one pass, because their values may contain braces.
fn expand(mut rest: &str, notification: &Notification) -> String {
    let value = |name: &str| match name {
        "event" => Some(notification.event.to_string()),
        "severity" => Some(notification.severity.to_string()),
        "resource" => Some(notification.resource.as_deref().unwrap_or("all").to_owned()),
        "node" => Some(notification.node.clone()),
        "summary" => Some(notification.summary.clone()),
        _ => None,
    };
    let mut expanded = String::new();
    while let Some((before, after)) = rest.split_once('{') {
        let known = after
            .split_once('}')
            .and_then(|(name, tail)| Some((value(name)?, tail)));
        let (text, tail) = known.unwrap_or_else(|| ("{".to_owned(), after));
        expanded.extend([before, &text]);
        rest = tail;
    }
    expanded + rest
}

pub(crate) fn post(
    url: &str,
    notification: &Notification,
    deadline: Duration,
) -> Result<(), DeliveryError> {
    let json = serde_json::to_vec(notification)?;
    #[allow(
        deprecated,
        reason = "the post-quantum provider takes minutes to build"
    )]
    let provider = rustls::crypto::ring::default_provider();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(provider))
        .root_certs(RootCerts::PlatformVerifier)
        .build();
    let agent = ureq::Agent::config_builder()
        .timeout_global(Some(deadline))
        .tls_config(tls)
        .build()
        .new_agent();
    let mut attempt = 1;
    loop {
        match agent
            .post(url)
            .content_type("application/json")
            .send(&json[..])
        {
            Ok(_) => return Ok(()),
            // Retrying a client error does not help.
            Err(ureq::Error::StatusCode(status @ 400..500)) if status != 408 && status != 429 => {
                return Err(DeliveryError::Rejected(status));
            }
            Err(e) if attempt == ATTEMPTS => {
                return Err(DeliveryError::Transport(without_secrets(&e.to_string())));
            }
            Err(_) => thread::sleep(BACKOFF * attempt),
        }
        attempt += 1;
    }
}
