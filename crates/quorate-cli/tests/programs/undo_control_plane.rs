//! A real member below a scripted kube-apiserver, for the tests of `ctl undo --kubeconfig`.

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

use crate::undo::Member;

/// It takes the kubeconfig's server from the file `server`, and leaves the proxy's `arguments`.
const KUBECTL: &str = "#!/bin/sh\n[ \"$1\" = proxy ] || exec cat server\necho \"$@\" >arguments\n\
                       ln -s \"$PWD/api.sock\" \"$4\" && echo ready && exec sleep 600\n";
/// Each kind with its resource and its version.
const KINDS: [(&str, &str, &str); 14] = [
    ("RoleBinding", "rolebindings", "rbac.authorization.k8s.io/v1"),
    ("ServiceAccount", "serviceaccounts", "v1"),
    ("Service", "services", "v1"),
    ("HorizontalPodAutoscaler", "autoscalers", "autoscaling/v1"),
    ("Database", "databases", "example.com/v1"),
    ("Deployment", "deployments", "apps/v1"),
    ("ReplicaSet", "replicasets", "apps/v1"),
    ("StatefulSet", "statefulsets", "apps/v1"),
    ("Namespace", "namespaces", "v1"),
    ("ConfigMap", "configmaps", "v1"),
    ("Secret", "secrets", "v1"),
    ("Pod", "pods", "v1"),
    ("PersistentVolume", "persistentvolumes", "v1"),
    ("PersistentVolumeClaim", "persistentvolumeclaims", "v1"),
];

/// The objects by their paths below a version, and the writes that were no dry runs.
#[derive(Default)]
pub(crate) struct Api {
    pub(crate) objects: BTreeMap<String, Value>,
    writes: Vec<String>,
    /// The paths at which no object is created.
    pub(crate) forbidden: Vec<&'static str>,
    /// The statuses of the next writes, which have no effect. One with 200 is carried out.
    pub(crate) failures: Vec<u16>,
    /// A conversion webhook is down, so a patch drops all field managers.
    pub(crate) cannot_convert: bool,
    /// The paths that fail in plain text, as those of a group whose server is down.
    pub(crate) unavailable: Vec<&'static str>,
    /// The methods for which a webhook changes the object.
    pub(crate) mutates: Vec<&'static str>,
    /// What it can decrypt, by `resourceVersion`.
    pub(crate) decrypted: BTreeMap<String, Value>,
}

