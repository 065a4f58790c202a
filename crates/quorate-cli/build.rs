//! Has the linker write a build id, and fold identical functions in optimised builds if it can.
//!
//! Each crate emits its own copy of a B-tree, a sort or a destructor, and many copies have the same
//! machine code. Builds with debug information keep them apart, so that profiles name the right one.

use std::{env, fs, path::PathBuf, process::Command};

/// lld, mold and gold know it; GNU ld and Apple's linker do not.
const FOLD: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name: &str, value: &str| env::var(name).is_ok_and(|it| it == value);
    // `upgrade status` tells builds apart by it, and not every C compiler asks for one.
    if is("CARGO_CFG_TARGET_OS", "linux") {
        println!("cargo::rustc-link-arg-bins=-Wl,--build-id");
    }
    if is("PROFILE", "release") && is("DEBUG", "false") && linker_folds() == Some(true) {
        println!("cargo::rustc-link-arg-bins={FOLD}");
    }
}

/// Links an empty program as cargo would link ours.
fn linker_folds() -> Option<bool> {
    let folder = PathBuf::from(env::var_os("OUT_DIR")?);
    let source = folder.join("empty.rs");
    fs::write(&source, "fn main() {}").ok()?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.arg(source).arg("--out-dir").arg(folder).arg("--target").arg(env::var_os("TARGET")?);
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    Some(rustc.arg(format!("-Clink-arg={FOLD}")).output().ok()?.status.success())
}
