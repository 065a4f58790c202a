//! Finds the path under which kube-apiserver serves a kind.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Result;
use quorate_undo::kubernetes::Manifest;
use serde_json::Value;
use tokio::time::Instant;

use super::kubectl::{Proxy, segment};

/// A new definition is served within seconds.
const DEFINITION_WAIT_MAX: Duration = Duration::from_mins(1);
const DEFINITION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A kind's collection.
#[derive(Clone, Debug)]
pub(super) struct Resource {
    plural: String,
    /// This undo writes its definition.
    pub(super) is_new: bool,
}

impl Resource {
    /// The path of the collection that holds `object`.
    pub(super) fn collection(&self, object: &Manifest) -> String {
        let group = group_path(&object.api_version());
        let plural = segment(&self.plural);
        match object.namespace().as_str() {
            "" => format!("{group}/{plural}"),
            namespace => format!("{group}/namespaces/{}/{plural}", segment(namespace)),
        }
    }
}

/// The resources that were looked up, by `apiVersion` and kind.
#[derive(Debug, Default)]
pub(super) struct Resources(BTreeMap<(String, String), Result<Resource, String>>);

impl Resources {
    /// The object's resource, or why there is none.
    pub(super) async fn of(
        &mut self,
        proxy: &Proxy,
        object: &Manifest,
    ) -> Result<Result<Resource, String>> {
        let name = (object.api_version(), object.kind());
        if let Some(known) = self.0.get(&name) {
            return Ok(known.clone());
        }
        let (version, kind) = &name;
        let listed = proxy.get(&group_path(version)).await?;
        let plurals = items(&listed.body, "/resources").filter(|it| text(it, "/kind") == kind);
        // A name with a slash is that of a subresource.
        let plural = plurals.map(|it| text(it, "/name")).find(|it| !it.contains('/'));
        let found = plural.map(|it| Resource { plural: it.to_owned(), is_new: false });
        let found = found.ok_or_else(|| {
            format!("kube-apiserver does not serve {kind} in {version}: install its definition with that version")
        });
        self.0.insert(name, found.clone());
        Ok(found)
    }

    /// Adds the kinds of a definition that this undo creates, which discovery shows only later.
    pub(super) fn define(&mut self, definition: &Value) {
        let group = text(definition, "/spec/group");
        let kind = text(definition, "/spec/names/kind");
        let plural = text(definition, "/spec/names/plural");
        for version in items(definition, "/spec/versions").map(|it| text(it, "/name")) {
            let resource = Resource { plural: plural.to_owned(), is_new: true };
            self.0.insert((format!("{group}/{version}"), kind.to_owned()), Ok(resource));
        }
    }
}

/// Waits until the definition at `path` is served. If it never is, its objects are refused.
pub(super) async fn await_established(proxy: &Proxy, path: &str) -> Result<()> {
    let deadline = Instant::now() + DEFINITION_WAIT_MAX;
    let holds = |it: &Value| text(it, "/type") == "Established" && text(it, "/status") == "True";
    while Instant::now() < deadline {
        if items(&proxy.get(path).await?.body, "/status/conditions").any(holds) {
            break;
        }
        tokio::time::sleep(DEFINITION_POLL_INTERVAL).await;
    }
    Ok(())
}

fn group_path(api_version: &str) -> String {
    match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", segment(group), segment(version)),
        None => format!("/api/{}", segment(api_version)),
    }
}

fn items<'v>(object: &'v Value, pointer: &str) -> impl Iterator<Item = &'v Value> + use<'v> {
    object.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
