//! etcd's TLS settings for clients and peers, and the checks that span several of them.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_cli_common::flags::values::{host_of, is_secure};
use quorate_tls::{BindingRules, CertificateFiles, TlsConfig};

use super::{
    post_quantum::{PostQuantumParts, endorsement_check},
    settings::Draft,
};
use crate::tls::{SelfSigned, TlsPlan};

/// The raw flag values for one kind of port; an empty string means unset.
#[derive(Clone, Debug, Default)]
pub(super) struct TlsDraft {
    pub(super) cert_file: String,
    pub(super) key_file: String,
    pub(super) client_cert_file: String,
    pub(super) client_key_file: String,
    pub(super) trusted_ca_file: String,
    pub(super) crl_file: String,
    pub(super) requires_client_cert: bool,
    pub(super) is_self_signed: bool,
    pub(super) allowed_cns: Vec<String>,
    pub(super) allowed_hostnames: Vec<String>,
    pub(super) skips_address: bool,
    pub(super) requires_binding: bool,
    pub(super) post_quantum: PostQuantumParts,
}

/// The kind of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Client,
    Peer,
}

impl Port {
    /// The prefix of its flags.
    pub(super) fn prefix(self) -> &'static str {
        if self == Self::Peer { "peer-" } else { "" }
    }

    fn name(self) -> &'static str {
        if self == Self::Peer { "peer" } else { "client" }
    }
}

/// The TLS of the client ports and the peer ports.
#[derive(Clone, Debug, Default)]
pub struct TlsPlans {
    /// `None`: no client URL is secure.
    pub client: Option<TlsPlan>,
    /// `None`: peers are neither served nor dialled with TLS.
    pub peer: Option<TlsPlan>,
}

impl Draft {
    /// Plans the TLS of each kind of port that has a secure URL.
    ///
    /// # Errors
    /// A message that names the flags.
    pub(super) fn tls(&mut self, data_dir: &Path) -> Result<TlsPlans, String> {
        let lists =
            [&self.listen_client_urls, &self.listen_client_http_urls, &self.listen_takeover_urls];
        let client_urls = lists.map(Vec::as_slice).concat();
        let peer_urls = self.listen_peer_urls.clone();
        self.warn_of_peer_schemes();
        self.check_requirements()?;
        let mut client = self.plan(Port::Client, &client_urls, data_dir)?;
        let mut peer = self.plan(Port::Peer, &peer_urls, data_dir)?;
        if client.is_none() && peer.is_none() {
            self.check_policy_has_use()?;
        }
        let endorsement = endorsement_check(&self.consensus.root_file)?;
        for (plan, draft) in [(&mut client, &self.client_tls), (&mut peer, &self.peer_tls)] {
            let Some(TlsPlan { config, .. }) = plan else { continue };
            config.policy.requires_post_quantum |= draft.post_quantum.key_exchange;
            config.policy.requires_post_quantum_certificates = draft.post_quantum.certificates;
            config.endorsement.clone_from(&endorsement);
        }
        if let Some(TlsPlan { config, .. }) = &mut peer {
            let cluster = self.initial_cluster_token.clone();
            let is_required = self.peer_tls.requires_binding;
            // `--tls-require-post-quantum` leaves `http` peers alone.
            let requires_tls = self.peer_tls.post_quantum != PostQuantumParts::default();
            config.binding = Some(BindingRules { cluster, is_required, requires_tls });
        }
        let legacy = self.tls_policy.legacy_suites().join(", ");
        if !legacy.is_empty() {
            self.warnings.push(format!(
                "--cipher-suites: not offered, for lack of forward secrecy or of authenticated encryption: {legacy}"
            ));
        }
        Ok(TlsPlans { client, peer })
    }

    /// A requirement that a port could not enforce stops the start.
    fn check_requirements(&self) -> Result<(), String> {
        let is_strict = |draft: &TlsDraft| draft.post_quantum != PostQuantumParts::default();
        let client = &self.client_tls;
        let peer = &self.peer_tls;
        for (is_set, flag, urls) in [
            (is_strict(client), "require-post-quantum", &self.listen_client_urls),
            (is_strict(client), "require-post-quantum", &self.listen_client_http_urls),
            (is_strict(client), "require-post-quantum", &self.listen_takeover_urls),
            (is_strict(peer), "require-post-quantum", &self.listen_peer_urls),
            (peer.requires_binding, "peer-require-bound-cert", &self.listen_peer_urls),
        ] {
            if let Some(plain) = urls.iter().find(|url| is_set && !is_secure(url)) {
                return Err(format!("--{flag} is set, and {plain} would be served without TLS"));
            }
        }
        if peer.requires_binding && peer.trusted_ca_file.is_empty() {
            return Err("--peer-require-bound-cert needs --peer-trusted-ca-file".to_owned());
        }
        if peer.post_quantum.certificates && peer.trusted_ca_file.is_empty() {
            return Err("--require-post-quantum needs --peer-trusted-ca-file: without it, peers \
                        that call are not asked for a certificate"
                .to_owned());
        }
        Ok(())
    }

    /// Warns about an advertised scheme that no listener has: it works only through a proxy.
    fn warn_of_peer_schemes(&mut self) {
        if !self.given.contains("initial-advertise-peer-urls") {
            return;
        }
        for url in &self.initial_advertise_peer_urls {
            if !self.listen_peer_urls.iter().any(|own| is_secure(own) == is_secure(url)) {
                self.warnings.push(format!(
                    "--initial-advertise-peer-urls has {url}, and no --listen-peer-urls has its scheme"
                ));
            }
        }
    }

