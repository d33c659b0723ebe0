//! Builds the recorder, which takes the place of each program that must not be called.

#[path = "../../failover/tools/build_static.rs"]
mod build_static;

fn main() {
    println!("cargo::rerun-if-changed=../../failover/tools/build_static.rs");
    build_static::build("recorder");
}
