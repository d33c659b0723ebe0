//! Verify and scrub on the active node.
//!
//! They take hours, so they do not hold the resource's lock. Operations that unmount the store
//! cancel them.

mod affected;
mod cancel;
mod interrupted;
mod kernel_log;
mod run;
mod scrub;
mod verify;

pub use run::Run;
pub use scrub::scrub;
pub use verify::verify;
