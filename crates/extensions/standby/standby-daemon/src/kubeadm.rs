//! Reports a member that has taken the place of kubeadm's etcd, and runs in a pod of its own.

use std::path::Path;

use quorate_daemon::flags::Settings;
use quorate_duties::{BackgroundTask, Severity};
use quorate_etcd_api::{backend::Backend, metrics::Metrics};
use quorate_etcd_server::{ExtensionConfig, Handle};
use quorate_etcd_standby::codes::OUTSIDE_KUBEADM;

/// Marks a member with the data directory and the certificate that the move gives such a pod.
#[derive(Clone, Debug)]
pub(super) struct OwnPod;

impl ExtensionConfig for OwnPod {}

impl OwnPod {
    pub(super) fn of(settings: &Settings) -> Option<Self> {
        let value = |name| settings.effective.iter().find(|it| it.name == name)?.value.as_deref();
        // kubeadm gives flags, and no file.
        let has_file = !value("config-file")?.is_empty();
        (has_file && is_moved_pod(value("data-dir")?, value("cert-file")?)).then_some(Self)
    }

    /// Until the first write after the take-over, etcd may still come back.
    pub(super) fn report(handle: Handle, metrics: &Metrics) {
        metrics.subsystems.register(BackgroundTask::new("kubeadm", move |report| {
            let is_final =
                handle.reader().standby().is_ok_and(|it| it.is_none_or(|it| it.is_written));
            let what =
                "it has kubeadm's certificates, and runs in a pod that kubeadm does not manage";
            let finding = is_final.then(|| OUTSIDE_KUBEADM.finding(Severity::Warning, what));
            report.check("the member's pod", finding);
        }));
    }
}

fn is_moved_pod(data_dir: &str, cert_file: &str) -> bool {
    let cert_file = Path::new(cert_file);
    Path::new(data_dir) == Path::new("/var/lib/quorate")
        && cert_file.starts_with("/etc/kubernetes")
        && cert_file.ends_with("etcd/server.crt")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_moved_pod_has_kubeadms_certificate_and_its_own_directory() {
        let kubeadms = "/etc/kubernetes/pki/etcd/server.crt";
        assert!(is_moved_pod("/var/lib/quorate", kubeadms));
        assert!(!is_moved_pod("/var/lib/etcd", kubeadms));
        assert!(!is_moved_pod("/var/lib/quorate", "/etc/quorate/keys/cert-file"));
    }
}
