//! Checks the dependencies between crates against the layers of `ARCHITECTURE.md`.
//!
//! A crate's subject is its folder under `crates/`. It may use the crates of its own subject and of
//! lower layers. The core is every layer below `extensions`, so it uses no extension. Each folder
//! of `crates/extensions/` is one extension, which uses another only if a table lists the pair.
//! A pure crate (`package.metadata.quorate.pure`) uses only pure crates and a short list of
//! libraries. Dev-dependencies are not checked; optional dependencies are.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use serde::Deserialize;

use crate::{cargo, source};

/// The subject whose folders are the extensions.
const EXTENSIONS: &str = "extensions";

/// The subjects from the bottom up. Subjects that share a layer do not use each other.
const LAYERS: &[&[&str]] = &[
    &["base"],
    &["quorate-raft", "quorate-check"],
    &["disk"],
    &["runtime"],
    &["quorate"],
    &["etcd", "quorate-testkit"],
    &["program"],
    &[EXTENSIONS],
    &["sim"],
    &["quorate-cli"],
];

/// Dependencies against the order of the layers, each with its reason.
const EXCEPTIONS: &Pairs = &[
    ("quorate-storage", "quorate-node", "the write-ahead log implements the node's log port"),
    ("quorate-testkit", "quorate-sim-kit", "it is a simulator, and the kit uses no other crate"),
];

/// The extensions that use another, by their folders: the user, the used one, and the reason.
const BETWEEN_EXTENSIONS: &Pairs = &[
    ("accountable", "bft", "`audit verify` also checks a signing client's proof of a false reply"),
    ("accountable", "console", "the console's API carries the calls of `ctl audit`"),
    ("advice", "console", "it shows the adviser's state and history"),
    ("advice", "sites", "`place` moves prefixes between sites"),
    ("advice", "tikv", "`place` moves regions"),
    ("backups", "bft", "a Byzantine-safe member is saved too"),
    ("backups", "setup", "a repository records the description in force, and a restore compares"),
    ("backups", "tikv", "a backup holds the regions"),
    ("bench", "tikv", "some loads use TiKV's API"),
    ("bft", "console", "it shows its state of consensus"),
    ("proxy", "bft", "the signing proxy signs requests and confirms replies"),
    ("setup", "backups", "`init` makes the backups' key, and checks their target"),
    ("sites", "advice", "the demo's topology file is the one that `place` reads"),
    ("sites", "console", "it shows sites and their grants"),
    ("stories", "sites", "some run on the simulated links of the demo's topology"),
    ("stories", "tikv", "the bank uses TiKV's API"),
    ("tikv", "advice", "the adviser counts the store's requests as load"),
    ("tikv", "backups", "the regions' backups are encrypted and stored as all others"),
    ("tikv", "console", "it shows stores and regions"),
];

type Pairs = [(&'static str, &'static str, &'static str)];

/// The libraries that pure crates may use: none has a clock, a thread, a socket, a file or
/// randomness of its own. Only a feature for generated clients brings in `tonic`.
const PURE_LIBRARIES: &[&str] = &[
    "base64",
    "bytes",
    "crc32c",
    "postcard",
    "prost",
    "serde",
    "serde-saphyr",
    "serde_json",
    "sha2",
    "thiserror",
    "tonic",
    "tonic-prost",
];

#[derive(Debug, Deserialize)]
struct Workspace {
    packages: Vec<Package>,
}

#[derive(Debug, Deserialize)]
struct Package {
    name: String,
    manifest_path: String,
    metadata: serde_json::Value,
    dependencies: Vec<Dependency>,
}

#[derive(Debug, Deserialize)]
struct Dependency {
    name: String,
    /// `None` for a normal dependency.
    kind: Option<String>,
}

impl Package {
    /// The manifest's path from the repository's root; `None` outside `crates/`.
    fn path(&self) -> Option<&str> {
        self.manifest_path.get(self.manifest_path.rfind("/crates/")? + 1..)
    }

    fn subject(&self) -> Option<&str> {
        self.path()?.split('/').nth(1)
    }

    /// The folder of the extension that the crate belongs to.
    fn extension(&self) -> Option<&str> {
        self.path()?.split('/').nth(2).filter(|_| self.subject() == Some(EXTENSIONS))
    }

    fn layer(&self) -> Option<usize> {
        let subject = self.subject()?;
        LAYERS.iter().position(|layer| layer.contains(&subject))
    }

    fn is_pure(&self) -> bool {
        self.metadata.pointer("/quorate/pure").is_some_and(|pure| pure == true)
    }

    fn uses(&self) -> impl Iterator<Item = &str> {
        self.dependencies.iter().filter(|to| to.kind.is_none()).map(|to| to.name.as_str())
    }
}

/// The names of the pure crates.
pub(crate) fn pure_crates() -> Result<BTreeSet<String>> {
    Ok(packages()?.into_iter().filter(Package::is_pure).map(|package| package.name).collect())
}

/// Checks every dependency.
pub(crate) fn check() -> Result<()> {
    let packages = packages()?;
    let mut problems = problems(&packages, BETWEEN_EXTENSIONS);
    problems.extend(unused(&packages));
    problems.extend(unused_pairs(&packages, BETWEEN_EXTENSIONS));
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.join("\n")) }
}

