//! Recent failovers and state changes.

use std::cmp::Reverse;
use std::time::Duration;

use ha_core::human;
use ha_failover::watch::Snapshot;
use maud::{Markup, html};

use super::markup::{prose, timestamp};

const FAILOVERS: usize = 10;
const EVENTS: usize = 50;

pub(super) fn failovers(snapshot: &Snapshot) -> Markup {
    let mut all = Vec::new();
    for store in &snapshot.stores {
        all.extend(
            store
                .failovers
                .iter()
                .map(|failover| (&store.overview.resource, failover)),
        );
    }
    all.sort_by_cached_key(|(_, failover)| Reverse(failover.at.parse::<jiff::Timestamp>().ok()));
    html! {
        @if !all.is_empty() {
            section .card {
                h2 { "Recent failovers" }
                table {
                    thead { tr { th { "Time" } th { "Event" } th .number { "Downtime" } } }
                    @for (store, failover) in all.iter().take(FAILOVERS) {
                        tr {
                            td { (timestamp(&failover.at)) }
                            td {
                                (store) ": " (failover.kind)
                                @if let Some(from) = &failover.from { " from " (from) }
                                " to " (failover.to)
                                @if let Some(reason) = &failover.reason { " " small { (reason) } }
                            }
                            td .number {
                                @if let Some(ms) = failover.downtime_ms { (human::duration(Duration::from_millis(ms))) } @else { "–" }
                            }
                        }
                    }
                }
                small { "Downtime excludes the time to detect a failure." }
            }
        }
    }
}

pub(super) fn events(snapshot: &Snapshot) -> Markup {
    html! {
        @if !snapshot.events.is_empty() {
            details #events .card {
                summary { h2 { "Event log" } }
                ol { @for event in snapshot.events.iter().rev().take(EVENTS) { li { (prose(event)) } } }
            }
        }
    }
}
