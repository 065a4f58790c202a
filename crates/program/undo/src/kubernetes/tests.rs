use std::{fs, path::PathBuf};

use prost::encoding::encode_varint;
use serde_json::json;

use super::*;

/// Values as kube-apiserver stored them. `NAME.txt` is what `NAME.bin` decodes to.
const FIXTURES: [&str; 5] = ["configmap", "secret", "pod", "custom", "encrypted"];

fn path(name: &str, extension: &str) -> PathBuf {
    PathBuf::from(format!("{}/testdata/kubernetes/{name}.{extension}", env!("CARGO_MANIFEST_DIR")))
}

fn fixture(name: &str) -> Vec<u8> {
    fs::read(path(name, "bin")).unwrap()
}

fn text(value: &[u8]) -> String {
    Decoded::new(value).lines(0).join("\n")
}

fn field(number: u64, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint((number << 3) | 2, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    [&bytes, content].concat()
}

fn enveloped(object: &[u8]) -> Vec<u8> {
    of_kind(b"Pod", object)
}

fn of_kind(kind: &[u8], object: &[u8]) -> Vec<u8> {
    [b"k8s\0".to_vec(), field(1, &[field(1, b"v1"), field(2, kind)].concat()), field(2, object)]
        .concat()
}

#[test]
fn real_values_are_decoded() {
    for name in FIXTURES {
        let decoded = text(&fixture(name)) + "\n";
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            fs::write(path(name, "txt"), &decoded).unwrap();
        }
        assert_eq!(decoded, fs::read_to_string(path(name, "txt")).unwrap(), "{name}");
    }
}

#[test]
fn json_output_has_the_same_metadata_for_both_encodings() {
    for (name, encoding) in [("configmap", "protobuf"), ("custom", "json")] {
        let decoded = serde_json::to_value(Decoded::new(&fixture(name))).unwrap();
        let at = |path: &str| decoded.pointer(path).unwrap();
        assert_eq!(at("/encoding"), encoding);
        assert_eq!(at("/content/metadata/namespace"), "shop");
        assert_eq!(at("/content/metadata/labels"), &json!({"app": "web"}));
        assert_eq!(at("/content/metadata/finalizers"), &json!(["example.com/keep"]));
    }
}

#[test]
fn damaged_value_is_decoded_or_shown_with_the_reason() {
    for name in FIXTURES {
        let whole = fixture(name);
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            *flipped.get_mut(at).unwrap() ^= 0x9b;
            for value in [whole.get(..at).unwrap(), &flipped] {
                let shown = text(value);
                assert!(
                    !shown.contains(|c: char| c.is_control() && !"\n\t".contains(c)),
                    "{shown}"
                );
            }
        }
    }
    assert_eq!(text(b"k8s\0\x0a\x05v"), "(not decoded: field 1 is cut off)\n\"k8s\\x00\\n\\x05v\"");
    assert!(text(b"k8s\0").contains("names no kind"));
    assert!(text(b"k8s:enc:aescbc").contains("names no provider and key"));
    assert!(text(b"{\"apiVersion\":").contains("not valid JSON"));
}

#[test]
fn text_stays_text() {
    for plain in ["fast", "two\nlines", "{\"apiVersion\": 1}", "{\"a\": [", "k8s"] {
        assert_eq!(text(plain.as_bytes()), plain);
    }
    assert_eq!(text(b"\x1b[2J"), "\"\\x1b[2J\"");
    assert_eq!(text("a\u{202e}b".as_bytes()), "\"a\\u202eb\"");
    // These letters also read as field 13 with a number.
    assert!(text(&enveloped(&field(2, b"hi"))).ends_with("\n2: hi"));
    let posing = br#"{"kind":"A\u001b","apiVersion":"v1","a\nkind":"1"}"#;
    assert_eq!(text(posing), "kind: \"A\\x1b\"\napiVersion: v1\n\"a\\nkind\": \"1\"");
}

