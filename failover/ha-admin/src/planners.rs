//! The administrative operations. Each surveys the nodes, and makes a [`Plan`](crate::Plan) from that survey.

pub(crate) mod apply;
pub mod change;
pub(crate) mod clone_container;
pub(crate) mod containers;
pub(crate) mod convert_container;
pub(crate) mod create;
pub(crate) mod create_container;
pub(crate) mod disk;
pub(crate) mod enable;
pub(crate) mod move_container;
pub(crate) mod next_step;
pub(crate) mod remove_container;
pub(crate) mod remove_store;
pub(crate) mod replace_disk;
pub(crate) mod replace_node;
pub(crate) mod restore;
pub(crate) mod retire_keys;
pub(crate) mod set_container;
pub(crate) mod steps;
pub(crate) mod support_bundle;
pub(crate) mod survey;
