//! Small elements that all parts of the page use.

use ha_failover::exit;
use ha_failover::watch::Store;
use maud::{Markup, Render, html};

/// A severity. It renders as a badge, so that colour is never the only signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Healthy,
    Unknown,
    Degraded,
    Critical,
}

impl Level {
    pub(super) fn of_store(store: &Store) -> Self {
        match store.overview.exit {
            exit::DONE => Self::Healthy,
            exit::DEGRADED if !store.overview.writes_are_held() => Self::Degraded,
            _ => Self::Critical,
        }
    }

    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Healthy => "well",
            Self::Unknown => "unknown",
            Self::Degraded => "degraded",
            Self::Critical => "bad",
        }
    }

    pub(super) fn sign(self) -> &'static str {
        match self {
            Self::Healthy => "✓",
            Self::Unknown => "?",
            Self::Degraded => "!",
            Self::Critical => "✕",
        }
    }
}

impl Render for Level {
    fn render(&self) -> Markup {
        html! { span .badge .(self.class()) role="img" aria-label=(format!("{self:?}")) { (self.sign()) } }
    }
}

/// A message whose commands are in backticks.
pub(super) fn prose(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 0 { (part) } @else { code { (part) } }
        }
    }
}

pub(super) fn timestamp(rfc3339: &str) -> Markup {
    html! {
        @match rfc3339.parse::<jiff::Timestamp>() {
            Ok(at) => time datetime=(rfc3339) { (at.strftime("%F %T UTC").to_string()) },
            Err(_) => (rfc3339),
        }
    }
}
