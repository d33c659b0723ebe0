//! Counters and job progress.

pub use crate::node::counters::{Durations, Figures, Job, JobKind, Operation, Operations};
