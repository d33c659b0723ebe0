//! Logs notifications as structured records in the systemd journal.

use std::os::unix::net::UnixDatagram;

use ha_failover::agent;

use super::notification::{Notification, Severity};
use crate::log::log;

const JOURNAL: &str = "/run/systemd/journal/socket";
/// `MESSAGE_ID`, without its last two digits.
const MESSAGE_ID: &str = "7c1e52b09a6d4f38b4e7d2a5c86304";

/// Encodes a record in the native protocol of the systemd journal.
pub(crate) fn record(notification: &Notification) -> Vec<u8> {
    let id = format!("{MESSAGE_ID}{:02x}", notification.event as u8);
    let event = notification.event.to_string();
    let priority = match notification.severity {
        Severity::Critical => "2",
        Severity::Warning => "4",
        Severity::Info => "6",
    };
    let message = line(notification);
    let mut record = Vec::new();
    for (name, value) in [
        ("MESSAGE", Some(message.as_str())),
        ("MESSAGE_ID", Some(id.as_str())),
        ("PRIORITY", Some(priority)),
        ("SYSLOG_IDENTIFIER", Some("failover-statusd")),
        ("FAILOVER_EVENT", Some(event.as_str())),
        ("FAILOVER_RESOURCE", notification.resource.as_deref()),
        ("FAILOVER_FROM", notification.from.as_deref()),
        ("FAILOVER_TO", notification.to.as_deref()),
        ("FAILOVER_CAUSE", notification.cause.as_deref()),
    ] {
        if let Some(value) = value {
            // A new line would begin another field.
            record.extend(format!("{name}={}\n", value.replace('\n', " ")).bytes());
        }
    }
    record
}

fn line(notification: &Notification) -> String {
    let reason = notification
        .reason
        .as_ref()
        .filter(|reason| *reason != agent::ROUTINE);
    let reason = reason.map(|reason| format!("Reason: {reason}"));
    let parts = std::iter::once(&notification.summary)
        .chain(&reason)
        .chain(&notification.findings);
    let parts: Vec<_> = parts.map(|part| part.trim_end_matches('.')).collect();
    let line = format!("{}: {}.", notification.event, parts.join(". "));
    node_ops::shown(&line).to_string()
}

/// Logs to standard error if there is no journal.
pub(super) fn write(notification: &Notification) {
    let send = || {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to(&record(notification), JOURNAL)
    };
    if std::env::var_os("JOURNAL_STREAM").is_none() || send().is_err() {
        log(&line(notification));
    }
}
