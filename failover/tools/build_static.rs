//! Builds a program from one source file, linked statically, for nodes and containers that have nothing else. Used by the
//! build scripts of `tools` and `story`.

use std::env;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, exit};

/// `NAME/main.rs` becomes `NAME` in the output directory.
pub(crate) fn build(name: &str) {
    let source = format!("{name}/main.rs");
    println!("cargo::rerun-if-changed={source}");
    let variable = |name: &str| env::var_os(name).expect("cargo sets it");
    let linker = env::var("RUSTC_LINKER").ok();
    let status = Command::new(variable("RUSTC"))
        .args(["--edition", "2024", "--crate-name", name])
        .args(["-Copt-level=2", "-Cpanic=abort", "-Cstrip=symbols"])
        .args(["-Ctarget-feature=+crt-static", "-Dwarnings"])
        .args(linker.map(|linker| format!("-Clinker={linker}")))
        .arg("--target")
        .arg(variable("TARGET"))
        .arg("-o")
        .arg(PathBuf::from(variable("OUT_DIR")).join(name))
        .arg(&source)
        .status();
    if !status.as_ref().is_ok_and(ExitStatus::success) {
        eprintln!("compiling {source}: {status:?}; it needs libc.a (Debian: libc6-dev)");
        exit(1);
    }
}
