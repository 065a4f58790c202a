//! Checks that the tests of single crates are built with the features of the whole workspace, so
//! that both share one build. `xtask/features/Cargo.toml` explains how.

use anyhow::{Result, ensure};

use crate::cargo;

/// These packages together ask for every feature. Neither has a library, so cargo's `--lib` builds
/// nothing of them.
pub(crate) const ANCHORS: [&str; 2] = ["quorate-cli", "xtask-features"];

/// Compares the features that the anchors give each dependency with those of the workspace.
pub(crate) fn check() -> Result<()> {
    let workspace = tree(&["--workspace".to_owned()])?;
    let anchored = tree(&ANCHORS.map(|name| format!("--package={name}")))?;
    let missing = missing(&workspace, &anchored);
    ensure!(
        missing.is_empty(),
        "xtask/features/Cargo.toml must ask for these features:\n{}",
        missing.join("\n")
    );
    Ok(())
}

/// One line for each package, with its features after a `|`.
fn tree(packages: &[String]) -> Result<String> {
    let mut command = cargo::command(&["tree", "--locked", "--features=mutants", "--prefix=none"]);
    let output = cargo::output(command.args(packages).arg("--format={p}|{f}"))?;
    Ok(output.replace(" (*)", ""))
}

/// The lines of `workspace` about packages that have other features in `anchored`.
fn missing<'t>(workspace: &'t str, anchored: &str) -> Vec<&'t str> {
    let package = |line: &str| line.split('|').next().map(str::to_owned);
    let differs = |line: &&str| {
        anchored.lines().all(|other| other != *line)
            && anchored.lines().any(|other| package(other) == package(line))
    };
    let mut lines: Vec<_> = workspace.lines().collect();
    lines.sort_unstable();
    lines.dedup();
    lines.retain(differs);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_packages_with_other_features_are_named() {
        let workspace = "a v1|std\nb v1|net,std\nb v1|net,std\nc v1|std";
        assert_eq!(missing(workspace, "a v1|std\nb v1|std"), ["b v1|net,std"]);
    }
}
