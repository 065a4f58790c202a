use serde_json::{Value, json};

use crate::{
    kubernetes::{Namespace, Object},
    quota::Quota,
    rules::{Action, Choices, Compared, Version},
    tally::Tally,
};

const PLAIN: Choices = Choices { only_deleted: false, without_lease: false, live_leases: false };
const FORCED: Choices = Choices { without_lease: true, live_leases: true, ..PLAIN };
/// The id of a lease that has ended.
const GONE: i64 = 0xdead;

/// A key by its leases then and now.
fn leased(key: &str, then: Option<i64>, now: Option<i64>) -> Compared<'_> {
    let is_lease_gone = then == Some(GONE);
    let version = |lease| Version { value_bytes: 1000, lease, object: None };
    let [then, now] = [then, now].map(|it| it.map(version));
    Compared { key: key.as_bytes(), then, now, is_lease_gone, ..Compared::default() }
}

/// An object by its fields then and now; null if it is absent.
fn object(kind: &str, then: &Value, now: &Value) -> Compared<'static> {
    let (api_version, kind) = kind.split_once(' ').unwrap_or(("v1", kind));
    let [then, now] = [then, now].map(|fields| {
        let mut value = Value::from(fields.as_object()?.clone());
        value["apiVersion"] = api_version.into();
        value["kind"] = kind.into();
        Some(Version { object: Object::of(value.to_string().as_bytes()), ..Version::default() })
    });
    Compared { then, now, ..Compared::default() }
}

fn tally(key: &Compared<'_>, choices: Choices) -> Tally {
    let mut tally = Tally::default();
    assert_eq!(tally.add(key, key.action(choices).unwrap()), 1);
    tally
}

#[test]
fn leased_keys_are_written_only_on_request_and_locks_never() {
    for (key, then, now, plain, forced) in [
        ("a/0", Some(0), None, Action::BringBack, Action::BringBack),
        ("a", Some(7), None, Action::SkipLeased, Action::BringBack),
        ("a", None, Some(7), Action::SkipLeased, Action::Delete),
        ("a", Some(GONE), Some(7), Action::SkipLeased, Action::ChangeBack),
        ("a", Some(GONE), None, Action::LeaveOut, Action::BringBack),
        ("a/1f", Some(31), None, Action::SkipLock, Action::SkipLock),
        ("a/1f", None, Some(31), Action::SkipLock, Action::SkipLock),
        ("a/dead", Some(GONE), None, Action::SkipLock, Action::SkipLock),
    ] {
        let key = leased(key, then, now);
        assert_eq!([PLAIN, FORCED].map(|it| key.action(it).unwrap()), [plain, forced], "{key:?}");
    }
    let election = object("coordination.k8s.io/v1 Lease", &json!({}), &json!({}));
    assert_eq!(election.action(FORCED), Some(Action::SkipLock));
}

#[test]
fn same_value_differs_only_by_a_lease_that_can_return() {
    let action = |then, now| {
        Compared { is_same_value: true, ..leased("a", Some(then), Some(now)) }.action(FORCED)
    };
    assert_eq!(
        [action(7, 7), action(GONE, 0), action(7, 0)],
        [None, None, Some(Action::ChangeBack)]
    );
    assert_eq!(leased("a", None, Some(0)).action(Choices { only_deleted: true, ..PLAIN }), None);
}

#[test]
fn terminating_object_and_rebound_volume_are_skipped() {
    let marked = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    assert_eq!(object("Pod", &marked, &Value::Null).action(FORCED), Some(Action::SkipTerminating));
    let bound = |uid| json!({ "spec": { "claimRef": { "namespace": "shop", "uid": uid } } });
    let actions = [bound("a"), json!({}), bound("b")]
        .map(|now| object("PersistentVolume", &bound("a"), &now).action(FORCED).unwrap());
    assert_eq!(actions, [Action::ChangeBack, Action::ChangeBack, Action::SkipRebound]);
}