impl Api {
    fn answer(&mut self, method: &str, target: &str, mut body: Value) -> (u16, Value) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let Some((_, path)) = path.split_once("/v1/") else {
            let resource = |(kind, name, _): (&str, &str, &str)| {
                let is_namespaced = !["Namespace", "PersistentVolume"].contains(&kind);
                json!({ "kind": kind, "name": name, "namespaced": is_namespaced })
            };
            return (200, json!({ "resources": KINDS.map(resource) }));
        };
        let mut path = path.to_owned();
        if method == "GET" && path.split('/').count() % 2 == 1 {
            let listed = self.objects.iter().filter(|(it, _)| it.starts_with(&path));
            let items = listed.map(|(_, object)| object).chain(self.decrypted.values());
            let Some((_, token)) = query.split_once("&continue=") else {
                return (200, json!({ "items": items.collect::<Vec<_>>() }));
            };
            // A page may have fewer items than were asked for.
            let number: usize = token.parse().unwrap_or(0);
            let page: Vec<_> = items.skip(number).take(1).collect();
            let next = page.first().map(|_| (number + 1).to_string());
            return (200, json!({ "items": page, "metadata": { "continue": next } }));
        }
        if method == "POST" {
            path = format!("{path}/{}", body["metadata"]["name"].as_str().unwrap());
        }
        let is_real = method != "GET" && !query.contains("dryRun=All");
        if is_real && let Some(status) = self.failures.pop().filter(|it| *it != 200) {
            return (status, json!({ "message": "try later" }));
        }
        let namespace = body["metadata"]["namespace"].as_str().map(|it| format!("namespaces/{it}"));
        match (method, self.objects.get(&path)) {
            ("POST", Some(_)) => return (409, json!({ "reason": "AlreadyExists" })),
            ("POST", None) if self.forbidden.iter().any(|it| path.ends_with(it)) => {
                return (403, json!({ "message": "forbidden" }));
            }
            ("POST", None) if namespace.is_none_or(|it| self.objects.contains_key(&it)) => {
                body["metadata"]["uid"] = format!("new {path}").into();
                if body["spec"] == "managed" {
                    body["metadata"]["managedFields"] = json!([{ "manager": "quorate-undo" }]);
                }
            }
            (_, None) => return (404, json!({ "message": "not found" })),
            ("GET", Some(present)) => return (200, present.clone()),
            (_, Some(present)) => {
                let [sent, own] = [&body, present].map(|it| &it["metadata"]["resourceVersion"]);
                assert_eq!(sent, own, "a write of {path} names no version");
                if let Some(status) = present.get("status") {
                    body["status"] = status.clone();
                }
                body["metadata"]["uid"] = present["metadata"]["uid"].clone();
                if method == "PATCH" {
                    let patch = std::mem::replace(&mut body, present.clone());
                    merge(&mut body, &patch);
                    if self.cannot_convert {
                        body["metadata"]["managedFields"] = json!([]);
                    }
                }
            }
        }
        if body["spec"] == "generated" && self.mutates.contains(&method) {
            body["spec"] = "generated anew".into();
        }
        if body["data"] == "invalid" {
            return (422, json!({ "message": "data is invalid" }));
        }
        if let Some(field) = body["spec"]["taken"].as_str() {
            let details = json!({ "kind": body["kind"], "causes": [{ "field": field }] });
            return (422, json!({ "message": "it is allocated", "details": details }));
        }
        if body["data"] == "unknown" && query.contains("fieldValidation=Strict") {
            return (400, json!({ "message": "unknown field data" }));
        }
        if is_real {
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
        let (status, body) = if self.unavailable.iter().any(|it| words[1].starts_with(it)) {
            (403, "no server".to_owned())
        } else {
            let (status, body) = self.answer(words[0], words[1], body);
            (status, body.to_string())
        };
        write!(stream, "HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            .unwrap();
    }
}

fn merge(object: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else { return object.clone_from(patch) };
    for (name, value) in fields {
        merge(&mut object[name], value);
    }
}

/// A control plane whose keys are below `/tenant`.
pub(crate) struct ControlPlane {
    pub(crate) member: Member,
    pub(crate) api: Arc<Mutex<Api>>,
}

impl ControlPlane {
    pub(crate) fn start() -> Self {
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
    pub(crate) fn path(key: &str) -> String {
        match key.split('/').collect::<Vec<_>>()[..] {
            [plural, namespace, name] => format!("namespaces/{namespace}/{plural}/{name}"),
            _ => key.to_owned(),
        }
    }

    pub(crate) fn put(&self, key: &str, mut object: Value) {
        let parts: Vec<_> = key.split('/').collect();
        let (kind, _, version) = *KINDS.iter().find(|it| it.1 == parts[0]).unwrap();
        object["apiVersion"] = version.into();
        object["kind"] = kind.into();
        if object["metadata"]["uid"].is_null() {
            object["metadata"]["uid"] = key.into();
        }
        object["metadata"]["name"] = parts[parts.len() - 1].into();
        if let [_, namespace, _] = parts[..] {
            object["metadata"]["namespace"] = namespace.into();
        }
        self.member.ctl_with(&format!("put /tenant/{key}"), &object.to_string());
        object["metadata"]["resourceVersion"] = self.member.revision().to_string().into();
        self.api.lock().unwrap().objects.insert(Self::path(key), object);
    }

    pub(crate) fn delete(&self, key: &str) {
        self.member.ctl(&format!("del /tenant/{key}"));
        self.api.lock().unwrap().objects.remove(&Self::path(key));
    }

    pub(crate) fn object(&self, key: &str) -> Value {
        self.api.lock().unwrap().objects[&Self::path(key)].clone()
    }

    pub(crate) fn writes(&self) -> Vec<String> {
        std::mem::take(&mut self.api.lock().unwrap().writes)
    }

    pub(crate) fn preview(&self, to: i64, more: &str) -> String {
        self.member.ctl(&format!("undo /tenant/ --prefix --kubeconfig --to {to}{more}"))
    }
}
