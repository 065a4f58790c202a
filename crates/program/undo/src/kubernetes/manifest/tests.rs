//! The questions that an undo asks of one object, or of an old one and its successor.

use serde_json::json;

use super::*;
use crate::kubernetes::{NewUids, Relink};

fn object(version: &str, kind: &str, metadata: &Value, rest: Value) -> Manifest {
    let mut object = rest;
    object["apiVersion"] = version.into();
    object["kind"] = kind.into();
    object["metadata"] = metadata.clone();
    Manifest::of(object.to_string().as_bytes()).unwrap()
}

fn core(kind: &str, metadata: &Value) -> Manifest {
    object("v1", kind, metadata, json!({}))
}

fn owner(kind: &str, name: &str, uid: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": kind, "name": name, "uid": uid, "controller": true })
}

#[test]
fn only_helms_own_marks_count() {
    let marks = |owner: &str, status: &str| {
        let labels = json!({ "owner": owner, "status": status });
        let record = core("Secret", &json!({ "uid": "a", "labels": labels }));
        [record.is_being_deleted(), record.is_uninstalled_release()]
    };
    assert_eq!(marks("helm", "uninstalling"), [true, true]);
    assert_eq!(marks("helm", "uninstalled"), [false, true]);
    assert_eq!([marks("helm", "deployed"), marks("other", "uninstalling")], [[false; 2]; 2]);
    assert!(core("Secret", &json!({ "uid": "a", "deletionTimestamp": "now" })).is_being_deleted());

    let stored =
        Manifest::of(include_bytes!("../../../testdata/kubernetes/configmap.bin")).unwrap();
    assert_eq!(["app", "owner"].map(|name| stored.body.label(name)), ["web", ""]);
    assert!(stored.has_managers() && !core("Secret", &json!({ "uid": "a" })).has_managers());
}

#[test]
fn remake_is_a_new_object_of_the_same_controller_that_holds_no_data() {
    let made = |kind, uid: &str, controller: &str| {
        let owners: Vec<_> = controller.split_whitespace().map(|it| owner("Db", it, uid)).collect();
        core(kind, &json!({ "uid": uid, "ownerReferences": owners }))
    };
    let former = made("Service", "old", "db");
    assert!(made("Service", "new", "db").is_remake_of(&former));
    assert!(
        !former.is_remake_of(&former) && !made("Service", "new", "other").is_remake_of(&former)
    );
    assert!(!made("Service", "new", "").is_remake_of(&made("Service", "old", "")));
    for kind in ["Secret", "PersistentVolumeClaim"] {
        assert!(!made(kind, "new", "db").is_remake_of(&made(kind, "old", "db")), "{kind}");
    }
}

#[test]
fn only_a_claim_is_a_pending_claim() {
    let is_pending = |kind, phase: &str| {
        let status = json!({ "status": { "phase": phase } });
        object("v1", kind, &json!({ "uid": "a" }), status).is_pending_claim()
    };
    assert!(is_pending("PersistentVolumeClaim", "Pending"));
    assert!(!is_pending("PersistentVolumeClaim", "Bound") && !is_pending("Pod", "Pending"));
}

#[test]
fn what_kubernetes_derives_is_skipped_and_a_revision_precedes_its_workload() {
    let plain = json!({ "uid": "a" });
    assert_eq!(core("RangeAllocation", &plain).skip(), Some(Skip::Derived));
    let labels = json!({ "endpoints.kubernetes.io/managed-by": "endpoint-controller" });
    let managed = core("Endpoints", &json!({ "uid": "a", "labels": labels }));
    assert_eq!([managed.skip(), core("Endpoints", &plain).skip()], [Some(Skip::Derived), None]);
    let owned_by = |kind| {
        core("Service", &json!({ "uid": "a", "ownerReferences": [owner(kind, "b", "b")] })).skip()
    };
    assert_eq!(["Pod", "Db"].map(owned_by), [Some(Skip::Derived), None]);
    let revision = object("apps/v1", "ControllerRevision", &plain, json!({}));
    assert_eq!(revision.stage(), Stage::Configuration);
}

#[test]
fn object_keeps_its_other_owners_and_only_a_claim_loses_the_pod_that_condemns_it() {
    let with = |kind, owners: &[Value]| {
        core(kind, &json!({ "uid": "a", "name": "data-db-0", "ownerReferences": owners }))
    };
    let sought = |kind, owner| {
        let former = &with(kind, &[owner]);
        Relink { former, present: &with(kind, &[]), was_absent: true }.sought().count()
    };
    let claim = "PersistentVolumeClaim";
    assert_eq!(sought(claim, owner("Pod", "db-0", "p")), 0);
    assert_eq!(sought(claim, owner("Pod", "other", "p")), 1);
    assert_eq!(sought(claim, owner("Db", "db-0", "p")), 1);
    assert_eq!(sought("Secret", owner("Pod", "db-0", "p")), 1);

    let uids = |present: &[&str]| {
        let owners: Vec<_> = present.iter().map(|uid| owner("Db", "db", uid)).collect();
        let former = &with("Secret", &[owner("Db", "db", "old")]);
        let relink = Relink { former, present: &with("Secret", &owners), was_absent: true };
        let (owners, _) = relink.owners(&NewUids::from([("old".into(), "new".into())]));
        owners.into_iter().map(|it| it.uid).collect::<Vec<_>>()
    };
    assert_eq!(uids(&["old", "new", "third"]), ["new", "third"]);
}
