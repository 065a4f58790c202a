//! Finds the types and traits that a library's signatures name, and that its users cannot look up.

use std::collections::BTreeSet;

use serde_json::Value;

use super::LIBRARIES;

/// The names, in rustdoc's `description` of a library, of its hidden or private items and of the
/// items of internal crates.
pub(super) fn named(description: &Value) -> BTreeSet<String> {
    let get = |pointer: String| description.pointer(&pointer);
    let is_internal =
        |name: &str| name.starts_with("quorate_") && !LIBRARIES.contains(&&*name.replace('_', "-"));
    let has_page = |id: u64| match get(format!("/paths/{id}/crate_id")).and_then(Value::as_u64) {
        None | Some(0) => get(format!("/index/{id}")).is_some(),
        Some(_) => {
            !get(format!("/paths/{id}/path/0")).and_then(Value::as_str).is_some_and(is_internal)
        }
    };
    let items = description.get("index").and_then(Value::as_object).into_iter().flatten();
    let own = items.map(|(_, item)| item).filter(|it| it.get("crate_id") == Some(&0.into()));
    let mut pending: Vec<_> = own.filter_map(|item| item.get("inner")).collect();
    let mut names = BTreeSet::new();
    while let Some(value) = pending.pop() {
        // rustdoc adds these implementations by itself.
        let is_added = value.get("blanket_impl").is_some_and(|it| !it.is_null())
            || value.get("is_synthetic") == Some(&true.into());
        if is_added {
            continue;
        }
        let id = value.get("id").and_then(Value::as_u64);
        if let Some((id, name)) = id.zip(value.get("path").and_then(Value::as_str))
            && !has_page(id)
        {
            names.insert(name.to_owned());
        }
        pending.extend(value.as_array().into_iter().flatten());
        pending.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
    }
    names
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
            "index": {
                "0": {"crate_id": 0, "inner": {"function": {"inputs": inputs}}},
                "1": {"crate_id": 0, "inner": {"impl": {"blanket_impl": {"id": 9, "path": "T"}}}},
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
