//! Refuses an import cycle between the top-level modules of a crate.
//!
//! A top-level module is a folder or a file directly under `src/`. It imports another when its
//! shipped code names it, in a `use` or inline, by `crate::` or `super::`. A name that `lib.rs`
//! re-exports or aliases counts for the module that defines it. Tests and comments do not count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{Result, bail};

use crate::{
    source::{self, Source},
    uses,
};

/// The crates whose top-level modules must form no cycle.
const CRATES: &[&str] = &[
    "quorate-cli-common",
    "quorate-ctl",
    "quorate-daemon",
    "quorate-host",
    "quorate-node",
    "quorate-etcd-api",
    "quorate-etcd-server",
];

const TEST_ONLY: &str = "#[cfg(test)]";

/// For each top-level module: the modules that it imports, each with the places that do so.
type Graph = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// For each name in the crate's root: the top-level modules that it stands for.
type RootNames = BTreeMap<String, BTreeSet<String>>;

/// Checks the listed crates.
pub(crate) fn check() -> Result<()> {
    let sources = source::all()?;
    CRATES.iter().try_for_each(|package| refuse_cycles(package, &graph(package, &sources)?))
}

/// Prints the imports between the top-level modules of one crate, listed or not, and checks them.
pub(crate) fn show(arguments: &[String]) -> Result<()> {
    let [package] = arguments else { bail!("Usage: cargo xtask folders CRATE") };
    let graph = graph(package, &source::all()?)?;
    for (module, imports) in &graph {
        let imports: Vec<&str> = imports.keys().map(String::as_str).collect();
        println!("{module}: {}", imports.join(", "));
    }
    refuse_cycles(package, &graph)
}

fn refuse_cycles(package: &str, graph: &Graph) -> Result<()> {
    let mut problems = Vec::new();
    for cycle in cycles(graph) {
        problems.push(format!("{package}: import cycle between {}", cycle.join(", ")));
        for (from, to) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
            let places = graph.get(*from).and_then(|imports| imports.get(*to));
            let places = places.into_iter().flatten();
            problems.extend(places.map(|place| format!("  {from} -> {to}: {place}")));
        }
    }
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.join("\n")) }
}

/// The shortest cycle through each module that is on one; each cycle once.
fn cycles(graph: &Graph) -> BTreeSet<Vec<&str>> {
    let from_first_name = |start| {
        let mut cycle = shortest_cycle(graph, start)?;
        let (first, _) = cycle.iter().enumerate().min_by_key(|(_, module)| **module)?;
        cycle.rotate_left(first);
        Some(cycle)
    };
    graph.keys().map(String::as_str).filter_map(from_first_name).collect()
}

fn shortest_cycle<'a>(graph: &'a Graph, start: &'a str) -> Option<Vec<&'a str>> {
    let mut paths = VecDeque::from([vec![start]]);
    let mut seen = BTreeSet::new();
    while let Some(path) = paths.pop_front() {
        for next in graph.get(*path.last()?).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                return Some(path);
            }
            if seen.insert(next) {
                paths.push_back([path.as_slice(), &[next.as_str()]].concat());
            }
        }
    }
    None
}

fn graph(package: &str, sources: &[Source]) -> Result<Graph> {
    let files: Vec<(Vec<&str>, &Source)> = sources
        .iter()
        .filter(|source| source.package().is_some_and(|name| name == package))
        .filter_map(|source| Some((module_path(source.path.split_once("/src/")?.1), source)))
        .collect();
    let Some((_, root)) = files.iter().find(|(module, _)| module.is_empty()) else {
        bail!("{package} has no src/lib.rs");
    };
    let tests: Vec<Vec<&str>> =
        files.iter().flat_map(|(module, source)| test_modules(module, source)).collect();
    let modules = files.iter().filter_map(|(module, _)| module.first().copied()).collect();
    let names = root_names(root, &modules)?;

    let mut graph = Graph::new();
    for (module, source) in &files {
        let Some(top) = module.first() else { continue };
        if source.is_test() || tests.iter().any(|test| module.starts_with(test)) {
            continue;
        }
        let imports = graph.entry((*top).to_owned()).or_default();
        for (line, path) in named_paths(&product_lines(source)) {
            let targets = root_name(module.len(), &path).and_then(|name| names.get(name));
            for target in targets.into_iter().flatten().filter(|target| target != top) {
                let place = format!("{}:{line}: {path}", source.path);
                imports.entry(target.clone()).or_default().push(place);
            }
        }
    }
    Ok(graph)
}

