//! Which callers with a valid certificate are let in, and how a refusal is logged.

use rustls::{AlertDescription, CertificateError, Error, pki_types::CertificateDer};

use crate::{TlsConfig, TlsError, names};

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
