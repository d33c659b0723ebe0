//! Turns notifications into alerts for Alertmanager, which expects an alert to be repeated while it
//! fires and to be resolved afterwards.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::notification::{Event, Notification, Severity};

/// An element of the body of `POST /api/v2/alerts`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Alert {
    labels: Labels,
    annotations: Annotations,
    /// Without it, the alert expires after Alertmanager's `resolve_timeout`.
    #[serde(rename = "endsAt", skip_serializing_if = "Option::is_none")]
    ends_at: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Labels {
    alertname: Event,
    service: &'static str,
    severity: Severity,
    node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
struct Annotations {
    summary: String,
    description: String,
}

impl Alert {
    fn new(notification: &Notification) -> Self {
        Alert {
            labels: Labels {
                alertname: notification.event,
                service: "ha-failover",
                severity: notification.severity,
                node: notification.node.clone(),
                resource: notification.resource.clone(),
            },
            annotations: Annotations {
                summary: notification.summary.clone(),
                description: notification.text.clone(),
            },
            ends_at: None,
        }
    }
}

/// The alert for the current state of each store, and under `None` for that of the feed.
#[derive(Default)]
pub(super) struct FiringAlerts(BTreeMap<Option<String>, Alert>);

impl FiringAlerts {
    /// Returns the alerts to post. An event that is not `wanted` still resolves the previous state.
    pub(super) fn update(&mut self, notification: &Notification, wanted: bool) -> Vec<Alert> {
        let alert = wanted.then(|| Alert::new(notification));
        let (state, occurrence) = match notification.event {
            Event::Healthy | Event::FeedRestored => (None, None),
            // No `well` follows a move that leaves the store healthy.
            Event::Moved if notification.severity == Severity::Info => (None, alert),
            Event::Degraded
            | Event::NoStandby
            | Event::IoSuspended
            | Event::NoActiveNode
            | Event::StateUnknown
            | Event::SplitBrain
            | Event::FeedLost => (alert, None),
            _ => return Vec::from_iter(alert),
        };
        let resolved = self
            .0
            .remove(&notification.resource)
            .filter(|old| state.as_ref().is_none_or(|new| new.labels != old.labels))
            .map(|old| Alert {
                ends_at: Some(jiff::Timestamp::now().to_string()),
                ..old
            });
        if let Some(state) = &state {
            self.0.insert(notification.resource.clone(), state.clone());
        }
        [resolved, state, occurrence]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns the alerts to repeat. Those of stores that no longer exist are left to expire.
    pub(super) fn repeat(&mut self, stores: &BTreeSet<String>) -> Vec<Alert> {
        self.0
            .retain(|store, _| store.as_ref().is_none_or(|name| stores.contains(name)));
        self.0.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn post(firing: &mut FiringAlerts, event: Event, severity: Severity) -> Vec<(Event, bool)> {
        let mut notification = Notification::new(1, "node1", event, severity, String::new());
        notification.resource = Some("r0".into());
        let alerts = firing.update(&notification, true).into_iter();
        alerts
            .map(|alert| (alert.labels.alertname, alert.ends_at.is_none()))
            .collect()
    }

    #[test]
    fn only_the_alert_of_the_current_state_is_resent() {
        let (firing, r0) = (&mut FiringAlerts::default(), &BTreeSet::from(["r0".into()]));
        for event in [Event::Degraded, Event::Degraded, Event::TakeoverBegun] {
            assert_eq!(post(firing, event, Severity::Warning), [(event, true)]);
            assert_eq!(firing.repeat(r0)[0].labels.alertname, Event::Degraded);
        }
        assert_eq!(
            post(firing, Event::Moved, Severity::Info),
            [(Event::Degraded, false), (Event::Moved, true)]
        );
        assert!(firing.repeat(r0).is_empty());
        post(firing, Event::Degraded, Severity::Warning);
        assert!(firing.repeat(&BTreeSet::new()).is_empty());
    }
}
