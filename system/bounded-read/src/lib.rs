//! Reads files, streams and lines up to a size limit, and decodes text as editors save it.
//!
//! ```
//! use bounded_read::Limit;
//!
//! let error = bounded_read::read("/dev/zero", Limit::CONFIG).unwrap_err();
//! assert_eq!(error.kind(), std::io::ErrorKind::FileTooLarge);
//! assert_eq!(error.to_string(), "larger than 16 MiB, the limit for a configuration file");
//! ```
//!
//! As in [`std::fs`], errors do not name the file. Nothing here limits how long a read blocks.

mod excerpt;
mod limit;
mod read;
#[cfg(feature = "text")]
mod text;

pub use excerpt::excerpt;
pub use limit::Limit;
pub use read::{drain, read, read_from, read_line, read_to_string};
#[cfg(feature = "text")]
pub use text::{decode_text, read_text};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
