//! Tells the test the path of `failover`, which prepares the nodes for the
//! examples.

fn main() {
    // OUT_DIR is <target>/<profile>/build/<package>/out.
    let out = std::env::var("OUT_DIR").unwrap_or_default();
    if let Some(profile) = std::path::Path::new(&out).ancestors().nth(3) {
        let failover = profile.join("failover");
        println!("cargo::rustc-env=FAILOVER_PROGRAM={}", failover.display());
    }
    println!("cargo::rerun-if-changed=build.rs");
}
