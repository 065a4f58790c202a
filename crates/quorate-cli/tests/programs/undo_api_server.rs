//! `ctl undo --kubeconfig` on a real member, below a scripted kube-apiserver. The jobs `kubelets`
//! and `kubeadm` have a real one.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::{
        fs::PermissionsExt,
        net::{UnixListener, UnixStream},
    },
    sync::{Arc, Mutex},
    thread,
};

use serde_json::{Value, json};

use crate::undo::{Member, assert_has, command_of};

const KUBECTL: &str = "#!/bin/sh\nln -s \"$PWD/api.sock\" \"$4\" && echo ready && exec sleep 600\n";
const KINDS: [(&str, &str); 5] = [
    ("Database", "databases"),
    ("Namespace", "namespaces"),
    ("ConfigMap", "configmaps"),
    ("PersistentVolume", "persistentvolumes"),
    ("PersistentVolumeClaim", "persistentvolumeclaims"),
];

/// The objects by their paths below `/api/v1/`, and the writes that were no dry runs.
#[derive(Default)]
struct Api {
    objects: BTreeMap<String, Value>,
    writes: Vec<String>,
}

impl Api {
    fn answer(&mut self, method: &str, target: &str, mut body: Value) -> (u16, Value) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let Some(mut path) = path.strip_prefix("/api/v1/").map(str::to_owned) else {
            let resources = KINDS.map(|(kind, name)| json!({ "kind": kind, "name": name }));
            return (200, json!({ "resources": resources }));
        };
        if method == "POST" {
            path = format!("{path}/{}", body["metadata"]["name"].as_str().unwrap());
        }
        let namespace = body["metadata"]["namespace"].as_str().map(|it| format!("namespaces/{it}"));
        match (method, self.objects.get(&path)) {
            ("POST", Some(_)) => return (409, json!({ "reason": "AlreadyExists" })),
            ("POST", None) if namespace.is_none_or(|it| self.objects.contains_key(&it)) => {}
            (_, None) => return (404, json!({ "message": "not found" })),
            ("GET", Some(present)) => return (200, present.clone()),
            (_, Some(present)) => {
                let [sent, own] = [&body, present].map(|it| &it["metadata"]["resourceVersion"]);
                assert_eq!(sent, own, "a write of {path} names no version");
                if let Some(status) = present.get("status") {
                    body["status"] = status.clone();
                }
                if method == "PATCH" {
                    assert_eq!(body["spec"]["claimRef"]["uid"], "");
                    body = present.clone();
                    body["spec"]["claimRef"]["uid"] = "".into();
                }
            }
        }
        if body["data"] == "invalid" {
            return (422, json!({ "message": "data is invalid" }));
        }
        if query != "dryRun=All" {
            self.writes.push(format!("{method} {path}"));
            body["metadata"]["resourceVersion"] = "900".into();
            self.objects.insert(path, body.clone());
        }
        (200, body)
    }

    fn serve(&mut self, mut stream: &UnixStream) {
        let mut input = BufReader::new(stream);
        let head = input.by_ref().lines().map(Result::unwrap).take_while(|it| !it.is_empty());
        let head: Vec<_> = head.collect();
        let length = head.iter().find_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        input.read_exact(&mut body).unwrap();
        let words: Vec<_> = head[0].split(' ').collect();
        let body = serde_json::from_slice(&body).unwrap_or_default();
        let (status, body) = self.answer(words[0], words[1], body);
        let body = body.to_string();
        write!(stream, "HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            .unwrap();
    }
}

/// A control plane whose keys are below `/tenant`.
struct ControlPlane {
    member: Member,
    api: Arc<Mutex<Api>>,
}

impl ControlPlane {
    fn start() -> Self {
        let member = Member::start("");
        let kubectl = member.home.path().join("bin/kubectl");
        fs::create_dir(kubectl.parent().unwrap()).unwrap();
        fs::write(&kubectl, KUBECTL).unwrap();
        fs::set_permissions(kubectl, fs::Permissions::from_mode(0o755)).unwrap();
        let listener = UnixListener::bind(member.home.path().join("api.sock")).unwrap();
        let api = Arc::<Mutex<Api>>::default();
        let served = Arc::clone(&api);
        thread::spawn(move || {
            for stream in listener.incoming() {
                served.lock().unwrap().serve(&stream.unwrap());
            }
        });
        let this = Self { member, api };
        for name in ["kube-system", "kube-public", "shop"] {
            this.put(&format!("namespaces/{name}"), json!({}));
        }
        this
    }

    /// The path of the object that has `key` below the prefix.
    fn path(key: &str) -> String {
        match key.split('/').collect::<Vec<_>>()[..] {
            [plural, namespace, name] => format!("namespaces/{namespace}/{plural}/{name}"),
            _ => key.to_owned(),
        }
    }

    fn put(&self, key: &str, mut object: Value) {
        let parts: Vec<_> = key.split('/').collect();
        object["apiVersion"] = "v1".into();
        object["kind"] = KINDS.iter().find(|it| it.1 == parts[0]).unwrap().0.into();
        object["metadata"]["uid"] = key.into();
        object["metadata"]["name"] = parts[parts.len() - 1].into();
        if let [_, namespace, _] = parts[..] {
            object["metadata"]["namespace"] = namespace.into();
        }
        self.member.ctl_with(&format!("put /tenant/{key}"), &object.to_string());
        object["metadata"]["resourceVersion"] = self.member.revision().to_string().into();
        self.api.lock().unwrap().objects.insert(Self::path(key), object);
    }

    fn delete(&self, key: &str) {
        self.member.ctl(&format!("del /tenant/{key}"));
        self.api.lock().unwrap().objects.remove(&Self::path(key));
    }

    fn writes(&self) -> Vec<String> {
        std::mem::take(&mut self.api.lock().unwrap().writes)
    }

    fn preview(&self, to: i64, more: &str) -> String {
        self.member.ctl(&format!("undo /tenant/ --prefix --kubeconfig --to {to}{more}"))
    }
}

fn volume_of(claim: &str) -> Value {
    json!({ "spec": { "claimRef": { "namespace": "shop", "name": claim, "uid": "old" } } })
}

#[test]
fn namespace_returns_by_the_first_command_that_history_prints() {
    let plane = ControlPlane::start();
    let owned = json!({ "metadata": { "ownerReferences": [{ "uid": "a", "controller": true }] } });
    let inside = [
        ("configmaps/shop/a", json!({ "data": "1" })),
        ("configmaps/shop/owned", owned),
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
    assert_has(&plane.member.refusal(command_of(&shown)), &["deleted\nRefused: 4\nThe undo"]);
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
            let owners = json!([{ "uid": if draw(2) == 0 { workload.as_str() } else { "other" } }]);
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