/// The module of a file under `src/`: `a/b.rs` and `a/b/mod.rs` are `[a, b]`, `lib.rs` is `[]`.
fn module_path(file: &str) -> Vec<&str> {
    let file = file.trim_end_matches(".rs").trim_end_matches("/mod");
    if file == "lib" { Vec::new() } else { file.split('/').collect() }
}

/// The modules that `source` declares for tests only.
fn test_modules<'a>(module: &[&'a str], source: &'a Source) -> Vec<Vec<&'a str>> {
    let pairs = source.text.lines().zip(source.text.lines().skip(1));
    let items = pairs.filter(|(attribute, _)| attribute.trim() == TEST_ONLY);
    let names = items.filter_map(|(_, item)| item.split_once("mod ")?.1.strip_suffix(';'));
    names.map(|name| [module, &[name]].concat()).collect()
}

/// The shipped lines of `source`, without single items that are compiled for tests only.
fn product_lines(source: &Source) -> Vec<(usize, &str)> {
    // Inside such an item: the number of its open brackets.
    let mut open: Option<usize> = None;
    let mut lines = source.shipped();
    lines.retain(|(_, line)| {
        let Some(depth) = open else {
            open = (line.trim() == TEST_ONLY).then_some(0);
            return open.is_none();
        };
        let depth = (depth + line.matches(['{', '(']).count())
            .saturating_sub(line.matches(['}', ')']).count());
        let ends = depth == 0 && line.trim_end().ends_with([';', '}', ',']);
        open = (!ends).then_some(depth);
        false
    });
    lines
}

fn root_names(root: &Source, modules: &BTreeSet<&str>) -> Result<RootNames> {
    let itself = |module: &&str| ((*module).to_owned(), BTreeSet::from([(*module).to_owned()]));
    let mut names: RootNames = modules.iter().map(itself).collect();
    let lines = product_lines(root);
    for (line, path, name) in uses::imports(&lines) {
        let Some(module) = first_name(&path).filter(|first| modules.contains(first)) else {
            continue;
        };
        if name == "*" {
            bail!("{}:{line}: a glob hides which module defines a name: list the names", root.path);
        }
        names.entry(name).or_default().insert(module.to_owned());
    }
    let code: String = lines.iter().flat_map(|(_, line)| [*line, " "]).collect();
    let aliases = code.split(';').filter_map(|item| item.split_once("type ")?.1.split_once('='));
    for (alias, definition) in aliases {
        let targets = words(definition).filter_map(|path| names.get(first_name(path)?));
        let targets: Vec<String> = targets.flatten().cloned().collect();
        let alias = words(alias).next().unwrap_or_default();
        names.entry(alias.to_owned()).or_default().extend(targets);
    }
    Ok(names)
}

/// The first name of a path that is written in the crate's root.
fn first_name(path: &str) -> Option<&str> {
    path.split("::").find(|name| !matches!(*name, "crate" | "self"))
}

/// The paths of all `use` declarations, and the paths written inline, with their lines.
fn named_paths(lines: &[(usize, &str)]) -> BTreeSet<(usize, String)> {
    let inline = lines.iter().flat_map(|(number, line)| {
        words(line).filter(|path| !path.ends_with(':')).map(|path| (*number, path.to_owned()))
    });
    uses::paths(lines).into_iter().chain(inline).collect()
}

