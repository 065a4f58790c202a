//! The checks, fixes and tests that cargo runs.

use std::{env, path::PathBuf, process::Command};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::source;

/// Workspaces beside the main one, each with a lock file of its own.
const OTHER_WORKSPACES: [&str; 4] = ["bench", "fuzz", "interop/rust", "xtask/codegen"];

/// Documents the packages that further arguments select.
pub(crate) const DOC: [&str; 5] =
    ["doc", "--features=quorate/serde,quorate/tls", "--no-deps", "--locked", "--quiet"];

/// Checks that the other workspaces' lock files are current: they depend on crates of the main one,
/// whose dependencies change.
pub(crate) fn locks() -> Result<()> {
    for workspace in OTHER_WORKSPACES {
        let manifest = format!("{workspace}/Cargo.toml");
        let arguments =
            ["metadata", "--locked", "--format-version", "1", "--manifest-path", &manifest];
        let output = command(&arguments).output().context("run cargo metadata")?;
        if !output.status.success() {
            bail!("{manifest}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
    Ok(())
}

/// Checks that every file is formatted.
pub(crate) fn fmt_check() -> Result<()> {
    cargo(&["fmt", "--all", "--check"])
}

/// Lints; a warning is an error.
pub(crate) fn clippy() -> Result<()> {
    cargo(&["clippy", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"])
}

/// Checks that the documentation builds without a warning.
pub(crate) fn doc() -> Result<()> {
    let mut command = command(&DOC);
    run(command.arg("--workspace").env("RUSTDOCFLAGS", "-D warnings"))
}

/// Formats the code, and applies clippy's fixes.
pub(crate) fn fix() -> Result<()> {
    cargo(&["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"])?;
    cargo(&["fmt", "--all"])
}

/// Runs the checks that must pass before a change lands.
pub(crate) fn ci(arguments: &[String]) -> Result<()> {
    run(Command::new(source::root().join(".ci/run")).args(arguments).current_dir(source::root()))
}

/// Writes generated code, or with `--check` compares it.
pub(crate) fn codegen(arguments: &[&str]) -> Result<()> {
    let mut command = command(&["run", "--quiet", "--manifest-path", "xtask/codegen/Cargo.toml"]);
    run(command.arg("--").args(arguments))
}

/// Cargo's metadata of the workspace's own packages, as JSON.
pub(crate) fn metadata() -> Result<String> {
    output(&mut command(&["metadata", "--no-deps", "--format-version", "1"]))
}

/// The workspace's packages and their targets.
#[derive(Deserialize)]
pub(crate) struct Metadata {
    pub(crate) packages: Vec<Package>,
    pub(crate) target_directory: PathBuf,
}

#[derive(Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) manifest_path: PathBuf,
    pub(crate) targets: Vec<Target>,
}

#[derive(Deserialize)]
pub(crate) struct Target {
    pub(crate) name: String,
    kind: Vec<String>,
    pub(crate) src_path: PathBuf,
    pub(crate) test: bool,
    pub(crate) doctest: bool,
}

impl Metadata {
    pub(crate) fn read() -> Result<Self> {
        Ok(serde_json::from_str(&metadata()?)?)
    }
}

impl Target {
    /// `bin`, `test`, `example`, `bench`, `custom-build`, or `lib` for any kind of library.
    pub(crate) fn kind(&self) -> &str {
        let others = ["bin", "test", "example", "bench", "custom-build"];
        others.into_iter().find(|kind| self.kind.iter().any(|it| it == kind)).unwrap_or("lib")
    }
}

fn cargo(arguments: &[&str]) -> Result<()> {
    run(&mut command(arguments))
}

pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments).current_dir(source::root());
    command
}

pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("run {command:?}"))?;
    if status.success() { Ok(()) } else { bail!("{command:?}: {status}") }
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}
