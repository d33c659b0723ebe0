//! The records of the operation journal, and what they tell about earlier operations.

mod history;
mod record;
mod recovery;

pub use history::{HistoryEntry, PastStep, history};
pub use record::{Entry, Record};
pub use recovery::{open_operation, open_records};