#[test]
fn decoding_is_bounded_in_depth_fields_and_size() {
    let nested = (0..1000).fold(Vec::new(), |inner, _| field(2, &inner));
    assert_eq!(Decoded::new(&enveloped(&nested)).lines(0).len(), 2 + DECODED_DEPTH_MAX);
    let deep =
        format!(r#"{{"kind":"A","apiVersion":"v1","a":{}{}}}"#, "[".repeat(99), "]".repeat(99));
    let half = field(2, &[8, 1].repeat(DECODED_FIELDS_MAX / 2));
    for (value, reason) in [
        (deep.into_bytes(), "64 levels"),
        (enveloped(&half.repeat(2)), "100000 fields"),
        (enveloped(&field(2, &vec![b'a'; DECODED_BYTES_MAX])), "4 MiB"),
    ] {
        assert!(Decoded::new(&value).problem.unwrap().contains(reason), "{reason}");
    }
}

#[test]
fn view_hides_a_secrets_data_even_if_it_is_damaged() {
    let whole = fixture("secret");
    let view = View::of(&whole, true).unwrap();
    assert_eq!((view.title.as_str(), view.fields), ("Secret shop/login", Some(text(&whole))));
    assert!(view.masked.unwrap().contains("password: (hidden)"));
    let applied = br#"{"kind":"Secret","apiVersion":"v1",
        "metadata":{"name":"a","annotations":{"b":"pw"}},"c":"pw"}"#;
    let masked = View::of(applied, true).unwrap().masked.unwrap();
    assert!(masked.contains("name: a") && !masked.contains("pw"), "{masked}");
    for cut in [&whole[..40], br#"{"apiVersion":"v1","data":{"a":"pw"},"kind":"Secret""#] {
        assert!(View::of(cut, false).unwrap().is_secret);
    }
    assert!(!View::of(&fixture("pod"), false).unwrap().is_secret);
}

#[test]
fn mark_and_owner_are_read_from_protobuf() {
    let metadata = [field(9, &[8, 1]), field(13, &field(4, b"uid"))].concat();
    let marked = enveloped(&field(1, &metadata));
    assert!(is_terminating(&marked) && Object::of(&marked).unwrap().owner.is_some());
    assert!(!FIXTURES.iter().any(|name| is_terminating(&fixture(name))));
    assert_eq!(Object::of(&fixture("encrypted")).unwrap().kind, Kind::Unreadable);
    assert_eq!(Object::of(b"{}"), None);
}

#[test]
fn namespace_has_its_objects_and_bound_volumes_and_nothing_else() {
    let shop = Namespace::new(None, "shop").unwrap();
    let has =
        |path: &str, value: &[u8]| shop.contains(format!("/registry/{path}").as_bytes(), value);
    for path in ["namespaces/shop", "pods/shop/a", "services/specs/shop/a", "a.io/cats/shop/a"] {
        assert!(has(path, b""), "{path}");
    }
    for path in
        ["namespaces/shop2", "pods/shop2/shop", "minions/shop", "a.io/shop/a", "a.io/cats/shop"]
    {
        assert!(!has(path, b""), "{path}");
    }
    for (namespace, phase, is_bound) in
        [("shop", "Bound", true), ("shop", "Released", false), ("mall", "Bound", false)]
    {
        let spec = field(2, &field(4, &field(2, namespace.as_bytes())));
        let status = field(3, &field(1, phase.as_bytes()));
        let volume = of_kind(b"PersistentVolume", &[spec, status].concat());
        assert_eq!(has("persistentvolumes/a", &volume), is_bound, "{namespace} {phase}");
    }
    assert_eq!(Namespace::new(Some(b"/k/"), "a-1").unwrap().key(), b"/k/namespaces/a-1");
    assert!(Namespace::new(None, "").is_err() && Namespace::new(None, "a/b").is_err());
}

