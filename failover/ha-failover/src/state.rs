//! The state that a node stores about its resources.

pub(crate) mod arbiter;
pub mod backups;
pub(crate) mod change;
pub(crate) mod checks;
pub(crate) mod confirmed_policy;
pub mod damage;
pub(crate) mod drills;
pub(crate) mod generations;
pub(crate) mod guards;
pub mod ledger;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub mod marker;
pub(crate) mod resync_markers;
pub(crate) mod root_block;
pub(crate) mod running;
pub(crate) mod store_reserve;
pub mod verify;
