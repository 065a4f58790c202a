//! Refuses an older version to match which a controller might erase a volume.

use hyper::StatusCode;
use quorate_undo::{
    kubernetes::{Manifest, endangered_claim},
    schedule::Stage,
};
use serde_json::{Value, json};

use super::{
    cluster::Stop,
    kubectl::{Proxy, Reply, segment, text},
};

const WAY_OUT: &str = "--allow-erasing-volumes writes it all the same";

/// Whether it is a built-in kind that decides on the number of a `StatefulSet`'s pods.
pub(super) fn sets_replicas(object: &Manifest) -> bool {
    let name = (object.group(), object.kind());
    matches!((&*name.0, &*name.1), ("apps", "StatefulSet") | ("autoscaling", _))
}

/// Call it for an object that is replaced, that sets replicas, or that predates claims near it.
/// `tried` is the answer to the dry run of `object`, and `present` what that would replace.
pub(super) async fn check(
    proxy: &Proxy,
    object: &Manifest,
    tried: &Value,
    present: Option<&Value>,
) -> Result<(), Stop> {
    let namespace = object.namespace();
    let danger = if object.stage() == Stage::CustomResources {
        erasable_volume(proxy, &namespace).await
    } else if !sets_replicas(object) {
        Ok(None)
    } else if object.group() == "apps" {
        deleted_claim(proxy, &namespace, tried, present).await
    } else {
        scaled_claim(proxy, &namespace, tried, present.is_some()).await
    };
    match danger {
        Ok(None) => Ok(()),
        Ok(Some(danger)) => Err(format!("{danger}; {WAY_OUT}").into()),
        Err(Stop::Refused(why)) => {
            Err(format!("it is not known whether it gets a volume erased: {why}; {WAY_OUT}").into())
        }
        Err(failed) => Err(failed),
    }
}

/// Only its operator knows what a custom resource's older version means for the claims near it.
async fn erasable_volume(proxy: &Proxy, namespace: &str) -> Result<Option<String>, Stop> {
    let claims = claims(proxy, namespace).await?;
    let names = claims.items("/items").map(|it| text(it, "/spec/volumeName"));
    for name in names.filter(|it| !it.is_empty()) {
        let volume = proxy.get(&format!("/api/v1/persistentvolumes/{}", segment(name))).await?;
        if volume.status != StatusCode::NOT_FOUND
            && volume.succeeded()?.text("/spec/persistentVolumeReclaimPolicy") != "Retain"
        {
            return Ok(Some(format!(
                "to match this version, its operator may delete claims, which ERASES the volume \
                 {name}: give the volumes the reclaim policy Retain"
            )));
        }
    }
    Ok(None)
}

async fn deleted_claim(
    proxy: &Proxy,
    namespace: &str,
    older: &Value,
    present: Option<&Value>,
) -> Result<Option<String>, Stop> {
    let policy = older.pointer("/spec/persistentVolumeClaimRetentionPolicy");
    if !policy.and_then(Value::as_object).is_some_and(|it| it.values().any(|it| it == "Delete")) {
        return Ok(None);
    }
    let claims = claims(proxy, namespace).await?;
    let names = claims.items("/items").map(|it| text(it, "/metadata/name"));
    Ok(endangered_claim(older, present, names).map(|claim| {
        format!(
            "this version lets the StatefulSet delete the claim {claim}, which may ERASE its volume"
        )
    }))
}

/// An autoscaler that returns enforces its maximum. An older one may go down to its minimum.
async fn scaled_claim(
    proxy: &Proxy,
    namespace: &str,
    autoscaler: &Value,
    is_replacing: bool,
) -> Result<Option<String>, Stop> {
    if text(autoscaler, "/spec/scaleTargetRef/kind") != "StatefulSet" {
        return Ok(None);
    }
    let [space, name] = [namespace, text(autoscaler, "/spec/scaleTargetRef/name")].map(segment);
    let target =
        proxy.get(&format!("/apis/apps/v1/namespaces/{space}/statefulsets/{name}")).await?;
    if target.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let mut scaled = target.succeeded()?.body;
    let bound = if is_replacing { "/spec/minReplicas" } else { "/spec/maxReplicas" };
    if let Some(replicas) = scaled.pointer_mut("/spec/replicas") {
        *replicas = autoscaler.pointer(bound).cloned().unwrap_or(json!(1));
    }
    deleted_claim(proxy, namespace, &scaled, None).await
}

/// The claims of a namespace, or for the empty one all claims.
async fn claims(proxy: &Proxy, namespace: &str) -> Result<Reply, Stop> {
    let path = match namespace {
        "" => "/api/v1/persistentvolumeclaims".to_owned(),
        _ => format!("/api/v1/namespaces/{}/persistentvolumeclaims", segment(namespace)),
    };
    Ok(proxy.get(&path).await?.succeeded()?)
}
