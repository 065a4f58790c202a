//! Decides which callers with a valid certificate are admitted, and describes refusals for the log.

use rustls::{
    AlertDescription, CertificateError, Error, PeerIncompatible, pki_types::CertificateDer,
};

use crate::{TlsConfig, TlsError, names};

/// Checks a caller's valid certificate, or the lack of one, regardless of the caller's address.
pub(crate) fn check(config: &TlsConfig, own: Option<&CertificateDer<'_>>) -> Result<(), TlsError> {
    if config.requires_server_cert && own.is_some_and(|own| !names::is_for_server(own)) {
        return Err(TlsError::OnlyClient);
    }
    names::check(own, &config.allowed_cns, &config.allowed_hostnames)
}

/// Describes a `rustls` error for the log. Certificate refusals use etcd's wording, which operators
/// search for.
pub fn explained(error: &Error) -> String {
    use AlertDescription::{AccessDenied, BadCertificate, CertificateUnknown, HandshakeFailure};
    use PeerIncompatible::{NoKxGroupsInCommon, NoSignatureSchemesInCommon};
    if let Error::InvalidCertificate(CertificateError::Other(why)) = error {
        format!("certificate refused: {why}")
    } else if let Error::AlertReceived(BadCertificate | CertificateUnknown) = error {
        "remote error: tls: bad certificate".to_owned()
    } else if let Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure) =
        error
    {
        "certificate refused: it is classical, and --require-post-quantum asks for ML-DSA"
            .to_owned()
    } else if let Error::AlertReceived(AccessDenied) = error {
        "remote error: tls: access denied: with --require-post-quantum a member refuses classical certificates; `quorate pki init --pq` makes ML-DSA ones".to_owned()
    } else if let Error::AlertReceived(HandshakeFailure) = error {
        format!("{error}: no algorithm in common; the other side may require post-quantum ones")
    } else if let Error::PeerIncompatible(NoKxGroupsInCommon) = error {
        format!(
            "{error}: it offers no key exchange that is allowed here; the post-quantum one is X25519MLKEM768"
        )
    } else if let Error::PeerIncompatible(NoSignatureSchemesInCommon) = error {
        format!("{error}: it cannot verify this certificate's algorithm, which may be ML-DSA")
    } else {
        error.to_string()
    }
}
