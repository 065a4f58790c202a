//! The last step of a move from static pods: the member goes back into kubeadm's own pod `etcd`.
//!
//! kubeadm renews etcd's certificates, and adds and removes members, only for that pod. It writes
//! the manifest anew at each upgrade and join, from its `ClusterConfiguration` and the patches that
//! it is given. So the image and the settings also go into the former, and a mount into the latter.

use std::path::Path;

use serde_json::{Value, json};

use super::{member::Member, pod, source::Supervisor};
use crate::init::{target::Backups, texts::yaml};

/// The image that stands in for etcd's. kubeadm names it `REPOSITORY/etcd:TAG`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EtcdImage {
    pub(super) repository: String,
    pub(super) tag: String,
}

impl EtcdImage {
    /// `image` itself if its name ends in `/etcd`, or else the one below it. kubeadm reads the tag
    /// as a version, so any other is replaced by this program's.
    pub(super) fn beside(image: &str) -> Self {
        let (tagged, digest) = image.split_at(image.find('@').unwrap_or(image.len()));
        // A colon before the last slash belongs to the registry's port.
        let (name, tag) =
            tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((tagged, ""));
        let repository = name.strip_suffix("/etcd");
        let numbers = tag.trim_start_matches('v').split('-').next().unwrap_or_default().split('.');
        let tag = if !numbers.map(|it| it.parse::<u32>().is_ok()).eq([true; 3]) {
            env!("CARGO_PKG_VERSION").to_owned()
        } else if repository.is_some() {
            format!("{tag}{digest}")
        } else {
            tag.to_owned()
        };
        Self { repository: repository.unwrap_or(name).to_owned(), tag }
    }

    pub(super) fn name(&self) -> String {
        format!("{}/etcd:{}", self.repository, self.tag)
    }
}

/// The place of one member in kubeadm's pod.
#[derive(Debug)]
pub(super) struct Slot<'a> {
    manifest: &'a Value,
    /// The position of etcd's container.
    container: usize,
    /// The host's path of etcd's data directory.
    pub(super) data: &'a str,
    /// The path of the backups' public key, beside etcd's certificates: kubeadm mounts no other.
    pub(super) recipients: String,
}

impl<'a> Slot<'a> {
    /// `None` for a unit, for a pod that is not laid out as kubeadm's, and for one that does not
    /// run as root: the standby has written its data and its backups as root.
    pub(super) fn of(member: &'a Member) -> Option<Self> {
        let Supervisor::Pod { container, namespace, mounts, manifest } = &member.supervisor else {
            return None;
        };
        let at = pod::etcd_container(manifest)?;
        let command = manifest.pointer(&format!("/spec/containers/{at}/command"))?.as_array()?;
        let flag = |name| command.iter().rev().find_map(|it| it.as_str()?.strip_prefix(name));
        let is_in_place = |path: &str| pod::on_host(mounts, path).is_some_and(|it| it.0 == path);
        let data = flag("--data-dir=")?;
        let key = flag("--peer-key-file=")?;
        let recipients = Path::new(key).with_file_name("backup.pub").to_str()?.to_owned();
        let is_kubeadms = !prepares_data(manifest, at, data)
            && (&**container, &**namespace) == ("etcd", "kube-system")
            && flag("--listen-peer-urls=").is_some()
            && pod::runs_as_root(manifest)
            && flag("--config-file").is_none()
            && [data, &recipients].into_iter().all(is_in_place)
            && member.towards_etcd.values().all(|path| is_in_place(path));
        is_kubeadms.then_some(Self { manifest, container: at, data, recipients })
    }

