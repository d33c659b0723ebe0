//! The state that a node stores about its resources.

pub mod arbiter;
pub mod backups;
pub mod change;
pub mod checks;
pub mod confirmed_policy;
pub mod damage;
pub mod drills;
pub mod generations;
pub mod guards;
pub mod ledger;
pub mod lock;
pub mod marker;
pub mod owner;
pub mod resync_markers;
pub mod root_block;
pub mod running;
pub mod store_reserve;
pub mod verify;
