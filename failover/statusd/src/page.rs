//! The status page. It is complete without the script, which only refreshes it.

mod diagram;
mod history;
mod markup;
mod store;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use ha_failover::exit;
use ha_failover::status::rank;
use ha_failover::watch::{Snapshot, Store};
use maud::{DOCTYPE, Markup, html};

use self::markup::{Level, prose, timestamp};
use crate::feed::FeedState;

/// With more stores than this, the page is a list of collapsed rows.
const EXPANDED_STORES: usize = 3;

pub(crate) fn page(feed: &FeedState) -> Markup {
    let snapshot = &feed.snapshot;
    let stale = feed.stale();
    let (level, headline) = match stale {
        Some(_) => (Level::Unknown, "Cluster state unknown".into()),
        None => {
            let worst = snapshot.stores.iter().map(Level::of_store).max();
            (worst.unwrap_or(Level::Unknown), headline(snapshot))
        }
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (level.sign()) " " (headline) }
                link rel="icon" href={ "/icon.svg?" (level.class()) };
                link rel="stylesheet" href="/style.css";
                script src="/script.js" defer {}
            }
            body {
                header {
                    h1 #verdict aria-live="polite" class=(level.class()) { (level) (headline) }
                    p #lost .banner hidden { "This page has lost its connection and shows the last known state." }
                }
                main .stale[stale.is_some()] {
                    @if let Some(reason) = &stale { p .banner { (prose(reason)) } }
                    (stores(&snapshot.stores))
                    (history::failovers(snapshot))
                    (history::events(snapshot))
                }
                footer {
                    @if !snapshot.node.is_empty() {
                        span { "Reported by " (snapshot.node) ", " (timestamp(&snapshot.at)) }
                    }
                    a href="/metrics" { "Metrics" } a href="/api/v1/status" { "JSON" }
                }
            }
        }
    }
}

fn is_healthy(store: &Store) -> bool {
    store.overview.exit == exit::DONE
}

fn headline(snapshot: &Snapshot) -> String {
    let total = snapshot.stores.len();
    let unhealthy = snapshot.stores.iter().filter(|s| !is_healthy(s)).count();
    match (&snapshot.stores[..], unhealthy) {
        ([], _) if snapshot.node.is_empty() => "Waiting for the first status".to_string(),
        ([], _) => format!("{} has no stores", snapshot.node),
        ([store], _) => store::headline(store),
        (_, 0) => format!("All {total} stores are healthy"),
        (_, 1) => format!("1 of {total} stores needs attention"),
        _ => format!("{unhealthy} of {total} stores need attention"),
    }
}

/// The stores, most severe state first.
fn stores(stores: &[Store]) -> Markup {
    if let [store] = stores {
        return html! { section .card id=(store::id(store)) { (store::details(store)) } };
    }
    let mut sorted: Vec<_> = stores.iter().collect();
    sorted.sort_by_key(|store| Reverse((Level::of_store(store), rank(store.overview.exit))));
    let expanded = stores.len() <= EXPANDED_STORES;
    html! {
        div .stores { @for store in sorted { (store::row(store, expanded)) } }
    }
}

/// The favicon, in the colour of the [`Level`] with this class.
pub(crate) fn icon(class: &str) -> Markup {
    let colour = match class {
        "well" => "#1a7f37",
        "degraded" => "#b35900",
        "bad" => "#c3202b",
        _ => "#6e7781",
    };
    html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16" { circle cx="8" cy="8" r="7" fill=(colour) {} }
    }
}
