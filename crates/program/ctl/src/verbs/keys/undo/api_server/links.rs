//! Gives a written object its owners, under their present UIDs, and then its field managers.
//!
//! Owners are found by kind and name, so it does not matter which run has created them.

use hyper::StatusCode;
use quorate_undo::kubernetes::{Manifest, NewUids, Owner, Relink, UNDO_MANAGER};
use serde_json::{Value, json};

use super::{
    alteration,
    cluster::{Cluster, Stop},
    kubectl::{Reply, text},
};

/// A controller may write a new object several times in a row.
const LINK_CONFLICTS_MAX: usize = 20;

pub(super) struct Linked {
    /// Names the owners and managers that the object does not get.
    pub(super) note: String,
    /// Names the fields that admission has changed in the patches.
    pub(super) alterations: String,
}

/// Links the object at `path`.
pub(super) async fn link(
    cluster: &mut Cluster,
    path: &str,
    former: &Manifest,
    was_absent: bool,
    is_written: bool,
) -> Result<Linked, Stop> {
    let mut alterations = String::new();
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
        // Each patch names the version that was read, so no other client has come between.
        let mut compare = |reply: &Reply| {
            if alterations.is_empty() && reply.status.is_success() {
                alterations = alteration::between(&present, reply);
            }
        };
        compare(&reply);
        let mut notes = Vec::new();
        if reply.status.is_success() {
            let present = &reply.object()?;
            let has_lost_managers =
                (is_written || !present.has_managers()) && former.has_managers();
            if has_lost_managers || present.has_manager(UNDO_MANAGER) {
                let managers = Relink { former, present, was_absent }.managers(&uids);
                (reply, notes) = set_managers(cluster, path, &reply, former, &managers).await?;
                compare(&reply);
            }
        }
        if reply.status != StatusCode::CONFLICT {
            reply.succeeded()?;
            let note = |it: &&Owner| format!("it has lost its owner, the {} {}", it.kind, it.name);
            notes.extend(lost.iter().map(note));
            return Ok(Linked { note: notes.join("; "), alterations });
        }
    }
    Err("other clients keep changing it".to_owned().into())
}

/// Returns the answer, and a note for each manager that kube-apiserver has left out.
///
/// If it cannot convert the object to one manager's version, it drops all of them and reports
/// success. A dry run finds that out while the undo's own entry still marks the object.
async fn set_managers(
    cluster: &mut Cluster,
    path: &str,
    read: &Reply,
    former: &Manifest,
    managers: &[Value],
) -> Result<(Reply, Vec<String>), Stop> {
    let own = former.api_version();
    if managers.iter().any(|it| version_of(it, &own) != own) {
        let dry = format!("{path}?dryRun=All");
        let tried = patch(cluster, &dry, read, "managedFields", managers.into()).await?;
        lost_managers(cluster, &tried, former, managers).await?;
    }
    let reply = patch(cluster, path, read, "managedFields", managers.into()).await?;
    let notes = lost_managers(cluster, &reply, former, managers).await?;
    Ok((reply, notes))
}

fn version_of<'v>(manager: &'v Value, default: &'v str) -> &'v str {
    manager.get("apiVersion").and_then(Value::as_str).unwrap_or(default)
}

/// A note for each of `sent` that the answer lacks. Refuses the loss of all, unless their versions
/// are no longer served, so that no later attempt would keep them.
async fn lost_managers(
    cluster: &mut Cluster,
    reply: &Reply,
    former: &Manifest,
    sent: &[Value],
) -> Result<Vec<String>, Stop> {
    if !reply.status.is_success() {
        return Ok(Vec::new());
    }
    let answered = reply.object()?;
    let named = sent.iter().filter(|it| !text(it, "/manager").is_empty());
    let (kept, lost): (Vec<_>, Vec<_>) =
        named.partition(|it| answered.has_manager(text(it, "/manager")));
    let Cluster { proxy, resources, .. } = cluster;
    let own = former.api_version();
    let kind = former.kind();
    let mut notes = Vec::new();
    for manager in lost {
        let version = version_of(manager, &own);
        if kept.is_empty() && resources.of(proxy, version, &kind).await??.is_some() {
            let why = "kube-apiserver drops the managers, as it does while a conversion webhook \
                       is down: repeat --apply once that webhook's server runs";
            return Err(why.to_owned().into());
        }
        notes.push(format!("it has lost its field manager {}", text(manager, "/manager")));
    }
    Ok(notes)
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
