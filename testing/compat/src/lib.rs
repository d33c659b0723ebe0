//! Code written for earlier releases. The check is that it compiles: nothing here runs.
#![allow(
    dead_code,
    deprecated,
    unused_imports,
    unused_must_use,
    clippy::all,
    reason = "frozen code may get warnings, but no errors"
)]

mod exit_statuses;
mod inference;
mod old_names;
mod restored;
#[cfg(feature = "tools")]
mod tools_library;

#[rustfmt::skip]
#[path = "../0.1/examples"]
mod examples_0_1 {
    mod adjust;
    mod cluster_status;
    mod first_container;
    mod power_cut;
    mod promote;
    mod random_faults;
    mod snapshot_before_start;
    mod status;
    mod two_nodes;
    mod watch_events;
    mod who_holds;
}

#[rustfmt::skip]
#[path = "../0.2/examples"]
mod examples_0_2 {
    mod adjust;
    mod after_a_crash;
    mod cluster_status;
    mod first_container;
    mod hand_over;
    mod peers;
    mod power_cut;
    mod promote;
    mod random_faults;
    mod snapshot_before_start;
    mod status;
    mod take_over;
    mod two_nodes;
    mod watch_events;
    mod who_holds;
}

#[rustfmt::skip]
#[path = "../0.2.1/examples"]
mod examples_0_2_1 {
    mod adjust;
    mod after_a_crash;
    mod cluster_status;
    mod first_container;
    mod hand_over;
    #[cfg(feature = "tools")]
    mod nightly_backup;
    mod peers;
    mod power_cut;
    mod promote;
    mod random_faults;
    #[cfg(feature = "tools")]
    mod readme_ha_admin;
    #[cfg(feature = "tools")]
    mod readme_ha_agent;
    #[cfg(feature = "tools")]
    mod readme_ha_backup;
    #[cfg(feature = "tools")]
    mod readme_ha_pacemaker;
    #[cfg(feature = "tools")]
    mod resource_agent;
    #[cfg(feature = "tools")]
    mod run_agent;
    mod snapshot_before_start;
    mod status;
    mod take_over;
    mod two_nodes;
    mod watch_events;
    mod who_holds;
}

#[rustfmt::skip]
#[path = "../0.2.2/examples"]
mod examples_0_2_2 {
    mod adjust;
    mod after_a_crash;
    mod cluster_status;
    // With `path`, a file finds the module `lab` beside itself.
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
    mod readme_ha_admin;
    #[cfg(feature = "tools")]
    mod readme_ha_agent;
    #[cfg(feature = "tools")]
    mod readme_ha_backup;
    #[cfg(feature = "tools")]
    mod readme_ha_pacemaker;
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
