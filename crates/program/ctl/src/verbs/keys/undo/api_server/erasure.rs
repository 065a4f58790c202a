//! Refuses an older version to match which Kubernetes erases a volume, and warns of one for which
//! that depends on an operator or on later events.

use hyper::StatusCode;
use quorate_undo::{
    kubernetes::{Manifest, StatefulSet},
    refusals,
    schedule::Stage,
};
use serde_json::Value;

use super::{
    cluster::Stop,
    kubectl::{Proxy, segment, text},
};

/// The effect of an older version on the volumes.
enum Danger {
    None,
    /// A note for the user, who decides.
    Possible(String),
    /// The reason of a refusal.
    Certain(String),
}

struct Claim {
    name: String,
    /// Empty until it is bound.
    volume: String,
}

/// Whether it is a built-in kind that decides on the number of a `StatefulSet`'s pods.
pub(super) fn sets_replicas(object: &Manifest) -> bool {
    let name = (object.group(), object.kind());
    matches!((&*name.0, &*name.1), ("apps", "StatefulSet") | ("autoscaling", _))
}

/// Call it for an object that is replaced, that sets replicas, or that predates claims near it.
/// `tried` is the answer to the dry run of `object`, and `present` what that would replace. Returns
/// a warning, or an empty text.
pub(super) async fn check(
    proxy: &Proxy,
    object: &Manifest,
    tried: &Value,
    present: Option<&Value>,
) -> Result<String, Stop> {
    let namespace = object.namespace();
    let danger = if object.stage() == Stage::CustomResources {
        of_custom_resource(proxy, &namespace).await
    } else if !sets_replicas(object) {
        Ok(Danger::None)
    } else if object.group() == "apps" {
        of_stateful_set(proxy, &namespace, tried, present).await
    } else {
        of_autoscaler(proxy, &namespace, tried).await
    };
    match danger {
        Ok(Danger::None) => Ok(String::new()),
        Ok(Danger::Possible(note)) => Ok(note),
        Ok(Danger::Certain(why)) => Err(why.into()),
        Err(Stop::Refused(why)) => Ok(format!("it is not known whether it ERASES a volume: {why}")),
        Err(failed) => Err(failed),
    }
}

/// Only its operator knows what a custom resource's older version means for the claims near it.
async fn of_custom_resource(proxy: &Proxy, namespace: &str) -> Result<Danger, Stop> {
    for claim in claims(proxy, namespace).await? {
        if let Some(volume) = erasable_volume(proxy, &claim.volume).await? {
            return Ok(Danger::Possible(format!(
                "if its operator deletes claims to match this version, that ERASES volumes such as \
                 {volume}: first give them the reclaim policy Retain"
            )));
        }
    }
    Ok(Danger::None)
}

async fn of_stateful_set(
    proxy: &Proxy,
    namespace: &str,
    older: &Value,
    present: Option<&Value>,
) -> Result<Danger, Stop> {
    let older = StatefulSet::of(older);
    Ok(match surplus(proxy, namespace, &older).await? {
        Some((claim, volume)) => Danger::Certain(refusals::erasure(&claim, &volume)),
        None if present.is_some_and(|it| older.ends_retention_of(&StatefulSet::of(it))) => {
            let note = "this version has a retention policy that deletes claims, which may ERASE \
                        their volumes";
            Danger::Possible(note.to_owned())
        }
        None => Danger::None,
    })
}

/// An autoscaler enforces its maximum, and may go down to its minimum.
async fn of_autoscaler(proxy: &Proxy, namespace: &str, autoscaler: &Value) -> Result<Danger, Stop> {
    if text(autoscaler, "/spec/scaleTargetRef/kind") != "StatefulSet" {
        return Ok(Danger::None);
    }
    let [space, name] = [namespace, text(autoscaler, "/spec/scaleTargetRef/name")].map(segment);
    let target =
        proxy.get(&format!("/apis/apps/v1/namespaces/{space}/statefulsets/{name}")).await?;
    if target.status == StatusCode::NOT_FOUND {
        return Ok(Danger::None);
    }
    let mut scaled = StatefulSet::of(&target.succeeded()?.body);
    let bound = |pointer| autoscaler.pointer(pointer).and_then(Value::as_u64).unwrap_or(1);
    scaled.replicas = bound("/spec/maxReplicas");
    if let Some((claim, volume)) = surplus(proxy, namespace, &scaled).await? {
        return Ok(Danger::Certain(refusals::erasure(&claim, &volume)));
    }
    scaled.replicas = bound("/spec/minReplicas");
    Ok(surplus(proxy, namespace, &scaled).await?.map_or(Danger::None, |(_, volume)| {
        Danger::Possible(format!("under a low load, this version ERASES the volume {volume}"))
    }))
}

/// A claim that the controller of `set` deletes, and the volume that goes with it.
async fn surplus(
    proxy: &Proxy,
    namespace: &str,
    set: &StatefulSet,
) -> Result<Option<(String, String)>, Stop> {
    if !set.deletes_when_scaled {
        return Ok(None);
    }
    for claim in claims(proxy, namespace).await? {
        let Some(pod) = set.surplus_pod(&claim.name) else { continue };
        let path = format!("/api/v1/namespaces/{}/pods/{}", segment(namespace), segment(&pod));
        if proxy.get(&path).await?.status != StatusCode::NOT_FOUND
            && let Some(volume) = erasable_volume(proxy, &claim.volume).await?
        {
            return Ok(Some((claim.name, volume)));
        }
    }
    Ok(None)
}

/// The `name` of a claim's volume, unless that is retained.
async fn erasable_volume(proxy: &Proxy, name: &str) -> Result<Option<String>, Stop> {
    if name.is_empty() {
        return Ok(None);
    }
    let volume = proxy.get(&format!("/api/v1/persistentvolumes/{}", segment(name))).await?;
    let is_erasable = volume.status != StatusCode::NOT_FOUND
        && volume.succeeded()?.text("/spec/persistentVolumeReclaimPolicy") != "Retain";
    Ok(is_erasable.then(|| name.to_owned()))
}

/// The claims of a namespace, or for the empty one all claims.
async fn claims(proxy: &Proxy, namespace: &str) -> Result<Vec<Claim>, Stop> {
    let path = match namespace {
        "" => "/api/v1/persistentvolumeclaims".to_owned(),
        _ => format!("/api/v1/namespaces/{}/persistentvolumeclaims", segment(namespace)),
    };
    let mut claims = Vec::new();
    let mut token = String::new();
    loop {
        let (page, next) = proxy.page(&path, &token).await?;
        claims.extend(page.succeeded()?.items("/items").map(|it| Claim {
            name: text(it, "/metadata/name").to_owned(),
            volume: text(it, "/spec/volumeName").to_owned(),
        }));
        if next.is_empty() {
            return Ok(claims);
        }
        token = next;
    }
}
