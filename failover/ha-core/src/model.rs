//! Facts, requests and plans, as plain data.

pub mod action;
pub mod automatic;
pub mod conflict;
pub mod evidence;
pub mod facts;
pub mod hazards;
pub mod last_step;
pub mod ownership;
pub mod plan;
pub mod preflight;
pub mod quorum;
pub mod readiness;
pub mod records;
pub mod recovery;
pub mod replica;
pub mod request;
pub mod what_if;
