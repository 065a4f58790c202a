//! The fate of each field of etcd's manifest in Quorate's own pod.
//!
//! A field is carried over or replaced only if [`fate`] says so. Every other field is named.

use std::{collections::BTreeSet, path::Path};

use serde_json::{Map, Value};

use super::{pod, variables};

/// The only mounts that are carried over lie below these. Others may hide the image's programs.
const PORTABLE_MOUNTS: [&str; 2] = ["/etc", "/usr/share"];

/// The parts of etcd's manifest that Quorate's own pod takes over, and the names of the others.
#[derive(Debug, Default)]
pub(super) struct PodFields {
    /// A pod without containers, which is merged into Quorate's.
    pub(super) pod: Map<String, Value>,
    /// The fields of etcd's container, without `env` and `volumeMounts`.
    pub(super) container: Map<String, Value>,
    pub(super) variables: Vec<Value>,
    /// Each mount with its volume.
    pub(super) mounts: Vec<(Value, Value)>,
    pub(super) left_out: Vec<String>,
}

enum Fate {
    Carried,
    /// Quorate's pod has its own value on purpose, or other code looks at the field.
    Replaced,
    /// Each of its fields has a fate of its own.
    Nested,
    LeftOut,
}

/// The fate of `key` in the object at `parent`. etcd's container is at `container`.
fn fate(parent: &str, key: &str, value: &Value, runs_as_root: bool) -> Fate {
    let carried_if = |is_carried| if is_carried { Fate::Carried } else { Fate::LeftOut };
    let replaced_if = |is_same| if is_same { Fate::Replaced } else { Fate::LeftOut };
    match (parent, key) {
        ("", "metadata" | "spec")
        | ("metadata", "annotations" | "labels")
        | ("spec" | "container", "securityContext") => Fate::Nested,
        ("", "apiVersion" | "kind" | "status")
        | ("metadata", "creationTimestamp" | "name")
        | ("metadata.labels", "component")
        | ("spec", "containers" | "hostNetwork" | "initContainers" | "volumes")
        | ("container", "args" | "command" | "env" | "image" | "name" | "volumeMounts") => {
            Fate::Replaced
        }
        ("metadata", "namespace") => replaced_if(value == "kube-system"),
        // kubeadm would take the pod for its own.
        ("metadata.annotations", _) if key.starts_with("kubeadm.kubernetes.io/") => Fate::Replaced,
        // Such a key ends in the name of a container.
        ("metadata.annotations", _) => carried_if(!key.starts_with("container.")),
        ("metadata.labels", _)
        | (
            "spec",
            "automountServiceAccountToken"
            | "dnsConfig"
            | "dnsPolicy"
            | "enableServiceLinks"
            | "hostAliases"
            | "nodeSelector"
            | "preemptionPolicy"
            | "priority"
            | "priorityClassName"
            | "resources"
            | "schedulerName"
            | "terminationGracePeriodSeconds"
            | "tolerations",
        )
        | ("container", "resources" | "terminationMessagePath" | "terminationMessagePolicy")
        | ("spec.securityContext", "fsGroup" | "seLinuxOptions" | "supplementalGroups")
        | ("container.securityContext", "readOnlyRootFilesystem" | "seLinuxOptions") => {
            Fate::Carried
        }
        ("spec", "restartPolicy") => replaced_if(value == "Always"),
        ("container", "imagePullPolicy") => carried_if(value != "Always"),
        // Root needs its capabilities to read the keys of another user.
        ("container.securityContext", "capabilities") => carried_if(runs_as_root),
        ("spec.securityContext" | "container.securityContext", _) => match key {
            // A profile of the host's was written for etcd's program.
            "appArmorProfile" | "seccompProfile" => carried_if(value["type"] != "Localhost"),
            "runAsGroup" | "runAsUser" => replaced_if(value == 0),
            "allowPrivilegeEscalation" | "privileged" | "runAsNonRoot" => {
                replaced_if(value == false)
            }
            _ => Fate::LeftOut,
        },
        _ => Fate::LeftOut,
    }
}

