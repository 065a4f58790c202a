//! Binds a returning claim or volume to the other one.
//!
//! A volume names its claim by UID, and a claim returns with a new one. Without a UID, the
//! reference reserves the volume for the claim of that name, and Kubernetes binds them anew.

use anyhow::Result;
use hyper::StatusCode;
use quorate_undo::kubernetes::Manifest;
use serde_json::{Value, json};

use super::{
    cluster::Stop,
    kubectl::{Proxy, Reply, segment},
};

/// The state of a returning claim's volume.
pub(super) enum Rebinding {
    /// It waits for the claim or has it, or a newer claim wants another volume.
    Needless,
    /// It is absent.
    Gone,
    /// It is reserved for the claim now. This manifest does the same.
    Reserved(Value),
    /// Why the claim could not get it.
    Refused(String),
}

/// Frees the volume `name` from the former `claim`, which is about to be created anew. `query`
/// makes that a dry run.
pub(super) async fn reserve(
    proxy: &Proxy,
    claim: &Manifest,
    name: &str,
    query: &str,
) -> Result<Rebinding> {
    let present = get_claim(proxy, &claim.namespace(), &claim.name()).await?;
    if present.status != StatusCode::NOT_FOUND && present.text("/spec/volumeName") != name {
        return Ok(Rebinding::Needless);
    }
    let path = format!("/api/v1/persistentvolumes/{}", segment(name));
    let refused = |why: &str| Ok(Rebinding::Refused(format!("its volume {name}: {why}")));
    let volume = proxy.get(&path).await?;
    if volume.status == StatusCode::NOT_FOUND {
        return Ok(Rebinding::Gone);
    }
    if !volume.status.is_success() {
        return refused(&volume.message());
    }
    let [namespace, holder, uid] =
        ["namespace", "name", "uid"].map(|it| volume.text(&format!("/spec/claimRef/{it}")));
    if !holder.is_empty() && (namespace != claim.namespace() || holder != claim.name()) {
        return refused(&format!("it belongs to the claim {namespace}/{holder} now"));
    }
    // A claim that is there may be using the volume.
    if uid.is_empty() || uid == present.text("/metadata/uid") {
        return Ok(Rebinding::Needless);
    }
    let spec = json!({ "claimRef": { "uid": "", "resourceVersion": "" } });
    let version = volume.text("/metadata/resourceVersion");
    let patch = json!({ "metadata": { "resourceVersion": version }, "spec": spec });
    let patched = proxy.patch(&format!("{path}{query}"), &patch).await?;
    if !patched.status.is_success() {
        return refused(&patched.message());
    }
    let reserved = patched.as_replacement(version);
    reserved.map_or_else(|why| refused(&why), |it| Ok(Rebinding::Reserved(it)))
}

/// The UID of the claim that has outlived the returning `volume`, and still names it.
pub(super) async fn living_claim(proxy: &Proxy, volume: &Manifest) -> Result<Option<String>, Stop> {
    let Some((namespace, name)) = volume.volume_claim() else { return Ok(None) };
    let claim = get_claim(proxy, &namespace, &name).await?;
    let is_bound = claim.text("/spec/volumeName") == volume.name();
    if is_bound && !claim.text("/metadata/deletionTimestamp").is_empty() {
        let why = "its claim is being deleted, which might erase it: wait until the claim is gone";
        return Err(why.to_owned().into());
    }
    Ok(is_bound.then(|| claim.text("/metadata/uid").to_owned()))
}

async fn get_claim(proxy: &Proxy, namespace: &str, name: &str) -> Result<Reply> {
    let [namespace, name] = [namespace, name].map(segment);
    proxy.get(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}")).await
}
