//! The TLS configuration of one port. No file is read before the server starts.

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_tls::{LinkLayer, Tls, TlsConfig, TlsError, self_signed};

/// Starts an extension's layer inside the TLS of a port.
pub trait LinkLayerPlan: std::fmt::Debug + Send + Sync {
    /// Called once, when the port's files have been read.
    fn start(&self) -> Result<Arc<dyn LinkLayer>, TlsError>;
}

/// The TLS settings of one port.
#[derive(Clone, Debug)]
pub struct TlsPlan {
    /// The files and the rules.
    pub config: TlsConfig,
    /// The layer inside its connections.
    pub link_layer: Option<Arc<dyn LinkLayerPlan>>,
    /// A self-signed certificate to generate, unless it exists.
    pub(crate) self_signed: Option<SelfSigned>,
    /// No configured URL needs it: it is for peers that move to `https` while this member runs.
    pub(crate) is_optional: bool,
}

/// The parameters of a self-signed certificate.
#[derive(Clone, Debug)]
pub(crate) struct SelfSigned {
    pub(crate) directory: PathBuf,
    pub(crate) hosts: Vec<String>,
    pub(crate) validity: Duration,
}

impl TlsPlan {
    /// Reads the files, generating the self-signed ones first.
    ///
    /// # Errors
    /// A file is unusable; the error names it and the cause.
    pub(crate) fn open(&self) -> Result<Option<Arc<Tls>>, TlsError> {
        match self.read() {
            Err(error) if self.is_optional => {
                let error = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(error, "peers with https URLs cannot be reached");
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Reads the files that a start needs, but generates none and starts no layer.
    pub(crate) fn check(&self) -> Result<(), TlsError> {
        if self.is_optional || self.self_signed.is_some() {
            return Ok(());
        }
        Tls::open(self.config.clone()).map(drop)
    }

    fn read(&self) -> Result<Arc<Tls>, TlsError> {
        let mut config = self.config.clone();
        if let Some(SelfSigned { directory, hosts, validity }) = &self.self_signed {
            config.identity = Some(self_signed(directory, hosts, *validity)?);
        }
        let tls = Tls::open(config)?;
        let Some(layer) = &self.link_layer else { return Ok(Arc::new(tls)) };
        Ok(Arc::new(tls.with_link_layer(layer.start()?)))
    }
}
