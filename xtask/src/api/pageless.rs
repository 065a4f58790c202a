//! Finds the types and traits that a library's signatures name, and that its users cannot look up.

use std::collections::BTreeSet;

use serde_json::Value;

use super::LIBRARIES;

/// The fields of an item that list the ids of further items on its page.
const PARTS: [&str; 6] = ["fields", "implementations", "impls", "items", "tuple", "variants"];

/// The names, in rustdoc's `description` of a library, of its hidden or private items and of the
/// items of internal crates. The index also has items without a page, so this walks from the root.
pub(super) fn named(description: &Value) -> BTreeSet<String> {
    let get = |pointer: String| description.pointer(&pointer);
    let mut shown = BTreeSet::new();
    let mut mentions = Vec::new();
    let mut ids: Vec<_> = description.get("root").into_iter().collect();
    while let Some(id) = ids.pop() {
        let Some(item) = get(format!("/index/{id}/inner")) else { continue };
        // rustdoc adds these implementations by itself.
        let is_added = item.pointer("/impl/blanket_impl").is_some_and(|it| !it.is_null())
            || item.pointer("/impl/is_synthetic") == Some(&true.into());
        if is_added || !shown.insert(id.as_u64()) {
            continue;
        }
        ids.extend(item.pointer("/use/id"));
        let mut values = vec![item];
        while let Some(value) = values.pop() {
            ids.extend(
                PARTS
                    .iter()
                    .filter_map(|part| value.get(part)?.as_array())
                    .flatten()
                    .filter(|it| it.is_u64()),
            );
            mentions.extend(value.get("id").zip(value.get("path").and_then(Value::as_str)));
            values.extend(value.as_array().into_iter().flatten());
            values.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
        }
    }
    let has_page = |id: &Value| match get(format!("/paths/{id}/crate_id")).and_then(Value::as_u64) {
        None | Some(0) => shown.contains(&id.as_u64()),
        Some(_) => {
            !get(format!("/paths/{id}/path/0")).and_then(Value::as_str).is_some_and(is_internal)
        }
    };
    mentions.into_iter().filter(|(id, _)| !has_page(id)).map(|(_, name)| name.to_owned()).collect()
}

fn is_internal(crate_name: &str) -> bool {
    crate_name.starts_with("quorate_") && !LIBRARIES.contains(&&*crate_name.replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hidden_and_internal_types_are_named() {
        let inputs = ["Shown", "Hidden", "Private", "Internal", "NodeId", "Vec"];
        let inputs: Vec<_> =
            (1..).zip(inputs).map(|(id, it)| json!({"id": id, "path": it})).collect();
        let description = json!({
            "root": 10,
            "index": {
                "10": {"inner": {"module": {"items": [11, 12]}}},
                "11": {"inner": {"function": {"inputs": inputs}}},
                "12": {"inner": {"use": {"id": 1}}},
                "1": {"inner": {"struct": {"impls": [13]}}},
                "13": {"inner": {"impl": {"blanket_impl": {"id": 9, "path": "T"}}}},
                "2": {"inner": {"struct": {}}},
            },
            "paths": {
                "1": {"crate_id": 0, "path": ["quorate", "Shown"]},
                "2": {"crate_id": 0, "path": ["quorate", "Hidden"]},
                "4": {"crate_id": 1, "path": ["quorate_host", "Internal"]},
                "5": {"crate_id": 2, "path": ["quorate_raft", "NodeId"]},
                "6": {"crate_id": 3, "path": ["alloc", "vec", "Vec"]},
            },
        });
        assert!(named(&description).iter().eq(["Hidden", "Internal", "Private"]));
    }
}
