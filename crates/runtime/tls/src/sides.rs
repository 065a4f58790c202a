//! The `rustls` configurations of the listening and of the dialling side.
//!
//! A resumed session skips the verification of certificates, and each resumption can issue the
//! ticket for the next. So a side that verifies certificates never resumes a session.

use std::sync::Arc;

use rustls::{
    ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier, client::Resumption,
    server::NoServerSessionStorage, sign::SingleCertAndKey,
};

use crate::{
    TlsConfig, TlsError,
    files::{Files, Identity},
    verifier::Verifier,
};

/// The ALPN names of HTTP/2, which gRPC needs, and HTTP/1.1.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Both sides of connections, as of one reading of the files.
pub(crate) struct Sides {
    /// `None` if there is no server certificate.
    pub(crate) server: Option<Arc<ServerConfig>>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) verifier: Arc<Verifier>,
}

/// The part of the configuration that does not depend on files. With it a reload cannot fail, and
/// so cannot leave old trust in place.
pub(crate) struct SidesBuilder {
    server: ConfigBuilder<ServerConfig, WantsVerifier>,
    client: ConfigBuilder<ClientConfig, WantsVerifier>,
}

impl SidesBuilder {
    pub(crate) fn new(config: &TlsConfig) -> Result<Self, TlsError> {
        let listens = config.identity.is_some();
        if listens && config.requires_client_cert && config.trusted_ca_file.is_none() {
            return Err(TlsError::Config(
                "client certificates are required, but a trusted CA file is missing".to_owned(),
            ));
        }
        let provider = config.policy.provider()?;
        let versions = config.policy.versions()?;
        let unsuitable = |error: rustls::Error| TlsError::Config(error.to_string());
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let client = ClientConfig::builder_with_provider(provider);
        Ok(Self {
            server: server.with_protocol_versions(&versions).map_err(unsuitable)?,
            client: client.with_protocol_versions(&versions).map_err(unsuitable)?,
        })
    }

    pub(crate) fn build(&self, config: &TlsConfig, files: &Files) -> Sides {
        let algorithms = self.client.crypto_provider().signature_verification_algorithms;
        let verifier =
            Arc::new(Verifier { trust: files.trust(), config: config.clone(), algorithms });
        let server = files.identity.as_ref().map(|identity| self.server(identity, &verifier));
        let shown = files.client_identity.as_ref().or(files.identity.as_ref());
        let client = Arc::new(self.client(shown, &verifier));
        Sides { server: server.map(Arc::new), client, verifier }
    }

    fn server(&self, identity: &Identity, verifier: &Arc<Verifier>) -> ServerConfig {
        let builder = self.server.clone();
        let verifies = verifier.config.requires_client_cert;
        let builder = if verifies {
            builder.with_client_cert_verifier(Arc::clone(verifier) as _)
        } else {
            builder.with_no_client_auth()
        };
        let mut server = builder.with_cert_resolver(resolver(identity));
        server.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
        if verifies {
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
        }
        server
    }

    fn client(&self, identity: Option<&Identity>, verifier: &Arc<Verifier>) -> ClientConfig {
        let builder = self.client.clone().dangerous();
        let builder = builder.with_custom_certificate_verifier(Arc::clone(verifier) as _);
        let mut client = match identity {
            Some(identity) => builder.with_client_cert_resolver(resolver(identity)),
            None => builder.with_no_client_auth(),
        };
        client.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
        client.resumption = Resumption::disabled();
        client
    }
}

fn resolver(identity: &Identity) -> Arc<SingleCertAndKey> {
    Arc::new(Arc::clone(&identity.value).into())
}
