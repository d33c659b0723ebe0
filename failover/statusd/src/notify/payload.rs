//! The bodies and headers that webhooks expect.

use serde::Serialize;

use super::notification::{Notification, Severity};

pub(super) struct Payload {
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Vec<u8>,
}

impl Payload {
    pub(super) fn json(document: &impl Serialize) -> serde_json::Result<Self> {
        Ok(Payload {
            headers: vec![("content-type", "application/json".into())],
            body: serde_json::to_vec(document)?,
        })
    }

    pub(super) fn slack(notification: &Notification) -> serde_json::Result<Self> {
        #[derive(Serialize)]
        struct Message {
            text: String,
        }
        // Unescaped, these characters would form links and mentions.
        let text = notification
            .text
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;");
        Self::json(&Message { text })
    }

    pub(super) fn ntfy(notification: &Notification) -> Self {
        let priority = match notification.severity {
            Severity::Critical => "urgent",
            Severity::Warning => "high",
            Severity::Info => "default",
        };
        let subject = notification.resource.as_deref().unwrap_or("ha-failover");
        Payload {
            headers: vec![
                ("content-type", "text/plain; charset=utf-8".into()),
                ("x-title", format!("{subject}: {}", notification.event)),
                ("x-priority", priority.into()),
            ],
            // ntfy treats more than 4096 bytes as an attachment.
            body: bounded_read::excerpt(&notification.text)
                .as_bytes()
                .to_vec(),
        }
    }
}
