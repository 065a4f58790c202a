//! The TLS of one port, as it was configured: no file is read before the server starts.

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_tls::{Tls, TlsConfig, TlsError, self_signed};

use crate::quantum::QkdPlan;

/// What one port is told.
#[derive(Clone, Debug)]
pub(crate) struct TlsPlan {
    pub(crate) config: TlsConfig,
    /// The quantum keys that are mixed into peer links.
    pub(crate) qkd: Option<QkdPlan>,
    /// The certificate is made here, if it is not there yet.
    pub(crate) makes: Option<SelfSigned>,
    /// No configured URL needs it: it is for peers that move to `https` while this member runs.
    pub(crate) is_optional: bool,
}

/// A certificate that nobody vouches for.
#[derive(Clone, Debug)]
pub(crate) struct SelfSigned {
    pub(crate) directory: PathBuf,
    pub(crate) hosts: Vec<String>,
    pub(crate) validity: Duration,
}

impl TlsPlan {
    /// Reads the files, and makes those that are to be made.
    ///
    /// # Errors
    /// One of them can't be used: which, and why.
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

    fn read(&self) -> Result<Arc<Tls>, TlsError> {
        let mut config = self.config.clone();
        if let Some(SelfSigned { directory, hosts, validity }) = &self.makes {
            config.identity = Some(self_signed(directory, hosts, *validity)?);
        }
        let tls = Tls::open(config)?;
        let Some(qkd) = &self.qkd else { return Ok(Arc::new(tls)) };
        Ok(Arc::new(tls.with_link_layer(Arc::new(qkd.start()?))))
    }
}
