//! TLS for clients and members, with certificate reloading and checks of callers.
//!
//! [`Tls`] reads the files that a [`TlsConfig`] names and builds the `rustls` configurations of the
//! listening and the dialling side. A changed file is used from the next connection on. If a
//! certificate, a key or the trusted file is then invalid, the old one stays in use; an invalid
//! revocation list refuses every certificate. The key exchange is X25519MLKEM768 whenever the other
//! side supports it, so recorded traffic stays secret from future quantum computers.
//!
//! It opens no sockets.

mod binding;
mod callers;
mod certificate;
mod der;
mod files;
mod keys;
mod leaf;
mod link_layer;
mod names;
mod policy;
mod post_quantum;
mod revocation;
mod self_signed;
mod sides;
mod trust;
mod validity;
mod verifier;
mod watched;

use std::{
    collections::BTreeMap,
    fmt, io,
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustls::{ClientConfig, CommonState, ServerConfig, pki_types::CertificateDer};

pub use binding::{BindingError, BindingRules, PeerClaim};
pub use callers::explained;
pub use keys::{KeyError, private_key, public_key};
pub use link_layer::{LinkCipher, LinkLayer};
pub use names::common_name;
pub use policy::{Policy, TlsVersion, key_exchange};
pub use post_quantum::{EndorsementCheck, certificate_algorithm, is_post_quantum};
pub use self_signed::self_signed;
pub use validity::{DatedItem, DatedKind, TlsFileReport};

use crate::{
    binding::Binding,
    files::Files,
    sides::{Sides, SidesBuilder},
};

/// The files are read at most this often.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The paths of certificates and keys, and the trust rules. All files are PEM; revocation lists may
/// be DER, as in etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The certificate chain to present, and its key.
    pub identity: Option<CertificateFiles>,
    /// The certificate to present when dialling, if it differs.
    pub client_identity: Option<CertificateFiles>,
    /// The trusted CAs. If `None`, the system's are used when dialling.
    pub trusted_ca_file: Option<PathBuf>,
    /// Certificate revocation lists.
    pub crl_file: Option<PathBuf>,
    /// Callers must present a certificate from a trusted CA.
    pub requires_client_cert: bool,
    /// A caller's certificate must have one of these common names. Empty allows any.
    pub allowed_cns: Vec<String>,
    /// A caller's certificate must be valid for one of these host names or addresses. Empty allows
    /// any.
    pub allowed_hostnames: Vec<String>,
    /// A caller's certificate must be valid for its source address, if it names any.
    pub checks_address: bool,
    /// A caller's certificate must be usable by a server: it names a host, and is not for clients
    /// only.
    pub requires_server_cert: bool,
    /// Accepts any server certificate, for self-signed peers. Traffic is encrypted, but not
    /// protected from a man in the middle.
    pub trusts_any_server: bool,
    /// The id that a server's certificate must have in place of the dialled host: as its common
    /// name, or as a DNS or URI alternative name, exactly.
    pub server_id: Option<String>,
    /// The requirements for peers' certificates; `None` if bindings are not checked.
    pub binding: Option<BindingRules>,
    /// The endorsement check for the post-quantum CAs in the trusted file.
    pub endorsement: Option<EndorsementCheck>,
    /// The allowed versions and algorithms.
    pub policy: Policy,
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate and its intermediates.
    pub cert_file: PathBuf,
    /// Its key.
    pub key_file: PathBuf,
}

/// An error in setting up TLS, or the reason that a caller is refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file can't be read.
    #[error("read {0}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A file's content is invalid.
    #[error("{0}: {what}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The problem with it.
        what: String,
    },
    /// Settings that conflict or are unknown.
    #[error("{0}")]
    Config(String),
    /// A valid certificate whose name is not allowed.
    #[error(
        "client certificate authentication failed: it names {found}, but only {expected} is allowed"
    )]
    NotAllowed {
        /// The name in the certificate.
        found: String,
        /// The allowed names.
        expected: String,
    },
    /// A valid certificate that is not usable by a server.
    #[error(
        "a client certificate cannot be used by a member: it names no host, or is not for servers"
    )]
    OnlyClient,
    /// A valid certificate that is presented from an address that it does not cover.
    #[error("the certificate is valid for {good_for}, but is presented from {remote}")]
    Elsewhere {
        /// The names and addresses in it.
        good_for: String,
        /// The caller's address.
        remote: IpAddr,
    },
}

/// The kinds of files that are currently unusable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileHealth {
    /// The revocation list cannot be used, so every certificate is refused.
    pub is_crl_unusable: bool,
    /// A certificate, a key or the trusted file cannot be used, so an older one is.
    pub is_stale: bool,
}

/// The loaded TLS state, ready for connections.
pub struct Tls {
    config: TlsConfig,
    builder: SidesBuilder,
    link_layer: Option<Arc<dyn LinkLayer>>,
    state: Mutex<State>,
}

