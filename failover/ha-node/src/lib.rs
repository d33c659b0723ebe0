#![doc = include_str!("../README.md")]

pub mod child;
pub mod fence;
pub mod journal;
pub mod node;
pub mod single_flight;
pub mod state;
pub mod threads;

/// Gives the unit tests a runtime directory that cannot exist, so they never touch the host's state.
#[cfg(test)]
#[ctor::ctor(unsafe)]
fn isolate_runtime_directory() {
    ha_core::runtime::relocate("/proc/no-ha-failover").expect("nothing has used it yet");
}
