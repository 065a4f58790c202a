//! Chooses the test programs to build: all, or those of some crates, of changed files, or with a
//! name.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use super::options::Options;
use crate::{
    cargo::{self, Package, Target},
    features, source,
    targets::{self, Files},
};

/// A change to one of these can change every crate.
const WORKSPACE_FILES: [&str; 3] = ["Cargo.toml", "Cargo.lock", ".cargo/config.toml"];

pub(super) struct Selection<'p> {
    /// The targets whose test programs run.
    pub(super) targets: Vec<(&'p Package, &'p Target)>,
    pub(super) has_doc_tests: bool,
    is_whole_workspace: bool,
}

impl<'p> Selection<'p> {
    pub(super) fn all(packages: &'p [Package]) -> Self {
        let tested = |package: &'p Package| {
            package.targets.iter().filter(|it| it.test).map(move |target| (package, target))
        };
        let targets = packages.iter().flat_map(tested).collect();
        Self { targets, has_doc_tests: true, is_whole_workspace: true }
    }

    pub(super) fn new(options: &Options, packages: &'p [Package]) -> Result<Self> {
        let changed = options.changed_since.as_deref().map(changed_files).transpose()?;
        let root = targets::normalized(&source::root());
        Self::choose(options, changed.as_deref(), &root, packages, &targets::files()?)
    }

    fn choose(
        options: &Options,
        changed: Option<&[PathBuf]>,
        root: &Path,
        packages: &'p [Package],
        files: &Files,
    ) -> Result<Self> {
        let mut selection = Self::all(packages);
        let mut crates = BTreeSet::new();
        for name in &options.packages {
            crates.insert(&find(packages, name)?.name);
        }
        let mut is_by_crate = !crates.is_empty();
        if let Some(changed) = changed {
            is_by_crate = !changed.iter().any(|it| WORKSPACE_FILES.map(Path::new).contains(&&**it));
            let changed: Vec<_> = changed.iter().map(|path| root.join(path)).collect();
            let touched = packages.iter().filter(|package| is_touched(package, &changed, files));
            crates.extend(touched.map(|package| &package.name));
        }
        if is_by_crate {
            selection.targets.retain(|(package, _)| crates.contains(&package.name));
        }
        if !options.names.is_empty() {
            selection.targets.retain(|(_, target)| may_have(target, &options.names, files));
        }
        if is_by_crate || !options.names.is_empty() {
            selection.is_whole_workspace = false;
            // A doc test is named after its file and line, so no search by name is meant for it.
            selection.has_doc_tests = options.names.is_empty()
                && selection.targets.iter().any(|it| it.0.targets.iter().any(|it| it.doctest));
        }
        Ok(selection)
    }

    /// Cargo's options that select the packages, with the features that they have in the workspace.
    pub(super) fn package_options(&self) -> Vec<String> {
        if self.is_whole_workspace {
            return vec!["--workspace".to_owned()];
        }
        let chosen = self.targets.iter().map(|(package, _)| package.name.as_str());
        let names: BTreeSet<_> = chosen.chain(features::ANCHORS).collect();
        names.iter().map(|name| format!("--package={name}")).collect()
    }

    /// Cargo's options that select the targets, and so leave out those of [`features::ANCHORS`].
    pub(super) fn target_options(&self) -> BTreeSet<String> {
        let option = |(_, target): &(_, &Target)| match target.kind() {
            "lib" => "--lib".to_owned(),
            kind => format!("--{kind}={}", target.name),
        };
        self.targets.iter().filter(|_| !self.is_whole_workspace).map(option).collect()
    }
}

/// Finds a package by its name, or by that of its folder, which lacks the prefix.
fn find<'p>(packages: &'p [Package], name: &str) -> Result<&'p Package> {
    let is_named =
        |it: &&Package| it.name == name || it.name.strip_prefix("quorate-") == Some(name);
    let found = packages.iter().find(is_named);
    found.with_context(|| format!("no crate is called {name}; ARCHITECTURE.md lists them"))
}

/// The files that differ from where this branch left `commit`, committed or not, and the new ones.
fn changed_files(commit: &str) -> Result<Vec<PathBuf>> {
    let git = |arguments: &[&str]| {
        cargo::output(Command::new("git").args(arguments).current_dir(source::root()))
    };
    let edited = git(&["diff", "-z", "--name-only", "--no-renames", "--merge-base", commit, "--"])?;
    let new = git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok((edited + &new).split_terminator('\0').map(PathBuf::from).collect())
}

