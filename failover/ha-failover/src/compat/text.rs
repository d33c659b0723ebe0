//! Text that release 0.2 stores, sends or parses. It is a wire format: do not reword it.
//!
//! Only these modules produce or interpret such text. The rest of the crate uses types.

pub(crate) mod agent;
pub(crate) mod epoch;
pub(crate) mod journal;
pub(crate) mod lock;
pub(crate) mod peer;
pub(crate) mod secrets;
pub(crate) mod status;
pub(crate) mod suspension;
