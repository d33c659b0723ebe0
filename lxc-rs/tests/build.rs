//! The build on machines without liblxc: its message, and its requirements.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

#[path = "../build/flags.rs"]
mod flags;

use std::process::{Command, Output};

/// Runs cargo on this crate where pkg-config finds nothing.
fn cargo(arguments: &[&str], set: &[(&str, &str)]) -> Output {
    let target = concat!(env!("CARGO_TARGET_TMPDIR"), "/build");
    Command::new(env!("CARGO"))
        .args(arguments)
        .args(["--offline", "--lib", "--target-dir", target])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("PKG_CONFIG_LIBDIR", "/nonexistent")
        .env_remove("RUSTFLAGS")
        .envs(set.iter().copied())
        .output()
        .unwrap()
}

#[test]
#[ignore = "deep: builds the crate three times over"]
fn deep_without_liblxc_only_the_docs_and_the_dlopen_feature_build() {
    let linked = cargo(&["check"], &[]);
    let said = String::from_utf8_lossy(&linked.stderr);
    assert!(!linked.status.success(), "{said}");
    for word in [
        "lxc-rs needs liblxc 4.0.5 or newer",
        "install lxc-dev",
        "`dlopen`",
    ] {
        assert!(said.contains(word), "{said}");
    }
    // Building the documentation must work without liblxc.
    let documented = cargo(&["doc", "--no-deps"], &[("DOCS_RS", "1")]);
    let loaded = cargo(&["check", "--features", "dlopen"], &[]);
    for output in [documented, loaded] {
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{said}");
    }
}

#[test]
fn the_helper_is_built_with_the_rustflags_except_instrumentation() {
    let given = "-C linker=cc --sysroot /a -Zsanitizer=address -C passes=sancov-module \
        --codegen=prefer_dynamic -Clink-arg=-Wl,-z,now -C target-feature=+aes,+crt-static";
    let passed = "-Clinker=cc --sysroot /a -Clink-arg=-Wl,-z,now -Ctarget-feature=+aes,-crt-static";
    assert_eq!(
        flags::for_helper(&given.replace(' ', "\x1f")).join(" "),
        passed
    );
    assert!(flags::for_helper("").is_empty());
}
