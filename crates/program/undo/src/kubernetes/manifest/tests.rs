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

/// A workload of generation 2 in JSON, and in protobuf with these fields of numbers or texts.
fn rollouts(kind: &str, fields: &[(&[u64], &str, Value)]) -> [Rollout; 2] {
    let mut json = json!({});
    let mut envelope = Vec::new();
    let head: [(&[u64], _, _); 3] = [
        (&[1, 1], "apiVersion", json!("apps/v1")),
        (&[1, 2], "kind", json!(kind)),
        (&[2, 1, 7], "metadata/generation", json!(2)),
    ];
    for (numbers, names, value) in head.iter().chain(fields) {
        *names.split('/').fold(&mut json, |it, name| &mut it[name]) = value.clone();
        let (last, outer) = numbers.split_last().unwrap();
        let tag = u32::try_from(*last).unwrap();
        let mut message = field_at(&envelope, outer).unwrap().to_vec();
        if let Value::String(text) = value {
            prost::encoding::string::encode(tag, text, &mut message);
        } else {
            prost::encoding::uint64::encode(tag, &value.as_u64().unwrap_or(1), &mut message);
        }
        envelope = with_items(&envelope, outer, &[&message]).unwrap();
    }
    [json.to_string().into_bytes(), [ENVELOPE_MAGIC, &envelope].concat()]
        .map(|it| Manifest::of(&it).unwrap().rollout())
}

#[test]
fn rollout_is_settled_only_if_the_status_shows_no_other_pods() {
    let replicas = ["status/replicas", "status/updatedReplicas"];
    let scheduled = ["status/currentNumberScheduled", "status/updatedNumberScheduled"];
    for (kind, numbers, [pods, updated], unsettled) in [
        ("Deployment", [1, 2, 3], replicas, Rollout::InReplicaSets),
        ("DaemonSet", [5, 1, 6], scheduled, Rollout::InPods),
    ] {
        let of = |counts: [u64; 3]| {
            let paths = numbers.map(|it| [2, 3, it]);
            let names = ["status/observedGeneration", pods, updated];
            rollouts(kind, &[0, 1, 2].map(|it| (&paths[it][..], names[it], json!(counts[it]))))
        };
        assert_eq!([[2, 3, 2], [1, 3, 3]].map(of), [[unsettled; 2]; 2], "{kind}");
        let settled = [[2, 3, 3], [1, 0, 0], [0, 3, 0]];
        assert_eq!(settled.map(of), [[Rollout::Settled; 2]; 3], "{kind}");
    }
    let paused = rollouts("Deployment", &[(&[2, 2, 7], "spec/paused", json!(true))]);
    assert_eq!(paused, [Rollout::InReplicaSets; 2]);
}

#[test]
fn stateful_set_is_unfinished_by_its_revisions_and_not_by_a_terminating_pod() {
    let is_unfinished = |(strategy, current, counts): (&str, &str, [u64; 3])| {
        let fields: [(&[u64], _, _); 7] = [
            (&[2, 2, 1], "spec/replicas", json!(3)),
            (&[2, 2, 7, 1], "spec/updateStrategy/type", json!(strategy)),
            (&[2, 3, 1], "status/observedGeneration", json!(counts[0])),
            (&[2, 3, 2], "status/replicas", json!(counts[1])),
            (&[2, 3, 5], "status/updatedReplicas", json!(counts[2])),
            (&[2, 3, 6], "status/currentRevision", json!(current)),
            (&[2, 3, 7], "status/updateRevision", json!("new")),
        ];
        let [stored, json] = rollouts("StatefulSet", &fields);
        assert_eq!(stored, json);
        stored == Rollout::InPods
    };
    let [rolling, held] = ["RollingUpdate", "OnDelete"];
    let unfinished = [
        (rolling, "old", [2, 3, 2]),
        (rolling, "new", [1, 3, 3]),
        (held, "new", [2, 3, 2]),
        (held, "old", [2, 0, 0]),
    ];
    assert_eq!(unfinished.map(is_unfinished), [true; 4]);
    let finished = [
        (rolling, "new", [2, 3, 2]),
        (rolling, "old", [2, 3, 3]),
        (rolling, "old", [1, 0, 0]),
        (rolling, "old", [0, 3, 0]),
        (held, "old", [2, 3, 3]),
        (held, "new", [2, 0, 0]),
    ];
    assert_eq!(finished.map(is_unfinished), [false; 6]);
}

#[test]
fn partition_holds_a_rollout_back_even_without_pods() {
    let of = |(partition, observed, current): (u64, u64, &str)| {
        let fields: [(&[u64], _, _); 4] = [
            (&[2, 2, 7, 2, 1], "spec/updateStrategy/rollingUpdate/partition", json!(partition)),
            (&[2, 3, 1], "status/observedGeneration", json!(observed)),
            (&[2, 3, 6], "status/currentRevision", json!(current)),
            (&[2, 3, 7], "status/updateRevision", json!("new")),
        ];
        rollouts("StatefulSet", &fields)
    };
    assert_eq!([(1, 2, "old"), (1, 1, "new")].map(of), [[Rollout::InPods; 2]; 2]);
    assert_eq!([(0, 2, "old"), (1, 2, "new")].map(of), [[Rollout::Settled; 2]; 2]);
}

#[test]
fn dependent_returns_with_its_owner_unless_it_was_ending_or_has_left() {
    let web = core("Web", &json!({ "uid": "w" }));
    let set = |uid, deletion: Option<&str>| {
        let owners = [owner("Web", "web", uid)];
        core("Set", &json!({ "ownerReferences": owners, "deletionTimestamp": deletion }))
    };
    let [owned, left] = ["w", "x"].map(|it| set(it, None));
    let ending = set("x", Some("now"));
    let presents = [None, Some(&owned), Some(&ending), Some(&left)];
    assert_eq!(presents.map(|it| owned.returns_with(&web, it)), [true, true, true, false]);
    assert!(!left.returns_with(&web, None) && !set("w", Some("now")).returns_with(&web, None));
}

#[test]
fn ephemeral_claim_is_named_after_the_pod_that_controls_it() {
    let is_ephemeral = |kind, name: &str, controller| {
        let owners = [owner(controller, "db-0", "p")];
        core(kind, &json!({ "name": name, "ownerReferences": owners })).ephemeral_pod() == Some("p")
    };
    let claim = "PersistentVolumeClaim";
    let names = ["db-0-tmp", "other", "db-0-data-db-0"];
    assert_eq!(names.map(|it| is_ephemeral(claim, it, "Pod")), [true, false, false]);
    assert!(!is_ephemeral(claim, "db-0-tmp", "Db") && !is_ephemeral("Secret", "db-0-tmp", "Pod"));
}
