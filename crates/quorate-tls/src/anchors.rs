//! An authority that shows its own certificate: one made by `openssl req -x509` often serves as both.
//!
//! Go takes a certificate that is itself among the trusted; `webpki` takes no authority's as that of an end. Here it is taken if it
//! stands in the trusted file byte for byte, and is good now and for this use. Who has its key could issue any other certificate.
//! Where something could speak against it that is not looked at here, revocations or name constraints, it is not taken.

use std::sync::Arc;

use rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{extensions::ExtendedKeyUsage, parse_x509_certificate};

/// The certificates of the trusted file.
#[derive(Debug)]
pub(crate) struct Anchors(pub(crate) Vec<CertificateDer<'static>>);

impl Anchors {
    /// Whether this certificate needs no chain.
    pub(crate) fn include(
        &self,
        shown: &CertificateDer<'_>,
        now: UnixTime,
        is_for_this: fn(&ExtendedKeyUsage<'_>) -> bool,
    ) -> bool {
        let known = self.0.iter().find(|known| **known == *shown);
        let Some(Ok((_, parsed))) = known.map(|known| parse_x509_certificate(known)) else {
            return false;
        };
        let valid =
            parsed.validity().not_before.timestamp()..=parsed.validity().not_after.timestamp();
        parsed.is_ca()
            && valid.contains(&now.as_secs().cast_signed())
            && matches!(parsed.name_constraints(), Ok(None))
            && parsed
                .extended_key_usage()
                .is_ok_and(|uses| uses.is_none_or(|uses| is_for_this(uses.value)))
    }
}

/// Believes a server by its chain, or as one of the anchors.
#[derive(Debug)]
pub(crate) struct TrustedServers {
    pub(crate) chains: Arc<WebPkiServerVerifier>,
    pub(crate) anchors: Anchors,
}

impl ServerCertVerifier for TrustedServers {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.anchors.include(own, now, |uses| uses.server_auth) {
            return self.chains.verify_server_cert(own, intermediates, name, ocsp_response, now);
        }
        verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
        Ok(ServerCertVerified::assertion())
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
