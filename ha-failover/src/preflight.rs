//! Checks ahead of time whether a standby could run the service.

pub mod reserve;
