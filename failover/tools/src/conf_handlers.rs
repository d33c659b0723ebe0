//! The released names for running the `handlers` of drbd.conf, which [`ha_failover::drbd_helper`] does.

use std::net::IpAddr;

pub use ha_failover::agent::is_helper_call as is_own;
pub use ha_failover::drbd_helper::ANSWER;

/// Runs the handler for an event, if there is one, and returns the status for the kernel.
///
/// # Errors
///
/// A message, if drbd.conf or the host name cannot be read.
pub fn run(
    event: &str,
    object: &str,
    peer: Option<IpAddr>,
    answer: u8,
    log: &dyn Fn(&str),
) -> Result<u8, String> {
    crate::drbd_helper::INSTALLED.run_conf_handler(event, object, peer, answer, log)
}
