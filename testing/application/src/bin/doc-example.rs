//! Runs one example from the documentation of the libraries, on a lab node. The scenario files
//! `the-examples-of-*.txt` call it, and check each effect with the standard tools.

use std::error::Error;

type Example = fn() -> Result<(), Box<dyn Error>>;

/// The examples by `CRATE/FILE::ITEM`.
#[allow(
    clippy::redundant_closure_call,
    clippy::needless_question_mark,
    reason = "each example is wrapped to convert its own error type"
)]
const EXAMPLES: &[(&str, Example)] = include!(concat!(env!("OUT_DIR"), "/examples.rs"));

fn main() -> Result<(), Box<dyn Error>> {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let example = EXAMPLES.iter().find(|(name, _)| *name == wanted);
    example.ok_or("usage: doc-example CRATE/FILE::ITEM")?.1()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIOS: [&str; 2] = [
        include_str!("../../../scenarios/the-examples-of-the-core-crates-work.txt"),
        include_str!("../../../scenarios/the-examples-of-ha-failover-work.txt"),
    ];

    #[test]
    fn every_doc_example_is_named_in_a_scenario_file() {
        let words = || {
            SCENARIOS
                .iter()
                .flat_map(|text| text.split([' ', '\n', ';', ')']))
        };
        let names = EXAMPLES.iter().map(|(name, _)| name);
        let missing: Vec<_> = names
            .filter(|name| !words().any(|word| word == **name))
            .collect();
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn each_crate_has_at_least_15_examples() {
        for library in ["drbd-nl/", "lxc-rs/", "btrfs-ops/", "ha-failover/"] {
            let examples = EXAMPLES
                .iter()
                .filter(|(name, _)| name.starts_with(library));
            assert!(examples.count() >= 15, "{library}");
        }
    }
}
