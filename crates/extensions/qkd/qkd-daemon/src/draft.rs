//! Draft settings for quantum keys and entropy, and their validation.

use std::{path::PathBuf, time::Duration};

use quorate_cli_common::flags::values::is_secure;
use quorate_keys::entropy::{EntropySource, MinEntropy};
use quorate_qkd::{KmeUrl, QkdPolicy, QkdSettings, SaeId};
use quorate_tls::{CertificateFiles, TlsConfig};

use super::settings::Draft;
use crate::{
    quantum::{EntropyPlan, QkdPlan},
    tls::TlsPlan,
};

const REKEY_INTERVAL_DEFAULT: Duration = Duration::from_mins(1);

/// The values parsed so far.
#[derive(Debug, Default)]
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

impl Draft {
    /// Adds quantum keys to the peer TLS, if they are configured.
    pub(super) fn with_qkd(&self, peer: Option<TlsPlan>) -> Result<Option<TlsPlan>, String> {
        let draft = &self.quantum;
        let Some(url) = draft.kme_url.clone() else {
            let is_meant = draft.policy == QkdPolicy::Refuse
                || !draft.peers.is_empty()
                || draft.kme_id.is_some();
            let why = "--qkd-kme-id, --qkd-peers and --qkd-policy need --qkd-kme-url";
            return if is_meant { Err(why.to_owned()) } else { Ok(peer) };
        };
        let is_all_tls = self.listen_peer_urls.iter().all(|url| is_secure(url));
        let peer = peer.filter(|plan| is_all_tls && plan.config.requires_client_cert).ok_or(
            "--qkd-kme-url needs https in all --listen-peer-urls, and --peer-trusted-ca-file: \
             quantum keys add to TLS",
        )?;
        let (Some(cert_file), Some(key_file), trusted_ca_file @ Some(_)) =
            (draft.cert_file.clone(), draft.key_file.clone(), draft.trusted_ca_file.clone())
        else {
            return Err(
                "--qkd-kme-url needs --qkd-cert-file, --qkd-key-file and --qkd-trusted-ca-file"
                    .to_owned(),
            );
        };
        if draft.peers.is_empty() {
            return Err("--qkd-kme-url needs --qkd-peers".to_owned());
        }
        let own = draft.sae_id.clone().map_or_else(|| self.name.parse(), Ok);
        let settings = QkdSettings {
            own: own.map_err(|why| format!("--qkd-sae-id is needed: {why}"))?,
            peers: draft.peers.clone(),
            policy: draft.policy,
            rekey_interval: draft.rekey_interval.unwrap_or(REKEY_INTERVAL_DEFAULT),
        };
        let identity = Some(CertificateFiles { cert_file, key_file });
        let server_id = draft.kme_id.clone();
        let tls = TlsConfig { identity, trusted_ca_file, server_id, ..TlsConfig::default() };
        Ok(Some(TlsPlan { qkd: Some(QkdPlan { url, tls, settings }), ..peer }))
    }

    /// A missing path is a configuration error. A failure at run time only drops the source.
    pub(super) fn entropy(&self) -> Result<Option<EntropyPlan>, String> {
        let Some(source) = self.quantum.entropy_source.clone() else { return Ok(None) };
        if matches!(&source, EntropySource::Path(path) if !path.exists() || path.is_dir()) {
            return Err(format!("--entropy-source: there is no device or file {source}"));
        }
        Ok(Some(EntropyPlan { source, claim: self.quantum.min_entropy }))
    }
}
