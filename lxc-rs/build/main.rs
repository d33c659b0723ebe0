//! Finds liblxc, and compiles the helper program that is embedded in the
//! library (`src/helper/main.rs` explains why it exists).

mod flags;

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, exit};

fn main() {
    // The library reports that it needs Linux.
    if variable("CARGO_CFG_TARGET_OS") != "linux" {
        return;
    }
    println!("cargo::rustc-check-cfg=cfg(lxc_linked)");
    for input in [
        "build",
        "src/command_cgroup.rs",
        "src/helper",
        "src/monitors.rs",
        "src/sys",
        "src/wire.rs",
    ] {
        println!("cargo::rerun-if-changed={input}");
    }
    println!("cargo::rerun-if-env-changed=DOCS_RS");

    // Without linking, the library is loaded at run time. Building the
    // documentation and Miri also work this way, without liblxc.
    let loaded = ["CARGO_FEATURE_DLOPEN", "DOCS_RS", "CARGO_CFG_MIRI"]
        .iter()
        .any(|name| env::var_os(name).is_some());
    if !loaded {
        link();
    }
    helper();
}

/// Links the system's liblxc, or fails the build with the name of the package
/// to install.
fn link() {
    match pkg_config::Config::new()
        .atleast_version("4.0.5")
        .probe("lxc")
    {
        Ok(_) => println!("cargo::rustc-cfg=lxc_linked"),
        Err(cause) => fail(&format!(
            "lxc-rs needs liblxc 4.0.5 or newer and its pkg-config file: install lxc-dev (Debian, Ubuntu) or lxc-devel (Fedora), \
             or turn on the feature `dlopen`, which needs liblxc only at run time. pkg-config said: {}",
            cause.to_string().replace('\n', " ")
        )),
    }
}

/// Compiles the helper with the compiler that builds this crate. It uses only
/// `std` and loads liblxc itself, so it is a single file.
fn helper() {
    let out = PathBuf::from(variable("OUT_DIR")).join("lxc-rs-helper");
    // Miri can neither make a program nor start one.
    if env::var_os("CARGO_CFG_MIRI").is_some() {
        if let Err(cause) = std::fs::write(&out, b"") {
            fail(&format!("lxc-rs: {}: {cause}", out.display()));
        }
        return;
    }
    // Optimizing halves the helper's size and takes six times as long, which a debug build or a check would not repay.
    // With debug assertions, the helper would abort instead of failing when it lacks its descriptors.
    let optimization: &[&str] = if variable("OPT_LEVEL") == "0" {
        &["-Copt-level=0", "-Cdebug-assertions=off"]
    } else {
        &["-Copt-level=s", "-Clto=fat", "-Ccodegen-units=1"]
    };
    let mut rustc = Command::new(variable("RUSTC"));
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    rustc
        // First, so that the options below win.
        .args(flags::for_helper(&flags))
        // The test target `helper` is where lints are checked.
        .args(["--cap-lints", "warn"])
        .args([
            "--edition",
            "2024",
            "--crate-name",
            "lxc_rs_helper",
            "--crate-type",
            "bin",
        ])
        .args(["-Cpanic=abort", "-Cstrip=symbols"])
        .args(optimization)
        // A static program cannot load a library, so choose dynamic linking
        // where static is the default (musl).
        .args(["-C", "target-feature=-crt-static"])
        .arg("--target")
        .arg(variable("TARGET"))
        .arg("-o")
        .arg(&out)
        // The program has this path in it, and must be the same wherever it is built.
        .arg("src/helper/main.rs");
    if let Some(linker) = env::var_os("RUSTC_LINKER") {
        let mut option = OsString::from("linker=");
        option.push(linker);
        rustc.arg("-C").arg(option);
    }
    match rustc.output() {
        Ok(output) if output.status.success() => {}
        Ok(output) => {
            eprintln!("{}", String::from_utf8_lossy(&output.stderr));
            fail(&format!(
                "lxc-rs: compiling the helper program failed ({})",
                output.status
            ));
        }
        Err(cause) => fail(&format!(
            "lxc-rs: cannot run {:?}: {cause}",
            rustc.get_program()
        )),
    }
}

fn variable(name: &str) -> OsString {
    match env::var_os(name) {
        Some(value) => value,
        None => fail(&format!("lxc-rs: cargo did not set {name}")),
    }
}

fn fail(message: &str) -> ! {
    println!("cargo::error={message}");
    exit(1)
}