    /// The flags that Quorate has beyond etcd's.
    fn arguments<'s>(&'s self, backups: &Backups<'s>) -> [(&'static str, &'s str); 4] {
        [
            ("archive-retention", Backups::RETENTION),
            ("archive-to", backups.target),
            ("backup-encrypt-to", &self.recipients),
            ("enable-console", "false"),
        ]
    }

    /// etcd's manifest, with all that the operator has changed in it, for Quorate. It also listens
    /// at `peer_urls`, where the other members know it until it has announced etcd's.
    pub(super) fn manifest(
        &self,
        image: &EtcdImage,
        backups: &Backups<'_>,
        peer_urls: &str,
    ) -> String {
        let mut pod = self.manifest.clone();
        let place = format!("/spec/containers/{}", self.container);
        if let Some(Value::Object(container)) = pod.pointer_mut(&place) {
            container.insert("image".to_owned(), image.name().into());
            container.entry("imagePullPolicy").or_insert("IfNotPresent".into());
        }
        if let Some(Value::Array(command)) = pod.pointer_mut(&format!("{place}/command")) {
            for word in &mut *command {
                if let Some(own) = word.as_str().filter(|it| it.starts_with("--listen-peer-urls="))
                {
                    *word = format!("{own},{peer_urls}").into();
                }
            }
            // The kubelet takes `$$` for `$`.
            let flag =
                |(name, value): (&str, &str)| format!("--{name}={}", value.replace('$', "$$"));
            command.extend(self.arguments(backups).map(flag).map(Value::from));
        }
        if let Some((mount, volume)) = self.backup_volume(backups) {
            for (list, item) in
                [(&*format!("{place}/volumeMounts"), mount), ("/spec/volumes", volume)]
            {
                if let Some(Value::Array(items)) = pod.pointer_mut(list) {
                    items.push(item);
                }
            }
        }
        format!("{pod:#}\n")
    }

    /// The patch with which kubeadm mounts the backups' directory.
    pub(super) fn patch(&self, backups: &Backups<'_>) -> Option<String> {
        let (mount, volume) = self.backup_volume(backups)?;
        let container = json!({"name": "etcd", "volumeMounts": [mount]});
        Some(format!("{:#}\n", json!({"spec": {"containers": [container], "volumes": [volume]}})))
    }

    /// `None` for a bucket, and if the pod has a mount at that path.
    fn backup_volume(&self, backups: &Backups<'_>) -> Option<(Value, Value)> {
        let name = "quorate-backups";
        let path = backups.directory.as_deref()?;
        let mounts = format!("/spec/containers/{}/volumeMounts", self.container);
        if self.manifest.pointer(&mounts)?.as_array()?.iter().any(|it| it["mountPath"] == path) {
            return None;
        }
        let volume = json!({"name": name, "hostPath": {"path": path, "type": "DirectoryOrCreate"}});
        Some((json!({"name": name, "mountPath": path}), volume))
    }

    /// The part of a `ClusterConfiguration` that keeps the image and the settings.
    pub(super) fn cluster_configuration(&self, image: &EtcdImage, backups: &Backups<'_>) -> String {
        let argument =
            |(name, value)| format!("    - name: {name}\n      value: {}\n", yaml(value));
        format!(
            "# Merge this into kubeadm's ClusterConfiguration, and keep the extraArgs that it has:
#   kubectl -n kube-system edit configmap kubeadm-config
etcd:
  local:
    dataDir: {data}
    imageRepository: {repository}
    imageTag: {tag}
    extraArgs:
{arguments}",
            data = yaml(self.data),
            repository = yaml(&image.repository),
            tag = yaml(&image.tag),
            arguments = self.arguments(backups).map(argument).concat(),
        )
    }
}

/// Whether an init container mounts the volume of `data`. It would expect etcd's files there, and
/// its failure would keep the member from starting.
fn prepares_data(pod: &Value, etcd: usize, data: &str) -> bool {
    let mounts = pod::list(pod, &format!("/spec/containers/{etcd}/volumeMounts"));
    let volume = mounts.iter().find(|it| it["mountPath"] == data).map(|it| &it["name"]);
    let containers = pod::list(pod, "/spec/initContainers").iter();
    containers.flat_map(|it| pod::list(it, "/volumeMounts")).any(|it| Some(&it["name"]) == volume)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_for_kubeadm_is_named_etcd_and_tagged_with_a_version() {
        let own = format!("r:5000/q/etcd:{}", env!("CARGO_PKG_VERSION"));
        for (given, expected) in [
            ("r:5000/q:1.2.3", "r:5000/q/etcd:1.2.3"),
            ("r:5000/q:1.2.3@sha256:ab", "r:5000/q/etcd:1.2.3"),
            ("r/etcd:v1.2.3-0@sha256:ab", "r/etcd:v1.2.3-0@sha256:ab"),
            ("r:5000/q", &own),
            ("r:5000/q/etcd:latest", &own),
        ] {
            assert_eq!(EtcdImage::beside(given).name(), expected);
        }
    }
}
