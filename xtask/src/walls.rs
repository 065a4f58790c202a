//! Who may know whom: arrows between crates go down in layers only, and pure crates take few crates from outside.
//!
//! A crate says its layer in `package.metadata.quorate.layer`. Tests may reach anywhere, so dev-dependencies are not looked
//! at. The layers are drawn in `ARCHITECTURE.md`.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde::Deserialize;

use crate::cargo;

/// Arrows inside a layer, and why. One that no crate uses is refused.
const WITHIN_LAYER: &[(&str, &str, &str)] = &[
    ("quorate-adviser", "quorate-etcd", "the adviser reads the metrics, and answers an RPC"),
    (
        "quorate-adviser",
        "quorate-server",
        "the adviser acts on a member, and asks others through it",
    ),
    ("quorate-age", "quorate-entropy", "keys are drawn with the entropy source mixed in"),
    ("quorate-age", "quorate-storage", "an encrypted backup is read as a file of the file system"),
    ("quorate-adviser", "quorate-host", "advice sets the host's knobs"),
    ("quorate-backup", "quorate-host", "a backup is restored into the host's data directory"),
    ("quorate-console", "quorate-adviser", "the console shows advice, and plots its history"),
    ("quorate-bft-server", "quorate-backup", "a snapshot for a client is a backup"),
    ("quorate-bft-server", "quorate-etcd", "it is a backend of etcd's services"),
    ("quorate-bft-server", "quorate-server", "both kinds of member have the same settings"),
    ("quorate-console", "quorate-bft-server", "the console shows a Byzantine-safe member"),
    ("quorate-bb84", "quorate-random", "the simulation is drawn from a seed"),
    ("quorate-console", "quorate-etcd", "the console is served behind the same front door"),
    ("quorate-console", "quorate-pd", "the console shows regions, stores and plans"),
    ("quorate-console", "quorate-server", "the console shows a member, and asks others through it"),
    ("quorate-console", "quorate-tikv", "the console shows the locks of transactions"),
    ("quorate-ctl", "quorate-cli-common", "the tools share code with the server process"),
    ("quorate-daemon", "quorate-cli-common", "the server process shares code with the tools"),
    ("quorate-flight", "quorate-raft", "a recording is the core's own events, played to the core"),
    ("quorate-kv", "quorate-engine", "the key space is stored through the port"),
    ("quorate-kv", "quorate-proto", "the key space takes and gives etcd's own messages"),
    ("quorate-kv", "quorate-sites", "ownership is enforced where commands are applied"),
    ("quorate-lifecycle", "quorate-region", "a store that joins gets an id that regions can name"),
    ("quorate-sites", "quorate-duties", "the findings of sites are pure functions of their state"),
    ("quorate-lsm", "quorate-storage", "the engine's files are on the storage crate's file system"),
    ("quorate-lstm", "quorate-tune", "the LSTM corrects the forecast of ETS"),
    ("quorate-net", "quorate-tls", "members speak under TLS"),
    ("quorate-pd", "quorate-store", "the agent observes a store and gives it orders"),
    ("quorate-placement", "quorate-region", "placement decides about regions"),
    ("quorate-raft", "quorate-random", "election timeouts are drawn from a seed"),
    ("quorate-rpc", "quorate-tls", "clients connect under TLS"),
    ("quorate-server", "quorate-backup", "a snapshot for a client is a backup"),
    ("quorate-server", "quorate-etcd", "the server is the backend of etcd's services"),
    ("quorate-server", "quorate-host", "the key space is one of the host's state machines"),
    ("quorate-state", "quorate-lsm", "from feature level 4 on the key space is log-structured"),
    ("quorate-state", "quorate-storage", "the key space lies in a state directory"),
    ("quorate-testkit", "quorate", "the library's members, driven by a simulator"),
    ("quorate-tikv", "quorate-pd", "a leader asks placement for timestamps and routes"),
    ("quorate-tikv", "quorate-store", "TiKV's requests go to the store's regions"),
    ("quorate-tune", "quorate-advice", "timing, tuning and the forecast are families of advice"),
    ("quorate-txn", "quorate-engine", "regions are stored through the port"),
    ("quorate-txn", "quorate-kvproto", "transactions take and give TiKV's own messages"),
    ("quorate-uplink", "quorate-etcd", "it decides where each of etcd's requests is served"),
    ("quorate-uplink", "quorate-server", "the protocol's state is a member's key space"),
];

/// Layers whose crates are deterministic: the same events give the same effects.
const PURE_LAYER_MAX: u8 = 1;

/// What they may take from outside: nothing here has a clock, a thread, a socket, a file or randomness of its own.
/// `tonic` comes in only where generated services ask for it by a feature. One that no pure crate uses is refused.
const PURE_CRATES: &[&str] = &[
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
    metadata: Option<Metadata>,
    dependencies: Vec<Dependency>,
}

#[derive(Debug, Deserialize)]
struct Metadata {
    quorate: Option<Quorate>,
}

#[derive(Debug, Deserialize)]
struct Quorate {
    layer: u8,
}

#[derive(Debug, Deserialize)]
struct Dependency {
    name: String,
    /// `None`: a normal one.
    kind: Option<String>,
    /// `None`: it comes from a registry.
    path: Option<String>,
}

impl Package {
    fn layer(&self) -> Option<u8> {
        Some(self.metadata.as_ref()?.quorate.as_ref()?.layer)
    }

    fn is_ours(&self) -> bool {
        self.manifest_path.contains("/crates/")
    }
}

