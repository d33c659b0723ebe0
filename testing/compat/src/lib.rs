//! The programs that the last release's documentation shows. The check is that it compiles: nothing here runs.
#![allow(
    dead_code,
    deprecated,
    unused_imports,
    unused_must_use,
    clippy::all,
    clippy::unwrap_used,
    reason = "frozen code may get warnings, but no errors"
)]

mod exit_statuses;
mod failover_library;
#[cfg(feature = "tools")]
mod tools_library;

/// `lab/embedded.rs` takes this from the root of its program.
type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[rustfmt::skip]
#[path = "../0.2.3/examples"]
mod examples {
    mod adjust;
    mod after_a_crash;
    mod cluster_status;
    // With `path`, a file finds the module `lab` beside itself.
    #[cfg(feature = "tools")]
    #[path = "embedded_failover.rs"]
    mod embedded_failover;
    #[cfg(feature = "tools")]
    #[path = "event_exporter.rs"]
    mod event_exporter;
    mod first_container;
    mod hand_over;
    #[path = "manual_failover.rs"]
    mod manual_failover;
    #[cfg(feature = "tools")]
    mod nightly_backup;
    mod peers;
    mod power_cut;
    mod promote;
    mod random_faults;
    #[cfg(feature = "tools")]
    mod readmes;
    #[cfg(feature = "tools")]
    mod resource_agent;
    #[cfg(feature = "tools")]
    mod run_agent;
    #[cfg(feature = "tools")]
    mod simulated_failover;
    mod snapshot_before_start;
    mod status;
    mod take_over;
    mod two_nodes;
    mod watch_events;
    mod who_holds;
}
