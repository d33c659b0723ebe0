//! Any input gives an answer, never a panic, and every place is inside the
//! text.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use drbd_conf::Config;
use proptest::prelude::*;

const SEED: &str = include_str!("../../../testing/story/seed/drbd.conf");
const COMMON: &str = include_str!("../../../testing/story/seed/drbd.d/global_common.conf");
const NINE: &str = r#"
global { usage-count yes; minor-count 5; }
resource a {
  options { quorum majority; auto-promote no; }
  disk { c-max-rate 4G; resync-after b/0; }
  volume 0 { device /dev/drbd_x minor 7; disk "/dev/v g"; meta-disk /dev/m[3]; disk { size 1G; } }
  on x x-b { node-id 0; address ipv6 [fd00::1%eth0]:7789; }
  on y { node-id 1; address 10.0.0.2:7789; volume 0 { disk none; } options { cpu-mask 3; } }
  connection { host x port 1; host y address 10.1.0.2:2 via proxy on h { inside 1.2.3.4:5; outside 1.2.3.4:6; } }
  connection { path { host x; host y; } net { protocol A; } volume 0 { disk { resync-rate 1M; } } }
  connection-mesh { hosts x y; net { tls; } }
  handlers { fence-peer "a \"b\" \\c"; }
  proxy { memlimit 1; plugin { zlib level 9; } }
  floating 10.0.0.9:1;
  stacked-on-top-of b { device minor 9; address 10.0.0.8:1; }
}
skip x { { ; } }
include "nothing/*.res";
"#;

/// Parses a text, and uses everything in the result.
fn try_all(text: &str) {
    let diagnostics = match Config::parse(text, "fuzz.conf") {
        Ok(config) => {
            for r in &config.resources {
                for node in r.nodes() {
                    if let Ok(view) = r.for_node(&node) {
                        let _ = view.peer();
                        #[cfg(feature = "drbd-nl")]
                        for dialect in [drbd_nl::Dialect::V84, drbd_nl::Dialect::V9] {
                            if let Ok(steps) = view.up(dialect) {
                                steps.iter().for_each(|s| drop(s.to_string()));
                            }
                        }
                    }
                }
            }
            config.warnings().to_vec()
        }
        Err(e) => {
            assert!(!e.diagnostics().is_empty());
            e.diagnostics().to_vec()
        }
    };
    for d in diagnostics {
        assert!(!d.to_string().is_empty() && !d.code.is_empty());
        // Included files are elsewhere.
        if let Some(at) = d.location.filter(|at| at.file.as_os_str() == "fuzz.conf") {
            let line = text
                .split('\n')
                .nth(at.line - 1)
                .expect("a line of the text");
            assert!(at.column <= line.chars().count() + 1, "{at} in {line:?}");
        }
    }
}

#[test]
fn the_unmutated_sample_texts_are_parsed_without_a_panic() {
    for text in [SEED, COMMON, NINE] {
        try_all(text);
    }
    assert!(Config::parse(NINE, "nine").is_err_and(|e| e.to_string().contains("stacked on")));
}

#[test]
fn truncated_files_parse_or_give_diagnostics_without_a_panic() {
    for text in [SEED, COMMON, NINE] {
        for (cut, _) in text.char_indices() {
            try_all(&text[..cut]);
        }
    }
}

/// Words that reach more of the grammar than random characters.
const WORDS: &[&str] = &[
    "{",
    "}",
    ";",
    "[",
    "]",
    ":",
    "\"",
    "#",
    "\\",
    "\n",
    " ",
    "resource r ",
    "common ",
    "net ",
    "disk ",
    "on h ",
    "volume 1 ",
    "device minor 4294967296 ",
    "address ipv6 [",
    "10.0.0.1:65536",
    "resync-after ",
    "shared-secret ",
    "shared-secret \"\u{e4}",
    "size 99999999999G",
    "\u{fffd}",
    "floating ",
    "stacked-on-top-of r ",
    "connection ",
    "path ",
    "host h ",
    "include \"*\";",
    "connection-mesh ",
    "hosts ",
    "syncer ",
    "skip ",
    "global ",
    "node-id 99 ",
    "%",
    "\0",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..Default::default() })]

    #[test]
    fn random_text_parses_or_gives_diagnostics_without_a_panic(text in "\\PC{0,200}") {
        try_all(&text);
    }

    #[test]
    fn random_keywords_parse_or_give_diagnostics_without_a_panic(words in prop::collection::vec(prop::sample::select(WORDS), 0..40)) {
        try_all(&words.concat());
    }

    #[test]
    fn mutated_files_parse_or_give_diagnostics_without_a_panic(
        which in 0usize..3,
        edits in prop::collection::vec((any::<prop::sample::Index>(), 0usize..8, prop::sample::select(WORDS)), 1..6),
    ) {
        let mut text: Vec<char> = [SEED, COMMON, NINE][which].chars().collect();
        for (at, remove, insert) in edits {
            let at = at.index(text.len() + 1);
            let end = (at + remove).min(text.len());
            text.splice(at..end, insert.chars());
        }
        try_all(&text.into_iter().collect::<String>());
    }
}

#[test]
fn a_resource_with_more_hosts_than_node_ids_is_refused() {
    let host = |n| {
        format!(
            "on h{n} {{ address 10.0.{}.{}:7788; }}\n",
            n / 250,
            n % 250 + 1
        )
    };
    let hosts: String = (0..3000).map(host).collect();
    let mesh: String = (0..3000).map(|n| format!(" h{n}")).collect();
    let text = format!(
        "resource r0 {{ device minor 1; disk /dev/x;\n{hosts}connection-mesh {{ hosts{mesh}; }} }}"
    );
    let error = Config::parse(&text, "drbd.conf").unwrap_err();
    assert!(error.to_string().contains("more than 32 hosts"), "{error}");
}
