//! Builds the workload of `failover drill`, which runs inside a container. And lets the programs start faster in the nodes of
//! the lab, where a page that a process touches costs 0.1 ms.

mod build_static;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=build_static.rs");
    println!("cargo::rerun-if-changed=src/drill/workload");
    // A program that may be loaded anywhere touches 600 more pages before it begins. Released ones keep that protection.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
    build_static::build("workload");
}
