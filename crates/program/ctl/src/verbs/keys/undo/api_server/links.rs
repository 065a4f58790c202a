//! Gives a written object its owners, under their present UIDs, and then its field managers.
//!
//! Owners are found by kind and name, so it does not matter which run has created them.

use hyper::StatusCode;
use quorate_undo::kubernetes::{Manifest, NewUids, Owner, Relink, UNDO_MANAGER};
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, Stop},
    kubectl::Reply,
};

/// A controller may write a new object several times in a row.
const LINK_CONFLICTS_MAX: usize = 20;

/// Links the object at `path`. Returns a note on the owners that it does not get.
pub(super) async fn link(
    cluster: &mut Cluster,
    path: &str,
    former: &Manifest,
    was_absent: bool,
    is_written: bool,
) -> Result<String, Stop> {
    for _ in 0..LINK_CONFLICTS_MAX {
        let mut reply = cluster.proxy.get(path).await?.succeeded()?;
        let present = reply.object()?;
        let relink = Relink { former, present: &present, was_absent };
        let mut uids = NewUids::new();
        for owner in relink.sought() {
            let uid = living_uid(cluster, owner, &former.namespace()).await?;
            uids.extend(uid.map(|it| (owner.uid.clone(), it)));
        }
        let (owners, lost) = relink.owners(&uids);
        // kube-apiserver makes the undo the manager of what a patch changes, so they are two.
        if owners != present.owners() {
            reply = patch(cluster, path, &reply, "ownerReferences", json!(owners)).await?;
        }
        if reply.status.is_success() {
            let present = &reply.object()?;
            let has_lost_managers = is_written && former.has_managers();
            if has_lost_managers || present.has_manager(UNDO_MANAGER) {
                let managers = Relink { former, present, was_absent }.managers(&uids);
                reply = patch(cluster, path, &reply, "managedFields", managers.into()).await?;
            }
        }
        if reply.status != StatusCode::CONFLICT {
            reply.succeeded()?;
            let note = |it: &&Owner| format!("it has lost its owner, the {} {}", it.kind, it.name);
            return Ok(lost.iter().map(note).collect::<Vec<_>>().join("; "));
        }
    }
    Err("other clients keep changing it".to_owned().into())
}

/// The UID of the object that has the owner's name, unless that is being deleted.
async fn living_uid(
    cluster: &mut Cluster,
    owner: &Owner,
    namespace: &str,
) -> Result<Option<String>, Stop> {
    let Cluster { proxy, resources, .. } = cluster;
    let Some(resource) = resources.of(proxy, &owner.api_version, &owner.kind).await?? else {
        return Ok(None);
    };
    let found = proxy.get(&resource.path(namespace, &owner.name)).await?;
    if found.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let found = found.succeeded()?.object()?;
    Ok((!found.is_terminating()).then(|| found.uid().to_owned()))
}

/// Replaces a list in the metadata, unless the object has changed since it was `read`.
async fn patch(
    cluster: &Cluster,
    path: &str,
    read: &Reply,
    name: &str,
    list: Value,
) -> anyhow::Result<Reply> {
    let patch = json!({ "metadata": { "resourceVersion": read.version(), name: list } });
    cluster.proxy.patch(path, &patch).await
}
