//! Compiles the program for nodes and keeper into one static executable, and a
//! library for the kernels' processes. `src/embedded.rs` contains both as bytes.
//!
//! Cargo cannot pass the executable of another member to a library, so this
//! calls the compiler for the sources in `src/agent`, which use only `std`.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=src/agent");
    println!("cargo::rerun-if-changed=src/protocol.rs");
    println!("cargo::rerun-if-changed=src/random.rs");
    println!("cargo::rerun-if-changed=src/xsave.rs");

    let out_dir = PathBuf::from(variable("OUT_DIR"));
    // User-mode kernels exist only for x86. On other machines the crate can be
    // built, and `prerequisites()` explains why no lab can start.
    let supported =
        variable("CARGO_CFG_TARGET_ARCH") == "x86_64" && variable("CARGO_CFG_TARGET_OS") == "linux";
    // Miri makes no programs.
    if supported && env::var_os("CARGO_CFG_MIRI").is_none() {
        compile_all(&out_dir);
    } else {
        write(&out_dir.join("agent"), b"");
        write(&out_dir.join("xsave"), b"");
    }
}

fn compile_all(out_dir: &Path) {
    let sources = Path::new(&variable("CARGO_MANIFEST_DIR")).join("src");
    let root = out_dir.join("agent_main.rs");
    let text = format!(
        "#[path = {:?}]\nmod agent;\n#[path = {:?}]\nmod protocol;\n#[path = {:?}]\nmod random;\n\
         fn main() {{ agent::run() }}\n",
        sources.join("agent/mod.rs"),
        sources.join("protocol.rs"),
        sources.join("random.rs"),
    );
    write(&root, text.as_bytes());
    let program = ["-Ctarget-feature=+crt-static", "-Adead_code"];
    compile("agent", &root, &program, out_dir);
    let library = ["--crate-type=cdylib"];
    compile("xsave", &sources.join("xsave.rs"), &library, out_dir);
}

fn compile(name: &str, root: &Path, options: &[&str], out_dir: &Path) {
    let mut rustc = Command::new(variable("RUSTC"));
    rustc
        .args(["--edition=2024", "--crate-name", name])
        .args([
            "-Copt-level=2",
            "-Cpanic=abort",
            "-Cstrip=symbols",
            "-Ccodegen-units=4",
        ])
        .args(options)
        .arg("--target")
        .arg(variable("TARGET"))
        .arg("-o")
        .arg(out_dir.join(name))
        .arg(root);
    if let Some(linker) = env::var_os("RUSTC_LINKER") {
        let mut option = std::ffi::OsString::from("-Clinker=");
        option.push(linker);
        rustc.arg(option);
    }
    match rustc.status() {
        Ok(status) if status.success() => {}
        Ok(status) => stop(&format!("compiling {name} failed: {status}")),
        Err(error) => stop(&format!("{rustc:?}: {error}")),
    }
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| stop(&format!("cargo did not set {name}")))
}

fn write(path: &Path, bytes: &[u8]) {
    if let Err(error) = std::fs::write(path, bytes) {
        stop(&format!("{}: {error}", path.display()));
    }
}

fn stop(why: &str) -> ! {
    println!("cargo::error={why}");
    std::process::exit(1)
}
