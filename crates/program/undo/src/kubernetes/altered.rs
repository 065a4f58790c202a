//! Names the fields that kube-apiserver's answer has changed, as a mutating webhook does.
//!
//! A stored object has its defaults already, so a new field counts too.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Manifest, object::Encoded, protobuf};

/// kube-apiserver counts a `DaemonSet`'s templates, taints a new node until it is ready, and records
/// who has asked for a certificate. In protobuf, most fields have only numbers.
const ASSIGNED: [(&str, &[&str]); 4] = [
    ("DaemonSet", &[".metadata.annotations.deprecated.daemonset.template.generation"]),
    ("Node", &[".spec.taints", ".2.5"]),
    ("CertificateSigningRequest", &[".spec.username", ".spec.uid", ".spec.groups", ".spec.extra"]),
    ("CertificateSigningRequest", &[".2.2", ".2.3", ".2.4", ".2.6"]),
];

/// Whether kube-apiserver's `answer` is an object with this `resourceVersion`.
pub fn has_version(answer: &[u8], version: &str) -> bool {
    let own = Encoded::of(answer).map(|it| it?.text(&[2, 1, 6], "/metadata/resourceVersion"));
    matches!(own, Some(Ok(own)) if own == version)
}

impl Manifest {
    /// Whether it is sent as protobuf, and so needs an answer in protobuf to be compared with.
    pub fn is_protobuf(&self) -> bool {
        self.envelope().is_some()
    }

    /// The paths of the fields that differ in `answer`, which has this object's encoding. Neither
    /// the status nor the metadata count, except for labels and annotations.
    ///
    /// # Errors
    /// Why the two cannot be compared.
    pub fn altered_fields(&self, answer: &[u8], has_status: bool) -> Result<Vec<String>, String> {
        let [old, new] = [self, &Self::of(answer)?].map(|it| it.content(has_status));
        let mut altered = Vec::new();
        compare(&old?, &new?, "", &mut altered);
        let kind = self.kind();
        let assigned = ASSIGNED.iter().filter(|it| it.0 == kind).flat_map(|it| it.1);
        altered.retain(|path| !assigned.clone().any(|it| path.starts_with(it)));
        altered.dedup();
        Ok(altered)
    }

    fn content(&self, has_status: bool) -> Result<Value, String> {
        let mut content = match self.envelope() {
            Some(envelope) => serde_json::json!(protobuf::object(envelope)?),
            None => self.to_json().unwrap_or_default(),
        };
        if let Some(fields) = content.as_object_mut() {
            fields.remove(if self.is_protobuf() && has_status { "3" } else { "status" });
        }
        if let Some(Value::Object(metadata)) = content.get_mut("metadata") {
            metadata.retain(|name, _| ["labels", "annotations"].contains(&name.as_str()));
        }
        Ok(content)
    }
}

fn compare(old: &Value, new: &Value, path: &str, altered: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(_), Value::Object(_) | Value::Null) | (Value::Null, Value::Object(_)) => {
            let names =
                [old, new].into_iter().filter_map(Value::as_object).flat_map(|it| it.keys());
            for name in names.collect::<BTreeSet<_>>() {
                let [old, new] = [old, new].map(|it| it.get(name).unwrap_or(&Value::Null));
                if !(old.is_null() && path.starts_with(".metadata.") && is_reserved(name)) {
                    compare(old, new, &format!("{path}.{name}"), altered);
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            let inner = format!("{path}[]");
            old.iter().zip(new).for_each(|(old, new)| compare(old, new, &inner, altered));
        }
        (Value::Null, it) | (it, Value::Null) if is_empty(it) => {}
        (Value::Number(old), Value::Number(new))
            if old.is_f64() != new.is_f64() && old.as_f64() == new.as_f64() => {}
        _ if old == new => {}
        _ => altered.push(path.to_owned()),
    }
}

/// Whether an encoding may leave the value out.
fn is_empty(value: &Value) -> bool {
    *value == false || *value == 0 || *value == "" || value.as_array().is_some_and(Vec::is_empty)
}