/// Whether a changed file is in the package's folder, or a module of it. `quorate-cli` has test
/// modules in the extensions' folders.
fn is_touched(package: &Package, changed: &[PathBuf], files: &Files) -> bool {
    let folder = package.manifest_path.parent();
    let has_changed_module = |target: &Target| {
        let modules = targets::modules(&target.src_path, files);
        changed.iter().any(|path| modules.contains(path))
    };
    changed.iter().any(|path| folder.is_some_and(|folder| path.starts_with(folder)))
        || package.targets.iter().any(has_changed_module)
}

/// Whether the target may have a test that one of `names` matches. A test's name is made of the
/// names of its modules and its function, so each part of it stands in the source.
fn may_have(target: &Target, names: &[String], files: &Files) -> bool {
    let modules = targets::modules(&target.src_path, files);
    let is_in_source =
        |part| modules.iter().filter_map(|path| files.get(path)).any(|text| text.contains(part));
    names.iter().any(|name| name.split(':').all(is_in_source))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The library `a` has doc tests, and the tests of `b` have a module in the folder of `c`.
    fn workspace() -> (Vec<Package>, Files) {
        let package = |name: &str, kind: &str, text: &str| {
            let path = format!("/{name}/root.rs");
            let target = json!({ "name": name, "kind": [kind], "src_path": path, "test": true, "doctest": name == "a" });
            let package = json!({ "name": format!("quorate-{name}"), "version": "1.0.0", "manifest_path": format!("/{name}/Cargo.toml"), "targets": [target] });
            (serde_json::from_value(package).unwrap(), (PathBuf::from(path), text.to_owned()))
        };
        let all = [
            package("a", "lib", "mod lease { fn expires() {} }"),
            package("b", "test", "#[path = \"../c/program.rs\"]\nmod program;"),
            package("c", "lib", "fn lease() {}"),
        ];
        let (packages, mut files): (_, Files) = all.into_iter().unzip();
        files.insert("/c/program.rs".into(), "fn starts() {}".to_owned());
        (packages, files)
    }

    /// The names of the selected targets, then `+doc`, then cargo's options for the targets.
    fn chosen(line: &str, changed: Option<&[&str]>) -> Result<String> {
        let (packages, files) = workspace();
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let changed: Option<Vec<_>> = changed.map(|it| it.iter().map(PathBuf::from).collect());
        let options = Options::parse(&arguments)?;
        let it =
            Selection::choose(&options, changed.as_deref(), Path::new("/"), &packages, &files)?;
        let mut words: Vec<_> = it.targets.iter().map(|(_, target)| target.name.clone()).collect();
        words.extend(it.has_doc_tests.then(|| "+doc".to_owned()));
        words.extend(it.target_options());
        Ok(words.join(" "))
    }

    #[test]
    fn crates_are_selected_by_either_name() {
        assert_eq!(chosen("", None).unwrap(), "a b c +doc");
        assert_eq!(chosen("-p a", None).unwrap(), "a +doc --lib");
        assert_eq!(chosen("-p quorate-b -p c", None).unwrap(), "b c --lib --test=b");
        assert!(chosen("-p d", None).is_err());
    }

    #[test]
    fn names_select_only_programs_whose_source_has_them() {
        assert_eq!(chosen("lease", None).unwrap(), "a c --lib");
        assert_eq!(chosen("lease::exp starts", None).unwrap(), "a b --lib --test=b");
        assert_eq!(chosen("-p c lease", None).unwrap(), "c --lib");
    }

    #[test]
    fn changed_files_select_their_crates() {
        assert_eq!(chosen("", Some(&["README.md"])).unwrap(), "");
        assert_eq!(chosen("", Some(&["a/testdata/script"])).unwrap(), "a +doc --lib");
        assert_eq!(chosen("", Some(&["c/program.rs"])).unwrap(), "b c --lib --test=b");
        assert_eq!(chosen("-p c", Some(&["b/Cargo.toml"])).unwrap(), "b c --lib --test=b");
        assert_eq!(chosen("", Some(&["Cargo.lock"])).unwrap(), "a b c +doc");
    }

    #[test]
    fn a_selection_adds_the_packages_that_fix_the_features() {
        let (packages, _) = workspace();
        let mut selection = Selection::all(packages.get(..1).unwrap());
        assert_eq!(selection.package_options(), ["--workspace"]);
        selection.is_whole_workspace = false;
        let expected = "--package=quorate-a --package=quorate-cli --package=xtask-features";
        assert_eq!(selection.package_options().join(" "), expected);
    }
}
