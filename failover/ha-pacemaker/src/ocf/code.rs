//! The exit statuses of a resource agent.

use ha_failover::ErrorKind::{DrbdConf, Permission, Placement, UnknownResource};

use crate::error::{Error, ErrorKind};

/// `OCF_SUCCESS`.
pub const SUCCESS: u8 = 0;
/// `OCF_ERR_GENERIC`.
pub const ERROR: u8 = 1;
/// `OCF_ERR_UNIMPLEMENTED`.
pub const UNIMPLEMENTED: u8 = 3;
/// `OCF_ERR_PERM`.
pub const PERMISSION: u8 = 4;
/// `OCF_ERR_INSTALLED`: Pacemaker tries another node.
pub const NOT_INSTALLED: u8 = 5;
/// `OCF_ERR_CONFIGURED`: the resource cannot run on any node.
pub const NOT_CONFIGURED: u8 = 6;
/// `OCF_NOT_RUNNING`.
pub const NOT_RUNNING: u8 = 7;
/// `OCF_RUNNING_PROMOTED`.
pub const PROMOTED: u8 = 8;
/// `OCF_FAILED_PROMOTED`.
pub const FAILED_PROMOTED: u8 = 9;
/// `OCF_DEGRADED`: shown in the status, but counted as success.
pub const DEGRADED: u8 = 190;
/// `OCF_DEGRADED_PROMOTED`: shown in the status, but counted as success.
pub const DEGRADED_PROMOTED: u8 = 191;

/// Returns the exit status of an action that failed with `error`.
#[must_use]
pub fn for_error(error: &Error) -> u8 {
    match error.kind() {
        ErrorKind::Cluster(Permission) => PERMISSION,
        ErrorKind::Cluster(Placement | UnknownResource | DrbdConf) => NOT_INSTALLED,
        ErrorKind::NotConfigured => NOT_CONFIGURED,
        ErrorKind::NotRunning => NOT_RUNNING,
        _ => ERROR,
    }
}
