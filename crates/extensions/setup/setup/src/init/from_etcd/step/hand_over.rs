//! The checks before a member moves into kubeadm's pod: nothing that it has now may be lost.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use quorate_daemon::flags::variable;
use serde_json::Value;

use super::{
    configuration::{Configuration, Planned, as_flag},
    first_document,
};
use crate::init::from_etcd::pod::{self, list};

const INSTALLED: &str = "/etc/quorate/quorate.yaml";

/// Refuses the hand-over of a member with the configuration `installed` and the pod `own`, if
/// kubeadm's pod `manifest` would run another member or lack a setting.
pub(super) fn check(
    planned: &Planned,
    installed: &Configuration,
    manifest: &Value,
    own: &Value,
) -> Result<()> {
    let changed = planned.changed(installed);
    let first_of = |keys: [&str; 2]| changed.iter().find(|key| keys.contains(&key.as_str()));
    if let Some(key) = first_of(["name", "initial-advertise-peer-urls"]) {
        bail!("{INSTALLED} has another {key}: copy this host's own directory");
    }
    ensure!(
        !installed.is_standby(),
        "the member is still a standby: run install.sh --finish first"
    );
    if let Some(key) = first_of(["data-dir", "listen-peer-urls"]) {
        bail!("the hand-over needs the planned {key}: undo your change in {INSTALLED}");
    }
    let lacking = lacking(planned, installed, manifest);
    ensure!(
        lacking.is_empty(),
        "{INSTALLED} has changes that the new manifest lacks. In etcd.yaml here:\n{}\n\
         Do likewise in kubeadm's extraArgs and patches, and repeat",
        lacking.join("\n")
    );
    for name in variables(own).filter(|name| *name != "ETCD_DATA_DIR") {
        ensure!(
            variables(manifest).any(|it| it == name),
            "the plan lacks the variable {name} of quorate.json: add it to etcd.yaml here and to \
             kubeadm's extraEnvs, and repeat"
        );
    }
    Ok(())
}

/// The edits that give `manifest` the changes which `installed` has had since the planning.
pub(super) fn lacking(
    planned: &Planned,
    installed: &Configuration,
    manifest: &Value,
) -> Vec<String> {
    let mut edits = Vec::new();
    let mounts = list(container(manifest), "/volumeMounts").iter();
    let mounts: Vec<_> = mounts.filter_map(|it| it["mountPath"].as_str()).collect();
    for key in planned.changed(installed) {
        let name = variable(&key);
        if variables(manifest).any(|it| it == name) {
            edits.push(format!("remove the variable {name}"));
        }
        let flag = last_flag(manifest, &key);
        match installed.text(&key) {
            None if installed.has(&key) => edits.push(format!(
                "nothing yet: first write {key} in {INSTALLED} as NAME: \"VALUE\", with a flag's \
                 name, and commas in a list"
            )),
            None => {
                edits.extend(
                    flag.map(|(word, _)| format!("remove the flag {word}, with its value")),
                );
            }
            Some(value) => {
                if flag.and_then(|(_, value)| as_flag(&key, &value.into())).as_ref() != Some(&value)
                {
                    // The kubelet takes `$$` for `$`.
                    let word = Value::from(format!("--{key}={}", value.replace('$', "$$")));
                    edits.push(format!("set the flag {word}"));
                }
                let paths = value.split([',', '=']).filter(|it| it.starts_with('/'));
                let unseen =
                    paths.filter(|path| !mounts.iter().any(|it| Path::new(path).starts_with(it)));
                edits.extend(unseen.map(|path| format!("mount {path}")));
            }
        }
    }
    edits
}

/// A warning for the fields that the operator has given to the pod `own`, and `manifest` lacks.
pub(super) fn dropped_fields(manifest: &Value, own: &Value) -> Option<String> {
    let generated = [
        "command",
        "containers",
        "env",
        "image",
        "imagePullPolicy",
        "name",
        "priority",
        "priorityClassName",
        "securityContext",
        "volumeMounts",
        "volumes",
    ];
    let mut dropped = Vec::new();
    for (parent, own, next) in [
        ("spec", &own["spec"], &manifest["spec"]),
        ("container", container(own), container(manifest)),
    ] {
        for (key, value) in own.as_object().into_iter().flatten() {
            let is_default =
                generated.contains(&key.as_str()) || *value == pod::default_resources();
            if !is_default && next.get(key) != Some(value) {
                dropped.push(format!("{parent}.{key}"));
            }
        }
    }
    (!dropped.is_empty()).then(|| {
        format!(
            "warning: etcd.yaml lacks these settings of quorate.json: {}. Add those that the \
             member needs to its manifest and to kubeadm's patches",
            dropped.join(", ")
        )
    })
}

