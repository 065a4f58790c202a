//! Static pods: etcd's manifest, as kubeadm writes it, and the one for Quorate.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde_json::{Map, Value, json};

use super::{
    pod_fields::PodFields,
    source::{Source, Supervisor, arguments_of_etcd, beside},
};
use quorate_daemon::flags::of_etcd::EtcdSettings;

fn text<'v>(value: &'v Value, pointer: &str) -> Option<&'v str> {
    value.pointer(pointer)?.as_str()
}

pub(super) fn list<'v>(value: &'v Value, pointer: &str) -> &'v [Value] {
    value.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The position of etcd's container: the only one, or the one of that name.
pub(super) fn etcd_container(pod: &Value) -> Option<usize> {
    let containers = list(pod, "/spec/containers");
    containers.iter().position(|it| containers.len() == 1 || text(it, "/name") == Some("etcd"))
}

/// Whether etcd's container runs as root, which is the user of etcd's image.
pub(super) fn runs_as_root(pod: &Value) -> bool {
    let user = |scope: &str| pod.pointer(&format!("{scope}/securityContext/runAsUser"));
    let own = etcd_container(pod).and_then(|at| user(&format!("/spec/containers/{at}")));
    own.or_else(|| user("/spec")).is_none_or(|user| user == 0)
}

/// The host's path behind a mount, if its volume is a `hostPath`.
pub(super) fn host_path(pod: &Value, mount: &Value) -> Option<String> {
    let volume =
        list(pod, "/spec/volumes").iter().find(|it| it.get("name") == mount.get("name"))?;
    let host = Path::new(text(volume, "/hostPath/path")?);
    let host = text(mount, "/subPath").map_or(host.to_owned(), |part| host.join(part));
    Some(host.to_str()?.to_owned())
}

/// Reads etcd's manifest.
pub(super) fn read(file: &Path, pod: &Value) -> Result<Source, String> {
    if text(pod, "/kind") != Some("Pod") {
        return Err("its kind is not Pod: give /etc/kubernetes/manifests/etcd.yaml".to_owned());
    }
    if pod.pointer("/spec/hostNetwork") != Some(&Value::Bool(true)) {
        return Err("the pod lacks hostNetwork, so no other pod can take its addresses".to_owned());
    }
    let containers = list(pod, "/spec/containers");
    let container = etcd_container(pod).and_then(|at| containers.get(at));
    let container = container.ok_or("no container is named etcd: leave only etcd's in the copy")?;
    if !list(container, "/envFrom").is_empty() {
        return Err("envFrom: in the copy, write the variables".to_owned());
    }
    let mut environment = BTreeMap::new();
    for variable in list(container, "/env") {
        let name = text(variable, "/name").unwrap_or_default();
        let value = text(variable, "/value").unwrap_or_default();
        if variable.get("value").is_some_and(|it| !it.is_string() && !it.is_null()) {
            return Err(format!("the value of {name} is no text: in the copy, quote it"));
        }
        if name.starts_with("ETCD_")
            && (variable.get("valueFrom").is_some() || value.contains("$("))
        {
            return Err(format!("{name} is set by the kubelet: in the copy, write its value"));
        }
        environment.insert(name.to_owned(), value.to_owned());
    }
    let command = list(container, "/command").iter().chain(list(container, "/args"));
    let command = command.map(|word| word.as_str().filter(|it| !it.contains("$(")));
    let command: Vec<_> = command
        .map(|it| it.map(str::to_owned))
        .collect::<Option<_>>()
        .ok_or("an argument is no text, or has a $(VARIABLE): in the copy, write its value")?;
    let mut settings =
        EtcdSettings::of_command(arguments_of_etcd(&command)?, &environment, |it| {
            beside(file, it)
        })?;
    if containers.len() > 1 || !list(pod, "/spec/initContainers").is_empty() {
        let note = "the pod's other containers stop with etcd, and only kubeadm's own pod has them";
        settings.notes.push(note.to_owned());
    }
    let mount =
        |mount: &Value| Some((text(mount, "/mountPath")?.to_owned(), host_path(pod, mount)?));
    let supervisor = Supervisor::Pod {
        container: text(container, "/name").ok_or("the container has no name")?.to_owned(),
        namespace: text(pod, "/metadata/namespace").unwrap_or("default").to_owned(),
        mounts: list(container, "/volumeMounts").iter().filter_map(mount).collect(),
        manifest: pod.clone(),
    };
    Ok(Source { settings, supervisor })
}

