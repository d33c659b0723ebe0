//! The exit statuses of the programs that run operations.

/// Done, or nothing to do.
pub const DONE: u8 = 0;
/// An error occurred before the first step, or a step failed and was not rolled back.
pub const ERROR: u8 = 1;
/// The command line is wrong.
pub const USAGE: u8 = 2;
/// The operation was refused. Nothing was changed.
pub const REFUSED: u8 = 3;
/// A step failed, and the operation was rolled back.
pub const UNDONE: u8 = 4;
/// A step exceeded its deadline: run the same command again.
pub const UNKNOWN: u8 = 5;
/// The resource is active, but a container did not start or fails its health check.
pub const INCOMPLETE: u8 = 6;
/// `status`: the resource is active but degraded.
pub const DEGRADED: u8 = 10;
/// `status`: there is no active node.
pub const NOBODY_SERVES: u8 = 11;
/// `status`: split brain. Both nodes have written independently, or both are Primary.
pub const SPLIT_BRAIN: u8 = 12;
/// `status`: the peer is unreachable, and this node is not active or its I/O is suspended.
pub const CANNOT_TELL: u8 = 13;

/// Exit statuses of a `fence-peer` handler, as interpreted by DRBD.
pub mod fence_peer {
    /// The peer was not fenced. DRBD treats the handler as broken and does not promote.
    pub const NOT_FENCED: u8 = 1;
    /// The peer is on record as outdated: it does not take over before it has resynced.
    pub const OUTDATED: u8 = 4;
    /// The peer is off.
    pub const FENCED: u8 = 7;
}
