//! Which of those with a good certificate are let in. It is decided in the handshake, so that the others hear why they are not.

use std::sync::Arc;

use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use crate::{TlsConfig, TlsError, anchors::Anchors, names};

/// Whether the owner of a good certificate, or of none, is let in, wherever it calls from.
pub(crate) fn check(config: &TlsConfig, own: Option<&CertificateDer<'_>>) -> Result<(), TlsError> {
    if config.requires_server_cert && own.is_some_and(|own| !names::is_for_server(own)) {
        return Err(TlsError::OnlyClient);
    }
    names::check(own, &config.allowed_cns, &config.allowed_hostnames)
}

/// What `rustls` has against a connection, for a log. Refusals of a certificate have etcd's words, which operators search for.
pub fn explained(error: &Error) -> String {
    use AlertDescription::{BadCertificate, CertificateUnknown};
    if let Error::InvalidCertificate(CertificateError::Other(why)) = error {
        format!("certificate refused: {why}")
    } else if let Error::AlertReceived(BadCertificate | CertificateUnknown) = error {
        "remote error: tls: bad certificate".to_owned()
    } else {
        error.to_string()
    }
}

/// Adds [`check`] to the verification of a caller's chain.
#[derive(Debug)]
pub(crate) struct AllowedCallers {
    pub(crate) chains: Arc<dyn ClientCertVerifier>,
    pub(crate) anchors: Anchors,
    pub(crate) config: TlsConfig,
}

impl ClientCertVerifier for AllowedCallers {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = if self.anchors.include(own, now, |uses| uses.client_auth) {
            ClientCertVerified::assertion()
        } else {
            self.chains.verify_client_cert(own, intermediates, now)?
        };
        check(&self.config, Some(own))
            .map_err(|why| CertificateError::Other(OtherError(Arc::new(why))))?;
        Ok(verified)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