#[test]
fn objects_in_cbor_and_yaml_are_recognised_but_not_sent() {
    for value in
        [&b"\xd9\xd9\xf7\xa2JapiVersionBv1DkindFSecret"[..], b"apiVersion: v1\nkind: Secret"]
    {
        assert!(View::of(value, true).unwrap().is_secret);
        assert_eq!(Manifest::of(value).unwrap_err(), "it is stored compressed, or as CBOR or YAML");
    }
    assert_eq!(Object::of(b"\0k8s\x01"), Some(Object::default()));
    for value in [&b"\xd9\xd9\xf7\x01"[..], b"apiVersion: 2", b"a: b\nkind: c"] {
        assert_eq!(Object::of(value), None);
    }
}

#[test]
fn manifest_keeps_all_but_the_former_life() {
    for name in ["configmap", "secret", "pod", "custom"] {
        let stored = text(&fixture(name));
        let sent = text(&Manifest::of(&fixture(name)).unwrap().encode().1);
        assert!(sent.lines().all(|line| stored.lines().any(|it| it == line)), "{sent}");
        for field in ["uid:", "creationTimestamp:", "managedFields:", "ownerReferences:"] {
            assert!(!sent.contains(field), "{name} has {field}");
        }
        assert_eq!(sent.lines().last(), stored.lines().last());
    }
    assert!(Manifest::of(&fixture("encrypted")).unwrap_err().contains("encrypted"));
    assert_eq!(Manifest::of(b"k8s\0\xff").unwrap_err(), "it is damaged");
}

#[test]
fn only_derived_kinds_of_a_controller_are_skipped() {
    let skip = |kind: &str, is_controller: bool| {
        let owners = json!([{ "uid": "a" }, { "uid": "b", "controller": is_controller }]);
        let metadata = json!({ "ownerReferences": owners });
        let as_json = json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata }).to_string();
        let owner = [field(4, b"b"), vec![6 << 3, is_controller.into()]].concat();
        let metadata = [field(13, &field(4, b"a")), field(13, &owner)].concat();
        let [first, second] =
            [as_json.into_bytes(), of_kind(kind.as_bytes(), &field(1, &metadata))]
                .map(|value| Manifest::of(&value).unwrap().skip());
        assert_eq!(first, second);
        first
    };
    assert_eq!(skip("Pod", true), Some(Skip::Derived));
    assert_eq!(
        [skip("Pod", false), skip("PersistentVolumeClaim", true), skip("Secret", true)],
        [None; 3]
    );
}

#[test]
fn claim_and_volume_lose_their_binding_and_keep_each_others_names() {
    let note = |name: &str| field(12, &[field(1, name.as_bytes()), field(2, b"yes")].concat());
    let notes = [note("pv.kubernetes.io/bind-completed"), note("team")].concat();
    let claim = [field(1, &notes), field(2, &field(3, b"disk"))].concat();
    let claim = Manifest::of(&of_kind(b"PersistentVolumeClaim", &claim)).unwrap();
    let sent = text(&claim.encode().1);
    assert!(sent.contains("team") && !sent.contains("bind-completed"), "{sent}");
    assert_eq!(claim.claim_volume().unwrap(), "disk");

    let reference = [field(2, b"shop"), field(3, b"data"), field(4, b"old")].concat();
    let stored = of_kind(b"PersistentVolume", &field(2, &field(4, &reference)));
    let mut volume = Manifest::of(&stored).unwrap();
    assert_eq!(volume.volume_claim(), Some(("shop".into(), "data".into())));
    let bound = |it: &Manifest| Object::of(&it.encode().1).unwrap().claim.unwrap().1;
    assert_eq!(bound(&volume), "");
    volume.bind_to("new").unwrap();
    assert_eq!(bound(&volume), "new");
    assert!(volume.stage() < claim.stage() && volume.claim_volume().is_none());
}