    fn plan(
        &mut self,
        port: Port,
        urls: &[String],
        data_dir: &Path,
    ) -> Result<Option<TlsPlan>, String> {
        let prefix = port.prefix();
        let name = port.name();
        let draft = if port == Port::Peer { &self.peer_tls } else { &self.client_tls }.clone();
        let identity = draft.identity(prefix)?;
        self.check_plain_listeners(port, urls)?;
        let plain = urls.iter().find(|url| !is_secure(url));
        let metrics = self.listen_metrics_urls.iter().filter(|_| port == Port::Client);
        let urls: Vec<_> = urls.iter().chain(metrics).cloned().collect();
        let Some(url) = urls.iter().find(|url| is_secure(url)) else {
            let has_files = identity.is_some()
                || draft.is_self_signed
                || !draft.client_cert_file.is_empty()
                || !draft.trusted_ca_file.is_empty();
            let mut peers = self.initial_cluster.values().flatten().chain(&self.join_urls);
            let is_needed = peers.any(|url| is_secure(url));
            let dials = port == Port::Peer && (has_files || is_needed);
            return Ok(dials.then(|| self.dialling_plan(identity, !is_needed)));
        };
        if !draft.allowed_cns.is_empty() && !draft.allowed_hostnames.is_empty() {
            return Err(format!(
                "--{prefix}cert-allowed-cn and --{prefix}cert-allowed-hostname exclude each other"
            ));
        }
        if let Some(plain) = plain {
            self.warnings.push(format!("{plain} is served without TLS, and without certificates"));
        }
        let is_self_signed = draft.is_self_signed && identity.is_none();
        if identity.is_none() && !is_self_signed {
            if self.listen_metrics_urls.contains(url) {
                return Err(format!(
                    "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url {url}"
                ));
            }
            return Err(format!(
                "TLS key/cert (--{prefix}cert-file, --{prefix}key-file) must be provided for {name} url {url} with HTTPS scheme"
            ));
        }
        let crl_flag = (!draft.crl_file.is_empty()).then_some("peer-crl-file");
        if let Some(flag) = draft.demanding_flag(port).or(crl_flag)
            && draft.trusted_ca_file.is_empty()
        {
            return Err(format!("--{flag} needs --{prefix}trusted-ca-file to verify certificates"));
        }
        let client_identity = draft.client_identity();
        let checks_address = port == Port::Peer && !is_self_signed && !draft.skips_address;
        // By default a member presents the same certificate as client and as server
        // (CVE-2021-37219).
        let names_callers = !draft.allowed_cns.is_empty() || !draft.allowed_hostnames.is_empty();
        let requires_server_cert = checks_address && client_identity.is_none() && !names_callers;
        let config = TlsConfig {
            identity,
            client_identity,
            trusted_ca_file: file(&draft.trusted_ca_file),
            crl_file: file(&draft.crl_file),
            // As in etcd, a trusted CA implies that clients need a certificate.
            requires_client_cert: draft.requires_client_cert || !draft.trusted_ca_file.is_empty(),
            allowed_cns: draft.allowed_cns.clone(),
            allowed_hostnames: draft.allowed_hostnames.clone(),
            checks_address,
            requires_server_cert,
            trusts_any_server: is_self_signed,
            policy: self.tls_policy.clone(),
            ..TlsConfig::default()
        };
        let self_signed = is_self_signed.then(|| SelfSigned {
            directory: data_dir.join("fixtures").join(name),
            hosts: urls.iter().map(|url| host_of(url).to_owned()).collect(),
            validity: Duration::from_hours(24 * 365 * u64::from(self.self_signed_years)),
        });
        Ok(Some(TlsPlan { config, link_layer: None, self_signed, is_optional: false }))
    }

    /// The plan of a member that listens for peers without TLS, and dials peers with `https` URLs.
    fn dialling_plan(&self, identity: Option<CertificateFiles>, is_optional: bool) -> TlsPlan {
        let draft = &self.peer_tls;
        let config = TlsConfig {
            trusts_any_server: draft.is_self_signed && identity.is_none(),
            client_identity: draft.client_identity().or(identity),
            trusted_ca_file: file(&draft.trusted_ca_file),
            crl_file: file(&draft.crl_file),
            policy: self.tls_policy.clone(),
            ..TlsConfig::default()
        };
        TlsPlan { config, link_layer: None, self_signed: None, is_optional }
    }
}

fn file(path: &str) -> Option<PathBuf> {
    (!path.is_empty()).then(|| path.into())
}

impl TlsDraft {
    fn client_identity(&self) -> Option<CertificateFiles> {
        match (&*self.client_cert_file, &*self.client_key_file) {
            ("", "") => None,
            (cert_file, key_file) => {
                Some(CertificateFiles { cert_file: cert_file.into(), key_file: key_file.into() })
            }
        }
    }

    fn identity(&self, prefix: &str) -> Result<Option<CertificateFiles>, String> {
        match (&*self.cert_file, &*self.key_file) {
            ("", "") => Ok(None),
            ("", _) | (_, "") => Err(format!(
                "--{prefix}cert-file and --{prefix}key-file go together: one of them is missing"
            )),
            (cert_file, key_file) => Ok(Some(CertificateFiles {
                cert_file: cert_file.into(),
                key_file: key_file.into(),
            })),
        }
    }
}
