//! Exports the directory of the workspace's programs. Cargo sets `CARGO_BIN_EXE_*` only for tests of the same package.

fn main() {
    // OUT_DIR is <target>/<profile>/build/<package>/<hash>/out.
    let out = std::env::var("OUT_DIR").unwrap_or_default();
    if let Some(profile) = std::path::Path::new(&out).ancestors().nth(4) {
        println!("cargo::rustc-env=PROGRAM_DIR={}", profile.display());
    }
    println!("cargo::rerun-if-changed=build.rs");
}