fn container(pod: &Value) -> &Value {
    let at = pod::etcd_container(pod);
    at.and_then(|at| list(pod, "/spec/containers").get(at)).unwrap_or(&Value::Null)
}

fn variables(pod: &Value) -> impl Iterator<Item = &str> {
    list(container(pod), "/env").iter().filter_map(|it| it["name"].as_str())
}

/// The word that sets the flag `key` in the end, in any of etcd's spellings, and its value.
fn last_flag<'p>(pod: &'p Value, key: &str) -> Option<(&'p Value, String)> {
    let words = list(container(pod), "/command").iter().chain(list(container(pod), "/args"));
    let following = words.clone().skip(1).map(Value::as_str).chain([None]);
    let mentions = words.zip(following).filter_map(|(word, next)| {
        let flag = word.as_str()?.strip_prefix('-')?.trim_start_matches('-');
        let next = next.filter(|it| !it.starts_with('-')).unwrap_or("true");
        let (name, value) = flag.split_once('=').unwrap_or((flag, next));
        let is_same =
            name.trim_start_matches("experimental-") == key.trim_start_matches("experimental-");
        is_same.then(|| (word, value.replace("$$", "$")))
    });
    mentions.last()
}

/// Refuses a `ClusterConfiguration` with which kubeadm's next upgrade or join would start etcd's
/// own image, or leave the backups out. Returns a warning if `stored` does not show it.
pub(super) fn check_kubeadm(
    stored: &[u8],
    repository: &str,
    tag: &str,
) -> Result<Option<&'static str>> {
    let Some(text) = cluster_configuration(stored) else {
        return Ok(Some(
            "warning: kubeadm's configuration is absent or encrypted: see that it has the plan's \
             kubeadm.yaml",
        ));
    };
    let edit = "kubectl -n kube-system edit configmap kubeadm-config";
    let cluster = first_document(&text, "ClusterConfiguration")
        .with_context(|| format!("correct kubeadm's configuration, by {edit}"))?;
    ensure!(
        cluster.pointer("/etcd/external").is_none_or(Value::is_null),
        "kubeadm's configuration has etcd as external: replace that by the plan's kubeadm.yaml"
    );
    let local = |key: &str| cluster.pointer(&format!("/etcd/local/{key}"));
    // `extraArgs` is a map before kubeadm's v1beta4.
    let has_flag = |name: &str| {
        local(&format!("extraArgs/{name}")).is_some()
            || list(&cluster, "/etcd/local/extraArgs").iter().any(|it| it["name"] == name)
    };
    let in_force = local("imageRepository").or_else(|| cluster.get("imageRepository"));
    for (name, is_there) in [
        (repository, in_force.is_some_and(|it| it == repository)),
        (tag, local("imageTag").is_some_and(|it| it == tag)),
        ("archive-to", has_flag("archive-to")),
        ("backup-encrypt-to", has_flag("backup-encrypt-to")),
    ] {
        ensure!(
            is_there,
            "kubeadm's configuration lacks {name}: merge the plan's kubeadm.yaml into it, by {edit}"
        );
    }
    Ok(None)
}

/// The entry `ClusterConfiguration` of a `ConfigMap` in protobuf or JSON. Any other value that
/// shows such a document counts as that document.
fn cluster_configuration(stored: &[u8]) -> Option<String> {
    // An entry of a protobuf map has its key in field 1, and then its value in field 2.
    const ENTRY: &[u8] = b"\x0a\x14ClusterConfiguration\x12";
    let in_protobuf = || {
        let at = stored.windows(ENTRY.len()).position(|it| it == ENTRY)?;
        let rest = stored.get(at + ENTRY.len()..)?;
        let (varint, rest) = rest.split_at_checked(rest.iter().position(|it| *it < 0x80)? + 1)?;
        let length = varint.iter().rev().try_fold(0_usize, |length, byte| {
            length.checked_mul(0x80)?.checked_add(usize::from(byte & 0x7f))
        })?;
        Some(String::from_utf8_lossy(rest.get(..length)?).into_owned())
    };
    let in_json = || {
        let map: Value = serde_json::from_slice(stored).ok()?;
        map.pointer("/data/ClusterConfiguration")?.as_str().map(str::to_owned)
    };
    let whole = || {
        let text = String::from_utf8_lossy(stored);
        text.contains("kind: ClusterConfiguration").then(|| text.into_owned())
    };
    in_protobuf().or_else(in_json).or_else(whole)
}