fn volume(policy: &str, uid: &str) -> Value {
    let claim = json!({ "namespace": "shop", "name": "data", "uid": uid });
    json!({ "spec": { "claimRef": claim, "persistentVolumeReclaimPolicy": policy } })
}

#[test]
fn retained_volume_never_gets_a_policy_that_erases_it() {
    for (then, now, uid_now, label) in [
        ("Delete", "Retain", "a", "skip retained"),
        ("Recycle", "Retain", "a", "skip retained"),
        ("Retain", "Delete", "a", "change back"),
        ("Delete", "Delete", "", "change back"),
    ] {
        let key = object("PersistentVolume", &volume(then, "a"), &volume(now, uid_now));
        assert_eq!(key.action(FORCED).unwrap().label(), label);
        let counts = tally(&key, FORCED).counts();
        assert!(counts.iter().any(|it| it.text.to_lowercase().starts_with(&format!("{label}: 1"))));
    }
}

#[test]
fn orphaned_claim_gets_no_owner_back() {
    let owned = json!({ "metadata": { "uid": "older", "ownerReferences": [{ "uid": "a" }] } });
    let actions =
        ["PersistentVolumeClaim", "Secret"].map(|it| object(it, &owned, &json!({})).action(PLAIN));
    assert_eq!(actions, [Some(Action::SkipRetained), Some(Action::ChangeBack)]);
}

#[test]
fn volume_that_can_be_erased_needs_its_own_claim() {
    let of = |kind, fields| object(kind, &fields, &Value::Null).then.unwrap().object.unwrap();
    let [erased, retained, free] = [("Delete", "a"), ("Retain", "a"), ("Delete", "")]
        .map(|(policy, uid)| of("PersistentVolume", volume(policy, uid)));
    let needs = [&erased, &retained, &free].map(|it| it.vital_claim(b"/r/persistentvolumes/v"));
    assert_eq!(needs, [Some(b"/r/persistentvolumeclaims/shop/data".to_vec()), None, None]);
    for (uid, deleted_at, holds) in [("a", "", true), ("b", "", false), ("a", "now", false)] {
        let fields = json!({ "metadata": { "uid": uid, "deletionTimestamp": deleted_at } });
        assert_eq!(of("PersistentVolumeClaim", fields).holds(&erased), holds);
    }
}

#[test]
fn namespace_is_found_by_a_key_and_ends_its_deletion_first() {
    for key in ["/r/pods/shop/a", "/r/example.com/carts/shop/a"] {
        assert!(Namespace::keys_for(key.as_bytes()).contains(&b"/r/namespaces/shop".to_vec()));
    }
    let key =
        object("Namespace", &json!({}), &json!({ "metadata": { "deletionTimestamp": "now" } }));
    assert_eq!(key.rank(), 0);
    assert!(tally(&key, PLAIN).warnings()[1].contains("repeat the undo"));
}

#[test]
fn live_object_never_returns_to_an_owner_that_it_has_left() {
    let owned = |uid, by| json!({ "metadata": { "uid": uid, "ownerReferences": [{ "uid": by }] } });
    for (then, uid_now, now, action) in [
        ("x", "a", "", Action::SkipRetained),
        ("x", "a", "y", Action::SkipRetained),
        ("x", "a", "x", Action::ChangeBack),
        ("", "a", "x", Action::ChangeBack),
        ("x", "b", "y", Action::ChangeBack),
    ] {
        let key = object("ConfigMap", &owned("a", then), &owned(uid_now, now));
        assert_eq!(key.action(Choices::default()), Some(action), "{then} {uid_now} {now}");
    }
}

