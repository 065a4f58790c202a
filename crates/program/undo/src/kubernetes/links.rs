//! An object's owners and field managers, which kube-apiserver takes only after its creation.
//!
//! Until they are back, the object has the undo itself as a field manager. So kube-apiserver
//! records which objects an interrupted undo has left unfinished, and any later undo finds them.
//!
//! Source: `OwnerReference` and `ManagedFieldsEntry` in `meta/v1/generated.proto` of
//! kubernetes/apimachinery.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use time::UtcDateTime;

use super::{Kind, Manifest};

/// The field manager of an undo's own writes.
pub const UNDO_MANAGER: &str = "quorate-undo";

/// An entry of `ownerReferences`.
#[derive(Clone, PartialEq, Eq, Message, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Owner {
    /// Its `apiVersion`.
    #[prost(string, tag = "5")]
    pub api_version: String,
    /// Its `kind`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Its name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Its UID.
    #[prost(string, tag = "4")]
    pub uid: String,
    #[prost(bool, optional, tag = "6")]
    #[serde(skip_serializing_if = "Option::is_none")]
    controller: Option<bool>,
    #[prost(bool, optional, tag = "7")]
    #[serde(skip_serializing_if = "Option::is_none")]
    block_owner_deletion: Option<bool>,
}

impl Owner {
    pub(super) fn is_controller(&self) -> bool {
        self.controller == Some(true)
    }

    pub(super) fn is_pod(&self) -> bool {
        self.api_version == "v1" && self.kind == "Pod"
    }
}

#[derive(Message)]
struct ManagerEntry {
    #[prost(string, tag = "1")]
    manager: String,
    #[prost(string, tag = "2")]
    operation: String,
    #[prost(string, tag = "3")]
    api_version: String,
    #[prost(message, optional, tag = "4")]
    time: Option<Time>,
    #[prost(string, tag = "6")]
    fields_type: String,
    #[prost(message, optional, tag = "7")]
    fields: Option<Fields>,
    #[prost(string, tag = "8")]
    subresource: String,
}

#[derive(Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Message)]
struct Fields {
    #[prost(bytes = "vec", tag = "1")]
    json: Vec<u8>,
}

/// Converts an entry of `managedFields` from protobuf; `None` if it is damaged.
pub(super) fn manager_as_json(encoded: &[u8]) -> Option<Value> {
    let entry = ManagerEntry::decode(encoded).ok()?;
    let time = entry.time.and_then(|it| UtcDateTime::from_unix_timestamp(it.seconds).ok());
    let time = time.map(|time| {
        let (hour, minute, second) = time.as_hms();
        format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.date())
    });
    let fields = entry.fields.and_then(|it| serde_json::from_slice::<Value>(&it.json).ok());
    Some(json!({
        "manager": entry.manager,
        "operation": entry.operation,
        "apiVersion": entry.api_version,
        "time": time,
        "fieldsType": entry.fields_type,
        "fieldsV1": fields,
        "subresource": entry.subresource,
    }))
}

/// The present UIDs of owners, by their former ones. An owner that is gone has no entry.
pub type NewUids = BTreeMap<String, String>;

/// An object as it was, and the one that has its name now.
#[derive(Clone, Copy, Debug)]
pub struct Relink<'m> {
    /// The old version.
    pub former: &'m Manifest,
    /// What kube-apiserver has.
    pub present: &'m Manifest,
    /// The preview found it absent.
    pub was_absent: bool,
}

impl<'m> Relink<'m> {
    /// Whether an undo has created it. Any other object does not return to an owner that it has
    /// left, with which it would be deleted.
    fn is_recreated(&self) -> bool {
        self.was_absent || self.present.is_unfinished_copy_of(self.former)
    }

    /// The former owners whose present UIDs are needed.
    pub fn sought(self) -> impl Iterator<Item = &'m Owner> {
        self.former.owners().iter().filter(move |owner| {
            let is_named = self.present.owners().iter().any(|it| it.uid == owner.uid);
            // A StatefulSet erases a claim by making it a dependent of the pod that it removes.
            let condemns = self.former.class() == Kind::Claim
                && owner.is_pod()
                && self.former.name().ends_with(&format!("-{}", owner.name));
            (is_named || self.is_recreated()) && !condemns
        })
    }

    /// Its new `ownerReferences`, and the former owners that it does not get.
    pub fn owners(self, uids: &NewUids) -> (Vec<Owner>, Vec<&'m Owner>) {
        let mut owners = self.present.owners().to_vec();
        let mut lost = Vec::new();
        for former in self.sought() {
            let Some(uid) = uids.get(&former.uid) else {
                // Kubernetes would delete it again.
                if self.is_recreated() {
                    owners.retain(|it| it.uid != former.uid);
                    lost.push(former);
                }
                continue;
            };
            if owners.iter().any(|it| it.uid == *uid) {
                owners.retain(|it| it.uid == *uid || it.uid != former.uid);
            } else if let Some(named) = owners.iter_mut().find(|it| it.uid == former.uid) {
                named.uid.clone_from(uid);
            } else if former.is_controller() && owners.iter().any(Owner::is_controller) {
                lost.push(former);
            } else {
                owners.push(Owner { uid: uid.clone(), ..former.clone() });
            }
        }
        (owners, lost)
    }

    /// Its new `managedFields`: the former entries, and those of managers that have come since.
    pub fn managers(self, uids: &NewUids) -> Vec<Value> {
        fn text<'v>(entry: &'v Value, name: &str) -> &'v str {
            entry.get(name).and_then(Value::as_str).unwrap_or_default()
        }
        let is_same = |one: &Value, other: &Value| {
            ["manager", "operation", "subresource"]
                .iter()
                .all(|it| text(one, it) == text(other, it))
        };
        let former = self.former.managers();
        let is_newer = |entry: &&Value| !former.iter().any(|it| is_same(it, entry));
        let entries = former.iter().chain(self.present.managers().iter().filter(is_newer));
        let mut entries: Vec<_> =
            entries.filter(|it| text(it, "manager") != UNDO_MANAGER).cloned().collect();
        let references = entries.iter_mut().filter_map(|entry| {
            entry.pointer_mut("/fieldsV1/f:metadata/f:ownerReferences")?.as_object_mut()
        });
        for references in references {
            for (old, new) in uids {
                let [old, new] = [old, new].map(|uid| format!("k:{}", json!({ "uid": uid })));
                let fields = references.remove(&old);
                references.extend(fields.map(|it| (new, it)));
            }
        }
        // kube-apiserver ignores an empty list, and clears the managers for one empty entry.
        if entries.is_empty() { vec![json!({})] } else { entries }
    }
}
