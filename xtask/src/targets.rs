//! Checks that every test is run, and that no program is built without one.
//!
//! An empty test program or pass of rustdoc costs time, so a target without tests says
//! `test = false` or `doctest = false`. A test that is added later, or whose file no `mod` names,
//! would then be dropped silently. A target's files are found by following its `mod` lines.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

use anyhow::{Result, ensure};

use crate::{
    cargo::{Metadata, Package},
    source,
};

/// Test targets that may stand beside a package's one integration program, each with its reason.
const FURTHER_PROGRAMS: [(&str, &str, &str); 1] =
    [("quorate-cli", "workspace", "it links no crate, and prints a closing note")];

/// The words after a fence that leave a block Rust.
const RUST_FENCES: [&str; 6] =
    ["rust", "no_run", "should_panic", "compile_fail", "standalone_crate", "edition"];

/// The text of each file, by its absolute path.
pub(crate) type Files = BTreeMap<PathBuf, String>;

/// Checks every package of the workspace.
pub(crate) fn check() -> Result<()> {
    let root = normalized(&source::root());
    let problems = problems(&Metadata::read()?.packages, &files()?, &root.join("crates"));
    let root = format!("{}/", root.display());
    ensure!(problems.is_empty(), "{}", problems.join("\n").replace(&root, ""));
    Ok(())
}

/// Reads the workspace's Rust files.
pub(crate) fn files() -> Result<Files> {
    let root = normalized(&source::root());
    Ok(source::all()?.into_iter().map(|source| (root.join(source.path), source.text)).collect())
}

/// Every test below `folder` must belong to a target of `packages`.
fn problems(packages: &[Package], files: &Files, folder: &Path) -> Vec<String> {
    let mut problems = Vec::new();
    let mut tested = BTreeSet::new();
    let mut doc_tested = BTreeSet::new();
    for package in packages {
        let name = &package.name;
        let mut programs = 0;
        for target in &package.targets {
            let own = modules(&target.src_path, files);
            let has = |is_in: fn(&str) -> bool| {
                own.iter().filter_map(|path| files.get(path)).any(|text| is_in(text))
            };
            let is_further = FURTHER_PROGRAMS.iter().any(|it| it.0 == name && it.1 == target.name);
            programs += usize::from(target.kind() == "test" && !is_further);
            let which = format!("{name}: the {} {}", target.kind(), target.name);
            if target.test && !is_further && !has(has_tests) {
                problems.push(format!("{which} has no tests: set `test = false`"));
            }
            if target.doctest && !has(has_doc_tests) {
                problems.push(format!("{which} has no doc tests: set `doctest = false`"));
            }
            if target.test {
                tested.extend(own.iter().cloned());
            }
            if target.doctest {
                doc_tested.extend(own);
            }
        }
        if programs > 1 {
            problems
                .push(format!("{name}: each integration program is linked anew: make them one"));
        }
    }
    for (path, text) in files.iter().filter(|(path, _)| path.starts_with(folder)) {
        let mut report = |what: &str, setting: &str| {
            let why = format!("its target has `{setting} = false`, or no `mod` names it");
            problems.push(format!("{}: its {what} are not run: {why}", path.display()));
        };
        if has_tests(text) && !tested.contains(path) {
            report("tests", "test");
        }
        if has_doc_tests(text) && !doc_tested.contains(path) {
            report("doc tests", "doctest");
        }
    }
    problems
}

/// The files of the target that begins at `root`.
pub(crate) fn modules(root: &Path, files: &Files) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    // Each file, and whether its modules stand beside it instead of in a folder of its name.
    let mut next = vec![(normalized(root), true)];
    while let Some((path, is_beside)) = next.pop() {
        let Some(text) = files.get(&path).filter(|_| found.insert(path.clone())) else { continue };
        let beside = path.parent().unwrap_or(&path);
        let folder = if is_beside { beside.to_owned() } else { path.with_extension("") };
        for line in text.lines().map(str::trim) {
            if let Some((_, rest)) = line.split_once("path = \"").filter(|_| line.starts_with("#["))
            {
                let named = rest.split('"').next().unwrap_or_default();
                next.push((normalized(&beside.join(named)), true));
            } else if let Some(name) = declared_module(line) {
                next.push((folder.join(name).with_extension("rs"), false));
                next.push((folder.join(name).join("mod.rs"), true));
            }
        }
    }
    found
}

