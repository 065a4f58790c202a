//! A value as the console shows it: with a title, and a Secret's data hidden until it is asked for.

use serde::Serialize;

use super::{Decoded, Object, contains, has_rare_encoding, tree::Node};

const HIDDEN: &str = "(hidden)";
/// An envelope names its kind within this many bytes.
const ENVELOPE_HEAD_BYTES: usize = 32;

/// A value of Kubernetes.
#[derive(Debug, Serialize)]
pub struct View {
    pub(super) title: String,
    problem: Option<String>,
    pub(super) is_secret: bool,
    object: Object,
    /// The lines of `ctl get --decode`.
    pub(super) fields: Option<String>,
    /// A Secret's lines without its data.
    pub(super) masked: Option<String>,
}

impl View {
    /// `None` unless the value is one of Kubernetes. A list of keys needs no `fields`.
    pub fn of(value: &[u8], with_fields: bool) -> Option<Self> {
        let object = Object::of(value)?;
        let Decoded { problem, mut content, .. } = Decoded::new(value);
        let is_rare = has_rare_encoding(value);
        let problem =
            problem.or_else(|| is_rare.then(|| "it is compressed, CBOR or YAML".to_owned()));
        if problem.is_some() {
            let head = value.get(..ENVELOPE_HEAD_BYTES).filter(|_| !is_rare).unwrap_or(value);
            let is_secret = contains(head, b"Secret") || contains(value, b"\"Secret\"");
            let title = if is_secret { "Secret" } else { "Kubernetes value" }.to_owned();
            let masked = is_secret.then(|| HIDDEN.to_owned());
            return Some(Self { title, problem, is_secret, object, fields: None, masked });
        }
        let title = title(&content);
        let is_secret = word(&content, &["kind"]).is_some_and(|kind| kind == "Secret");
        let fields = with_fields.then(|| content.lines(0).join("\n"));
        let masked = (with_fields && is_secret).then(|| {
            mask(&mut content);
            content.lines(0).join("\n")
        });
        Some(Self { title, problem, is_secret, object, fields, masked })
    }
}

fn word(node: &Node, path: &[&str]) -> Option<String> {
    let Some((first, rest)) = path.split_first() else { return Some(node.word()) };
    let Node::Map(fields) = node else { return None };
    word(&fields.iter().find(|(name, _)| name == first)?.1, rest)
}

fn title(content: &Node) -> String {
    let Some(kind) = word(content, &["kind"]) else {
        let [provider, key] =
            ["encryptedBy", "keyName"].map(|it| word(content, &[it]).unwrap_or_default());
        return format!("Encrypted by {provider}, with {key}");
    };
    let names = ["namespace", "name"].into_iter().filter_map(|it| word(content, &["metadata", it]));
    format!("{kind} {}", names.collect::<Vec<_>>().join("/")).trim_end().to_owned()
}

/// `kubectl apply` copies the data into an annotation, so those are hidden too.
fn mask(secret: &mut Node) {
    let Node::Map(fields) = secret else { return };
    for (name, node) in fields {
        match (name.as_str(), node) {
            ("kind" | "apiVersion" | "type" | "immutable", _) => {}
            ("metadata", Node::Map(parts)) => {
                parts.iter_mut().filter(|it| it.0 == "annotations").for_each(|it| hide(&mut it.1));
            }
            (_, node) => hide(node),
        }
    }
}

/// The names of a map's fields stay.
fn hide(node: &mut Node) {
    if let Node::Map(fields) = node {
        for (_, value) in fields {
            *value = Node::Text(HIDDEN.to_owned());
        }
    } else {
        *node = Node::Text(HIDDEN.to_owned());
    }
}
