//! Draft settings for quantum keys and entropy, and their validation.

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_cli_common::flags::values::is_secure;
use quorate_keys::entropy::{EntropySource, MinEntropy};
use quorate_qkd::{KmeUrl, QkdPolicy, QkdSettings, SaeId};
use quorate_tls::{CertificateFiles, TlsConfig};

use quorate_daemon::{flags::Settings, tls::TlsPlan};
use quorate_etcd_server::ExtensionConfig;

use crate::sources::{EntropyPlan, QkdPlan};

const REKEY_INTERVAL_DEFAULT: Duration = Duration::from_mins(1);

/// The values parsed so far.
#[derive(Clone, Debug, Default)]
pub(super) struct QuantumDraft {
    pub(super) kme_url: Option<KmeUrl>,
    pub(super) kme_id: Option<String>,
    pub(super) sae_id: Option<SaeId>,
    pub(super) peers: Vec<SaeId>,
    pub(super) policy: QkdPolicy,
    pub(super) rekey_interval: Option<Duration>,
    pub(super) cert_file: Option<PathBuf>,
    pub(super) key_file: Option<PathBuf>,
    pub(super) trusted_ca_file: Option<PathBuf>,
    pub(super) entropy_source: Option<EntropySource>,
    pub(super) min_entropy: MinEntropy,
}

impl ExtensionConfig for QuantumDraft {}

impl QuantumDraft {
    /// The peer TLS, with quantum keys if they are configured.
    pub(super) fn peer_tls(&self, server: &Settings) -> Result<Option<TlsPlan>, String> {
        let peer = server.tls.peer.clone();
        let Some(url) = self.kme_url.clone() else {
            let is_meant =
                self.policy == QkdPolicy::Refuse || !self.peers.is_empty() || self.kme_id.is_some();
            let why = "--qkd-kme-id, --qkd-peers and --qkd-policy need --qkd-kme-url";
            return if is_meant { Err(why.to_owned()) } else { Ok(peer) };
        };
        let is_all_tls = server.listen_peer_urls.iter().all(|url| is_secure(url));
        let mut peer = peer.filter(|plan| is_all_tls && plan.config.requires_client_cert).ok_or(
            "--qkd-kme-url needs https in all --listen-peer-urls, and --peer-trusted-ca-file: \
             quantum keys add to TLS",
        )?;
        let (Some(cert_file), Some(key_file), trusted_ca_file @ Some(_)) =
            (self.cert_file.clone(), self.key_file.clone(), self.trusted_ca_file.clone())
        else {
            return Err(
                "--qkd-kme-url needs --qkd-cert-file, --qkd-key-file and --qkd-trusted-ca-file"
                    .to_owned(),
            );
        };
        if self.peers.is_empty() {
            return Err("--qkd-kme-url needs --qkd-peers".to_owned());
        }
        let own = self.sae_id.clone().map_or_else(|| server.server.name.parse(), Ok);
        let settings = QkdSettings {
            own: own.map_err(|why| format!("--qkd-sae-id is needed: {why}"))?,
            peers: self.peers.clone(),
            policy: self.policy,
            rekey_interval: self.rekey_interval.unwrap_or(REKEY_INTERVAL_DEFAULT),
        };
        let identity = Some(CertificateFiles { cert_file, key_file });
        let server_id = self.kme_id.clone();
        let tls = TlsConfig { identity, trusted_ca_file, server_id, ..TlsConfig::default() };
        peer.link_layer = Some(Arc::new(QkdPlan { url, tls, settings }));
        Ok(Some(peer))
    }

    /// A missing path is a configuration error. A failure at run time only drops the source.
    pub(super) fn entropy(&self) -> Result<Option<EntropyPlan>, String> {
        let Some(source) = self.entropy_source.clone() else { return Ok(None) };
        if matches!(&source, EntropySource::Path(path) if !path.exists() || path.is_dir()) {
            return Err(format!("--entropy-source: there is no device or file {source}"));
        }
        Ok(Some(EntropyPlan { source, claim: self.min_entropy }))
    }
}