#[test]
fn definition_is_sent_in_the_version_that_is_served() {
    let definition = |version: &str, spec: Value| {
        let version = format!("apiextensions.k8s.io/{version}");
        json!({ "apiVersion": version, "kind": "CustomResourceDefinition", "metadata": {}, "spec": spec })
    };
    let stored = json!({
        "version": "v1",
        "versions": [{ "name": "v1" }, { "name": "v2", "additionalPrinterColumns": [{ "JSONPath": ".a" }] }],
        "validation": { "openAPIV3Schema": {} },
        "conversion": { "webhookClientConfig": { "url": "u" }, "conversionReviewVersions": ["v1"] },
    });
    let schema = json!({ "openAPIV3Schema": {} });
    let served = json!({
        "versions": [
            { "name": "v1", "schema": schema },
            { "name": "v2", "schema": schema, "additionalPrinterColumns": [{ "jsonPath": ".a" }] },
        ],
        "conversion": { "webhook": { "clientConfig": { "url": "u" }, "conversionReviewVersions": ["v1"] } },
    });
    let stored = definition("v1beta1", stored).to_string();
    assert_eq!(Manifest::of(stored.as_bytes()).unwrap().to_json(), Some(definition("v1", served)));
    assert_eq!(Definition::of(stored.as_bytes()).unwrap().versions, ["v1", "v2"]);
    assert_eq!(Definition::of(stored.replace("apiextensions", "other").as_bytes()), None);
}

#[test]
fn custom_resource_names_its_definition_under_any_prefix() {
    let needed = |key: &str, metadata: Value| {
        let value = json!({ "apiVersion": "a.io/v2", "kind": "Cert", "metadata": metadata });
        Definition::needed_by(key.as_bytes(), value.to_string().as_bytes())
    };
    let key = b"/t/1/apiextensions.k8s.io/customresourcedefinitions/certs.a.io";
    let expected = Some((key.to_vec(), "v2".to_owned()));
    assert_eq!(needed("/t/1/a.io/certs/shop/web", json!({ "namespace": "shop" })), expected);
    assert_eq!(needed("/t/1/a.io/certs/web", json!({})), expected);
    assert_eq!(needed("/t/1/certs/web", json!({})), None);
}

fn manifest(version: &str, kind: &str, mut object: Value) -> Manifest {
    object["apiVersion"] = version.into();
    object["kind"] = kind.into();
    object["metadata"]["uid"] = "id".into();
    Manifest::of(object.to_string().as_bytes()).unwrap()
}

#[test]
fn objects_are_skipped_whose_return_would_be_void_or_repeat_work() {
    let token = json!({ "type": "kubernetes.io/service-account-token" });
    let phase = |phase| json!({ "status": { "phase": phase } });
    let marked = json!({ "metadata": { "deletionTimestamp": "now" } });
    let labelled = |name: &str, value: &str| json!({ "metadata": { "labels": { name: value } } });
    let allocated = labelled("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io");
    let registered = labelled("kube-aggregator.kubernetes.io/automanaged", "true");
    let of_pod =
        json!({ "metadata": { "ownerReferences": [{ "apiVersion": "v1", "kind": "Pod" }] } });
    for (version, kind, object, skip) in [
        ("batch/v1", "Job", json!({}), Some(Skip::RunsOnce)),
        ("v1", "Pod", phase("Succeeded"), Some(Skip::RunsOnce)),
        ("v1", "Pod", phase("Running"), None),
        ("a.io/v1", "Job", phase("Failed"), None),
        ("v1", "Secret", token, Some(Skip::Token)),
        ("v1", "Secret", json!({}), None),
        ("v1", "Secret", marked, Some(Skip::Terminating)),
        ("coordination.k8s.io/v1", "Lease", json!({}), Some(Skip::Lock)),
        ("networking.k8s.io/v1", "IPAddress", json!({}), None),
        ("networking.k8s.io/v1", "IPAddress", allocated, Some(Skip::Derived)),
        ("apiregistration.k8s.io/v1", "APIService", registered, Some(Skip::Derived)),
        ("cilium.io/v2", "CiliumEndpoint", of_pod.clone(), Some(Skip::Derived)),
        ("v1", "PersistentVolumeClaim", of_pod, None),
    ] {
        assert_eq!(manifest(version, kind, object).skip(), skip, "{version} {kind}");
    }
}

