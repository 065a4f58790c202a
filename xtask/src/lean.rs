//! Checks that the library compiles without what a program need not have, and really lacks it.

use std::{collections::BTreeSet, process::Command};

use anyhow::{Context, Result, bail, ensure};

use crate::cargo;

/// The compiler's flags for the lean build.
const LEAN: &str = "--cfg quorate_lean -D warnings";
/// The library has these crates only if a feature asks for them.
const NEVER: [&str; 3] = ["httparse", "redb", "serde_json"];
/// Only the lean build lacks these. The manifests of earlier releases must keep them.
const NOT_LEAN: [&str; 3] = ["base64", "serde", "zstd"];

/// Checks both builds of the library. Only the lean one is compiled, which takes no C compiler.
pub(crate) fn check() -> Result<()> {
    let full = crates("")?;
    let lean = crates(LEAN)?;
    println!("the library has {} crates, and {} when lean", full.len(), lean.len());
    for name in NEVER {
        ensure!(!full.contains(name), "the library depends on {name}");
    }
    for name in NOT_LEAN {
        ensure!(full.contains(name), "`default-features = false` takes {name} away");
        ensure!(!lean.contains(name), "the lean build depends on {name}");
    }
    cargo::run(&mut command("check", LEAN))
}

fn command(task: &str, flags: &str) -> Command {
    let mut command =
        cargo::command(&[task, "-pquorate", "--no-default-features", "--locked", "-q"]);
    command.env("RUSTFLAGS", flags).env_remove("CARGO_ENCODED_RUSTFLAGS");
    command
}

/// The names of the crates in a build.
fn crates(flags: &str) -> Result<BTreeSet<String>> {
    let output = command("tree", flags).args(["--edges=normal,build", "--prefix=none"]).output();
    let output = output.context("run cargo tree")?;
    if !output.status.success() {
        bail!("cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    }
    let lines = String::from_utf8(output.stdout)?;
    Ok(lines.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect())
}
