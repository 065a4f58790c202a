//! Finds the claims that a `StatefulSet`'s controller would delete to match an older version.
//!
//! Source: `StatefulSetPersistentVolumeClaimRetentionPolicy` in `apps/v1` of kubernetes/api.

use serde_json::Value;

const WHEN_SCALED: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenScaled";
const WHEN_DELETED: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted";

/// The first of a namespace's `claims` that the `StatefulSet` `older` would put at risk: it has no
/// replica for the claim and deletes such claims, or it ends a retention that `present` has.
pub fn endangered_claim<'c>(
    older: &Value,
    present: Option<&Value>,
    mut claims: impl Iterator<Item = &'c str>,
) -> Option<&'c str> {
    let deletes = |set: &Value, when| set.pointer(when).is_some_and(|it| it == "Delete");
    let ends = |when| deletes(older, when) && present.is_some_and(|it| !deletes(it, when));
    let ends_retention = ends(WHEN_SCALED) || ends(WHEN_DELETED);
    let number = |pointer| older.pointer(pointer).and_then(Value::as_u64);
    let first = number("/spec/ordinals/start").unwrap_or(0);
    let kept = first..first.saturating_add(number("/spec/replicas").unwrap_or(1));
    let templates = older.pointer("/spec/volumeClaimTemplates")?.as_array()?;
    let ordinal = |claim: &str, template: &Value| {
        let prefix = format!("{}-{}-", name(template)?, name(older)?);
        claim.strip_prefix(&prefix)?.parse::<u64>().ok()
    };
    claims.find(|claim| {
        let mut ordinals = templates.iter().filter_map(|template| ordinal(claim, template));
        ordinals.any(|it| ends_retention || (deletes(older, WHEN_SCALED) && !kept.contains(&it)))
    })
}

fn name(object: &Value) -> Option<&str> {
    object.pointer("/metadata/name")?.as_str()
}
