//! TLS for clients and members: certificates that may change while a server runs, and who is let in.
//!
//! [`Tls`] reads the files that a [`TlsConfig`] names and makes of them what `rustls` needs, for the side that listens and for the one that
//! dials. When a file changes it is read again, with the next connection; one that is broken then is told of once, and the old ones go on
//! being used. Keys are exchanged by X25519MLKEM768 wherever the other side can: what is recorded today stays secret once there are quantum
//! computers.
//!
//! It opens no sockets.

mod anchors;
mod callers;
mod names;
mod policy;
mod self_signed;
mod sides;

use std::{
    fmt, fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig, pki_types::CertificateDer};

pub use callers::explained;
pub use names::common_name;
pub use policy::{Policy, TlsVersion, key_exchange};
pub use self_signed::self_signed;

use crate::sides::Sides;

/// How often it is looked whether a file has changed, at most.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Where certificates and keys are, and whom to believe. All files are PEM; lists of what was taken back may be DER, as in etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The certificate that is shown, with what leads to its authority, and its key.
    pub identity: Option<CertificateFiles>,
    /// What is shown when dialling, if it is another one.
    pub client_identity: Option<CertificateFiles>,
    /// The authorities that are believed. None: those of the system when dialling.
    pub trusted_ca_file: Option<PathBuf>,
    /// Certificates that were taken back.
    pub crl_file: Option<PathBuf>,
    /// Whoever calls needs a certificate of a trusted authority.
    pub requires_client_cert: bool,
    /// One of these common names must be in a caller's certificate; none: any will do.
    pub allowed_cns: Vec<String>,
    /// A caller's certificate must be good for one of these host names or addresses; none: any will do.
    pub allowed_hostnames: Vec<String>,
    /// A caller's certificate must be good for the address that it calls from, if it names any.
    pub checks_address: bool,
    /// A caller's certificate must be one that a server could show: it names a host, and is not for clients only.
    pub requires_server_cert: bool,
    /// Whoever is dialled is believed: nobody else knows its self-signed certificate. Traffic is secret, but not from who stands in between.
    pub trusts_any_server: bool,
    /// What is spoken.
    pub policy: Policy,
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, and those between it and its authority.
    pub cert_file: PathBuf,
    /// Its key.
    pub key_file: PathBuf,
}

/// Why there is no TLS, or somebody is turned away.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file can't be read.
    #[error("read {0}", path.display())]
    Io {
        /// Which.
        path: PathBuf,
        /// What the system says.
        #[source]
        source: io::Error,
    },
    /// A file does not hold what it should.
    #[error("{0}: {what}", path.display())]
    Content {
        /// Which.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// Settings that can't go together, or are unknown.
    #[error("{0}")]
    Config(String),
    /// A good certificate of somebody who is not let in.
    #[error("client certificate authentication failed: it names {found}, and {expected} is let in")]
    NotAllowed {
        /// Whom it names.
        found: String,
        /// Who would be.
        expected: String,
    },
    /// A good certificate that no server could show.
    #[error(
        "the certificate is a client's and no member's: it names no host, or is not for servers"
    )]
    OnlyClient,
    /// A good certificate that is used from elsewhere.
    #[error("the certificate is good for {good_for}, and is shown from {remote}")]
    Elsewhere {
        /// The names and addresses in it.
        good_for: String,
        /// Where the caller is.
        remote: IpAddr,
    },
}

/// Ready for connections.
pub struct Tls {
    config: TlsConfig,
    state: Mutex<State>,
}

struct State {
    sides: Sides,
    stamps: Vec<Stamp>,
    looked_at: Instant,
}

/// When a file was changed, and how long it is. `None`: it is not there.
type Stamp = Option<(SystemTime, u64)>;

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads all files.
    ///
    /// # Errors
    /// [`TlsError`] names the file.
    pub fn open(config: TlsConfig) -> Result<Self, TlsError> {
        let stamps = stamps(&config);
        let sides = Sides::read(&config)?;
        let state = Mutex::new(State { sides, stamps, looked_at: Instant::now() });
        Ok(Self { config, state })
    }

    /// What the side that listens needs for its next connection.
    ///
    /// # Errors
    /// There is no certificate to show.
    pub fn server(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let server = self.with_sides(|sides| sides.server.clone());
        server.ok_or_else(|| TlsError::Config("there is no certificate to show".to_owned()))
    }

    /// What the side that dials needs for its next connection.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.with_sides(|sides| Arc::clone(&sides.client))
    }

    /// Whether a caller at that address, whose certificates were found good, may come in. May look names up.
    ///
    /// # Errors
    /// [`TlsError::NotAllowed`], [`TlsError::OnlyClient`], [`TlsError::Elsewhere`].
    pub fn admit(
        &self,
        certificates: Option<&[CertificateDer<'_>]>,
        remote: Option<IpAddr>,
    ) -> Result<(), TlsError> {
        let own = certificates.and_then(<[_]>::first);
        if let (Some(own), Some(remote), true) = (own, remote, self.config.checks_address) {
            names::check_address(own, remote)?;
        }
        // The handshake has not checked a caller without a certificate.
        callers::check(&self.config, own)
    }

    fn with_sides<T>(&self, take: impl FnOnce(&Sides) -> T) -> T {
        let mut state = self.state.lock();
        if state.looked_at.elapsed() >= LOOK_INTERVAL {
            state.looked_at = Instant::now();
            let stamps = stamps(&self.config);
            if stamps != state.stamps {
                // A file that is broken is not read again until it changes.
                state.stamps = stamps;
                match Sides::read(&self.config) {
                    Ok(sides) => {
                        tracing::info!("certificates were read again");
                        state.sides = sides;
                    }
                    Err(error) => {
                        let error = with_cause(&error);
                        tracing::error!(
                            error,
                            "changed certificates can't be used; the old ones go on"
                        );
                    }
                }
            }
        }
        take(&state.sides)
    }
}

fn with_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

fn stamps(config: &TlsConfig) -> Vec<Stamp> {
    let identities = config.identity.iter().chain(&config.client_identity);
    let files = identities.flat_map(|it| [&it.cert_file, &it.key_file]);
    let files = files.chain(&config.trusted_ca_file).chain(&config.crl_file);
    files.map(|file| stamp(file)).collect()
}

fn stamp(file: &Path) -> Stamp {
    let metadata = fs::metadata(file).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

#[cfg(test)]
mod tests;
