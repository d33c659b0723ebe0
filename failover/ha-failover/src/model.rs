//! Facts, requests and plans, as plain data.

pub mod action;
pub(crate) mod automatic;
pub(crate) mod conflict;
pub(crate) mod evidence;
pub mod facts;
pub(crate) mod hazards;
pub(crate) mod last_step;
pub(crate) mod ownership;
pub(crate) mod plan;
pub(crate) mod preflight;
pub mod quorum;
pub mod readiness;
pub mod recovery;
pub mod replica;
pub(crate) mod request;
pub(crate) mod what_if;
