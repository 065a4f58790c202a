//! What `rustls` needs, made of files.

use std::{fs, path::Path, sync::Arc};

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
        pem::{self, PemObject},
    },
    server::WebPkiClientVerifier,
};

use crate::{
    CertificateFiles, TlsConfig, TlsError,
    anchors::{Anchors, TrustedServers},
    callers::AllowedCallers,
};

/// Of HTTP/2, which gRPC needs, and its predecessor.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Both sides of connections.
pub(crate) struct Sides {
    /// None: there is no certificate to show.
    pub(crate) server: Option<Arc<ServerConfig>>,
    pub(crate) client: Arc<ClientConfig>,
}

impl Sides {
    pub(crate) fn read(config: &TlsConfig) -> Result<Self, TlsError> {
        let provider = config.policy.provider()?;
        let trusted = config.trusted_ca_file.as_deref().map(authorities).transpose()?;
        let revoked = config.crl_file.as_deref().map(revoked).transpose()?.unwrap_or_default();
        let server = match &config.identity {
            Some(identity) => {
                Some(server(config, identity, &provider, trusted.clone(), revoked.clone())?)
            }
            None => None,
        };
        let client = client(config, &provider, trusted, revoked)?;
        Ok(Self { server: server.map(Arc::new), client: Arc::new(client) })
    }
}

type Revoked = Vec<CertificateRevocationListDer<'static>>;

fn server(
    config: &TlsConfig,
    identity: &CertificateFiles,
    provider: &Arc<CryptoProvider>,
    trusted: Option<Arc<RootCertStore>>,
    revoked: Revoked,
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&config.policy.versions()?)
        .map_err(|error| unsuitable(&error))?;
    let builder = if config.requires_client_cert {
        let trusted = trusted.ok_or_else(|| {
            TlsError::Config("client certificates are asked for, and no authority for them is known: a trusted CA file is missing".to_owned())
        })?;
        let verifier = WebPkiClientVerifier::builder_with_provider(trusted, Arc::clone(provider))
            .with_crls(revoked)
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| TlsError::Config(error.to_string()))?;
        builder.with_client_cert_verifier(Arc::new(AllowedCallers {
            chains: verifier,
            anchors: anchors(config)?,
            config: config.clone(),
        }))
    } else {
        builder.with_no_client_auth()
    };
    let (certificates, key) = shown(identity)?;
    let mut server = builder.with_single_cert(certificates, key).map_err(mismatch(identity))?;
    server.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(server)
}

fn client(
    config: &TlsConfig,
    provider: &Arc<CryptoProvider>,
    trusted: Option<Arc<RootCertStore>>,
    revoked: Revoked,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&config.policy.versions()?)
        .map_err(|error| unsuitable(&error))?;
    let trusted = trusted.unwrap_or_else(|| Arc::new(of_the_system()));
    let verifier: Arc<dyn ServerCertVerifier> = if config.trusts_any_server || trusted.is_empty() {
        // With no authority at all nobody is believed.
        let is_trusting = config.trusts_any_server;
        Arc::new(AnyServer { provider: Arc::clone(provider), is_trusting })
    } else {
        let chains = WebPkiServerVerifier::builder_with_provider(trusted, Arc::clone(provider))
            .with_crls(revoked)
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| TlsError::Config(error.to_string()))?;
        Arc::new(TrustedServers { chains, anchors: anchors(config)? })
    };
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut client = match config.client_identity.as_ref().or(config.identity.as_ref()) {
        Some(identity) => {
            let (certificates, key) = shown(identity)?;
            builder.with_client_auth_cert(certificates, key).map_err(mismatch(identity))?
        }
        None => builder.with_no_client_auth(),
    };
    client.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
    Ok(client)
}

fn unsuitable(error: &Error) -> TlsError {
    TlsError::Config(error.to_string())
}

fn mismatch(identity: &CertificateFiles) -> impl FnOnce(Error) -> TlsError + '_ {
    move |error| TlsError::Content {
        path: identity.cert_file.clone(),
        what: format!("it does not go with {}: {error}", identity.key_file.display()),
    }
}

type Shown = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn shown(identity: &CertificateFiles) -> Result<Shown, TlsError> {
    let certificates = all(&identity.cert_file, "certificate")?;
    let key = PrivateKeyDer::from_pem_file(&identity.key_file);
    Ok((certificates, key.map_err(|error| problem(&identity.key_file, "private key", error))?))
}

fn authorities(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut store = RootCertStore::empty();
    for certificate in all(path, "certificate")? {
        store.add(certificate).map_err(|error| {
            let what = format!("a certificate of an authority can't be used: {error}");
            TlsError::Content { path: path.to_owned(), what }
        })?;
    }
    Ok(Arc::new(store))
}

fn anchors(config: &TlsConfig) -> Result<Anchors, TlsError> {
    let file = config.trusted_ca_file.as_deref().filter(|_| config.crl_file.is_none());
    file.map_or(Ok(Vec::new()), |path| all(path, "certificate")).map(Anchors)
}

/// As PEM, or as etcd has it: one list as it is (DER).
fn revoked(path: &Path) -> Result<Revoked, TlsError> {
    let failed = |source| TlsError::Io { path: path.to_owned(), source };
    let bytes = fs::read(path).map_err(failed)?;
    // Of DER the first byte tells a sequence.
    if bytes.first() == Some(&0x30) {
        return Ok(vec![bytes.into()]);
    }
    all(path, "certificate revocation list")
}

/// Those that the system believes; what is broken of them is nobody's business here.
fn of_the_system() -> RootCertStore {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    store
}

/// All things of one kind in a file, at least one.
fn all<T: PemObject>(path: &Path, kind: &str) -> Result<Vec<T>, TlsError> {
    let things = T::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<T>, _>>);
    match things {
        Ok(things) if things.is_empty() => Err(problem(path, kind, pem::Error::NoItemsFound)),
        Ok(things) => Ok(things),
        Err(error) => Err(problem(path, kind, error)),
    }
}

fn problem(path: &Path, kind: &str, error: pem::Error) -> TlsError {
    let path = path.to_owned();
    if let pem::Error::Io(source) = error {
        return TlsError::Io { path, source };
    }
    let is_empty = matches!(error, pem::Error::NoItemsFound);
    let what = if is_empty { format!("no {kind} in it") } else { error.to_string() };
    TlsError::Content { path, what }
}

/// Looks only whether the other side has the key of what it shows.
#[derive(Debug)]
struct AnyServer {
    provider: Arc<CryptoProvider>,
    is_trusting: bool,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.is_trusting {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(Error::General("no authority is known that could vouch for it".to_owned()))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
