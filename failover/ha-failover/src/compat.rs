//! Compatibility with earlier releases: their names, and the text that they store or parse.

pub(crate) mod text;
pub(crate) mod v0_1;

mod v0_2;
