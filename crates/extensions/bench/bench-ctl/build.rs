//! Passes the optimisation level to `bench`, which warns unless this is a release build.

fn main() {
    let level = std::env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=QUORATE_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
