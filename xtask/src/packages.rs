//! The crates as users get them: from `cargo package`, or by a git URL.
//!
//! [`check`] inspects the packages' content. [`outside`] builds from either source in a temporary
//! directory, where nothing of this checkout's workspace or configuration applies.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::{cargo, source};

/// The libraries that programs depend on.
const LIBRARIES: [&str; 4] = ["quorate", "quorate-testkit", "quorate-raft", "quorate-check"];

/// The example that is built outside, and the end of its output.
const EXAMPLE: (&str, &str) = ("crates/quorate/examples/counter.rs", "is back, and reads 40\n");

#[derive(Deserialize)]
struct Workspace {
    packages: Vec<Package>,
    target_directory: PathBuf,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    manifest_path: PathBuf,
    description: Option<String>,
    license: Option<String>,
    readme: Option<String>,
    keywords: Vec<String>,
    categories: Vec<String>,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    kind: Option<String>,
}

/// Checks that every crate can be packaged, and that those that the libraries need are fit for a
/// registry.
pub(crate) fn check() -> Result<()> {
    let workspace: Workspace = serde_json::from_str(&cargo::metadata()?)?;
    let problems: Vec<String> = needed(&workspace.packages).flat_map(Package::gaps).collect();
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    package()
}

/// Publishes the libraries and the crates that they need. Cargo finds their order.
pub(crate) fn publish(options: &[String]) -> Result<()> {
    let workspace: Workspace = serde_json::from_str(&cargo::metadata()?)?;
    let names = needed(&workspace.packages).map(|package| format!("--package={}", package.name));
    cargo::run(cargo::command(&["publish", "--locked"]).args(names).args(options))
}

fn package() -> Result<()> {
    let all = ["package", "--workspace", "--exclude=xtask*"];
    cargo::run(cargo::command(&all).args(["--no-verify", "--allow-dirty", "--locked", "--quiet"]))
}

/// The libraries, and the crates of this workspace that they depend on.
fn needed(packages: &[Package]) -> impl Iterator<Item = &Package> {
    let mut found = BTreeSet::new();
    let mut next = LIBRARIES.to_vec();
    while let Some(name) = next.pop() {
        let Some(package) = packages.iter().find(|package| package.name == name) else { continue };
        if found.insert(name) {
            let shipped = package.dependencies.iter().filter(|to| to.kind.is_none());
            next.extend(shipped.map(|to| to.name.as_str()));
        }
    }
    packages.iter().filter(move |package| found.contains(package.name.as_str()))
}

impl Package {
    fn gaps(&self) -> impl Iterator<Item = String> {
        let parts = [
            ("description", self.description.is_some()),
            ("license", self.license.is_some()),
            ("file LICENSE", self.manifest_path.with_file_name("LICENSE").is_file()),
            ("README", self.readme.is_some()),
            ("keywords", !self.keywords.is_empty()),
            ("categories", !self.categories.is_empty()),
        ];
        let missing = parts.into_iter().filter(|(_, is_there)| !is_there);
        missing.map(|(part, _)| format!("{}: a library needs it, and it has no {part}", self.name))
    }
}

/// Builds and runs an example from both sources, and installs the program from the named ones.
pub(crate) fn outside(install_from: &[String]) -> Result<()> {
    if let Some(unknown) = install_from.iter().find(|name| *name != "packages" && *name != "git") {
        bail!("no source is called {unknown}\n\nUsage: cargo xtask outside [packages] [git]");
    }
    let workspace: Workspace = serde_json::from_str(&cargo::metadata()?)?;
    let directory = tempfile::tempdir()?;
    let place = Outside { directory: directory.path(), workspace: &workspace };
    let installs = |name: &str| install_from.iter().any(|from| from == name);

    // Git gives the last commit, without uncommitted changes.
    let url = format!("file://{}", source::root().canonicalize()?.display());
    place.run_example("from-git", &format!("git = {url:?}"))?;
    if installs("git") {
        place.install(&["--locked", "--git", &url, "quorate-cli"])?;
    }

    place.unpack()?;
    place.run_example("from-packages", "version = \"*\"")?;
    if installs("packages") {
        place.install(&["--path", "packages/quorate-cli"])?;
    }
    Ok(())
}

/// A directory outside the checkout.
struct Outside<'a> {
    directory: &'a Path,
    workspace: &'a Workspace,
}

