//! Compares each state on three screen sizes with the golden files in `screens/`.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write;

use ha_failover::status::ProblemKind;
use ha_failover::watch::Snapshot;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use testkit::golden;
use testkit::states::{state, states};

use super::view::{Page, ViewState, draw};

fn screen(snapshot: &Snapshot, ui: &ViewState, (width, height): (u16, u16)) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, snapshot, ui)).unwrap();
    let buffer = terminal.backend().buffer();
    let mut text = String::new();
    for y in 0..height {
        let line: String = (0..width).map(|x| buffer[(x, y)].symbol()).collect();
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

#[test]
fn screen_of_every_state_at_three_sizes_matches_the_golden_files() {
    for (name, snapshot) in states() {
        let mut text = String::new();
        for size in [(80, 24), (120, 40), (40, 12)] {
            let screen = screen(&snapshot, &ViewState::default(), size);
            // The summary is visible even on the smallest screen.
            if let [store] = &snapshot.stores[..] {
                assert!(
                    screen.contains(&store.overview.summary[..8]),
                    "{name}: {screen}"
                );
            }
            let _ = writeln!(text, "{} x {}\n{screen}", size.0, size.1);
        }
        golden::check(
            format!("failover/tools/src/bin/failover/watch/screens/{name}.txt"),
            text,
        );
    }
}

#[test]
fn status_text_of_every_state_matches_the_golden_file() {
    let mut text = String::new();
    for (name, snapshot) in states() {
        if let [store] = &snapshot.stores[..] {
            let _ = writeln!(
                text,
                "=== {name} (exit {}): {}\n{}",
                snapshot.exit(),
                store.overview.headline(),
                store.overview
            );
        }
    }
    golden::check("failover/tools/golden/failover-status.txt", text);
}

#[test]
fn a_resync_lost_disk_or_failed_check_is_listed_as_exactly_one_problem() {
    for (name, kind) in [
        ("resync", ProblemKind::Resync),
        ("standby-disk-lost", ProblemKind::Disk),
        ("verify-found-differences", ProblemKind::OutOfSync),
        ("preflight-failed", ProblemKind::Other),
    ] {
        let problems = state(name).stores[0].overview.problems();
        assert!(
            matches!(&problems[..], [only] if only.kind == kind),
            "{name}: {problems:#?}"
        );
    }
    assert_eq!(
        state("resync").stores[0].problems(),
        [],
        "it has a progress bar"
    );
}

#[test]
fn overview_never_suggests_declare_data_current_in_any_state() {
    for (name, snapshot) in states() {
        for store in snapshot.stores {
            assert!(
                !store
                    .overview
                    .to_string()
                    .contains("--declare-data-current"),
                "{name}"
            );
        }
    }
}

#[test]
fn store_list_starts_at_the_worst_store_and_scrolls_and_filters() {
    let many = &state("many");
    let mut ui = ViewState::default();
    let first = screen(many, &ui, (80, 24));
    assert!(
        first.contains("> web17"),
        "what is worst comes first: {first}"
    );
    (0..40).for_each(|_| ui.go(many, true));
    let last = screen(many, &ui, (80, 24));
    assert!(last.contains("> web29"), "{last}");
    assert!(last.contains(&many.stores[29].overview.summary), "{last}");
    (0..40).for_each(|_| ui.go(many, false));
    assert_eq!(screen(many, &ui, (80, 24)), first);
    let problems_only = ViewState {
        problems_only: true,
        ascii: true,
        ..ViewState::default()
    };
    let problems_only = screen(many, &problems_only, (80, 24));
    assert!(
        problems_only.contains("> web17") && !problems_only.contains("web16"),
        "{problems_only}"
    );
    assert!(problems_only.is_ascii(), "{problems_only}");
    ui.filter = "b2".into();
    let some = screen(many, &ui, (80, 24));
    assert!(
        some.contains("  web29") && !some.contains("web16"),
        "{some}"
    );
    let page = ViewState {
        page: Some(Page {
            title: "Keys".into(),
            text: "a\nb\nc".into(),
            from: 1,
        }),
        ..ViewState::default()
    };
    let page = screen(many, &page, (40, 12));
    assert!(page.starts_with("Keys\n\nb\nc\n\n"), "{page}");
    // A long line needs several lines on a narrow screen, and all of them can
    // be reached.
    let mut long = Page::new("Plan".into(), format!("{}end", "word ".repeat(100)));
    long.go(100, 40);
    let long = ViewState {
        page: Some(long),
        ..ViewState::default()
    };
    let long = screen(many, &long, (40, 12));
    assert!(long.contains("end"), "{long}");
}

/// For every size and every content.
#[test]
fn drawing_on_a_tiny_terminal_does_not_panic() {
    for (_, snapshot) in states() {
        for width in [1, 2, 7, 13, 39] {
            for height in 1..9 {
                screen(&snapshot, &ViewState::default(), (width, height));
            }
        }
    }
}

#[test]
fn only_changes_of_state_are_logged() {
    let (well, sync) = (state("well"), state("resync"));
    let mut later = well.clone();
    later.at = "2026-12-31T12:00:09Z".into();
    for view in later.stores[0].overview.nodes.values_mut() {
        view.age_ms += 1000;
    }
    assert!(later.same_state(&well) && !later.same_state(&sync));
    let mut now = sync.clone();
    now.stores[0].syncs[0].left_kib -= 40960;
    now.follows(&sync, 2.0);
    assert_eq!(now.stores[0].syncs[0].kib_per_second, Some(20480));
    assert!(now.events.is_empty(), "{:?}", now.events);
    // A switchover between two polls changes nothing but digits.
    let mut quiet = well.clone();
    quiet.events.clear();
    let mut moved = quiet.clone();
    moved.stores[0].overview.summary = "r0 is active on node2; node1 is ready to take over.".into();
    moved.follows(&quiet, 1.0);
    assert_eq!(
        moved.events,
        ["12:00:05  r0 is active on node2; node1 is ready to take over."]
    );
    let with = |text: &str| {
        let mut snapshot = quiet.clone();
        snapshot.stores[0].overview.degraded = vec![text.into()];
        snapshot
    };
    for (text, events) in [
        ("node2, volume 0: 12 KiB differ (0.5%)", 0),
        ("node3, volume 0: 8 KiB differ (1%)", 2),
        ("node2, volume 1: 8 KiB differ (1%)", 2),
    ] {
        let mut other = with(text);
        other.follows(&with("node2, volume 0: 8 KiB differ (1%)"), 1.0);
        assert_eq!(other.events.len(), events, "{text}");
    }
    let mut back = well.clone();
    back.follows(&now, 1.0);
    assert_eq!(
        back.events.len(),
        2,
        "the new summary, and the end of the resync"
    );
    let mut nearly_done = testkit::states::resync(900);
    nearly_done.follows(&sync, 1.0);
    assert_eq!(nearly_done.events, [""; 0], "another unit is no change");
}
