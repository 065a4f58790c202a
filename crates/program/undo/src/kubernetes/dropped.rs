//! Names the fields of a protobuf object that kube-apiserver has dropped, as it does without a word
//! for a feature that is turned off. Its strict validation covers only JSON.
//!
//! The field managers have the names of an object's fields. They also name empty fields, which are
//! never stored, so only a comparison of the encodings shows that anything was lost.

use serde_json::Value;

use super::{
    Manifest,
    protobuf::{field_at, lacks_field},
};

impl Manifest {
    /// The paths of its managed fields that kube-apiserver's `answer` lacks. Empty for JSON.
    pub fn absent_fields(&self, answer: &Value) -> Vec<String> {
        let mut absent = Vec::new();
        let sets = self.managers().iter().filter_map(|it| it.get("fieldsV1"));
        for fields in sets.filter(|_| self.envelope().is_some()) {
            collect(fields, answer, "", &mut absent);
        }
        absent.retain(|it| !it.starts_with(".metadata") && !it.starts_with(".status"));
        absent
    }

    /// Whether the same answer in protobuf lacks a field beyond the metadata and the status.
    pub fn has_lost_field(&self, answer: &[u8], has_status: bool) -> bool {
        let answer = answer.strip_prefix(b"k8s\0");
        let [sent, answer] = [self.envelope(), answer].map(|it| field_at(it?, &[2]).ok());
        let ignored: &[u64] = if has_status { &[1, 3] } else { &[1] };
        sent.zip(answer).is_some_and(|(sent, answer)| lacks_field(sent, answer, ignored, 0))
    }
}

/// In a set of fields, `f:` precedes a field's name, and `k:` the keys of a list's item.
fn collect(fields: &Value, object: &Value, path: &str, absent: &mut Vec<String>) {
    for (step, inner) in fields.as_object().into_iter().flatten() {
        if let Some(name) = step.strip_prefix("f:") {
            let path = format!("{path}.{name}");
            match object.get(name) {
                Some(value) => collect(inner, value, &path, absent),
                None => absent.push(path),
            }
        } else if let Some(Ok(Value::Object(keys))) = step.strip_prefix("k:").map(str::parse) {
            let is_it = |item: &&Value| keys.iter().all(|(name, key)| item.get(name) == Some(key));
            if let Some(item) = object.as_array().into_iter().flatten().find(is_it) {
                collect(inner, item, &format!("{path}[]"), absent);
            }
        }
    }
}
