//! The verifier that `rustls` calls in a handshake, for clients' and for servers' certificates.

use std::{iter, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    TlsConfig, callers,
    certificate::Purpose,
    leaf::Leaf,
    names,
    post_quantum::{chain_algorithm, is_post_quantum},
    trust::Trust,
};

#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) trust: Trust,
    pub(crate) config: TlsConfig,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Refuses a classical chain if the policy says so. No other refusal has this error, whose
    /// alert is `access_denied`, so both sides can name the cause.
    fn check_policy(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        let is_classical =
            || !is_post_quantum(chain_algorithm(iter::once(leaf).chain(intermediates)));
        if self.config.policy.requires_post_quantum_certificates && is_classical() {
            return Err(CertificateError::ApplicationVerificationFailure);
        }
        Ok(())
    }
}

/// The checks of handshake signatures, which both verifier traits require and which are the same
/// for clients and servers.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, &Leaf::new(leaf)?.der, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, &Leaf::new(leaf)?.der, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_policy(leaf, intermediates)?;
        self.trust.verify(leaf, intermediates, now, Purpose::Client)?;
        // Checked within the handshake, so that the client gets an alert.
        callers::check(&self.config, Some(leaf))
            .map_err(|cause| CertificateError::Other(OtherError(Arc::new(cause))))?;
        Ok(ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust.trusted.hints
    }

    signature_checks!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_policy(leaf, intermediates)?;
        if self.config.trusts_any_server {
            self.trust.check_revocations(leaf, intermediates)?;
        } else {
            self.trust.verify(leaf, intermediates, now, Purpose::Server)?;
            if let Some(id) = &self.config.server_id {
                names::check_id(leaf, id)?;
            } else {
                verify_server_name(&ParsedCertificate::try_from(&Leaf::new(leaf)?.der)?, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}
