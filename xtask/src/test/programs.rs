//! Builds the test programs, and makes the commands that run them as cargo would.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::cargo::{self, Metadata, Package, Target};

/// The injected bugs are compiled in, switched off, since some tests switch them on.
const CARGO_TEST: [&str; 5] =
    ["test", "--workspace", "--features=mutants", "--locked", "--color=never"];

/// A test program, or cargo with all doc tests.
pub(super) struct Program {
    /// The options of `cargo test` that select it.
    pub(super) name: String,
    pub(super) command: Command,
    /// The order of programs that have not run yet: a larger one is taken to be slower.
    pub(super) weight: u64,
}

/// A line of cargo's JSON about a target that is built.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Builds all tests, and the binaries and examples that they start.
pub(super) fn build(metadata: &Metadata) -> Result<Vec<Program>> {
    let mut build = cargo_test(&["--no-run", "--message-format=json-render-diagnostics"]);
    let output = build.stderr(Stdio::inherit()).output().context("run cargo test")?;
    ensure!(
        output.status.success(),
        "\nFAILED cargo test, with the error above\n0 passed, 1 failed"
    );
    let mut programs = programs(&String::from_utf8(output.stdout)?, &metadata.packages)?;
    // Only rustdoc can run these, and it compiles them first.
    let command = cargo_test(&["--doc", "--no-fail-fast", "--"]);
    programs.push(Program { name: "--workspace --doc".to_owned(), command, weight: u64::MAX });
    Ok(programs)
}

fn cargo_test(arguments: &[&str]) -> Command {
    let mut command = cargo::command(&CARGO_TEST);
    command.args(arguments).envs(incremental());
    command
}

/// The incremental caches of all test programs take time to write, and gigabytes. The programs get
/// the setting too, since one of them runs cargo, which would build everything again without it.
fn incremental() -> Option<(&'static str, &'static str)> {
    env::var_os("CARGO_INCREMENTAL").is_none().then_some(("CARGO_INCREMENTAL", "0"))
}

fn programs(messages: &str, packages: &[Package]) -> Result<Vec<Program>> {
    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    let mut programs = Vec::new();
    for Artifact { manifest_path, target, executable, .. } in artifacts.filter(|it| it.profile.test)
    {
        let package = packages.iter().find(|package| package.manifest_path == manifest_path);
        let (package, executable) = package
            .zip(executable)
            .with_context(|| format!("cargo names no package or program for {}", target.name))?;
        let weight = fs::metadata(&executable).map_or(0, |file| file.len());
        // The variables of `.cargo/config.toml`, `CARGO` and the path of libraries are inherited
        // from the cargo that runs this program.
        let mut command = Command::new(executable);
        let directory = manifest_path.parent().context("a manifest has no folder")?;
        command.current_dir(directory).envs(incremental());
        command.env("CARGO_MANIFEST_DIR", directory).env("CARGO_MANIFEST_PATH", &manifest_path);
        for (key, _) in env::vars_os() {
            if key.to_string_lossy().starts_with("CARGO_PKG_") {
                command.env_remove(key);
            }
        }
        command.env("CARGO_PKG_NAME", &package.name).env("CARGO_PKG_VERSION", &package.version);
        programs.push(Program { name: name(package, &target), command, weight });
    }
    // A message that is not understood must not drop a program.
    for package in packages {
        for name in package.targets.iter().filter(|it| it.test).map(|it| name(package, it)) {
            ensure!(programs.iter().any(|it| it.name == name), "cargo has not built {name}");
        }
    }
    Ok(programs)
}

fn name(package: &Package, target: &Target) -> String {
    match target.kind() {
        "lib" => format!("-p {} --lib", package.name),
        kind => format!("-p {} --{kind} {}", package.name, target.name),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;

    #[test]
    fn each_tested_target_runs_in_its_package() {
        let target = json!({ "name": "it", "kind": ["bin"], "src_path": "", "test": true, "doctest": false });
        let manifest = "/a/Cargo.toml";
        let package = json!({ "name": "a", "version": "1.0.0", "manifest_path": manifest, "targets": [target] });
        let packages = [serde_json::from_value(package).unwrap()];
        let built = |test: bool, executable: &str| json!({ "manifest_path": manifest, "target": target, "profile": { "test": test }, "executable": executable });
        let messages = format!("{}\n{}\n{{}}", built(false, "/it"), built(true, "/it-1"));
        let found = programs(&messages, &packages).unwrap();
        let [Program { name, command, .. }] = found.as_slice() else { panic!("not one program") };
        assert_eq!(name, "-p a --bin it");
        assert_eq!(command.get_program(), "/it-1");
        assert_eq!(command.get_current_dir(), Some(Path::new("/a")));
        assert!(programs(&built(false, "/it").to_string(), &packages).is_err());
    }
}
