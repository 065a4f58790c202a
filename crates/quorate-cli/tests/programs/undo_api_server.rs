//! `ctl undo --kubeconfig` on a real member, below a scripted kube-apiserver. The jobs `kubelets`
//! and `kubeadm` have a real one.

use std::{fs, os::unix::fs::PermissionsExt};

use serde_json::{Value, json};

use crate::{
    undo::{assert_has, command_of},
    undo_control_plane::ControlPlane,
};

fn volume_of(claim: &str) -> Value {
    json!({ "spec": { "claimRef": { "namespace": "shop", "name": claim, "uid": "old" } } })
}

#[test]
fn namespace_returns_by_the_first_command_that_history_prints() {
    let plane = ControlPlane::start();
    let owned = json!({ "metadata": { "ownerReferences": [{ "uid": "a", "controller": true }] } });
    let inside = [
        ("configmaps/shop/a", json!({ "data": "1" })),
        ("pods/shop/owned", owned),
        ("persistentvolumeclaims/shop/data", json!({ "spec": { "volumeName": "disk" } })),
    ];
    plane.put("persistentvolumes/disk", volume_of("data"));
    for (key, object) in &inside {
        plane.put(key, object.clone());
    }
    plane.put("namespaces/shop", json!({ "metadata": { "deletionTimestamp": "now" } }));
    for (key, _) in inside {
        plane.delete(key);
    }
    let early = "undo --kubeconfig --to 8 --prefix /tenant --kubernetes-namespace shop";
    assert_has(&plane.member.refusal(early), &["still terminating"]);
    plane.delete("namespaces/shop");

    let (_, _, notes) = plane.member.call("ctl history /tenant/namespaces/shop", "");
    let commands: Vec<_> = notes.lines().filter(|it| it.starts_with("  quorate")).collect();
    assert_eq!(commands[0].replace(" --kubeconfig", ""), commands[1], "{notes}");
    let shown = plane.member.ctl(command_of(commands[0]));
    assert_has(&shown, &["Bring back: 3\nSkip: 1\n", "bound to its volume disk again"]);
    let save = format!("{} --manifests shop", command_of(commands[0]));
    let saved = plane.member.ctl(&save);
    assert!(saved.ends_with("  kubectl replace --filename shop/replace.json\n"), "{saved}");
    let folder = plane.member.home.path().join("shop");
    assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700);
    let [new, replacing] = ["create.json", "replace.json"].map(|name| {
        let text = fs::read_to_string(folder.join(name)).unwrap();
        assert!(!text.contains("kube-public"));
        let objects = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
        objects.map(Result::unwrap).collect::<Vec<_>>()
    });
    assert_eq!([new.len(), replacing.len()], [3, 1]);
    assert_eq!(replacing[0]["metadata"]["resourceVersion"], "5");
    assert_has(&plane.member.refusal(&save), &["shop exists"]);
    let raw = command_of(&shown).replace(" --kubeconfig", "");
    assert_has(&plane.member.refusal(&raw), &["made with --kubeconfig"]);
    assert!(plane.writes().is_empty());

    let revision = plane.member.revision();
    assert_has(&plane.member.ctl(command_of(&shown)), &["Brought back: 3\n"]);
    let expected = [
        "POST namespaces/shop",
        "POST namespaces/shop/configmaps/a",
        "PATCH persistentvolumes/disk",
        "POST namespaces/shop/persistentvolumeclaims/data",
    ];
    assert_eq!(plane.writes(), expected);
    assert_eq!(plane.member.revision(), revision, "only kube-apiserver writes");
    assert!(plane.member.temporary_files().is_empty());
}