fn declared_module(line: &str) -> Option<&str> {
    let (visibility, name) = line.strip_suffix(';')?.split_once("mod ")?;
    (visibility.is_empty() || visibility.starts_with("pub")).then(|| name.trim_start_matches("r#"))
}

/// Resolves each `..` without asking the file system.
pub(crate) fn normalized(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

fn has_tests(text: &str) -> bool {
    let mut attributes = text.lines().filter_map(|line| line.trim().strip_prefix("#["));
    attributes
        .any(|it| it.split([']', '(']).next().and_then(|it| it.rsplit("::").next()) == Some("test"))
}

fn has_doc_tests(text: &str) -> bool {
    let lines = text.lines().map(str::trim);
    let docs = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    // Every second fence closes a block.
    let mut fences = docs.filter_map(|line| line.trim().strip_prefix("```")).step_by(2);
    let is_rust =
        |words: &str| words.is_empty() || RUST_FENCES.iter().any(|it| words.starts_with(it));
    fences.any(is_rust) || text.contains("doc = include_str!")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const TEST: &str = "#[tokio::test(start_paused = true)]\nasync fn a() {}";

    /// Each target is its kind, its file, and whether it has `test` and `doctest`.
    fn found(targets: &[(&str, &str, bool, bool)], files: &[(&str, &str)]) -> usize {
        let targets = targets.iter().map(|(kind, path, test, doctest)| {
            json!({ "name": "a", "kind": [kind], "src_path": path, "test": test, "doctest": doctest })
        });
        let targets: Vec<_> = targets.collect();
        let package =
            json!({ "name": "a", "version": "", "manifest_path": "", "targets": targets });
        let files = files.iter().map(|(path, text)| (path.into(), (*text).to_owned())).collect();
        problems(&[serde_json::from_value(package).unwrap()], &files, Path::new("/")).len()
    }

    #[test]
    fn target_is_tested_exactly_if_it_has_tests() {
        let found = |test, text| {
            let files = [("/lib.rs", "pub mod a;"), ("/a.rs", "mod b;"), ("/a/b/mod.rs", text)];
            found(&[("lib", "/lib.rs", test, false)], &files)
        };
        assert_eq!([found(true, TEST), found(false, "#[cfg(test)]")], [0, 0]);
        assert_eq!([found(false, TEST), found(true, "")], [1, 1]);
    }

    #[test]
    fn library_has_doctest_exactly_if_it_has_rust_blocks() {
        let found = |doctest, words: &str| {
            let text = format!("//! ```{words}\n//! a\n//! ```");
            found(&[("lib", "/lib.rs", false, doctest)], &[("/lib.rs", &text)])
        };
        assert_eq!([found(true, ""), found(true, "no_run"), found(false, "text")], [0, 0, 0]);
        assert_eq!([found(false, ""), found(true, "text")], [1, 1]);
    }

    #[test]
    fn file_that_no_module_names_is_found() {
        let found = |root| {
            let files = [("/t/it.rs", &*format!("{root}\n{TEST}")), ("/b.rs", TEST)];
            found(&[("test", "/t/it.rs", true, false)], &files)
        };
        assert_eq!([found("#[path = \"../b.rs\"]\nmod b;"), found("// mod b;")], [0, 1]);
    }

    #[test]
    fn second_integration_program_is_refused() {
        let targets = [("test", "/a.rs", true, false), ("test", "/b.rs", true, false)];
        assert_eq!(found(&targets, &[("/a.rs", TEST), ("/b.rs", TEST)]), 1);
    }
}
