//! Checks that a key belongs to the kube-apiserver of the kubeconfig, whose current context may be
//! another cluster's. One store may also hold several control planes, each below its own prefix.
//!
//! The namespace `kube-system` identifies a control plane: it cannot be deleted, and its
//! `resourceVersion` is its key's revision in the store.

use std::collections::BTreeMap;

use quorate_cli_common::CliError;
use quorate_undo::kubernetes::Object;

use super::kubectl::Proxy;
use crate::{
    args::coded, client::channel::Channel, print::shown_text, verbs::keys::undo::kubernetes::read,
};

/// The folders whose answer is remembered. Beyond that, all are forgotten.
const KNOWN_FOLDERS_MAX: usize = 4_096;

/// The control plane that the kubeconfig leads to.
pub(super) struct ControlPlane {
    uid: String,
    revision: String,
    /// For each folder, whether it is this control plane's prefix; `None` if it is no prefix.
    folders: BTreeMap<Vec<u8>, Option<bool>>,
}

impl ControlPlane {
    pub(super) async fn ask(proxy: &Proxy) -> Result<Self, CliError> {
        let reply = proxy.get("/api/v1/namespaces/kube-system").await?;
        if !reply.status.is_success() {
            let text = format!(
                "the kubeconfig's user must be able to get the namespace kube-system, which \
                 identifies the cluster: {}",
                shown_text(reply.message().as_bytes())
            );
            return Err(coded(1, text));
        }
        Ok(Self {
            uid: reply.text("/metadata/uid").to_owned(),
            revision: reply.text("/metadata/resourceVersion").to_owned(),
            folders: BTreeMap::new(),
        })
    }

    /// The length of the innermost control plane's prefix above `key`, if that is this one's.
    pub(super) async fn prefix_of(
        &mut self,
        store: &Channel,
        key: &[u8],
    ) -> Result<Option<usize>, CliError> {
        let ends = key.iter().enumerate().rev().filter(|(_, byte)| **byte == b'/');
        // The last folder is a resource's or a namespace's.
        for folder in ends.skip(1).map(|(end, _)| key.split_at(end + 1).0.to_vec()) {
            if !self.folders.contains_key(&folder) {
                if self.folders.len() >= KNOWN_FOLDERS_MAX {
                    self.folders.clear();
                }
                let is_own = self.is_prefix(store, &folder).await?;
                self.folders.insert(folder.clone(), is_own);
            }
            if let Some(Some(is_own)) = self.folders.get(&folder) {
                return Ok(is_own.then_some(folder.len()));
            }
        }
        Ok(None)
    }

    async fn is_prefix(&self, store: &Channel, folder: &[u8]) -> Result<Option<bool>, CliError> {
        let Some(found) = read(store, [folder, b"namespaces/kube-system"].concat()).await? else {
            return Ok(None);
        };
        // Of an encrypted value, or one in an unknown encoding, only the revision is known.
        let is_same_revision = found.mod_revision.to_string() == self.revision;
        Ok(match Object::of(&found.value).filter(|it| !it.uid.is_empty()) {
            Some(object) => {
                object.is_namespace().then(|| is_same_revision && object.uid == self.uid)
            }
            None => Some(is_same_revision),
        })
    }
}