#[test]
fn nothing_is_overwritten_that_the_preview_did_not_show() {
    let plane = ControlPlane::start();
    let put = |name: &str, data: &str| {
        plane.put(&format!("configmaps/shop/{name}"), json!({ "data": data }));
    };
    for name in ["back", "changed", "created", "same"] {
        put(name, "old");
    }
    put("bad", "invalid");
    plane.put("persistentvolumes/disk", volume_of("a"));
    plane.member.ctl("put /tenant/secrets/shop/a k8s:enc:aescbc:v1:k:x");
    let then = plane.member.revision();
    for name in ["back", "changed", "bad", "newer"] {
        put(name, "new");
    }
    plane.put("configmaps/shop/same", json!({ "data": "old", "status": "other" }));
    plane.put("persistentvolumes/disk", volume_of("b"));
    plane.delete("configmaps/shop/created");
    plane.delete("secrets/shop/a");
    assert_has(&plane.preview(then, " --only-deleted"), &["Bring back: 1\nRefused: 1\nNothing"]);
    let shown = plane.preview(then, "");
    let counts = "Bring back: 1\nChange back: 2\nRefused: 2\nSkip: 1\nKeep: 1\nAs they were: 1\n";
    assert_has(&shown, &[counts, "it is encrypted", "data is invalid", "never replaced"]);

    put("changed", "unseen");
    put("created", "unseen");
    let outcome = plane.member.refusal(command_of(&shown));
    assert_has(
        &outcome,
        &["was changed after", "was created after", "Changed back: 1\nRefused: 4"],
    );
    assert_eq!(plane.writes(), ["PUT namespaces/shop/configmaps/back"]);
    assert_has(&plane.member.refusal(command_of(&shown)), &["\nRefused: 4\nThe undo"]);
}

#[test]
fn volume_is_taken_from_no_other_claim() {
    let plane = ControlPlane::start();
    for name in ["alive", "taken", "lost"] {
        plane.put(&format!("persistentvolumes/{name}"), volume_of(name));
        let claim = json!({ "spec": { "volumeName": name } });
        plane.put(&format!("persistentvolumeclaims/shop/{name}"), claim);
    }
    let then = plane.member.revision();
    plane.delete("persistentvolumeclaims/shop/alive");
    plane.delete("persistentvolumeclaims/shop/taken");
    plane.delete("persistentvolumes/lost");
    let shown = plane.preview(then, " --only-deleted");
    plane.put("persistentvolumeclaims/shop/alive", json!({ "spec": { "volumeName": "other" } }));
    plane.put("persistentvolumes/taken", volume_of("thief"));
    assert_has(&plane.member.refusal(command_of(&shown)), &["belongs to the claim shop/thief"]);
    assert_eq!(plane.writes(), ["POST persistentvolumes/lost"]);
    let returned = plane.api.lock().unwrap().objects["persistentvolumes/lost"].clone();
    assert_eq!(returned["spec"]["claimRef"]["uid"], "persistentvolumeclaims/shop/lost");
}

#[test]
fn objects_go_only_to_their_own_cluster_and_name() {
    let plane = ControlPlane::start();
    let object = |kind: &str, name: &str, uid: &str| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name, "uid": uid } });
    let put = |key: &str, value: Value| plane.member.ctl(&format!("put /tenant/{key} {value}"));
    plane.put("configmaps/shop/a", json!({}));
    put("inner/namespaces/kube-system", object("Namespace", "kube-system", "other"));
    put("inner/namespaces/b", object("Namespace", "b", "b"));
    put("namespaces/c", object("Namespace", "forged", "c"));
    let then = plane.member.revision();
    for key in ["configmaps/shop/a", "inner/namespaces/b", "namespaces/c"] {
        plane.delete(key);
    }
    let shown = plane.preview(then, "");
    assert_has(&shown, &["Bring back: 1\nRefused: 2", "ANOTHER CLUSTER", "names another object"]);
    let system = "namespaces/kube-system";
    let own = plane.api.lock().unwrap().objects[system].clone();
    for field in ["uid", "resourceVersion"] {
        let mut other = own.clone();
        other["metadata"][field] = "7".into();
        plane.api.lock().unwrap().objects.insert(system.to_owned(), other);
        assert_has(&plane.member.refusal(command_of(&shown)), &["Refused: 3"]);
    }
    plane.api.lock().unwrap().objects.remove(system);
    assert_has(&plane.member.refusal(command_of(&shown)), &["get the namespace kube-system"]);
    assert!(plane.writes().is_empty());
}