/// Whether a label or an annotation has a name that Kubernetes keeps for its own components.
fn is_reserved(name: &str) -> bool {
    let Some((domain, _)) = name.split_once('/') else { return false };
    let is_within = |parent| format!(".{domain}").ends_with(parent);
    domain != "app.kubernetes.io" && (is_within(".kubernetes.io") || is_within(".k8s.io"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::protobuf::with_items, *};

    fn altered(kind: &str, old: Value, new: Value) -> Vec<String> {
        let [old, new] = [old, new].map(|mut object| {
            object["apiVersion"] = "v1".into();
            object["kind"] = kind.into();
            object["metadata"]["name"] = "a".into();
            object.to_string().into_bytes()
        });
        Manifest::of(&old).unwrap().altered_fields(&new, true).unwrap()
    }

    #[test]
    fn changed_lost_and_new_values_count_unless_they_are_empty() {
        for (old, new, paths) in [
            (json!({ "a": [{ "b": 1 }] }), json!({ "a": [{ "b": 2 }] }), &[".spec.a[].b"][..]),
            (
                json!({ "a": [1], "b": false }),
                json!({ "a": [1, 2], "b": true }),
                &[".spec.a", ".spec.b"],
            ),
            (json!({ "a": { "b": "c" }, "d": 1 }), json!({}), &[".spec.a.b", ".spec.d"]),
            (json!({ "a": false, "b": 0, "c": [], "d": {} }), json!({}), &[]),
            (json!({ "a": "" }), json!({ "a": "x", "c": { "d": 1 } }), &[".spec.a", ".spec.c.d"]),
            (json!({ "a": 1.0 }), json!({ "a": 1, "b": "", "c": { "d": 0 } }), &[]),
        ] {
            assert_eq!(altered("Widget", json!({ "spec": old }), json!({ "spec": new })), paths);
        }
    }

    #[test]
    fn entries_count_unless_kubernetes_assigns_them() {
        let labels = |name: &str, it| json!({ "metadata": { "uid": it, "labels": { name: it } } });
        let added = |name| altered("Secret", json!({ "status": 1 }), labels(name, "x")).len();
        assert_eq!(
            ["app.kubernetes.io/name", "not-k8s.io/a", "kubernetes.io/a", "x.k8s.io/a"].map(added),
            [1, 1, 0, 0]
        );
        let [old, new] = ["x", "y"].map(|it| labels("app.kubernetes.io/name", it));
        assert_eq!(altered("Secret", old, new), [".metadata.labels.app.kubernetes.io/name"]);
        let [old, new] = ["ann", "bob"].map(|it| json!({ "spec": { "username": it } }));
        assert_eq!(altered("Widget", old.clone(), new.clone()), [".spec.username"]);
        assert!(altered("CertificateSigningRequest", old, new).is_empty());
    }

    #[test]
    fn secret_in_protobuf_is_compared_by_its_names() {
        let secret = |password: &str, kind: &str| {
            let parts: [(&[u64], &str); 6] = [
                (&[1, 1], "v1"),
                (&[1, 2], "Secret"),
                (&[2, 1, 1], "db"),
                (&[2, 2, 1], "password"),
                (&[2, 2, 2], password),
                (&[2, 3], kind),
            ];
            let add = |bytes: Vec<u8>, (path, text): (&[u64], &str)| {
                with_items(&bytes, path, &[text.as_bytes()]).unwrap()
            };
            [b"k8s\0".to_vec(), parts.into_iter().fold(Vec::new(), add)].concat()
        };
        let versioned = with_items(&secret("", "")[4..], &[2, 1, 6], &[b"7"]).unwrap();
        let versioned = [b"k8s\0", &*versioned].concat();
        assert!(has_version(&versioned, "7") && !has_version(&versioned, "8"));
        let old = Manifest::of(&secret("old", "Opaque")).unwrap();
        let altered = |answer: &[u8]| old.altered_fields(answer, false);
        assert_eq!(altered(&secret("new", "tls")).unwrap(), [".data.password", ".type"]);
        assert!(altered(&secret("old", "Opaque")).unwrap().is_empty() && altered(b"").is_err());
    }
}
