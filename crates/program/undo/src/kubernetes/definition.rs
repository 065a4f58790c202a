//! A `CustomResourceDefinition`, which kube-apiserver stores as JSON.
//!
//! Source: `pkg/apis/apiextensions/{v1beta1,v1}/types.go` of kubernetes/apiextensions-apiserver.

use serde_json::{Map, Value, json};

use super::json_object;

const GROUP: &str = "apiextensions.k8s.io";

/// The versions of a custom resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    /// Those that kube-apiserver can read.
    pub versions: Vec<String>,
    /// Those in which objects may be stored.
    pub stored_versions: Vec<String>,
}

impl Definition {
    /// `None` unless the value is a definition that is not encrypted.
    pub fn of(value: &[u8]) -> Option<Self> {
        let object = json_object(value).ok()??;
        let texts = |list: &str, field: &str| {
            let items = object.pointer(list).and_then(Value::as_array).into_iter().flatten();
            items.filter_map(|it| Some(it.pointer(field)?.as_str()?.to_owned())).collect()
        };
        let is_definition = object.get("kind")? == "CustomResourceDefinition"
            && object.get("apiVersion")?.as_str()?.split('/').next() == Some(GROUP);
        is_definition.then(|| Self {
            versions: texts("/spec/versions", "/name"),
            stored_versions: texts("/status/storedVersions", ""),
        })
    }

    /// For the custom resource at `key`, the key of its definition and the version of its value.
    pub fn needed_by(key: &[u8], value: &[u8]) -> Option<(Vec<u8>, String)> {
        let object = json_object(value).ok()??;
        let (group, version) = object.get("apiVersion")?.as_str()?.split_once('/')?;
        // The key ends with GROUP/PLURAL/NAME, or with a namespace before the name.
        let parts: Vec<_> = key.split(|byte| *byte == b'/').collect();
        let depth = if object.pointer("/metadata/namespace").is_some() { 4 } else { 3 };
        let (root, [folder, plural, ..]) = parts.split_at(parts.len().checked_sub(depth)?) else {
            return None;
        };
        let name = [plural, group.as_bytes()].join(&b'.');
        let path = [GROUP.as_bytes(), b"customresourcedefinitions", &name];
        (*folder == group.as_bytes()).then(|| ([root, &path].concat().join(&b'/'), version.into()))
    }
}

/// Converts the `spec` of a definition from `v1beta1`, in which kube-apiserver stores it, to `v1`,
/// the only version that it accepts.
pub(super) fn convert_to_v1(spec: &mut Map<String, Value>) {
    spec.remove("version");
    // What all versions have in common is stored once.
    let shared = [
        ("schema", spec.remove("validation")),
        ("subresources", spec.remove("subresources")),
        ("additionalPrinterColumns", spec.remove("additionalPrinterColumns")),
        ("selectableFields", spec.remove("selectableFields")),
    ];
    for version in objects_in(spec.get_mut("versions")) {
        for (name, value) in &shared {
            version.extend(value.clone().map(|it| ((*name).to_owned(), it)));
        }
        for column in objects_in(version.get_mut("additionalPrinterColumns")) {
            let path = column.remove("JSONPath");
            column.extend(path.map(|it| ("jsonPath".to_owned(), it)));
        }
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        let versions = conversion.remove("conversionReviewVersions");
        if let Some(client) = conversion.remove("webhookClientConfig") {
            let webhook = json!({ "clientConfig": client, "conversionReviewVersions": versions });
            conversion.insert("webhook".to_owned(), webhook);
        }
    }
}

fn objects_in(list: Option<&mut Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    list.and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}