/// Whatever owned a claim, and whether the workload was changed or deleted in one step or two.
#[test]
fn every_deleted_claim_returns_once_and_before_a_workload() {
    let plane = ControlPlane::start();
    for seed in 1..=6_u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut draw = |choices: u64| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state % choices
        };
        let space = format!("n{seed}");
        let workload = format!("databases/{space}/db");
        let claim = |number| format!("persistentvolumeclaims/{space}/{number}");
        plane.put(&format!("namespaces/{space}"), json!({}));
        plane.put(&workload, json!({ "data": "old" }));
        for number in 0..3 {
            let uid = if draw(2) == 0 { workload.as_str() } else { "other" };
            let owners = json!([{ "apiVersion": "v1", "kind": "Pod", "name": "gone", "uid": uid }]);
            plane.put(&claim(number), json!({ "metadata": { "ownerReferences": owners } }));
        }
        let mut to = plane.member.revision();
        let is_marked = seed % 3 == 0;
        if is_marked {
            plane.put(&workload, json!({ "metadata": { "deletionTimestamp": "now" } }));
        }
        let deleted: Vec<_> = (0..3).filter(|number| *number == 0 || draw(2) == 0).collect();
        for number in &deleted {
            plane.delete(&claim(*number));
        }
        if is_marked {
            to = plane.member.revision();
        }
        let is_changed = seed % 3 == 1;
        if is_changed {
            plane.put(&workload, json!({ "data": "new" }));
        } else {
            plane.delete(&workload);
        }
        let range = if seed % 2 == 0 {
            format!("/tenant/{workload}")
        } else {
            format!("--prefix /tenant --kubernetes-namespace {space}")
        };
        let shown = plane.member.ctl(&format!("undo --kubeconfig --to {to} {range}"));
        assert!(!plane.member.ctl(command_of(&shown)).contains("Already"), "seed {seed}");
        let write = |verb, key: &str| format!("{verb} {}", ControlPlane::path(key));
        let mut expected: Vec<_> = deleted.iter().map(|it| write("POST", &claim(*it))).collect();
        expected.push(write(if is_changed { "PUT" } else { "POST" }, &workload));
        assert_eq!(plane.writes(), expected, "seed {seed}");
    }
}

fn owned_by_database(mut object: Value) -> Value {
    let owner = json!({
        "apiVersion": "example.com/v1",
        "kind": "Database",
        "name": "db",
        "uid": "databases/shop/db",
        "controller": true,
    });
    object["metadata"]["ownerReferences"] = json!([owner]);
    object
}

fn owner_of(object: &Value) -> &Value {
    &object["metadata"]["ownerReferences"][0]["uid"]
}

const NEW_DATABASE: &str = "new namespaces/shop/databases/db";

/// The second run applies the same plan, or a new one.
#[test]
fn refusal_holds_workloads_back_and_a_second_run_links_the_owners() {
    for has_new_plan in [false, true] {
        let plane = ControlPlane::start();
        let managers = json!([{ "manager": "operator" }]);
        let secret = json!({ "spec": "managed", "metadata": { "managedFields": managers } });
        let deleted =
            ["databases/shop/db", "persistentvolumeclaims/shop/data", "statefulsets/shop/db"];
        for key in deleted {
            plane.put(key, json!({}));
        }
        plane.put("secrets/shop/login", owned_by_database(secret));
        plane.put("configmaps/shop/survivor", owned_by_database(json!({})));
        let then = plane.member.revision();
        for key in deleted.into_iter().chain(["secrets/shop/login"]) {
            plane.delete(key);
        }
        plane.api.lock().unwrap().forbidden = vec!["data"];
        let saved = plane.preview(then, " --manifests saved");
        let file = |name| fs::read_to_string(plane.member.home.path().join(name)).unwrap();
        assert!(
            !file("saved/create.json").contains("StatefulSet") && saved.contains("held-back.json")
        );
        assert!(file("saved/held-back.json").contains("StatefulSet"));
        let mut shown = plane.preview(then, " --only-deleted");
        let stopped = plane.member.refusal(command_of(&shown));
        assert_has(&stopped, &["Held back: 4\nRefused: 1", "--despite-refusals"]);
        assert_eq!(plane.writes(), ["POST namespaces/shop/secrets/login"]);

        plane.api.lock().unwrap().forbidden.clear();
        if has_new_plan {
            plane.put("secrets/shop/login", plane.object("secrets/shop/login"));
            shown = plane.preview(then, " --only-deleted");
        }
        plane.api.lock().unwrap().failures = vec![500, 429];
        plane.member.ctl(command_of(&shown));
        let secret = plane.object("secrets/shop/login");
        assert_eq!(secret["metadata"]["managedFields"], managers);
        let survivor = plane.object("configmaps/shop/survivor");
        assert_eq!([owner_of(&secret), owner_of(&survivor)], [NEW_DATABASE; 2]);
        assert_eq!(plane.writes().last().unwrap(), "POST namespaces/shop/statefulsets/db");
    }
}

