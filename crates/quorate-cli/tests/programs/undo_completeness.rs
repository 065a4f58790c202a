//! `ctl undo --kubeconfig` brings everything back, or says what it does not.

use std::{fs, io::Read, process::Command};

use serde_json::json;

use crate::{
    undo::{assert_has, command_of},
    undo_control_plane::ControlPlane,
};

#[test]
fn rights_that_return_are_named_whatever_the_limit() {
    let plane = ControlPlane::start();
    let keys = ["configmaps/shop/a", "configmaps/shop/b", "rolebindings/shop/leaver"];
    for key in keys {
        plane.put(key, json!({}));
    }
    let then = plane.member.revision();
    plane.delete(keys[0]);
    plane.delete(keys[1]);
    plane.put("rolebindings/shop/newer", json!({}));
    assert!(!plane.preview(then, "").contains("RIGHTS"));
    plane.delete(keys[2]);
    let shown = plane.preview(then, " --only-deleted --limit 1");
    assert_has(&shown, &[keys[0], keys[2], "listed above: 1. RIGHTS AND TOKENS RETURN"]);
    assert!(!shown.contains(keys[1]), "{shown}");
}

#[test]
fn unreadable_object_that_was_created_anew_is_listed() {
    let plane = ControlPlane::start();
    let put = |key: &str, data: &str| {
        plane.member.ctl(&format!("put /tenant/{key} k8s:enc:kms:v2:k:{data}"));
    };
    let anew = ["secrets/shop/anew", "secrets/shop/plain", "leases/shop/lock"];
    for key in [anew[0], anew[2], "secrets/shop/changed"] {
        put(key, "old");
    }
    plane.put(anew[1], json!({}));
    let then = plane.member.revision();
    for key in anew {
        plane.delete(key);
        put(key, "new");
    }
    put("secrets/shop/changed", "new");
    let shown = plane.preview(then, " --only-deleted");
    assert_has(&shown, &[anew[0], anew[1], "created anew", "Keep: 2\nThis undo writes nothing"]);
}

/// A manager of another version is tried in a dry run. The second run may have a new plan.
#[test]
fn object_whose_managers_are_dropped_stays_in_the_plan_and_holds_nothing_back() {
    for (version, has_new_plan) in [("v1", false), ("v1beta1", false), ("v1beta1", true)] {
        let plane = ControlPlane::start();
        let keys = ["databases/shop/db", "statefulsets/shop/webhook"];
        let managers =
            json!([{ "manager": "helm", "apiVersion": format!("example.com/{version}") }]);
        plane.put(keys[0], json!({ "spec": "managed", "metadata": { "managedFields": managers } }));
        plane.put(keys[1], json!({}));
        let then = plane.member.revision();
        for key in keys {
            plane.delete(key);
        }
        plane.api.lock().unwrap().cannot_convert = true;
        let mut shown = plane.preview(then, " --only-deleted");
        let outcome = plane.member.refusal(command_of(&shown));
        assert_has(&outcome, &["Brought back: 1\nRefused: 1", "conversion webhook"]);
        plane.api.lock().unwrap().cannot_convert = false;
        if has_new_plan {
            plane.put(keys[0], plane.object(keys[0]));
            shown = plane.preview(then, " --only-deleted");
        }
        plane.member.ctl(command_of(&shown));
        assert_eq!(plane.object(keys[0])["metadata"]["managedFields"], managers);
    }
}

/// As after an undo that was killed when it had created the namespace.
#[test]
fn default_account_is_replaced_only_while_it_is_untouched() {
    let plane = ControlPlane::start();
    let keys = ["shop/default", "changed/default", "own/default", "shop/other"]
        .map(|it| format!("serviceaccounts/{it}"));
    for name in ["changed", "own"] {
        plane.put(&format!("namespaces/{name}"), json!({}));
    }
    for key in &keys {
        plane.put(key, json!({ "imagePullSecrets": "old" }));
    }
    let then = plane.member.revision();
    for key in &keys {
        plane.delete(key);
    }
    let shown = plane.preview(then, " --only-deleted");
    for key in [&keys[0], &keys[1], &keys[1], &keys[3]] {
        plane.put(key, json!({ "metadata": { "uid": "b" } }));
    }
    let managers = json!([{ "manager": "kubectl" }]);
    plane.put(&keys[2], json!({ "metadata": { "uid": "b", "managedFields": managers } }));
    assert_has(&plane.preview(then, " --only-deleted"), &["Change back: 1\nKeep: 3"]);
    assert_has(&plane.member.refusal(command_of(&shown)), &["Brought back: 1\nRefused: 3"]);
    assert_eq!(plane.writes(), ["PUT namespaces/shop/serviceaccounts/default"]);
}

#[test]
fn proxy_ends_with_a_command_that_is_killed() {
    let plane = ControlPlane::start();
    let home = plane.member.home.path();
    assert!(Command::new("mkfifo").arg(home.join("alive")).status().unwrap().success());
    // This proxy kills the command once that has read more than a pipe holds, and so has started
    // the watchdog. It keeps the named pipe open for as long as it lives.
    let kubectl = "#!/bin/sh\n[ \"$1\" = proxy ] || exit\nexec 3>alive 2>&-\n\
                   head -c 2000000 /dev/zero\nsleep 120 3>&- &\n\
                   trap 'kill $!; echo ended >&3; exit' TERM\nkill -9 $PPID\nwait\n";
    fs::write(home.join("bin/kubectl"), kubectl).unwrap();
    let alive = home.join("alive");
    let last_words = std::thread::spawn(move || {
        let mut words = String::new();
        fs::File::open(alive).unwrap().read_to_string(&mut words).unwrap();
        words
    });
    plane.member.call("ctl undo /tenant/ --prefix --to 4 --kubeconfig", "");
    assert_eq!(last_words.join().unwrap(), "ended\n");
}

