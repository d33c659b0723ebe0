//! Lab nodes with DRBD, a container and the project's programs.

mod agents;
mod bmc;
mod commands;
mod config;
mod diagnosis;
mod disturb;
mod fault;
mod nodes;
mod prebuilt;
mod run;
mod state;
mod wait;
mod writer;

pub use agents::*;
pub use bmc::*;
pub use config::*;
pub use fault::*;
pub use nodes::*;
pub use run::*;
pub use state::*;
pub use wait::*;
pub use writer::*;