#[test]
fn undo_is_incomplete_while_another_object_has_the_name_or_a_field_is_unknown() {
    let plane = ControlPlane::start();
    let claim = "persistentvolumeclaims/shop/data";
    plane.put(claim, json!({ "spec": { "volumeName": "old" } }));
    plane.put("configmaps/shop/ending", json!({}));
    plane.put("configmaps/shop/renamed", json!({ "data": "unknown" }));
    plane.put("secrets/shop/login", json!({ "data": "old" }));
    plane.put("statefulsets/shop/db", json!({}));
    plane.member.ctl("put /tenant/widgets/shop/a future");
    plane.member.ctl("put /other/a/b text");
    let then = plane.member.revision();
    plane.put(claim, json!({ "metadata": { "uid": "b" }, "spec": { "volumeName": "empty" } }));
    plane.put("configmaps/shop/ending", json!({ "metadata": { "deletionTimestamp": "now" } }));
    plane.put("secrets/shop/login", json!({ "metadata": { "uid": "b" }, "data": "new" }));
    for key in ["configmaps/shop/renamed", "statefulsets/shop/db", "widgets/shop/a"] {
        plane.delete(key);
    }
    plane.member.ctl("del /other/a/b");
    let shown =
        plane.member.ctl(&format!("undo --kubeconfig --all-keys --only-deleted --to {then}"));
    let notes =
        ["without its volume old", "is not finished", "unknown field", "encoding is not known"];
    assert_has(&shown, &notes);
    assert_has(&shown, &["Refused: 4\nSkip: 1\nKeep: 1\n", "are held back"]);
    assert_has(&plane.member.refusal(command_of(&shown)), &["Held back: 1\nRefused: 4"]);
    assert!(plane.writes().is_empty());
    let insistent = format!("{} --despite-refusals", command_of(&shown));
    assert_has(&plane.member.refusal(&insistent), &["Brought back: 1\nRefused: 4"]);
}

#[test]
fn older_version_that_erases_a_volume_is_written_only_if_allowed() {
    let plane = ControlPlane::start();
    let set = |replicas: u64| {
        json!({ "spec": {
            "replicas": replicas,
            "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
            "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
        } })
    };
    let volume = |policy| json!({ "spec": { "persistentVolumeReclaimPolicy": policy } });
    let keys = ["databases/shop/db", "statefulsets/shop/db"];
    for key in keys {
        plane.put(key, set(1));
    }
    let then = plane.member.revision();
    for key in keys {
        plane.put(key, set(2));
    }
    plane.put("persistentvolumes/disk", volume("Delete"));
    plane.put("persistentvolumeclaims/shop/data-db-1", json!({ "spec": { "volumeName": "disk" } }));
    let without_pod = plane.preview(then, "");
    assert_has(&without_pod, &["Change back: 2\n", "ERASES volumes such as disk"]);
    plane.put("pods/shop/db-1", json!({}));
    let shown = plane.preview(then, "");
    assert_has(&shown, &["Refused: 1", "the claim data-db-1, which ERASES the volume disk"]);
    plane.put("persistentvolumes/disk", volume("Retain"));
    assert!(!plane.preview(then, "").contains("ERASES"));
    plane.put("persistentvolumes/disk", volume("Delete"));
    assert_has(&plane.member.refusal(command_of(&shown)), &["Changed back: 1\nRefused: 1"]);
    assert_eq!(plane.writes(), ["PUT namespaces/shop/databases/db"]);
    plane.member.ctl(&format!("{} --allow-erasing-volumes", command_of(&shown)));
    assert_eq!(plane.writes(), ["PUT namespaces/shop/statefulsets/db"]);

    plane.delete("statefulsets/shop/db");
    let shown = plane.preview(then, " --only-deleted");
    assert_has(&plane.member.refusal(command_of(&shown)), &["the claim data-db-1"]);
    assert!(plane.writes().is_empty());
}

