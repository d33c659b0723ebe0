//! The layer between the typed model and bytes. DRBD 8.4 and 9 differ here and
//! nowhere else.
//!
//! [`request`] builds requests, [`decode`] reads outcomes, dumps and events.
//! A third dialect would be a third arm in these two files and in the
//! attribute tables of the options.

pub(crate) mod decode;
pub(crate) mod objects;
pub(crate) mod request;
