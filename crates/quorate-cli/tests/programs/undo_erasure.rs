//! A raw undo of the objects to match which Kubernetes deletes claims.

use serde_json::{Value, json};

use crate::undo::{Member, assert_has, command_of};

#[test]
fn raw_undo_refuses_an_older_version_that_erases_a_volume() {
    let member = Member::start("");
    let put = |path: &str, kind: &str, mut object: Value| {
        let (version, kind) = kind.split_once(' ').unwrap();
        object["apiVersion"] = version.into();
        object["kind"] = kind.into();
        object["metadata"]["name"] = path.rsplit('/').next().into();
        object["metadata"]["uid"] = path.into();
        member.ctl(&format!("put /registry/{path} {object}"));
    };
    let keys = ["statefulsets/shop/db", "horizontalpodautoscalers/shop/db", "jobs/shop/load"];
    let put_all = |count: u64| {
        let spec = json!({
            "replicas": count,
            "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
            "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
        });
        put(keys[0], "apps/v1 StatefulSet", json!({ "spec": spec }));
        let target = json!({ "kind": "StatefulSet", "name": "db" });
        let spec = json!({ "maxReplicas": count, "scaleTargetRef": target });
        put(keys[1], "autoscaling/v2 HorizontalPodAutoscaler", json!({ "spec": spec }));
        let spec = json!({ "ttlSecondsAfterFinished": count });
        let status = json!({ "conditions": [{ "type": "Complete" }] });
        put(keys[2], "batch/v1 Job", json!({ "spec": spec, "status": status }));
    };
    let put_volume = |policy: &str| {
        let spec = json!({ "persistentVolumeReclaimPolicy": policy });
        put("persistentvolumes/disk", "v1 PersistentVolume", json!({ "spec": spec }));
    };
    let put_claim = |owner: &str| {
        let metadata = json!({ "ownerReferences": [{ "name": "load", "uid": owner }] });
        let claim = json!({ "metadata": metadata, "spec": { "volumeName": "disk" } });
        put("persistentvolumeclaims/shop/data-db-1", "v1 PersistentVolumeClaim", claim);
    };
    put("namespaces/shop", "v1 Namespace", json!({}));
    put_all(1);
    let then = member.revision();
    put_all(2);
    put_volume("Delete");
    let preview = |key: &str| member.ctl(&format!("undo /registry/{key} --to {then}"));
    let refused = || keys.map(|key| preview(key).contains("ERASES the volume disk"));
    put_claim("another");
    assert_eq!(refused(), [false; 3], "the claim has neither a pod nor the Job as its owner");
    put_claim(keys[2]);
    put("pods/shop/db-1", "v1 Pod", json!({}));
    assert_eq!(refused(), [true; 3]);
    let whole = member.ctl(&format!("undo --kubernetes-namespace shop --to {then}"));
    assert!(whole.contains("DELETE: 2") && !whole.contains("will be refused"), "{whole}");
    put_volume("Retain");
    assert_eq!(refused(), [false; 3]);

    let shown = preview(keys[0]);
    put_volume("Delete");
    assert_has(&member.refusal(command_of(&shown)), &["the claim data-db-1", "Written: 0."]);
    let insistent = format!("{} --allow-erasing-volumes", command_of(&shown));
    assert_has(&member.ctl(&insistent), &["Written: 1."]);
}