#[test]
fn encrypted_secret_returns_through_a_raw_undo_that_the_garbage_collector_reverts() {
    let plane = ControlPlane::start();
    let put = "put /tenant/secrets/shop/login k8s:enc:kms:v2:k:x";
    plane.put("databases/shop/db", json!({}));
    plane.member.ctl(put);
    let then = plane.member.revision();
    plane.delete("databases/shop/db");
    plane.delete("secrets/shop/login");
    let shown = plane.preview(then, "");
    plane.member.ctl(&format!("compact {}", plane.member.revision()));
    let refused = plane.member.refusal(command_of(&shown));
    assert_has(&refused, &["Brought back: 1\nRefused: 1", "without --kubeconfig"]);

    plane.member.ctl(put);
    let version = plane.member.revision().to_string();
    let metadata = json!({ "name": "login", "namespace": "shop", "resourceVersion": version });
    let secret = owned_by_database(json!({ "metadata": metadata, "data": "sesame" }));
    let other = json!({ "metadata": { "resourceVersion": "1" } });
    plane.api.lock().unwrap().decrypted = [(version, secret), (String::new(), other)].into();
    plane.delete("secrets/shop/login");
    plane.member.ctl(command_of(&shown));
    let secret = plane.object("secrets/shop/login");
    assert_eq!([&secret["data"], owner_of(&secret)], ["sesame", NEW_DATABASE]);
}

#[test]
fn helm_release_returns_as_before_its_uninstallation() {
    let plane = ControlPlane::start();
    let key = "secrets/shop/sh.helm.release.v1.shop.v1";
    for status in ["deployed", "uninstalling"] {
        plane.put(key, json!({ "metadata": { "labels": { "owner": "helm", "status": status } } }));
    }
    let then = plane.member.revision();
    plane.delete(key);
    plane.member.ctl(command_of(&plane.preview(then, " --only-deleted")));
    assert_eq!(plane.object(key)["metadata"]["labels"]["status"], "deployed");
}

#[test]
fn deleted_object_that_would_shrink_below_newer_claims_is_refused() {
    let plane = ControlPlane::start();
    let keys = ["databases/shop/db", "autoscalers/shop/db"];
    let target = json!({ "kind": "StatefulSet", "name": "db" });
    for key in keys {
        plane.put(key, json!({ "spec": { "maxReplicas": 1, "scaleTargetRef": target } }));
    }
    let then = plane.member.revision();
    let set = json!({
        "replicas": 2,
        "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
    });
    plane.put("statefulsets/shop/db", json!({ "spec": set }));
    plane.put("persistentvolumes/disk", json!({}));
    plane.put("persistentvolumeclaims/shop/data-db-1", json!({ "spec": { "volumeName": "disk" } }));
    plane.put("pods/shop/db-1", json!({}));
    let later = plane.member.revision();
    for key in keys {
        plane.delete(key);
    }
    let warning = "ERASES volumes such as disk";
    assert_has(&plane.preview(then, " --only-deleted"), &["Refused: 1", warning, "data-db-1"]);
    let shown = plane.preview(later, " --only-deleted");
    assert!(shown.contains("Bring back: 1\nRefused: 1") && !shown.contains(warning), "{shown}");
}

