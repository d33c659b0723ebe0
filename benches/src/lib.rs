//! Functions that the benches share. Each bench states its question and its
//! rival.

pub mod allocations;
pub mod recorded;
pub mod rival;
pub mod versus;

/// Prints a figure for `./measure`, if that has started the bench.
pub fn figure(row: &str, column: &str, value: f64) {
    if !figures().is_empty() {
        println!("figure\t{row}\t{column}\t{value}");
    }
}

/// The variable `FIGURES`, which asks for them; to be passed on into a node.
#[must_use]
pub fn figures() -> String {
    std::env::var("FIGURES").unwrap_or_default()
}

/// Whether this run only checks that the bench works, as with `cargo bench --
/// --test` and `cargo test --benches`.
#[must_use]
pub fn once() -> bool {
    let given = |flag| std::env::args().any(|arg| arg == flag);
    !given("--bench") || given("--test")
}

// Only the bench `backups` uses it, and a dev-dependency cannot be optional.
#[cfg(feature = "cluster")]
use ha_backup as _;
