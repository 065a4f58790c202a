//! `ctl undo --kubeconfig` where a controller would not derive the same dependents again.

use serde_json::{Value, json};

use crate::{
    undo::{assert_has, command_of},
    undo_control_plane::ControlPlane,
};

fn owned_by(version: &str, kind: &str, key: &str) -> Value {
    let name = key.rsplit('/').next();
    let owner = json!({
        "apiVersion": version, "kind": kind, "name": name, "uid": key, "controller": true,
    });
    json!({ "metadata": { "ownerReferences": [owner] } })
}

#[test]
fn replica_sets_return_before_a_paused_deployment_and_no_other() {
    for (range, counts) in [
        ("/tenant/deployments/ --prefix", "Bring back: 3\nNothing"),
        ("/tenant/ --prefix", "Bring back: 3\nSkip: 1\nNothing"),
    ] {
        let plane = ControlPlane::start();
        let keys =
            |name| ["deployments", "replicasets"].map(|plural| format!("{plural}/shop/{name}"));
        for name in ["paused", "plain"] {
            let [deployment, set] = keys(name);
            plane.put(&deployment, json!({ "spec": { "paused": name == "paused" } }));
            plane.put(&set, owned_by("apps/v1", "Deployment", &deployment));
        }
        let then = plane.member.revision();
        for key in ["paused", "plain"].into_iter().flat_map(keys) {
            plane.delete(&key);
        }
        let shown = plane.member.ctl(&format!("undo {range} --kubeconfig --to {then}"));
        assert_has(&shown, &[counts]);
        plane.member.ctl(command_of(&shown));
        let expected = [
            "POST namespaces/shop/replicasets/paused",
            "POST namespaces/shop/deployments/paused",
            "PATCH namespaces/shop/replicasets/paused",
            "POST namespaces/shop/deployments/plain",
        ];
        assert_eq!(plane.writes(), expected);
    }
}

#[test]
fn unfinished_rollout_is_refused_until_the_former_object_is_back() {
    let plane = ControlPlane::start();
    let key = "statefulsets/shop/db";
    let set =
        json!({ "status": { "observedGeneration": 2, "replicas": 2, "updateRevision": "b" } });
    plane.put(key, set.clone());
    let then = plane.member.revision();
    plane.delete(key);
    let shown = plane.preview(then, "");
    assert_has(&shown, &["Refused: 1", "its rollout was not finished"]);
    assert_has(&plane.member.refusal(command_of(&shown)), &["without --kubeconfig"]);
    plane.put(key, json!({ "metadata": { "uid": "other" } }));
    assert_has(&plane.member.refusal(command_of(&shown)), &["deleted its successor"]);
    plane.put(key, set);
    assert_has(&plane.member.ctl(command_of(&shown)), &["Already as they were: 1"]);
    assert!(plane.writes().is_empty());
}

#[test]
fn ephemeral_claim_returns_only_with_its_pod() {
    let plane = ControlPlane::start();
    let objects = [
        ("pods/shop/bare", json!({})),
        ("pods/shop/db-0", owned_by("apps/v1", "StatefulSet", "statefulsets/shop/db")),
        ("persistentvolumeclaims/shop/bare-tmp", owned_by("v1", "Pod", "pods/shop/bare")),
        ("persistentvolumeclaims/shop/db-0-tmp", owned_by("v1", "Pod", "pods/shop/db-0")),
    ];
    for (key, object) in &objects {
        plane.put(key, object.clone());
    }
    let then = plane.member.revision();
    for (key, _) in objects {
        plane.delete(key);
    }
    let shown = plane.preview(then, "");
    assert_has(&shown, &["Bring back: 2\nSkip: 2\n", "it ends with its pod"]);
    plane.member.ctl(command_of(&shown));
    let expected = [
        "POST namespaces/shop/persistentvolumeclaims/bare-tmp",
        "POST namespaces/shop/pods/bare",
        "PATCH namespaces/shop/persistentvolumeclaims/bare-tmp",
    ];
    assert_eq!(plane.writes(), expected);
}

#[test]
fn object_that_is_changed_back_gets_its_former_field_managers() {
    let plane = ControlPlane::start();
    let managers = json!([{ "manager": "helm" }]);
    let key = "configmaps/shop/app";
    plane.put(key, json!({ "data": "old", "metadata": { "managedFields": managers } }));
    let then = plane.member.revision();
    plane.put(key, json!({ "data": "new" }));
    plane.member.ctl(command_of(&plane.preview(then, "")));
    assert_eq!(plane.object(key)["metadata"]["managedFields"], managers);
}