struct State {
    files: Files,
    sides: Sides,
    /// The newest verifier whose revocation lists could be used.
    last_usable: Arc<verifier::Verifier>,
    dated: Vec<DatedItem>,
    looked_at: Instant,
    /// The number of times that changed files were read.
    reloads: u64,
    /// The first name that each member was known by.
    member_names: BTreeMap<u64, String>,
}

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
        let builder = SidesBuilder::new(&config)?;
        let files = Files::open(&config)?;
        let sides = builder.build(&config, &files);
        let dated = files.dated(&config);
        let looked_at = Instant::now();
        let last_usable = Arc::clone(&sides.verifier);
        let member_names = BTreeMap::new();
        let state = State { files, sides, last_usable, dated, looked_at, reloads: 0, member_names };
        state.log_problems();
        Ok(Self { config, builder, link_layer: None, state: Mutex::new(state) })
    }

    /// The listening side's configuration for its next connection.
    ///
    /// # Errors
    /// No server certificate is configured.
    pub fn server(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let server = self.with_state(|state| state.sides.server.clone());
        server.ok_or_else(|| TlsError::Config("no server certificate is configured".to_owned()))
    }

    /// The dialling side's configuration for its next connection.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.with_state(|state| Arc::clone(&state.sides.client))
    }

    /// The state of the files, as the next connection would find it.
    pub fn health(&self) -> FileHealth {
        self.with_state(|state| FileHealth {
            is_crl_unusable: state.sides.verifier.trust.unusable_revocations().is_some(),
            is_stale: state.files.problems().next().is_some(),
        })
    }

    /// Checks whether to admit a caller from `remote` whose certificates were verified. May resolve
    /// host names.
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

    /// Whether the revocation lists name a certificate of an open connection's `chain`, or its
    /// trusted issuer. While the file is unusable, its last usable content counts: new connections
    /// are refused then, and closing the open ones too would stop the cluster.
    pub fn is_revoked(&self, chain: &[CertificateDer<'_>]) -> bool {
        let verifier = || self.with_state(|state| Arc::clone(&state.last_usable));
        self.config.crl_file.is_some() && verifier().trust.is_revoked(chain)
    }

    /// A number that changes whenever the answers of [`Self::is_revoked`] may have changed. `None`
    /// without a file of revocation lists.
    pub fn revocations_version(&self) -> Option<u64> {
        self.config.crl_file.is_some().then(|| self.with_state(|state| state.reloads))
    }

    /// Records members' ids and names. The first name stays, since members publish their own.
    pub fn learn_members<'a>(&self, members: impl IntoIterator<Item = (u64, &'a str)>) {
        let mut state = self.state.lock();
        for (id, name) in members.into_iter().filter(|(_, name)| !name.is_empty()) {
            state.member_names.entry(id).or_insert_with(|| name.to_owned());
        }
    }

    /// Frees the names of former members.
    pub fn retain_members(&self, is_member: impl Fn(u64) -> bool) {
        self.state.lock().member_names.retain(|id, _| is_member(*id));
    }

    /// Checks that a peer may be what it claims. `connection` has finished its handshake, or is
    /// `None` without TLS. The names of members that are `is_removed` are free for others.
    ///
    /// # Errors
    /// [`BindingError`].
    pub fn check_peer(
        &self,
        connection: Option<&CommonState>,
        claim: PeerClaim,
        is_removed: impl Fn(u64) -> bool,
    ) -> Result<(), BindingError> {
        let Some(rules) = &self.config.binding else { return Ok(()) };
        let Some(connection) = connection else {
            let needs_tls = rules.is_required || rules.requires_tls;
            return if needs_tls { Err(BindingError::Plain) } else { Ok(()) };
        };
        let leaf = connection.peer_certificates().and_then(<[_]>::first);
        let Some(binding) = leaf.map_or(Ok(None), |leaf| Binding::of(leaf))? else {
            return if rules.is_required { Err(BindingError::Unbound) } else { Ok(()) };
        };
        let mut state = self.state.lock();
        state.member_names.retain(|id, _| !is_removed(*id));
        let own = state.files.identity.as_ref().or(state.files.client_identity.as_ref());
        let own = own.and_then(|own| Binding::of(own.value.cert.first()?).ok()?);
        let cluster = own.as_ref().map_or(&rules.cluster, |own| &own.cluster);
        binding.check(cluster, claim, &state.member_names)
    }

    /// Whether the listening side refuses callers without a certificate.
    pub fn requires_client_cert(&self) -> bool {
        self.config.requires_client_cert
    }

    /// Whether every peer must present a certificate that is bound to its member.
    pub fn requires_binding(&self) -> bool {
        self.config.binding.as_ref().is_some_and(|rules| rules.is_required)
    }

    fn with_state<T>(&self, take: impl FnOnce(&State) -> T) -> T {
        let mut state = self.state.lock();
        if state.looked_at.elapsed() >= LOOK_INTERVAL {
            state.looked_at = Instant::now();
            if state.files.refresh() {
                state.reloads += 1;
                state.sides = self.builder.build(&self.config, &state.files);
                if state.sides.verifier.trust.unusable_revocations().is_none() {
                    state.last_usable = Arc::clone(&state.sides.verifier);
                }
                state.dated = state.files.dated(&self.config);
                tracing::info!("certificates were read again");
                state.log_problems();
            }
        }
        take(&state)
    }
}

impl State {
    fn log_problems(&self) {
        for error in self.files.problems() {
            tracing::error!(error, "changed certificates can't be used; the old ones stay in use");
        }
        if let Some(error) = self.sides.verifier.trust.unusable_revocations() {
            tracing::error!(
                error,
                "the revocation list can't be used; every certificate is refused"
            );
        }
    }
}

#[cfg(test)]
mod tests;