/// The layer of each of our crates.
pub(crate) fn layers() -> Result<BTreeMap<String, u8>> {
    let workspace = workspace()?;
    let layer = |package: &Package| Some((package.name.clone(), package.layer()?));
    Ok(workspace.packages.iter().filter_map(layer).collect())
}

/// Whether a crate of this layer is pure.
pub(crate) fn is_pure(layer: u8) -> bool {
    layer <= PURE_LAYER_MAX
}

/// Checks every arrow.
pub(crate) fn check() -> Result<()> {
    let workspace = workspace()?;
    let layers = layers()?;
    let ours = workspace.packages.iter().filter(|package| package.is_ours());
    let mut problems: Vec<String> = ours.flat_map(|package| problems(package, &layers)).collect();
    problems.extend(unused(&workspace.packages));
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.join("\n")) }
}

fn workspace() -> Result<Workspace> {
    Ok(serde_json::from_str(&cargo::metadata()?)?)
}

fn problems(package: &Package, layers: &BTreeMap<String, u8>) -> Vec<String> {
    let name = &package.name;
    let Some(layer) = package.layer() else {
        return vec![format!("{name}: its Cargo.toml has no package.metadata.quorate.layer")];
    };
    let mut problems = Vec::new();
    if !package.manifest_path.ends_with(&format!("/crates/{name}/Cargo.toml")) {
        problems.push(format!("{name}: stands in another folder than crates/{name}"));
    }
    let shipped = package.dependencies.iter().filter(|dependency| dependency.kind.is_none());
    problems.extend(shipped.filter_map(|to| arrow_problem(name, layer, to, layers)));
    problems
}

/// What is allowed here and no crate does.
fn unused(packages: &[Package]) -> Vec<String> {
    let uses = |package: &Package, name: &str| {
        let mut shipped = package.dependencies.iter().filter(|to| to.kind.is_none());
        shipped.any(|to| to.name == name)
    };
    let is_used = |from: &str, to: &str| {
        packages.iter().any(|package| package.name == from && uses(package, to))
    };
    let arrows = WITHIN_LAYER.iter().filter(|(from, to, _)| !is_used(from, to));
    let arrows = arrows.map(|(from, to, _)| format!("walls.rs: {from} does not use {to}"));
    let pure: Vec<&Package> =
        packages.iter().filter(|package| package.layer().is_some_and(is_pure)).collect();
    let crates = PURE_CRATES.iter().filter(|name| !pure.iter().any(|package| uses(package, name)));
    arrows.chain(crates.map(|name| format!("walls.rs: no pure crate uses {name}"))).collect()
}

fn arrow_problem(
    from: &str,
    layer: u8,
    to: &Dependency,
    layers: &BTreeMap<String, u8>,
) -> Option<String> {
    let name = to.name.as_str();
    if to.path.is_none() {
        let wrong = is_pure(layer) && !PURE_CRATES.contains(&name);
        return wrong.then(|| format!("{from} (layer {layer}) is pure and may not use {name}"));
    }
    match layers.get(name) {
        None => Some(format!("{from} uses {name}, which has no layer")),
        Some(below) if *below < layer => None,
        Some(same) if *same == layer && is_named(from, name) => None,
        Some(other) => Some(format!("{from} (layer {layer}) may not use {name} (layer {other})")),
    }
}

fn is_named(from: &str, to: &str) -> bool {
    WITHIN_LAYER.iter().any(|arrow| (arrow.0, arrow.1) == (from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrow(from: &str, layer: u8, to: &str, path: Option<&str>) -> Option<String> {
        let layers = [("quorate-engine", 0), ("quorate-kv", 0), ("quorate-net", 2)];
        let layers = layers.map(|(name, layer)| (name.to_owned(), layer)).into();
        let path = path.map(str::to_owned);
        let dependency = Dependency { name: to.to_owned(), kind: None, path };
        arrow_problem(from, layer, &dependency, &layers)
    }

    #[test]
    fn arrows_go_down_or_are_named() {
        let here = Some("/somewhere");
        assert_eq!(arrow("quorate-net", 2, "quorate-kv", here), None);
        assert_eq!(arrow("quorate-kv", 0, "quorate-engine", here), None);
        assert!(arrow("quorate-engine", 0, "quorate-kv", here).is_some());
        assert!(arrow("quorate-kv", 0, "quorate-net", here).is_some());
        assert!(arrow("quorate-kv", 0, "quorate-unknown", here).is_some());
    }

    #[test]
    fn pure_crates_take_little_from_outside() {
        assert_eq!(arrow("quorate-kv", 0, "bytes", None), None);
        assert!(arrow("quorate-kv", 0, "tokio", None).is_some());
        assert_eq!(arrow("quorate-net", 2, "tokio", None), None);
    }

    #[test]
    fn what_is_allowed_and_never_done_is_told() {
        let crates = PURE_CRATES.len();
        assert_eq!(unused(&[]).len(), WITHIN_LAYER.len() + crates);
        let dependency = |kind: Option<&str>| Dependency {
            name: "quorate-raft".to_owned(),
            kind: kind.map(str::to_owned),
            path: Some("/somewhere".to_owned()),
        };
        let flight = |kind| Package {
            name: "quorate-flight".to_owned(),
            manifest_path: String::new(),
            metadata: None,
            dependencies: vec![dependency(kind)],
        };
        assert_eq!(unused(&[flight(None)]).len(), WITHIN_LAYER.len() + crates - 1);
        assert_eq!(unused(&[flight(Some("dev"))]).len(), WITHIN_LAYER.len() + crates);
    }
}
