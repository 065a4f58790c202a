//! Recognizes what Kubernetes puts into every namespace, and so in the place of a deleted object.

use super::Manifest;

impl Manifest {
    /// Whether Kubernetes has created it, and it is still unchanged, so that its replacement loses
    /// nothing. `key_version` is the store's count of its key's writes.
    pub fn is_placeholder(&self, key_version: i64) -> bool {
        let is_automatic = matches!(
            (self.api_version().as_str(), self.kind().as_str(), self.name().as_str()),
            ("v1", "ServiceAccount", "default") | ("v1", "ConfigMap", "kube-root-ca.crt")
        );
        let mut managers = self.managers().iter().filter_map(|it| it.get("manager"));
        is_automatic && key_version == 1 && managers.all(|it| it == "kube-controller-manager")
    }
}