#[test]
fn policies_are_written_after_claims_and_before_workloads() {
    let stages: [&[(&str, &str)]; 6] = [
        &[
            ("v1", "PersistentVolumeClaim"),
            ("v1", "Service"),
            ("rbac.authorization.k8s.io/v1", "Role"),
        ],
        &[
            ("v1", "ResourceQuota"),
            ("networking.k8s.io/v1", "NetworkPolicy"),
            ("rbac.authorization.k8s.io/v1", "RoleBinding"),
        ],
        &[("example.com/v1", "Deployment"), ("gateway.networking.k8s.io/v1", "Gateway")],
        &[("apps/v1", "Deployment"), ("batch/v1", "CronJob"), ("v1", "ReplicationController")],
        &[("v1", "Pod")],
        &[
            ("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration"),
            ("apiregistration.k8s.io/v1", "APIService"),
        ],
    ];
    let rank = |(version, kind): &(&str, &str)| manifest(version, kind, json!({})).stage();
    for pair in stages.windows(2) {
        assert!(pair[0].iter().map(rank).max() < pair[1].iter().map(rank).min(), "{pair:?}");
    }
}

#[test]
fn numbers_of_a_custom_resource_are_sent_unchanged() {
    for number in ["0.9999999999999999", "10.357019999999999", "9223372036854775807"] {
        let stored = format!(
            r#"{{"apiVersion":"a.b/v1","kind":"C","metadata":{{"name":"d"}},"x":{number}}}"#
        );
        let (_, sent) = Manifest::of(stored.as_bytes()).unwrap().encode();
        assert!(String::from_utf8(sent).unwrap().contains(&format!(r#""x":{number}"#)), "{number}");
    }
}

#[test]
fn companions_lie_below_the_same_prefix() {
    let found = |key: &str, version, kind, metadata: Value| {
        let found =
            manifest(version, kind, json!({ "metadata": metadata })).companions(key.as_bytes());
        found.map(|it| String::from_utf8(it).unwrap())
    };
    let shop = || json!({ "namespace": "shop" });
    let claims = Some("/t/persistentvolumeclaims/shop/".to_owned());
    assert_eq!(found("/t/statefulsets/shop/db", "apps/v1", "StatefulSet", shop()), claims);
    assert_eq!(found("/t/a.io/dbs/shop/db", "a.io/v1", "Db", shop()), claims);
    assert_eq!(found("/t/a.io/dbs/db", "a.io/v1", "Db", json!({})), None);
    assert_eq!(found("/t/secrets/shop/db", "v1", "Secret", shop()), None);
    let key = "/t/apiextensions.k8s.io/customresourcedefinitions/dbs.a.io";
    let named = json!({ "name": "dbs.a.io" });
    let objects = found(key, "apiextensions.k8s.io/v1", "CustomResourceDefinition", named);
    assert_eq!(objects, Some("/t/a.io/dbs/".to_owned()));
}

#[test]
fn replacement_names_its_place_its_version_and_the_present_owners() {
    let owned = |uid: &str| {
        let metadata = json!({ "name": "a", "ownerReferences": [{ "uid": uid }] });
        let as_json = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata });
        let metadata = [field(1, b"a"), field(13, &field(4, uid.as_bytes()))].concat();
        [as_json.to_string().into_bytes(), enveloped(&field(1, &metadata))]
    };
    for (old, present) in owned("old").into_iter().zip(owned("new")) {
        let mut object = Manifest::of(&old).unwrap();
        object.set_owners(Manifest::of(&present).unwrap().owners()).unwrap();
        object.move_to("shop").unwrap();
        object.expect_version("77").unwrap();
        assert_eq!([object.namespace(), object.name()], ["shop", "a"]);
        let sent = object.encode().1;
        assert_eq!(Object::of(&sent).unwrap().owner.unwrap().1, "new");
        assert!(text(&sent).contains("77") && object.class() == Kind::Pod);
    }
    let service = manifest("apiregistration.k8s.io/v1beta1", "APIService", json!({}));
    assert_eq!(service.api_version(), "apiregistration.k8s.io/v1");
}

fn owner(kind: &str, name: &str, uid: &str, is_controller: bool) -> Value {
    json!({
        "apiVersion": "v1", "kind": kind, "name": name, "uid": uid, "controller": is_controller,
    })
}

/// A claim with this UID and these owners, and with one field manager.
fn owned(uid: &str, owners: &[Value], manager: &str) -> Manifest {
    let fields = json!({ "f:metadata": { "f:ownerReferences": { r#"k:{"uid":"old"}"#: {} } } });
    let managers = json!([{ "manager": manager, "fieldsV1": fields }]);
    let metadata = json!({
        "name": "data-db-0", "uid": uid, "ownerReferences": owners, "managedFields": managers,
    });
    let object =
        json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata });
    Manifest::of(object.to_string().as_bytes()).unwrap()
}

#[test]
fn only_a_recreated_object_returns_to_owners_and_only_to_living_ones() {
    let set = |uid| owner("Set", "db", uid, true);
    let others = [owner("Map", "gone", "gone", false), owner("Pod", "db-0", "pod", false)];
    let former = owned("a", &[&[set("old")], &others[..]].concat(), "helm");
    let uids = NewUids::from([("old".into(), "new".into()), ("pod".into(), "pod".into())]);
    for (present, was_absent, owners, lost) in [
        (owned("b", &[], "helm"), true, "new", 1),
        (owned("b", &[], UNDO_MANAGER), false, "new", 1),
        (owned("b", &[set("new")], UNDO_MANAGER), false, "new", 1),
        (owned("b", &[owner("Set", "x", "rival", true)], "helm"), true, "rival", 2),
        (owned("a", &[set("old"), others[0].clone()], "helm"), true, "new", 1),
        (owned("a", &[set("old"), others[0].clone()], "helm"), false, "new gone", 0),
        (owned("a", &[], UNDO_MANAGER), false, "", 0),
        (owned("b", &[], "helm"), false, "", 0),
    ] {
        let found = Relink { former: &former, present: &present, was_absent }.owners(&uids);
        let names: Vec<_> = found.0.iter().map(|it| it.uid.as_str()).collect();
        assert_eq!((names.join(" ").as_str(), found.1.len()), (owners, lost), "{present:?}");
    }
}

#[test]
fn field_managers_return_with_new_uids_and_without_the_undo() {
    let former = owned("a", &[], "helm");
    let uids = NewUids::from([("old".into(), "new".into())]);
    for (present, count) in [(UNDO_MANAGER, 1), ("helm", 1), ("binder", 2)] {
        let present = &owned("b", &[], present);
        let managers = Relink { former: &former, present, was_absent: true }.managers(&uids);
        assert_eq!((managers.len(), &managers[0]["manager"]), (count, &json!("helm")));
        assert!(
            managers[0].to_string().contains("new") && !managers[0].to_string().contains("old")
        );
    }
    let stored = Manifest::of(&fixture("configmap")).unwrap();
    let entry = &stored.managers()[0];
    assert!(entry["fieldsV1"]["f:data"].is_object() && entry["time"].is_string(), "{entry}");
}

#[test]
fn stateful_set_deletes_claims_beyond_its_replicas() {
    let set = |start: u64, replicas: u64, scaled: &str, deleted: &str| {
        StatefulSet::of(&json!({ "metadata": { "name": "db" }, "spec": {
            "replicas": replicas,
            "ordinals": { "start": start },
            "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
            "persistentVolumeClaimRetentionPolicy": {
                "whenScaled": scaled, "whenDeleted": deleted,
            },
        } }))
    };
    for (older, surplus) in [
        (set(0, 1, "Delete", "Delete"), Some("db-1")),
        (set(1, 2, "Delete", "Retain"), Some("db-0")),
        (set(0, 1, "Retain", "Delete"), None),
        (set(0, 2, "Delete", "Delete"), None),
    ] {
        let claims = ["data-db-other-7", "data-db-0", "data-db-1"];
        assert_eq!(claims.iter().find_map(|it| older.surplus_pod(it)).as_deref(), surplus);
    }
    let policies = [("Retain", "Retain"), ("Delete", "Retain"), ("Retain", "Delete")];
    let sets = policies.map(|(scaled, deleted)| set(0, 1, scaled, deleted));
    assert_eq!(sets.each_ref().map(|it| it.ends_retention_of(&sets[0])), [false, true, true]);
    assert!(sets.iter().all(|it| !it.ends_retention_of(it)));
}

/// kube-apiserver has stored these.
#[test]
fn claim_deleters_are_read_from_protobuf() {
    let Some(ClaimDeleter::StatefulSet(set)) = ClaimDeleter::of(&fixture("statefulset")) else {
        panic!("no StatefulSet");
    };
    let surplus =
        ["data-db-0", "data-db-1", "data-db-2", "data-db-3"].map(|it| set.surplus_pod(it));
    assert_eq!(surplus, [Some("db-0".to_owned()), None, None, Some("db-3".to_owned())]);
    let autoscaler = ClaimDeleter::Autoscaler { target: "db".to_owned(), replicas_max: 4 };
    assert_eq!(ClaimDeleter::of(&fixture("autoscaler")), Some(autoscaler));
    assert_eq!(ClaimDeleter::of(&fixture("job")), Some(ClaimDeleter::ExpiringJob { seconds: 60 }));
    assert_eq!(volume_of_claim(&fixture("claim")).as_deref(), Some("disk"));
    assert_eq!(ClaimDeleter::of(&fixture("pod")), None);
}

#[test]
fn only_an_ended_job_and_the_autoscaler_of_a_stateful_set_delete_claims() {
    let deletes = |object: Value| ClaimDeleter::of(object.to_string().as_bytes()).is_some();
    for (condition, is_end) in [("Complete", true), ("Failed", true), ("Suspended", false)] {
        let job = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "spec": { "ttlSecondsAfterFinished": 0 },
            "status": { "conditions": [{ "type": condition }] },
        });
        assert_eq!(deletes(job), is_end, "{condition}");
    }
    for (kind, has_claims) in [("StatefulSet", true), ("Deployment", false)] {
        let autoscaler = json!({
            "apiVersion": "autoscaling/v2",
            "kind": "HorizontalPodAutoscaler",
            "spec": { "scaleTargetRef": { "kind": kind, "name": "db" }, "maxReplicas": 1 },
        });
        assert_eq!(deletes(autoscaler), has_claims, "{kind}");
    }
}

#[test]
fn dropped_field_of_protobuf_is_named_and_confirmed() {
    let fields =
        br#"{"f:spec":{"f:containers":{"k:{\"name\":\"a\"}":{"f:gated":{}}}},"f:status":{}}"#;
    let metadata = field(1, &field(17, &field(7, &field(1, fields))));
    let pod = |container: &[u8], status: &[u8]| {
        enveloped(&[metadata.clone(), field(2, &field(2, container)), field(3, status)].concat())
    };
    let whole = [field(1, b"a"), field(30, b"on")].concat();
    let sent = Manifest::of(&pod(&whole, &field(1, b"Running"))).unwrap();
    let answer = json!({ "spec": { "containers": [{ "name": "a" }] } });
    assert_eq!(sent.absent_fields(&answer), [".spec.containers[].gated"]);
    assert!(sent.has_lost_field(&pod(&field(1, b"a"), b""), true));
    assert!(!sent.has_lost_field(&pod(&whole, b""), true));
}
