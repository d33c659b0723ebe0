//! Passes a notification to a program.

use std::process::Command;
use std::time::Duration;

use ha_core::secret::Redactor;
use node_ops::program::{self, Ended};

use super::error::DeliveryError;
use super::notification::Notification;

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
