//! The program that runs in the nodes and the library for their kernels, as bytes (see `build.rs`).

/// Empty on architectures without user-mode kernels.
pub(crate) static PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/agent"));

/// The library of `xsave.rs`, which each kernel's process preloads.
pub(crate) static XSAVE_LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/xsave"));

// Only so that the linter sees the library's source, which `build.rs` compiles.
#[cfg(all(clippy, target_arch = "x86_64"))]
#[path = "xsave.rs"]
mod xsave;
