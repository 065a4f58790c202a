//! Builds the test programs, and makes the commands that run them as cargo would.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::{options::Options, selection::Selection};
use crate::cargo::{self, Package, Target};

/// The injected bugs are compiled in, switched off, since some tests switch them on.
const CARGO_TEST: [&str; 4] = ["test", "--features=mutants", "--locked", "--color=never"];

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

/// Builds the selected tests, and the binaries that they start. Each program runs the tests that
/// `options.names` match.
pub(super) fn build(selection: &Selection<'_>, options: &Options) -> Result<Vec<Program>> {
    let mut build = cargo_test(selection);
    build.args(selection.target_options());
    build.args(["--no-run", "--message-format=json-render-diagnostics"]);
    let output = build.stderr(Stdio::inherit()).output().context("run cargo test")?;
    ensure!(
        output.status.success(),
        "\nFAILED cargo test, with the error above\n0 passed, 1 failed"
    );
    let mut programs = programs(&String::from_utf8(output.stdout)?, selection)?;
    for Program { command, .. } in &mut programs {
        // The test harness offers its timings only as an unstable option.
        command.env("RUSTC_BOOTSTRAP", "1").args(["-Zunstable-options", "--report-time"]);
    }
    if selection.has_doc_tests {
        // Only rustdoc can run these, and it compiles them first.
        let mut command = cargo_test(selection);
        command.args(["--doc", "--no-fail-fast", "--"]);
        programs.push(Program { name: "--doc".to_owned(), command, weight: u64::MAX });
    }
    for Program { command, .. } in &mut programs {
        // A test that runs cargo must select the same packages, or it would build them again.
        command.env("QUORATE_TEST_PACKAGES", selection.package_options().join(" "));
        command.envs(options.campaigns.as_ref().map(|share| ("QUORATE_CAMPAIGNS", share)));
        command.args(&options.names).args(&options.passed_on);
    }
    Ok(programs)
}

fn cargo_test(selection: &Selection<'_>) -> Command {
    let mut command = cargo::command(&CARGO_TEST);
    command.args(selection.package_options());
    command
}

fn programs(messages: &str, selection: &Selection<'_>) -> Result<Vec<Program>> {
    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    let mut programs = Vec::new();
    for Artifact { manifest_path, target, executable, .. } in artifacts.filter(|it| it.profile.test)
    {
        let is_built = |(package, it): &&(&Package, &Target)| {
            package.manifest_path == manifest_path && it.src_path == target.src_path
        };
        // `--lib` also builds the libraries of selected packages whose tests are not wanted.
        let Some((package, _)) = selection.targets.iter().find(is_built) else { continue };
        let executable =
            executable.with_context(|| format!("cargo names no program for {}", target.name))?;
        let weight = fs::metadata(&executable).map_or(0, |file| file.len());
        // The variables of `.cargo/config.toml`, `CARGO` and the path of libraries are inherited
        // from the cargo that runs this program.
        let mut command = Command::new(executable);
        let directory = manifest_path.parent().context("a manifest has no folder")?;
        command.current_dir(directory);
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
    for name in selection.targets.iter().map(|(package, target)| name(package, target)) {
        ensure!(programs.iter().any(|it| it.name == name), "cargo has not built {name}");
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
        let selection = Selection::all(&packages);
        let built = |test: bool, executable: &str| json!({ "manifest_path": manifest, "target": target, "profile": { "test": test }, "executable": executable });
        let messages = format!("{}\n{}\n{{}}", built(false, "/it"), built(true, "/it-1"));
        let found = programs(&messages, &selection).unwrap();
        let [Program { name, command, .. }] = found.as_slice() else { panic!("not one program") };
        assert_eq!(name, "-p a --bin it");
        assert_eq!(command.get_program(), "/it-1");
        assert_eq!(command.get_current_dir(), Some(Path::new("/a")));
        assert!(programs(&built(false, "/it").to_string(), &selection).is_err());
    }
}