/// The names and paths in a piece of code.
fn words(code: &str) -> impl Iterator<Item = &str> {
    let words = code.split(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | ':'));
    words.filter(|word| !word.is_empty()).map(|word| word.strip_suffix("::").unwrap_or(word))
}

/// The name in the crate's root that `path` goes through, seen from a module `depth` below it.
fn root_name(depth: usize, path: &str) -> Option<&str> {
    let up = "super::".repeat(depth);
    path.strip_prefix("crate::").or_else(|| path.strip_prefix(&up))?.split("::").next()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The check's result for a crate with these files; `b` imports `a` in each.
    fn verdict(root: &str, files: &[(&str, &str)]) -> Result<(), String> {
        let source = |(path, text): &(&str, &str)| Source {
            path: format!("crates/quorate/src/{path}"),
            text: (*text).to_owned(),
        };
        let fixed = [("lib.rs", root), ("b/mod.rs", "use crate::a::A;")];
        let sources: Vec<Source> = fixed.iter().chain(files).map(source).collect();
        let checked = graph("quorate", &sources).and_then(|graph| refuse_cycles("quorate", &graph));
        checked.map_err(|error| error.to_string())
    }

    #[test]
    fn cycle_is_reported_once_with_its_places() {
        let files = [("a/x.rs", "use crate::{\n    c::C,\n};"), ("c.rs", "\nuse super::b::B;")];
        let expected = "quorate: import cycle between a, c, b\n  \
            a -> c: crates/quorate/src/a/x.rs:1: crate::c::C\n  \
            c -> b: crates/quorate/src/c.rs:2: super::b::B\n  \
            b -> a: crates/quorate/src/b/mod.rs:1: crate::a::A";
        assert_eq!(verdict("", &files), Err(expected.to_owned()));
    }

    #[test]
    fn cycle_inside_one_folder_is_allowed() {
        let files = [("a/x.rs", "use super::b::Y;"), ("a/b.rs", "use crate::a::x::X;")];
        assert_eq!(verdict("", &files), Ok(()));
    }

    #[test]
    fn inline_paths_count() {
        for code in ["let b = crate::b::make();", "super::super::b::make::<u8>();"] {
            assert!(verdict("", &[("a/x.rs", code)]).is_err(), "{code}");
        }
    }

    #[test]
    fn names_are_resolved_through_the_root() {
        let files = [("a.rs", "use crate::Name;")];
        for root in [
            "pub use b::{Name, Other};",
            "pub use self::b::inner::Old as Name;",
            "pub use b::B;\npub type Name<T> =\n    other::Loop<B, T>;",
        ] {
            assert!(verdict(root, &files).is_err(), "{root}");
        }
        assert_eq!(verdict("pub use other::b::Name;", &files), Ok(()));
    }

    #[test]
    fn glob_in_the_root_is_refused() {
        assert!(verdict("pub use b::*;", &[]).is_err_and(|error| error.contains("glob")));
    }

    #[test]
    fn tests_and_comments_do_not_count() {
        let import = "use crate::b::B;";
        let entry = "//! [`crate::b`]\n#[cfg(test)]\npub(crate) mod testing;\n\
            #[cfg(test)]\nuse crate::{\n    b::B,\n};\n\
            #[cfg(test)]\nmod tests {\n    use crate::b::B;\n}";
        let files = [("a/mod.rs", entry), ("a/testing.rs", import), ("a/x/tests.rs", import)];
        assert_eq!(verdict("", &files), Ok(()));
    }

    #[test]
    fn code_after_a_test_only_item_counts() {
        let code = "#[cfg(test)]\nfn helper(\n    a: A,\n) {\n    one();\n}\nuse crate::b::B;";
        assert!(verdict("", &[("a.rs", code)]).is_err());
    }

    #[test]
    fn unknown_crate_is_an_error() {
        assert!(graph("quorate", &[]).is_err());
    }
}