#[test]
fn workload_that_was_created_anew_keeps_its_uid() {
    let [old, new] = ["a", "b"].map(|uid| json!({ "metadata": { "uid": uid } }));
    for kind in ["apps/v1 StatefulSet", "Pod"] {
        assert_eq!(object(kind, &old, &new).action(PLAIN), Some(Action::SkipRetained));
        assert_eq!(object(kind, &old, &old).action(PLAIN), Some(Action::ChangeBack));
        assert!(tally(&object(kind, &old, &new), PLAIN).refusal().is_some());
    }
    let owned = json!({ "metadata": { "uid": "b", "ownerReferences": [{ "uid": "x" }] } });
    for (then, now) in [(&old, &owned), (&owned, &new)] {
        let kept = tally(&object("Pod", then, now), PLAIN);
        assert!(kept.refusal().is_none() && kept.warnings().concat().contains("not undone"));
    }
}

#[test]
fn managed_endpoint_slice_gets_no_old_version() {
    let label = "endpointslice.kubernetes.io/managed-by";
    let action = |then: &Value, now: &Value| {
        object("discovery.k8s.io/v1 EndpointSlice", then, now).action(PLAIN)
    };
    let field = |number: u8, content: &[u8]| {
        [&[number << 3 | 2, u8::try_from(content.len()).unwrap()], content].concat()
    };
    let pair =
        |key: &str, value: &str| [field(1, key.as_bytes()), field(2, value.as_bytes())].concat();
    for (manager, fate) in [
        ("endpointslice-controller.k8s.io", None),
        ("the-staff-of-the-shop.example.com", Some(Action::BringBack)),
    ] {
        let slice = json!({ "metadata": { "labels": { label: manager } } });
        assert_eq!(action(&slice, &Value::Null), fate);
        assert_eq!(action(&Value::Null, &slice), Some(Action::Delete));
        let taken_over = fate.map_or(Action::SkipRetained, |_| Action::ChangeBack);
        assert_eq!(action(&slice, &json!({})), Some(taken_over));
        let kind = field(1, &pair("discovery.k8s.io/v1", "EndpointSlice"));
        let content = field(2, &field(1, &field(11, &pair(label, manager))));
        let object = Object::of(&[b"k8s\0".to_vec(), kind, content].concat());
        let then = Some(Version { object, ..Version::default() });
        assert_eq!(Compared { then, ..Compared::default() }.action(PLAIN), fate);
    }
}

#[test]
fn only_the_core_kind_is_a_namespace() {
    let is = |kind| object(kind, &json!({}), &Value::Null).objects()[0].unwrap().is_namespace();
    assert_eq!(["Namespace", "example.com/v1 Namespace"].map(is), [true, false]);
}

#[test]
fn owners_and_claims_are_written_first() {
    let free = json!({});
    let owned = json!({ "metadata": { "ownerReferences": [{ "uid": "a" }] } });
    let ranks = [
        ("Namespace", &free),
        ("apps/v1 Deployment", &free),
        ("PersistentVolumeClaim", &owned),
        ("Pod", &owned),
        ("PersistentVolume", &free),
    ];
    assert_eq!(ranks.map(|(kind, then)| object(kind, then, &Value::Null).rank()), [4, 1, 2, 3, 3]);
}