#[test]
fn release_returns_although_helm_has_kept_its_history() {
    let plane = ControlPlane::start();
    let key = |name: &str| format!("secrets/shop/sh.helm.release.v1.{name}.v1");
    let put = |name: &str, uid: &str, status: &str| {
        let labels = json!({ "owner": "helm", "status": status });
        plane.put(&key(name), json!({ "metadata": { "uid": uid, "labels": labels } }));
    };
    plane.member.ctl(&format!("put /tenant/{} k8s:enc:kms:v2:k:x", key("hidden")));
    put("anew", "a", "deployed");
    put("upgraded", "u", "deployed");
    put("kept", "k", "deployed");
    put("kept", "k", "uninstalling");
    let then = plane.member.revision();
    put("anew", "b", "uninstalled");
    put("upgraded", "u", "superseded");
    put("kept", "k", "uninstalled");
    put("hidden", "h", "uninstalled");
    let shown = plane.preview(then, " --only-deleted");
    assert_has(&shown, &["Change back: 1\nRefused: 1\nKeep: 1\n"]);
    assert_has(&plane.member.refusal(command_of(&shown)), &["it is encrypted"]);
    assert_eq!(plane.object(&key("kept"))["metadata"]["labels"]["status"], "deployed");
}

#[test]
fn service_whose_address_or_port_is_taken_gets_a_way_out() {
    let plane = ControlPlane::start();
    plane.put("services/shop/a", json!({ "spec": { "taken": "spec.clusterIPs" } }));
    plane.put("services/shop/b", json!({ "spec": { "taken": "spec.ports[0].nodePort" } }));
    let then = plane.member.revision();
    plane.delete("services/shop/a");
    plane.delete("services/shop/b");
    assert_has(&plane.preview(then, ""), &["Service that has this address", "give another port"]);
}

#[test]
fn group_without_a_server_ends_no_undo_but_a_broken_proxy_does() {
    let plane = ControlPlane::start();
    let keys = ["configmaps/shop/a", "databases/shop/db"];
    for key in keys {
        plane.put(key, json!({}));
    }
    let then = plane.member.revision();
    for key in keys {
        plane.delete(key);
    }
    plane.api.lock().unwrap().unavailable = vec!["/apis/example.com"];
    let shown = plane.preview(then, "");
    assert_has(&shown, &["Bring back: 1\nRefused: 1", "/apis/example.com/v1: 403 Forbidden no"]);
    plane.api.lock().unwrap().unavailable.push("/version");
    assert_has(&plane.member.refusal(command_of(&shown)), &["through kubectl: /apis/example.com"]);
}

#[test]
fn claim_on_a_later_page_counts() {
    let plane = ControlPlane::start();
    plane.put("databases/shop/db", json!({ "data": "old" }));
    let then = plane.member.revision();
    plane.put("databases/shop/db", json!({ "data": "new" }));
    plane.put("persistentvolumes/disk", json!({}));
    plane.put("persistentvolumeclaims/shop/a", json!({}));
    plane.put("persistentvolumeclaims/shop/b", json!({ "spec": { "volumeName": "disk" } }));
    assert_has(&plane.preview(then, ""), &["ERASES volumes such as disk"]);
}

#[test]
fn undo_fails_and_keeps_its_plan_while_a_webhook_changes_an_object() {
    let plane = ControlPlane::start();
    plane.put("secrets/shop/db", json!({ "spec": "generated" }));
    let then = plane.member.revision();
    plane.delete("secrets/shop/db");
    plane.api.lock().unwrap().mutates = vec!["POST", "PUT"];
    let shown = plane.preview(then, "");
    for output in [shown.clone(), plane.member.refusal(command_of(&shown))] {
        assert_has(&output, &["Altered: 1", "CHANGES .spec:"]);
    }
    assert_has(&plane.member.refusal(command_of(&shown)), &["Altered: 1"]);

    plane.put("secrets/shop/db", json!({ "spec": "other" }));
    assert_has(&plane.preview(then, ""), &["Altered: 1"]);
    plane.api.lock().unwrap().mutates.clear();
    assert_has(&plane.member.ctl(command_of(&plane.preview(then, ""))), &["Changed back: 1"]);
    assert_eq!(plane.object("secrets/shop/db")["spec"], "generated");
}

#[test]
fn webhook_that_changes_an_object_as_it_gets_its_managers_fails_the_undo() {
    let plane = ControlPlane::start();
    let metadata = json!({ "managedFields": [{ "manager": "operator" }] });
    plane.put("secrets/shop/db", json!({ "spec": "generated", "metadata": metadata }));
    let then = plane.member.revision();
    plane.delete("secrets/shop/db");
    plane.api.lock().unwrap().mutates = vec!["PATCH"];
    let outcome = plane.member.refusal(command_of(&plane.preview(then, "")));
    assert_has(&outcome, &["Altered: 1", "CHANGES .spec:"]);
}
