//! The records that a node stores, as plain data. Facts include them; reading and writing is left to the node.

pub mod backups;
pub mod checks;
pub mod damage;
pub mod guards;
pub mod ledger;
pub mod lock;
pub mod maintenance;
