//! Reads the values that kube-apiserver stores: a protobuf envelope, JSON, or an encrypted value.
//!
//! It has no schema of Kubernetes' types, only that of the metadata and of two kinds. Other
//! fields of a protobuf value keep their numbers, and their types are guessed.
//!
//! Source: `pkg/runtime/generated.proto` and `pkg/apis/meta/v1/generated.proto` of
//! kubernetes/apimachinery.

mod altered;
mod definition;
mod dropped;
mod erasure;
mod links;
mod manifest;
mod namespace;
mod object;
mod placeholder;
mod protobuf;
mod schema;
#[cfg(test)]
mod tests;
mod tree;
mod view;

use serde::Serialize;
use serde_json::Value;

pub use self::{
    altered::has_version,
    definition::Definition,
    erasure::{ClaimDeleter, StatefulSet, volume_of_claim},
    links::{NewUids, Owner, Relink, UNDO_MANAGER},
    manifest::{Manifest, Rollout, Skip},
    namespace::Namespace,
    object::{Kind, Object, is_terminating},
    view::View,
};
use self::{
    schema::{Schema, Shape},
    tree::Node,
};

/// A larger value is not decoded.
const DECODED_BYTES_MAX: usize = 4 << 20;
/// A value with more fields is not decoded.
const DECODED_FIELDS_MAX: usize = 100_000;
/// A deeper protobuf field stays bytes, and deeper JSON is not decoded.
const DECODED_DEPTH_MAX: usize = 64;
/// The providers and key names of an encrypted value are within this many bytes.
const ENCRYPTION_HEAD_BYTES: usize = 512;

/// A value, as far as it could be read.
#[derive(Debug, Serialize)]
pub struct Decoded {
    /// `protobuf`, `json` or `encrypted`; `text` or `bytes` for a value that was not decoded.
    encoding: &'static str,
    /// The reason why a value that looks like one of Kubernetes was not decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    content: Node,
}

impl Decoded {
    /// Decodes `value`. Anything else is kept as text or bytes.
    pub fn new(value: &[u8]) -> Self {
        let (encoding, content) = if let Some(rest) = value.strip_prefix(b"k8s:enc:") {
            ("encrypted", encrypted(rest).map(Some))
        } else if let Some(rest) = value.strip_prefix(b"k8s\0") {
            ("protobuf", check_size(value).and_then(|()| protobuf::object(rest)).map(Some))
        } else {
            ("json", json(value))
        };
        if let Ok(Some(content)) = content {
            return Self { encoding, problem: None, content };
        }
        let plain = Node::of_bytes(value);
        let encoding = if matches!(plain, Node::Text(_)) { "text" } else { "bytes" };
        Self { encoding, problem: content.err(), content: plain }
    }

    /// The value as lines that are safe for a terminal, each after `indent` blanks.
    pub fn lines(&self, indent: usize) -> Vec<String> {
        let problem = self.problem.iter().map(|why| format!("{:indent$}(not decoded: {why})", ""));
        problem.chain(self.content.lines(indent)).collect()
    }
}

fn check_size(value: &[u8]) -> Result<(), String> {
    if value.len() > DECODED_BYTES_MAX {
        return Err(format!("it is larger than {} MiB", DECODED_BYTES_MAX >> 20));
    }
    Ok(())
}

/// The number of fields that a value may still have.
#[derive(Debug)]
struct Budget(usize);

impl Budget {
    fn spend(&mut self, fields: usize) -> Result<(), String> {
        self.0 = self.0.checked_sub(fields).ok_or_else(too_many_fields)?;
        Ok(())
    }
}

fn too_many_fields() -> String {
    format!("it has more than {DECODED_FIELDS_MAX} fields")
}

/// Reads `PROVIDER:VERSION:NAME:`, which precedes the ciphertext.
fn encrypted(rest: &[u8]) -> Result<Node, String> {
    let head = rest.get(..ENCRYPTION_HEAD_BYTES).unwrap_or(rest);
    let parts: Vec<&[u8]> = head.splitn(4, |byte| *byte == b':').collect();
    let [provider, version, key_name, _] = parts.as_slice() else {
        return Err("it is encrypted, but names no provider and key".to_owned());
    };
    let fields = [("encryptedBy", provider), ("version", version), ("keyName", key_name)];
    Ok(Node::Map(fields.map(|(name, part)| (name.to_owned(), Node::of_bytes(part))).into()))
}

fn contains(value: &[u8], part: &[u8]) -> bool {
    value.windows(part.len()).any(|window| window == part)
}

/// Whether the value is an object that is compressed, or in CBOR or YAML, which kube-apiserver
/// stores only if it is told to. None is decoded.
fn has_rare_encoding(value: &[u8]) -> bool {
    let is_cbor = value.starts_with(b"\xd9\xd9\xf7") && contains(value, b"apiVersion");
    let is_compressed = value.starts_with(b"\0k8s");
    is_cbor || is_compressed || (value.starts_with(b"apiVersion: ") && contains(value, b"\nkind: "))
}

/// `None` unless the value is a JSON object with a kind and an API version.
fn json_object(value: &[u8]) -> Result<Option<Value>, String> {
    if !value.starts_with(b"{") || !contains(value, b"\"apiVersion\"") {
        return Ok(None);
    }
    check_size(value)?;
    let object: Value =
        serde_json::from_slice(value).map_err(|error| format!("it is not valid JSON: {error}"))?;
    if !["kind", "apiVersion"].iter().all(|name| object.get(name).is_some_and(Value::is_string)) {
        return Ok(None);
    }
    Ok(Some(object))
}

fn json(value: &[u8]) -> Result<Option<Node>, String> {
    let Some(object) = json_object(value)? else { return Ok(None) };
    json_node(object, schema::JSON_OBJECT, 0, &mut Budget(DECODED_FIELDS_MAX)).map(Some)
}

/// The fields that `schema` names come first, in its order.
fn json_node(
    value: Value,
    schema: Schema,
    depth: usize,
    budget: &mut Budget,
) -> Result<Node, String> {
    if depth > DECODED_DEPTH_MAX {
        return Err(format!("it is nested more than {DECODED_DEPTH_MAX} levels deep"));
    }
    budget.spend(1)?;
    Ok(match value {
        Value::String(text) => Node::Text(text),
        Value::Null | Value::Bool(_) | Value::Number(_) => Node::Literal(value),
        Value::Array(items) => {
            let nodes = items.into_iter().map(|item| json_node(item, schema, depth + 1, budget));
            Node::List(nodes.collect::<Result<_, _>>()?)
        }
        Value::Object(mut object) => {
            let mut fields = Vec::new();
            for (_, name, shape) in schema {
                if let Some(value) = object.remove(*name)
                    && !matches!(shape, Shape::Omitted)
                {
                    let node = json_node(value, shape.inner(), depth + 1, budget)?;
                    fields.push(((*name).to_owned(), node));
                }
            }
            for (name, value) in object {
                fields.push((name, json_node(value, &[], depth + 1, budget)?));
            }
            Node::Map(fields)
        }
    })
}
