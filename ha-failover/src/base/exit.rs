//! The exit statuses of the programs that run operations; documented in the README of `tools`.

/// Done, or nothing to do.
pub const DONE: u8 = 0;
/// A step failed and there was nothing to undo, or undoing failed too; or an
/// error before the first step.
pub const ERROR: u8 = 1;
/// The command line is wrong.
pub const USAGE: u8 = 2;
/// Refused: findings; nothing was changed.
pub const REFUSED: u8 = 3;
/// A step failed and everything before it was undone.
pub const UNDONE: u8 = 4;
/// A step exceeded its deadline: run the same command again.
pub const UNKNOWN: u8 = 5;
/// The service runs, but not completely: a container did not start, or does not
/// answer.
pub const INCOMPLETE: u8 = 6;
/// `status`: a node serves, and there is a problem with it or with the second
/// copy.
pub const DEGRADED: u8 = 10;
/// `status`: no node serves.
pub const NOBODY_SERVES: u8 = 11;
/// `status`: both nodes have written independently, or both are Primary.
pub const SPLIT_BRAIN: u8 = 12;
/// `status`: this node does not serve, and the peer does not answer.
pub const CANNOT_TELL: u8 = 13;

/// Exit statuses of a `fence-peer` handler, as interpreted by DRBD.
pub mod fence_peer {
    /// Nothing is known and nothing was done: DRBD treats the handler as broken and does not promote.
    pub const NOT_FENCED: u8 = 1;
    /// The peer is on record as outdated: it does not take over before it has resynced.
    pub const OUTDATED: u8 = 4;
    /// The peer is off.
    pub const FENCED: u8 = 7;
}
