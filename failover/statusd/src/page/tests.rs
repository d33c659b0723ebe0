#![allow(clippy::unwrap_used, reason = "tests")]

use testkit::states::state;

use super::*;

fn render(snapshot: Snapshot) -> String {
    let mut feed = FeedState::default();
    feed.update(snapshot);
    page(&feed).into_string()
}

#[test]
fn resync_progress_is_shown_only_once() {
    let page = render(state("resync")).to_lowercase();
    assert_eq!(page.matches("resync").count(), 1, "{page}");
    assert_eq!(page.matches("<progress").count(), 1, "{page}");
}

#[test]
fn replication_links_are_styled_by_their_state() {
    for (name, class, links) in [
        ("well", "well", 1),
        ("resync", "degraded", 1),
        ("split-brain", "bad", 1),
    ] {
        let page = render(state(name));
        assert_eq!(
            page.matches(&format!("\"link {class}\"")).count(),
            links,
            "{name}: {page}"
        );
    }
    assert_eq!(render(state("three-nodes")).matches("<line ").count(), 3);
}

#[test]
fn many_stores_are_collapsed_with_problems_first() {
    let snapshot = state("hundred");
    let page = render(snapshot.clone());
    let position = |store| page.find(&format!("id=\"{}\"", store::id(store))).unwrap();
    let (healthy, unhealthy): (Vec<_>, Vec<_>) =
        snapshot.stores.iter().partition(|s| is_healthy(s));
    assert!(
        unhealthy.into_iter().map(position).max().unwrap()
            < healthy.into_iter().map(position).min().unwrap()
    );
    assert!(!page.contains(" open>"));
}

#[test]
fn a_stale_snapshot_is_not_shown_as_healthy() {
    let mut snapshot = state("well");
    snapshot.trouble = Some("<b>timeout".into());
    let page = render(snapshot);
    assert!(
        page.contains("/icon.svg?unknown") && page.contains("<main class=\"stale\""),
        "{page}"
    );
    assert!(page.contains("&lt;b&gt;timeout"), "{page}");
}