#[test]
fn nothing_is_tied_to_a_terminating_claim_or_owner() {
    let plane = ControlPlane::start();
    let claim = "persistentvolumeclaims/shop/data";
    let ending = json!({ "deletionTimestamp": "now" });
    plane.put(claim, json!({ "metadata": ending, "spec": { "volumeName": "disk" } }));
    plane.put("databases/shop/db", json!({ "metadata": ending }));
    plane.put("persistentvolumes/disk", volume_of("data"));
    plane.put("secrets/shop/login", owned_by_database(json!({})));
    let then = plane.member.revision();
    plane.delete("persistentvolumes/disk");
    plane.delete("secrets/shop/login");
    let outcome = plane.member.refusal(command_of(&plane.preview(then, " --only-deleted")));
    assert_has(&outcome, &["its claim is being deleted", "lost its owner, the Database db"]);
    assert_eq!(plane.writes(), ["POST namespaces/shop/secrets/login"]);
}

#[test]
fn objects_that_were_made_anew_count_only_if_nothing_is_lost() {
    let plane = ControlPlane::start();
    let claim = "persistentvolumeclaims/shop/data";
    let owned = ["secrets/shop/login", "statefulsets/shop/db"];
    plane.put("persistentvolumes/disk", volume_of("data"));
    plane.put(claim, json!({ "spec": { "volumeName": "disk" } }));
    for key in owned {
        plane.put(key, owned_by_database(json!({ "data": "old" })));
    }
    let then = plane.member.revision();
    for key in owned {
        plane.delete(key);
    }
    let mut pending = json!({ "metadata": { "uid": "b" }, "status": { "phase": "Pending" } });
    pending["spec"]["volumeName"] = "disk".into();
    plane.put(claim, pending);
    let shown = plane.preview(then, " --only-deleted --despite-refusals");
    for key in owned {
        plane.put(key, owned_by_database(json!({ "metadata": { "uid": "b" }, "data": "new" })));
    }
    let outcome = plane.member.refusal(command_of(&shown));
    assert_has(&outcome, &["Changed back: 1\nRefused: 1\nSkipped: 1", "was created after"]);
    assert_eq!(plane.writes(), ["PATCH persistentvolumes/disk"]);
}

#[test]
fn volume_stays_bound_to_a_claim_that_has_returned_meanwhile() {
    let plane = ControlPlane::start();
    let claim = "persistentvolumeclaims/shop/data";
    plane.put("persistentvolumes/disk", volume_of("data"));
    plane.put(claim, json!({ "spec": { "volumeName": "disk" } }));
    let then = plane.member.revision();
    plane.delete(claim);
    let shown = plane.preview(then, " --only-deleted");
    plane.put(claim, json!({ "metadata": { "uid": "old" }, "spec": { "volumeName": "disk" } }));
    assert_has(&plane.member.ctl(command_of(&shown)), &["Already as they were: 1"]);
    assert!(plane.writes().is_empty());
}

#[test]
fn server_without_a_scheme_is_plain_http_and_a_pipe_is_left_to_the_proxy() {
    let plane = ControlPlane::start();
    let home = plane.member.home.path();
    let names_server = |server: &str, file: &str| {
        fs::write(home.join("server"), server).unwrap();
        plane.member.ctl(&format!("undo /tenant/ --prefix --to 4 --kubeconfig {file}"));
        fs::read_to_string(home.join("arguments")).unwrap().contains("--server=http://host:80")
    };
    assert!(names_server("host:80", "server"));
    assert!(!names_server("http://host:80", "server") && !names_server("host:80", "/dev/null"));
}

#[test]
fn object_that_others_keep_changing_stays_in_the_plan() {
    let plane = ControlPlane::start();
    let managers = json!([{ "manager": "helm" }]);
    let secret = json!({ "spec": "managed", "metadata": { "managedFields": managers } });
    plane.put("secrets/shop/login", secret);
    let then = plane.member.revision();
    plane.delete("secrets/shop/login");
    let shown = plane.preview(then, " --only-deleted");
    plane.api.lock().unwrap().failures = [vec![409; 1_000], vec![200]].concat();
    assert_has(&plane.member.refusal(command_of(&shown)), &["other clients keep changing it"]);
    plane.api.lock().unwrap().failures = vec![409; 19];
    plane.member.ctl(command_of(&shown));
    assert_eq!(plane.object("secrets/shop/login")["metadata"]["managedFields"], managers);
}
