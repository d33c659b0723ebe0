//! Facts, requests and plans, as plain data.

pub mod action;
pub(crate) mod evidence;
pub mod facts;
pub(crate) mod hazards;
pub(crate) mod ownership;
pub(crate) mod plan;
pub mod quorum;
pub(crate) mod request;
pub(crate) mod suppose;
