//! Compares each state on three screen sizes with `screens/`. `SCREENS=write
//! cargo test -p tools` writes these files.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write;
use std::path::Path;

use ha_failover::watch::Picture;
use ratatui::Terminal;
use ratatui::backend::TestBackend;

use super::view::{Choice, Page, draw};

#[path = "../../../../tests/common/states.rs"]
#[allow(dead_code, reason = "others use the rest")]
mod states;

struct State {
    state: String,
    picture: Picture,
}

fn states() -> Vec<State> {
    let all = states::states().into_iter();
    all.map(|(state, picture)| State { state, picture })
        .collect()
}

fn screen(picture: &Picture, choice: &Choice, (width, height): (u16, u16)) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, picture, choice)).unwrap();
    let buffer = terminal.backend().buffer();
    let mut text = String::new();
    for y in 0..height {
        let line: String = (0..width).map(|x| buffer[(x, y)].symbol()).collect();
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

#[test]
fn every_state_on_every_size() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/bin/failover/watch/screens");
    let states = states();
    assert!(states.len() >= 10);
    for state in &states {
        let mut text = String::new();
        for size in [(80, 24), (120, 40), (40, 12)] {
            let screen = screen(&state.picture, &Choice::default(), size);
            // The verdict comes first, even on the smallest screen.
            let first = state.picture.worst().map(|s| &s.overview.summary);
            let begin: String = first.into_iter().flat_map(|s| s.chars().take(8)).collect();
            let shown = state.picture.stores.len() > 1 || screen.contains(&begin);
            assert!(shown, "{}: {screen}", state.state);
            assert!(screen.contains("q leave"), "{}: {screen}", state.state);
            let _ = writeln!(text, "{} x {}\n{screen}", size.0, size.1);
        }
        let file = dir.join(format!("{}.txt", state.state));
        if std::env::var_os("SCREENS").is_some() {
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(&file, &text).unwrap();
        }
        let expected = std::fs::read_to_string(&file).unwrap_or_default();
        assert_eq!(text, expected, "{}: see `SCREENS=write`", state.state);
    }
}

#[test]
fn what_was_chosen_is_shown() {
    let states = states();
    let many = &states.iter().find(|s| s.state == "many").unwrap().picture;
    let mut choice = Choice::default();
    let first = screen(many, &choice, (80, 24));
    assert!(
        first.contains("> web17"),
        "what is worst comes first: {first}"
    );
    (0..40).for_each(|_| choice.go(many, true));
    let last = screen(many, &choice, (80, 24));
    assert!(last.contains("> web29"), "{last}");
    assert!(last.contains("web29 serves on node1"), "{last}");
    (0..40).for_each(|_| choice.go(many, false));
    assert_eq!(screen(many, &choice, (80, 24)), first);
    let faults = Choice {
        faults: true,
        ascii: true,
        ..Choice::default()
    };
    let faults = screen(many, &faults, (80, 24));
    assert!(
        faults.contains("> web17") && !faults.contains("web16"),
        "{faults}"
    );
    assert!(faults.is_ascii(), "{faults}");
    choice.filter = "b2".into();
    let some = screen(many, &choice, (80, 24));
    assert!(
        some.contains("  web29") && !some.contains("web16"),
        "{some}"
    );
    let page = Choice {
        page: Some(Page {
            title: "Keys".into(),
            text: "a\nb\nc".into(),
            from: 1,
        }),
        ..Choice::default()
    };
    let page = screen(many, &page, (40, 12));
    assert!(page.starts_with("Keys\n\nb\nc\n\n"), "{page}");
    // A long line needs several lines on a narrow screen, and all of them can
    // be reached.
    let mut long = Page::new("Plan".into(), format!("{}end", "word ".repeat(100)));
    long.go(100, 40);
    let long = Choice {
        page: Some(long),
        ..Choice::default()
    };
    let long = screen(many, &long, (40, 12));
    assert!(long.contains("end"), "{long}");
}

/// For every size and every content.
#[test]
fn no_size_is_too_small() {
    for state in states() {
        for width in [1, 2, 7, 13, 39] {
            for height in 1..9 {
                screen(&state.picture, &Choice::default(), (width, height));
            }
        }
    }
}

#[test]
fn news_are_what_is_told_differently() {
    let all = states();
    let get = |name: &str| {
        all.iter()
            .find(|s| s.state == name)
            .unwrap()
            .picture
            .clone()
    };
    let (well, sync) = (get("well"), get("resync"));
    let mut later = well.clone();
    later.at = "2026-12-31T12:00:09Z".into();
    for view in later.stores[0].overview.nodes.values_mut() {
        view.age_ms += 1000;
    }
    assert!(later.tells(&well) && !later.tells(&sync));
    let mut now = sync.clone();
    now.stores[0].syncs[0].left_kib -= 40960;
    now.follows(&sync, 2.0);
    assert_eq!(now.stores[0].syncs[0].kib_per_second, Some(20480));
    assert!(now.events.is_empty(), "{:?}", now.events);
    // A move between two looks changes nothing but digits.
    let mut quiet = well.clone();
    quiet.events.clear();
    let mut moved = quiet.clone();
    moved.stores[0].overview.summary = "r0 serves on node2; node1 could take over.".into();
    moved.follows(&quiet, 1.0);
    assert_eq!(
        moved.events,
        ["12:00:05  r0 serves on node2; node1 could take over."]
    );
    let with = |text: &str| {
        let mut picture = quiet.clone();
        picture.stores[0].overview.degraded = vec![text.into()];
        picture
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
        back.events,
        [
            "12:00:05  r0 serves on node1; node2 could take over.",
            "12:00:05  r0: no longer: a resync from node1 to node2 runs, 1200000 KiB left",
        ]
    );
}
