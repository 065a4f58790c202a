//! A control plane's two sides, kube-apiserver and the store, and the reading of stored values.
//!
//! Only kube-apiserver can read a value that is encrypted, in an unknown encoding, or in a version
//! that it does not serve. It lists a resource at any revision that the store still has, so it
//! decodes those values for the undo, and Quorate needs neither keys nor schemas.

use quorate_cli_common::CliError;
use quorate_etcd_proto::{etcdserverpb::RangeRequest, inspect::HistoryRequest, mvccpb::KeyValue};
use quorate_undo::{kubernetes::Manifest, schedule::Stage};
use serde_json::Value;

use super::{
    control_plane::ControlPlane,
    kubectl::{Proxy, Reply, segment},
    resources::Resources,
};
use crate::{client::channel::Channel, verbs::keys::undo::kubernetes::read};

/// Why a task ends early.
pub(super) enum Stop {
    /// This object is not written.
    Refused(String),
    /// No further one can be.
    Failed(CliError),
}

impl From<String> for Stop {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl From<CliError> for Stop {
    fn from(error: CliError) -> Self {
        Self::Failed(error)
    }
}

impl From<anyhow::Error> for Stop {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error.into())
    }
}

pub(super) struct Cluster {
    pub(super) proxy: Proxy,
    pub(super) store: Channel,
    pub(super) resources: Resources,
    control_plane: ControlPlane,
}

impl Cluster {
    pub(super) fn new(proxy: Proxy, store: Channel, control_plane: ControlPlane) -> Self {
        Self { proxy, store, resources: Resources::default(), control_plane }
    }

    /// The part of `key` below this control plane's prefix; `None` if it is not below that.
    pub(super) async fn path_of<'k>(&mut self, key: &'k [u8]) -> Result<Option<&'k str>, CliError> {
        let prefix_bytes = self.control_plane.prefix_of(&self.store, key).await?;
        Ok(prefix_bytes.and_then(|it| str::from_utf8(key.get(it..)?).ok()))
    }

    /// Whether `present`, the object of `key`, is [a placeholder](Manifest::is_placeholder).
    pub(super) async fn has_placeholder(&self, key: &[u8], present: &Reply) -> Result<bool, Stop> {
        let stored = read(&self.store, key.to_vec()).await?.unwrap_or_default();
        let is_same = stored.mod_revision.to_string() == present.version();
        Ok(is_same && present.object()?.is_placeholder(stored.version))
    }

    /// Whether kube-apiserver accepts a stored value as it is, once its definition is there.
    pub(super) async fn accepts(&mut self, value: &[u8]) -> Result<bool, CliError> {
        let Ok(object) = Manifest::of(value) else { return Ok(false) };
        if object.stage() == Stage::CustomResources {
            return Ok(true);
        }
        let found = self.resources.of(&self.proxy, &object.api_version(), &object.kind()).await?;
        Ok(found != Ok(None))
    }

    /// The value of `pair`, which was current at `revision`, in a form that can be sent if that is
    /// possible.
    pub(super) async fn readable(
        &mut self,
        pair: &KeyValue,
        revision: i64,
    ) -> Result<KeyValue, CliError> {
        if self.accepts(&pair.value).await? {
            return Ok(pair.clone());
        }
        let decoded = self.decode(&pair.key, &pair.value, revision).await?;
        Ok(KeyValue {
            value: decoded.map_or_else(|| pair.value.clone(), Into::into),
            ..pair.clone()
        })
    }

    /// Decodes a value that `key` has, or has had since the last compaction. A raw undo puts it
    /// there, and it stays readable even if the garbage collector deletes it at once.
    pub(super) async fn decode_from_history(
        &mut self,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Vec<u8>>, CliError> {
        if read(&self.store, key.to_vec()).await?.is_some_and(|it| it.value == value) {
            return self.decode(key, value, 0).await;
        }
        let request =
            HistoryRequest { key: key.to_vec().into(), with_values: true, ..<_>::default() };
        let mut from = None;
        // etcd has no such call.
        while let Ok(page) = self.store.unary(&HistoryRequest { from, ..request.clone() }).await {
            for change in page.changes.iter().filter(|it| it.value == value) {
                let revision = change.revision.max(page.compact_revision);
                if let Some(decoded) = self.decode(key, value, revision).await? {
                    return Ok(Some(decoded));
                }
            }
            let Some(next) = page.next else { break };
            from = Some(next);
        }
        Ok(None)
    }

    /// The object as JSON, if `key` had `value` at `revision`; 0 stands for the present.
    async fn decode(
        &mut self,
        key: &[u8],
        value: &[u8],
        revision: i64,
    ) -> Result<Option<Vec<u8>>, CliError> {
        let Some(path) = self.path_of(key).await? else { return Ok(None) };
        // The revision may be compacted, or a backup's that means another state here.
        let request = RangeRequest { key: key.to_vec().into(), revision, ..<_>::default() };
        let Ok(found) = self.store.unary(&request).await else { return Ok(None) };
        let Some(stored) = found.kvs.first().filter(|it| it.value == value) else {
            return Ok(None);
        };
        let revision =
            if revision == 0 { found.header.unwrap_or_default().revision } else { revision };
        let Some((resource, rest)) = self.resources.of_key(&self.proxy, path).await? else {
            return Ok(None);
        };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        let query = format!(
            "?resourceVersion={revision}&resourceVersionMatch=Exact\
             &fieldSelector=metadata.name%3D{}",
            segment(name)
        );
        let listed = self.proxy.get(&(resource.collection(namespace) + &query)).await?;
        let version = Some(stored.mod_revision.to_string());
        let object = listed.items("/items").find(|it| {
            it.pointer("/metadata/resourceVersion").and_then(Value::as_str) == version.as_deref()
        });
        let Some(Value::Object(mut object)) = object.cloned() else { return Ok(None) };
        object.insert("apiVersion".to_owned(), resource.api_version.into());
        object.insert("kind".to_owned(), resource.kind.into());
        Ok(Some(Value::Object(object).to_string().into_bytes()))
    }
}