fn packages() -> Result<Vec<Package>> {
    let workspace: Workspace = serde_json::from_str(&cargo::metadata()?)?;
    Ok(workspace
        .packages
        .into_iter()
        .filter(|package| !package.name.starts_with("xtask"))
        .collect())
}

fn problems(packages: &[Package], pairs: &Pairs) -> Vec<String> {
    let mut problems = Vec::new();
    for package in packages {
        let name = &package.name;
        if package.layer().is_none() {
            problems.push(format!("{name}: its folder is in no layer of {}", file!()));
        }
        if package.path().and_then(source::package_of).as_ref() != Some(name) {
            problems.push(format!("{name}: its folder has another name"));
        }
        problems.extend(
            package.uses().filter_map(|to| dependency_problem(package, to, packages, pairs)),
        );
    }
    problems
}

fn dependency_problem(
    from: &Package,
    to: &str,
    packages: &[Package],
    pairs: &Pairs,
) -> Option<String> {
    let name = &from.name;
    let ours = packages.iter().find(|package| package.name == to);
    if from.is_pure() && !ours.map_or(PURE_LIBRARIES.contains(&to), Package::is_pure) {
        return Some(format!("{name} is pure and may not use {to}"));
    }
    let ours = ours?;
    match (from.extension(), ours.extension()) {
        (Some(user), Some(used)) => {
            let is_allowed = user == used || pairs.iter().any(|it| (it.0, it.1) == (user, used));
            let pair = format!("{} does not list ({user:?}, {used:?})", file!());
            return (!is_allowed).then(|| format!("{name} may not use {to}: {pair}"));
        }
        // No exception applies.
        (None, Some(used)) if from.layer() < ours.layer() => {
            return Some(format!(
                "{name} is in the core and may not use {to} of the extension {used}"
            ));
        }
        _ => {}
    }
    let is_allowed = ours.subject() == from.subject()
        || ours.layer() < from.layer()
        || EXCEPTIONS.iter().any(|exception| (exception.0, exception.1) == (name, to));
    (!is_allowed).then(|| format!("{name} may not use {to}, which is not in a lower layer"))
}

/// The exceptions and pure libraries that no crate needs.
fn unused(packages: &[Package]) -> Vec<String> {
    let users = |name: &'static str| {
        packages.iter().filter(move |package| package.uses().any(|to| to == name))
    };
    let exceptions = EXCEPTIONS.iter().filter(|(from, to, _)| users(to).all(|it| it.name != *from));
    let exceptions = exceptions.map(|(from, to, _)| format!("{from} does not use {to}"));
    let libraries = PURE_LIBRARIES.iter().filter(|name| !users(name).any(Package::is_pure));
    let libraries = libraries.map(|name| format!("no pure crate uses {name}"));
    exceptions.chain(libraries).map(|problem| format!("{}: {problem}", file!())).collect()
}