impl PodFields {
    /// Sorts the fields of `manifest`. `keys` has the host's paths that Quorate's pod mounts for
    /// etcd's keys, and `replaced` the container's paths of etcd's data.
    pub(super) fn of(manifest: &Value, keys: &BTreeSet<String>, replaced: &[String]) -> Self {
        let mut fields = Self::default();
        let at = pod::etcd_container(manifest);
        let containers = pod::list(manifest, "/spec/containers");
        let Some(container) = at.and_then(|at| containers.get(at)) else { return fields };
        let runs_as_root = pod::runs_as_root(manifest);
        fields.pod = fields.sort("", manifest, runs_as_root);
        fields.container = fields.sort("container", container, runs_as_root);
        fields.sort_variables(container);
        fields.sort_mounts(manifest, container, keys, replaced);
        for list in ["containers", "initContainers"] {
            let others = pod::list(manifest, &format!("/spec/{list}")).iter();
            let others = others.filter(|it| !std::ptr::eq(*it, container));
            fields.left_out.extend(others.map(|it| format!("spec.{list}[{}]", text(it, "name"))));
        }
        fields
    }

    /// Returns the fields of `object` that are carried over, and notes those that are left out.
    fn sort(&mut self, parent: &str, object: &Value, runs_as_root: bool) -> Map<String, Value> {
        let mut carried = Map::new();
        let Some(object) = object.as_object() else {
            self.left_out.push(parent.to_owned());
            return carried;
        };
        for (key, value) in object.iter().filter(|(_, value)| !is_empty(value)) {
            let path = if parent.is_empty() { key.clone() } else { format!("{parent}.{key}") };
            match fate(parent, key, value, runs_as_root) {
                Fate::Carried => drop(carried.insert(key.clone(), value.clone())),
                Fate::Nested => {
                    let inner = self.sort(&path, value, runs_as_root);
                    carried.extend((!inner.is_empty()).then(|| (key.clone(), inner.into())));
                }
                Fate::Replaced => {}
                Fate::LeftOut => self.left_out.push(path),
            }
        }
        carried
    }

    fn sort_variables(&mut self, container: &Value) {
        for variable in pod::list(container, "/env") {
            let name = text(variable, "name");
            let value = text(variable, "value");
            // A reference may lead to a variable or a container that Quorate's pod lacks.
            let is_literal = variable.get("valueFrom").is_none() && !value.contains("$(");
            if variables::is_setting(name) {
                continue;
            }
            if is_literal && variables::is_portable(name, value) {
                self.variables.push(variable.clone());
            } else {
                self.left_out.push(format!("container.env[{name}]"));
            }
        }
    }

    fn sort_mounts(
        &mut self,
        manifest: &Value,
        container: &Value,
        keys: &BTreeSet<String>,
        replaced: &[String],
    ) {
        let volumes = pod::list(manifest, "/spec/volumes");
        let mounts = pod::list(container, "/volumeMounts");
        for mount in mounts {
            let inside = text(mount, "mountPath");
            let name = format!("container.volumeMounts[{inside}]");
            let on_host = pod::host_path(manifest, mount);
            let holds_data = replaced.iter().any(|it| Path::new(it).starts_with(inside));
            if holds_data || on_host.as_ref().is_some_and(|it| keys.contains(it)) {
                let known = ["mountPath", "name", "readOnly", "subPath"];
                let options = mount.as_object().into_iter().flat_map(Map::keys);
                let options = options.filter(|key| !known.contains(&key.as_str()));
                self.left_out.extend(options.map(|key| format!("{name}.{key}")));
                continue;
            }
            let overlaps = |own: &str| {
                Path::new(own).starts_with(inside) || Path::new(inside).starts_with(own)
            };
            let is_portable = on_host.is_some()
                && PORTABLE_MOUNTS.iter().any(|it| Path::new(inside).starts_with(it))
                && !keys.iter().map(String::as_str).chain(["/etc/quorate"]).any(overlaps);
            match volumes.iter().find(|it| it["name"] == mount["name"]).filter(|_| is_portable) {
                Some(volume) => self.mounts.push((mount.clone(), volume.clone())),
                None => self.left_out.push(name),
            }
        }
        let unused = volumes.iter().filter(|it| mounts.iter().all(|own| own["name"] != it["name"]));
        self.left_out.extend(unused.map(|it| format!("spec.volumes[{}]", text(it, "name"))));
    }
}

fn text<'v>(object: &'v Value, key: &str) -> &'v str {
    object[key].as_str().unwrap_or_default()
}

/// Tools write such values for fields that are not set.
fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty)
}
