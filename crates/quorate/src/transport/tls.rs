//! The certificates of mutual TLS between members.

use std::{path::PathBuf, sync::Arc};

use anyhow::Context;
use quorate_tls::{CertificateFiles, Tls, TlsConfig};

/// PEM files for [`Config::tls`](crate::Config::tls). A file that changes is used from the next
/// connection on, so certificates are renewed without a restart.
#[derive(Clone, Debug)]
pub struct TlsFiles(TlsConfig);

impl TlsFiles {
    /// This member presents `certificate`, which must be valid for the host in its address, as a
    /// server and as a client. It admits every peer whose certificate `ca` has signed, so
    /// use a CA that signs nothing else, or [name](Self::allow_names) the members.
    pub fn new(
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        ca: impl Into<PathBuf>,
    ) -> Self {
        Self(TlsConfig {
            identity: Some(CertificateFiles {
                cert_file: certificate.into(),
                key_file: key.into(),
            }),
            trusted_ca_file: Some(ca.into()),
            requires_client_cert: true,
            ..TlsConfig::default()
        })
    }

    /// Admits only callers whose certificates have one of these common names. Without any, all are
    /// admitted.
    #[must_use]
    pub fn allow_names<N: Into<String>>(self, names: impl IntoIterator<Item = N>) -> Self {
        Self(TlsConfig { allowed_cns: names.into_iter().map(Into::into).collect(), ..self.0 })
    }

    /// Refuses the certificates in this revocation list, and ends their open connections within
    /// seconds. While the list is unreadable, every new connection is refused.
    #[must_use]
    pub fn revocation_list(self, path: impl Into<PathBuf>) -> Self {
        Self(TlsConfig { crl_file: Some(path.into()), ..self.0 })
    }

    pub(super) fn open(&self) -> anyhow::Result<Arc<Tls>> {
        Ok(Arc::new(Tls::open(self.0.clone()).context("read the files for TLS")?))
    }
}