/// The listed pairs of extensions that no dependency needs.
fn unused_pairs(packages: &[Package], pairs: &Pairs) -> Vec<String> {
    let crates =
        |folder| packages.iter().filter(move |package| package.extension() == Some(folder));
    let is_used = |user, used| {
        crates(user).flat_map(Package::uses).any(|to| crates(used).any(|it| it.name == to))
    };
    let unused = pairs.iter().filter(|(user, used, _)| user == used || !is_used(*user, *used));
    let problem = |(user, used, _): &(&str, &str, &str)| {
        format!("{}: the extension {user} does not use the extension {used}", file!())
    };
    unused.map(problem).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PAIRS: &Pairs = &[("bench", "tikv", "it measures that API too")];

    fn package(folder: &str, pure: bool, uses: &[&str]) -> Package {
        let dependency = |name: &&str| Dependency { name: (*name).to_owned(), kind: None };
        Package {
            name: format!("quorate-{}", folder.rsplit('/').next().unwrap()),
            manifest_path: format!("/checkout/crates/{folder}/Cargo.toml"),
            metadata: json!({ "quorate": { "pure": pure } }),
            dependencies: uses.iter().map(dependency).collect(),
        }
    }

    fn found(user: Package) -> usize {
        problems(&workspace(user), PAIRS).len()
    }

    fn workspace(user: Package) -> Vec<Package> {
        let used = [
            ("disk/engine", true),
            ("runtime/node", true),
            ("program/daemon", false),
            ("extensions/tikv/tikv-api", false),
            ("extensions/bench/loads", false),
            ("sim/sim", false),
        ];
        let mut packages = Vec::from(used.map(|(folder, pure)| package(folder, pure, &[])));
        packages.push(user);
        packages
    }

    #[test]
    fn dependencies_go_down_or_stay_in_their_subject() {
        assert_eq!(found(package("runtime/host", false, &["quorate-engine", "quorate-node"])), 0);
        assert_eq!(found(package("disk/lsm", false, &["quorate-node"])), 1);
        assert_eq!(found(package("disk/storage", false, &["quorate-node"])), 0);
        assert_eq!(found(package("etcd/etcd-api", false, &["quorate-daemon"])), 1);
        assert_eq!(found(package("elsewhere/new", false, &[])), 1);
    }

    #[test]
    fn core_uses_no_extension() {
        for core in ["etcd/etcd-api", "program/ctl", "base/text"] {
            assert_eq!(found(package(core, false, &["quorate-tikv-api"])), 1);
        }
        assert_eq!(found(package("sim/store-sim", false, &["quorate-tikv-api"])), 0);
        let mut cli = package("quorate-cli", false, &["quorate-tikv-api", "quorate-sim"]);
        cli.name = "quorate-cli".to_owned();
        assert_eq!(found(cli), 0);
    }

    #[test]
    fn extension_uses_the_core_its_own_folder_and_listed_extensions() {
        let found = |folder, to| found(package(&format!("extensions/{folder}"), false, &[to]));
        assert_eq!(found("sites/sites", "quorate-daemon"), 0);
        assert_eq!(found("tikv/tikv-pd", "quorate-tikv-api"), 0);
        assert_eq!(found("bench/bench", "quorate-tikv-api"), 0);
        assert_eq!(found("tikv/tikv-pd", "quorate-loads"), 1);
        assert_eq!(found("sites/sites", "quorate-tikv-api"), 1);
        assert_eq!(found("sites/sites", "quorate-sim"), 1);
    }

    #[test]
    fn unused_pairs_of_extensions_are_reported() {
        let unused = |uses| {
            unused_pairs(&workspace(package("extensions/bench/bench", false, uses)), PAIRS).len()
        };
        assert_eq!(unused(&["quorate-tikv-api"]), 0);
        assert_eq!(unused(&["quorate-loads"]), 1);
    }

    #[test]
    fn pure_crates_use_only_pure_crates_and_libraries() {
        assert_eq!(
            found(package("extensions/tikv/tikv-txn", true, &["quorate-engine", "bytes"])),
            0
        );
        assert_eq!(
            found(package("extensions/tikv/tikv-txn", true, &["quorate-tikv-api", "tokio"])),
            2
        );
        assert_eq!(
            found(package("extensions/tikv/tikv-pd", false, &["quorate-tikv-api", "tokio"])),
            0
        );
    }

    #[test]
    fn unused_exceptions_are_reported() {
        let all = EXCEPTIONS.len() + PURE_LIBRARIES.len();
        assert_eq!(unused(&[]).len(), all);
        let mut storage = [package("disk/storage", false, &["quorate-node"])];
        assert_eq!(unused(&storage).len(), all - 1);
        storage[0].dependencies[0].kind = Some("dev".to_owned());
        assert_eq!(unused(&storage).len(), all);
    }
}
