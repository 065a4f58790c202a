//! Words kube-apiserver's refusals, each with the way out that its status shows.

use hyper::StatusCode;
use quorate_undo::{kubernetes::Manifest, schedule::Stage};

use super::kubectl::{Reply, text};

pub(super) const RAW_UNDO: &str = "undo this key without --kubeconfig, and then apply this plan";

/// Why kube-apiserver has refused a write, and a way out where its status shows one.
pub(super) fn reason(reply: &Reply) -> String {
    let is_about = |field: &str| {
        reply.text("/details/kind") == "Service"
            && reply.items("/details/causes").any(|it| text(it, "/field").ends_with(field))
    };
    let way_out = if reply.status == StatusCode::BAD_REQUEST {
        "; for an unknown field, add it to the definition, or save the object without it by \
         --manifests"
    } else if reply.status.is_server_error() {
        "; if a webhook's server is gone, bring that back first, or delete the webhook's \
         configuration and undo that too"
    } else if is_about("clusterIPs") {
        "; delete the Service that has this address, which `kubectl get services -A` shows. Or \
         save this one by --manifests, create it without its address, and preview the undo again"
    } else if is_about("nodePort") || is_about("healthCheckNodePort") {
        "; give another port to the Service that has this one, which `kubectl get services -A` \
         shows"
    } else {
        ""
    };
    reply.message() + way_out
}

pub(super) fn unserved(object: &Manifest) -> String {
    let why =
        format!("kube-apiserver does not serve {} in {}", object.kind(), object.api_version());
    if object.stage() == Stage::CustomResources {
        format!("{why}: install its definition with that version")
    } else if object.owners().is_empty() {
        format!("{why}: {RAW_UNDO}")
    } else {
        format!("{why}: undo its owners' keys and this one without --kubeconfig")
    }
}