#[test]
fn each_harmful_write_has_its_warning() {
    let [one, other] = ["a", "b"].map(|uid| json!({ "metadata": { "uid": uid } }));
    let definition = "apiextensions.k8s.io/v1 CustomResourceDefinition";
    let encrypted = Version { object: Object::of(b"k8s:enc:"), ..Version::default() };
    for (key, warning) in [
        (leased("a", None, Some(7)), Some("two holders")),
        (leased("a", Some(GONE), None), Some("for ever")),
        (leased("a/7", None, Some(7)), None),
        (Compared { then: Some(encrypted), ..Compared::default() }, Some("encrypted")),
        (object("PersistentVolume", &one, &Value::Null), Some("storage")),
        (object("PersistentVolume", &one, &one), None),
        (object("Pod", &one, &Value::Null), Some("controller")),
        (object("batch/v1 Job", &one, &one), Some("controller")),
        (object("example.com/v1 Database", &one, &one), Some("controller")),
        (object("Secret", &one, &one), None),
        (
            Compared { key: b"/r/services/specs/a/b", ..object("Secret", &one, &one) },
            Some("allocator"),
        ),
        (Compared { key: b"/r/minions/a", ..object("Secret", &one, &one) }, Some("allocator")),
        (object("Namespace", &one, &one), None),
        (object(definition, &one, &one), Some("schema")),
        (object(definition, &one, &Value::Null), None),
        (object("ConfigMap", &one, &other), Some("all that they own")),
        (object("ConfigMap", &Value::Null, &one), Some("all that they own")),
        (object("PersistentVolumeClaim", &one, &other), Some("erase")),
        (object("PersistentVolumeClaim", &Value::Null, &one), Some("erase")),
        (object("PersistentVolumeClaim", &one, &one), None),
    ] {
        let mut found = tally(&key, FORCED).warnings();
        if key.objects() != [None; 2] && key.action(FORCED).is_some_and(Action::is_write) {
            assert!(found.remove(0).ends_with("`quorate ctl undo --kubeconfig`"), "{key:?}");
        }
        assert_eq!(found.len(), usize::from(warning.is_some()), "{key:?}");
        assert!(found.concat().contains(warning.unwrap_or_default()), "{found:?}");
    }
}

#[test]
fn only_a_live_lease_counts_as_attached() {
    let attached = [0, 7, GONE]
        .map(|lease| json!(tally(&leased("a", Some(lease), None), FORCED))["with_lease"].clone());
    assert_eq!(attached, [0, 1, 0]);
}

#[test]
fn only_writes_need_room() {
    let needs = |then, now| {
        let tally = tally(&leased("key", then, now), PLAIN);
        (tally.has_puts(), tally.needed_bytes)
    };
    assert_eq!([needs(Some(0), None), needs(Some(0), Some(0))], [(true, 1134); 2]);
    assert_eq!([needs(None, Some(0)), needs(Some(7), None)], [(false, 134), (false, 0)]);
}

#[test]
fn quota_warns_when_tight_and_refuses_beyond() {
    let quota = Quota { used_bytes: 500, limit_bytes: 1000, has_alarm: false };
    let warns =
        [299, 300, 500, 501].map(|bytes| quota.check(bytes, true).ok().map(|it| it.is_some()));
    assert_eq!(warns, [Some(false), Some(true), Some(true), None]);
    assert!(Quota { has_alarm: true, ..quota }.check(1, true).is_err());
}

#[test]
fn deletions_must_fit_unless_writes_have_stopped() {
    let quota = Quota { used_bytes: 900, limit_bytes: 1000, has_alarm: false };
    assert!(quota.check(101, false).is_err());
    assert_eq!(Quota { has_alarm: true, ..quota }.check(101, false), Ok(None));
    assert_eq!(quota.check(0, false), Ok(None));
}

#[test]
fn encrypted_lease_is_known_by_its_key() {
    let action = |key: &str, value: &str| {
        let then = Some(Version { object: Object::of(value.as_bytes()), ..Version::default() });
        Compared { key: key.as_bytes(), then, ..Compared::default() }.action(FORCED).unwrap()
    };
    assert_eq!(action("/registry/leases/a/b", "k8s:enc:x"), Action::SkipLock);
    assert_eq!(action("/registry/secrets/leases/b", "k8s:enc:x"), Action::BringBack);
    assert_eq!(action("/cars/leases/a/b", "plain"), Action::BringBack);
}

#[test]
fn terminating_volume_counts_as_deleted() {
    let marked = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    let action = |kind, then: &Value, now: &Value| {
        object(kind, then, now).action(Choices { only_deleted: true, ..PLAIN })
    };
    assert_eq!(action("PersistentVolume", &json!({}), &marked), Some(Action::ChangeBack));
    assert_eq!(action("PersistentVolume", &json!({}), &json!({})), None);
    assert_eq!(action("PersistentVolume", &Value::Null, &marked), None);
    assert_eq!(action("Pod", &json!({}), &marked), None);
}
