//! Compatibility with earlier releases: their names, and the text that they store or parse.

pub(crate) mod text;
