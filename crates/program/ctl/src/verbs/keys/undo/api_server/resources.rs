//! Finds the path under which kube-apiserver serves a kind, or the objects of a folder of keys.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Result;
use hyper::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use super::kubectl::{Proxy, items, segment, text};

/// A new definition is served within seconds.
const DEFINITION_WAIT_MAX: Duration = Duration::from_mins(1);
const DEFINITION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The folders that are not named after their resources.
///
/// Source: `SpecialDefaultResourcePrefixes` in `pkg/kubeapiserver` of kubernetes/kubernetes.
const RENAMED_FOLDERS: [(&str, &str); 5] = [
    ("controllers/", "replicationcontrollers"),
    ("ingress/", "ingresses"),
    ("minions/", "nodes"),
    ("services/endpoints/", "endpoints"),
    ("services/specs/", "services"),
];

/// A kind's collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Resource {
    pub(super) api_version: String,
    pub(super) kind: String,
    plural: String,
    is_namespaced: bool,
    /// This undo writes its definition.
    pub(super) is_new: bool,
}

impl Resource {
    /// The path of the collection. A kind without namespaces ignores `namespace`.
    pub(super) fn collection(&self, namespace: &str) -> String {
        let group = group_path(&self.api_version);
        let plural = segment(&self.plural);
        if self.is_namespaced && !namespace.is_empty() {
            format!("{group}/namespaces/{}/{plural}", segment(namespace))
        } else {
            format!("{group}/{plural}")
        }
    }

    /// The path of an object.
    pub(super) fn path(&self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection(namespace), segment(name))
    }
}

/// What discovery has answered. A failure is not remembered.
#[derive(Debug, Default)]
pub(super) struct Resources {
    by_version: BTreeMap<String, Vec<Resource>>,
    /// The kinds of the definitions that this undo creates, which discovery shows only later.
    defined: Vec<Resource>,
    /// The served versions, with each group's preferred one first.
    versions: Vec<String>,
}

impl Resources {
    /// A kind's resource; `None` if it is not served. The inner error is discovery's.
    pub(super) async fn of(
        &mut self,
        proxy: &Proxy,
        version: &str,
        kind: &str,
    ) -> Result<Result<Option<Resource>, String>> {
        let is_it = |it: &&Resource| it.api_version == version && it.kind == kind;
        if let Some(defined) = self.defined.iter().find(is_it) {
            return Ok(Ok(Some(defined.clone())));
        }
        Ok(self.discover(proxy, version).await?.map(|all| all.iter().find(is_it).cloned()))
    }

    /// The resource of a key's `path` below its prefix, and the rest: a namespace and a name.
    pub(super) async fn of_key<'p>(
        &mut self,
        proxy: &Proxy,
        path: &'p str,
    ) -> Result<Option<(Resource, &'p str)>> {
        let Some((group, plural, rest)) = split_key(path) else { return Ok(None) };
        if self.versions.is_empty() {
            let listed = proxy.get("/apis").await?;
            let versions = listed.items("/groups").flat_map(|it| items(it, "/versions"));
            self.versions = versions.map(|it| text(it, "/groupVersion").to_owned()).collect();
        }
        for version in ["v1".to_owned()].into_iter().chain(self.versions.clone()) {
            let own = version.split_once('/').map_or("", |(own, _)| own);
            // The keys of Kubernetes' own kinds do not name their groups.
            let is_built_in = !own.contains('.') || own.rsplit_once(".k8s.").is_some();
            if group.map_or(is_built_in, |it| it == own)
                && let Ok(all) = self.discover(proxy, &version).await?
                && let Some(found) = all.iter().find(|it| it.plural == plural)
            {
                return Ok(Some((found.clone(), rest)));
            }
        }
        Ok(None)
    }

    async fn discover(
        &mut self,
        proxy: &Proxy,
        version: &str,
    ) -> Result<Result<&[Resource], String>> {
        if !self.by_version.contains_key(version) {
            let listed = proxy.get(&group_path(version)).await?;
            if !listed.status.is_success() && listed.status != StatusCode::NOT_FOUND {
                return Ok(Err(format!("the discovery of {version} fails: {}", listed.message())));
            }
            // A name with a slash is that of a subresource.
            let all = listed.items("/resources").filter(|it| !text(it, "/name").contains('/'));
            let all = all.map(|it| Resource {
                api_version: version.to_owned(),
                kind: text(it, "/kind").to_owned(),
                plural: text(it, "/name").to_owned(),
                is_namespaced: it.get("namespaced").is_some_and(|it| it == true),
                is_new: false,
            });
            self.by_version.insert(version.to_owned(), all.collect());
        }
        Ok(Ok(self.by_version.get(version).map_or(&[], Vec::as_slice)))
    }

    /// Adds the kinds of a definition that this undo creates.
    pub(super) fn define(&mut self, definition: &Value) {
        let group = text(definition, "/spec/group");
        self.defined.extend(items(definition, "/spec/versions").map(|version| Resource {
            api_version: format!("{group}/{}", text(version, "/name")),
            kind: text(definition, "/spec/names/kind").to_owned(),
            plural: text(definition, "/spec/names/plural").to_owned(),
            is_namespaced: text(definition, "/spec/scope") == "Namespaced",
            is_new: true,
        }));
    }
}

/// Waits until the definition at `path` is served. If it never is, its objects are refused.
pub(super) async fn await_established(proxy: &Proxy, path: &str) -> Result<()> {
    let deadline = Instant::now() + DEFINITION_WAIT_MAX;
    let holds = |it: &Value| text(it, "/type") == "Established" && text(it, "/status") == "True";
    while Instant::now() < deadline {
        if proxy.get(path).await?.items("/status/conditions").any(holds) {
            break;
        }
        tokio::time::sleep(DEFINITION_POLL_INTERVAL).await;
    }
    Ok(())
}

/// The group if the path names it, the resource, and the rest.
fn split_key(path: &str) -> Option<(Option<&str>, &str, &str)> {
    for (folder, plural) in RENAMED_FOLDERS {
        if let Some(rest) = path.strip_prefix(folder) {
            return Some((None, plural, rest));
        }
    }
    let (first, rest) = path.split_once('/')?;
    if !first.contains('.') {
        return Some((None, first, rest));
    }
    rest.split_once('/').map(|(plural, rest)| (Some(first), plural, rest))
}

fn group_path(api_version: &str) -> String {
    match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", segment(group), segment(version)),
        None => format!("/api/{}", segment(api_version)),
    }
}