impl Outside<'_> {
    fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = cargo::command(arguments);
        let target = self.workspace.target_directory.join("outside");
        command.current_dir(self.directory).env("CARGO_TARGET_DIR", target);
        command
    }

    /// Unpacks every package, and lets them stand in for those of the registry.
    fn unpack(&self) -> Result<()> {
        package()?;
        let mut patches = vec!["[patch.crates-io]".to_owned()];
        for Package { name, version, .. } in &self.workspace.packages {
            if name.starts_with("xtask") {
                continue;
            }
            let file = format!("package/{name}-{version}.crate");
            let into = self.directory.join("packages").join(name);
            fs::create_dir_all(&into)?;
            let mut tar = Command::new("tar");
            tar.args(["--strip-components=1", "-xzmf"]);
            cargo::run(tar.arg(self.workspace.target_directory.join(file)).current_dir(into))?;
            patches.push(format!("{name} = {{ path = \"packages/{name}\" }}"));
        }
        fs::create_dir(self.directory.join(".cargo"))?;
        Ok(fs::write(self.directory.join(".cargo/config.toml"), patches.join("\n"))?)
    }

    /// Runs the example as a new project that takes the libraries from `source`.
    fn run_example(&self, name: &str, source: &str) -> Result<()> {
        let project = self.directory.join(name);
        fs::create_dir_all(project.join("src"))?;
        let manifest = format!(
            "[package]\nname = {name:?}\nedition = \"2024\"\n\n[dependencies]\n\
             quorate = {{ {source}, features = [\"serde\"] }}\nquorate-testkit = {{ {source} }}\n\
             serde = {{ version = \"1\", features = [\"derive\"] }}\ntempfile = \"3\"\n\
             tokio = {{ version = \"1\", features = [\"macros\", \"rt\"] }}\n"
        );
        fs::write(project.join("Cargo.toml"), manifest)?;
        // The versions of other crates that were tested.
        fs::copy(source::root().join("Cargo.lock"), project.join("Cargo.lock"))?;
        fs::copy(source::root().join(EXAMPLE.0), project.join("src/main.rs"))?;
        let printed = output(self.cargo(&["run", "--quiet"]).current_dir(project))?;
        ensure!(printed.ends_with(EXAMPLE.1), "the example {name} printed:\n{printed}");
        println!("the example runs: {name}");
        Ok(())
    }

    fn install(&self, source: &[&str]) -> Result<()> {
        let install = ["install", "--quiet", "--debug", "--force", "--root", "installed"];
        output(self.cargo(&install).args(source))?;
        let program = self.directory.join("installed/bin/quorate");
        let printed = output(Command::new(program).arg("--version"))?;
        let is_printed = |it: &Package| it.name == "quorate-cli" && printed.contains(&it.version);
        ensure!(self.workspace.packages.iter().any(is_printed), "the program printed:\n{printed}");
        println!("the program installs: {}", source.join(" "));
        Ok(())
    }
}

/// The output of `command`, if it succeeds.
fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}\n{complaint}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bare(name: &str, dependencies: &[(&str, Option<&str>)]) -> Package {
        let dependency = |(name, kind): &(&str, Option<&str>)| Dependency {
            name: (*name).to_owned(),
            kind: kind.map(str::to_owned),
        };
        Package {
            name: name.to_owned(),
            version: "0.1.0".to_owned(),
            manifest_path: source::root().join("xtask/Cargo.toml"),
            description: Some("A crate.".to_owned()),
            license: Some("Apache-2.0".to_owned()),
            readme: None,
            keywords: vec!["raft".to_owned()],
            categories: vec!["algorithms".to_owned()],
            dependencies: dependencies.iter().map(dependency).collect(),
        }
    }

    #[test]
    fn indirect_dependencies_are_needed_and_those_of_tests_are_not() {
        let packages = [
            bare("quorate", &[("a", None), ("bytes", None), ("c", Some("dev"))]),
            bare("a", &[("b", None)]),
            bare("b", &[]),
            bare("c", &[]),
        ];
        let names: Vec<&str> = needed(&packages).map(|package| package.name.as_str()).collect();
        assert_eq!(names, ["quorate", "a", "b"]);
    }

    #[test]
    fn each_gap_is_named() {
        let gaps: Vec<String> = bare("a", &[]).gaps().collect();
        let start = "a: a library needs it, and it has no";
        assert_eq!(gaps, [format!("{start} file LICENSE"), format!("{start} README")]);
    }
}