/// The host's path of a file in the container, and that of the mount which holds it.
pub(super) fn on_host<'m>(
    mounts: &'m BTreeMap<String, String>,
    path: &str,
) -> Option<(String, &'m str)> {
    // The innermost mount sorts last.
    mounts.iter().rev().find_map(|(inside, host)| {
        let rest = Path::new(path).strip_prefix(inside).ok()?.to_str()?;
        let whole = Path::new(host).join(rest).components().as_path().to_str()?.to_owned();
        Some((whole, &**host))
    })
}

/// Quorate's manifest. Each path is mounted at its own place, so that one configuration is right
/// on the host and in the pod. It runs as root, like etcd, whose keys it reads.
pub(super) fn manifest(
    image: &str,
    keys: &BTreeSet<String>,
    backups: Option<&str>,
    carried: &PodFields,
) -> String {
    let read = keys.iter().map(|it| (&**it, true, "")).chain([("/etc/quorate", true, "Directory")]);
    let written = backups.into_iter().chain(["/var/lib/quorate"]);
    let paths = read.chain(written.map(|it| (it, false, "DirectoryOrCreate")));
    let (mut mounts, mut volumes): (Vec<_>, Vec<_>) = (paths.enumerate())
        .map(|(number, (path, is_read_only, kind))| {
            let name = format!("host-{number}");
            (
                json!({"name": name, "mountPath": path, "readOnly": is_read_only}),
                json!({"name": name, "hostPath": {"path": path, "type": kind}}),
            )
        })
        .unzip();
    for (mount, volume) in &carried.mounts {
        let name = Map::from_iter([("name".to_owned(), format!("host-{}", mounts.len()).into())]);
        mounts.push(merged(mount.clone(), &name));
        volumes.push(merged(volume.clone(), &name));
    }
    // The image's own value would contradict the file.
    let mut variables = vec![json!({"name": "ETCD_DATA_DIR", "value": ""})];
    variables.extend(carried.variables.iter().cloned());
    let mut container = json!({
        "name": "quorate",
        "image": image,
        // The store must start while the registry is away, whatever the image's tag.
        "imagePullPolicy": "IfNotPresent",
        "command": ["/usr/bin/quorate", "server", "--config-file", "/etc/quorate/quorate.yaml"],
        "env": variables,
        "securityContext": {"allowPrivilegeEscalation": false},
        "volumeMounts": mounts,
    });
    // A default beside etcd's own values could contradict them: a request may exceed a limit.
    let has = |key: &str| carried.pod.get("spec").is_some_and(|spec| spec.get(key).is_some());
    if !has("resources") && !carried.container.contains_key("resources") {
        container =
            merged(container, &Map::from_iter([("resources".to_owned(), default_resources())]));
    }
    let mut pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": "quorate",
            "namespace": "kube-system",
            "labels": {"component": "quorate", "tier": "control-plane"},
        },
        "spec": {
            "hostNetwork": true,
            "securityContext": {"runAsUser": 0, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [merged(container, &carried.container)],
            "volumes": volumes,
        },
    });
    if !has("priority") && !has("priorityClassName") {
        let critical =
            json!({"priority": 2_000_001_000, "priorityClassName": "system-node-critical"});
        pod = merged(pod, &Map::from_iter([("spec".to_owned(), critical)]));
    }
    format!("{:#}\n", merged(pod, &carried.pod))
}

/// The resources that kubeadm requests for etcd.
pub(super) fn default_resources() -> Value {
    json!({"requests": {"cpu": "100m", "memory": "100Mi"}})
}

/// `base` with the fields of `patch`. Objects are merged, and other values replaced.
fn merged(mut base: Value, patch: &Map<String, Value>) -> Value {
    if let Value::Object(fields) = &mut base {
        for (key, value) in patch {
            let own = fields.entry(key).or_insert(Value::Null);
            let inner = value.as_object().filter(|_| own.is_object());
            *own = inner.map_or_else(|| value.clone(), |inner| merged(own.take(), inner));
        }
    }
    base
}
