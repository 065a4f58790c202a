//! Checks of one certificate, apart from its issuer. Each refusal names its cause.

use std::{fmt, sync::Arc, time::Duration};

use rustls::{
    CertificateError, OtherError,
    pki_types::{SignatureVerificationAlgorithm, UnixTime},
};
use x509_parser::{
    certificate::X509Certificate,
    objects::{oid_registry, oid2sn},
    oid_registry::{OID_X509_EXT_EXTENDED_KEY_USAGE, Oid},
    parse_x509_certificate,
    public_key::PublicKey,
    x509::X509Version,
};

use crate::{der, keys};

/// The extensions under 2.5.29 that may be critical: key usage, alternative names, basic and name
/// constraints, distribution points, extended key usage, and the four about policies.
const KNOWN_EXTENSIONS: [u8; 10] = [15, 17, 19, 30, 31, 37, 32, 33, 36, 54];

pub(crate) type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// The side of a connection that a certificate is presented for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client,
    Server,
}

/// A reason for refusing a certificate that `rustls` has no variant for.
#[derive(thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

/// `rustls` displays foreign errors in their debug form.
impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(crate) fn refusal(cause: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Refusal(cause))))
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// Checks what must hold for every certificate of a path, the trusted one included.
pub(crate) fn check(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
    purpose: Purpose,
    algorithms: Algorithms,
) -> Result<(), CertificateError> {
    check_supported(certificate, algorithms).map_err(refusal)?;
    let validity = certificate.validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after].map(|time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
    });
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before });
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after });
    }
    if !allows(certificate, purpose) {
        let usage = if purpose == Purpose::Client { "clientAuth" } else { "serverAuth" };
        let name = name(certificate);
        return Err(refusal(format!("{name} lacks the extended key usage {usage}")));
    }
    Ok(())
}

/// Whether the extended key usage allows `purpose`. As in Go, an empty one counts as none.
pub(crate) fn allows(certificate: &X509Certificate<'_>, purpose: Purpose) -> bool {
    let extension = certificate.get_extension_unique(&OID_X509_EXT_EXTENDED_KEY_USAGE);
    if matches!(extension, Ok(Some(extension)) if extension.value == [der::SEQUENCE, 0]) {
        return true;
    }
    certificate.extended_key_usage().is_ok_and(|usage| {
        usage.is_none_or(|usage| match purpose {
            Purpose::Client => usage.value.any || usage.value.client_auth,
            Purpose::Server => usage.value.any || usage.value.server_auth,
        })
    })
}

/// Checks that a certificate may sign others, with `depth` CAs between it and the leaf.
/// Version 1 cannot express this; `webpki` takes such an issuer from the trusted file only. As in
/// Go, an empty key usage counts as none.
pub(crate) fn check_issuer(
    issuer: &X509Certificate<'_>,
    depth: usize,
) -> Result<(), CertificateError> {
    let constraints = issuer.basic_constraints().map_err(|_| CertificateError::BadEncoding)?;
    let usage = issuer.key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let depth_max = constraints.and_then(|it| it.value.path_len_constraint);
    let cause = if !issuer.is_ca() && issuer.version() != X509Version::V1 {
        "is not a CA (no CA:TRUE)"
    } else if usage.is_some_and(|usage| usage.value.flags != 0 && !usage.value.key_cert_sign()) {
        "lacks the key usage keyCertSign"
    } else if depth_max.is_some_and(|max| depth as u64 > u64::from(max)) {
        "allows no path of this length"
    } else {
        return Ok(());
    };
    Err(refusal(format!("the issuer, {}, {cause}", name(issuer))))
}

/// Checks the key's type and size, and that no critical extension is unknown.
pub(crate) fn check_supported(
    certificate: &X509Certificate<'_>,
    algorithms: Algorithms,
) -> Result<(), String> {
    let key = certificate.public_key();
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        keys::check_rsa(&rsa).map_err(|error| format!("{} has {error}", name(certificate)))?;
    }
    let id = der::children(key.raw).and_then(|parts| der::content(parts.first()?));
    if !algorithms.iter().any(|known| Some(known.public_key_alg_id().as_ref()) == id) {
        let curve = key.algorithm.parameters.as_ref().and_then(|it| it.as_oid().ok());
        return Err(format!(
            "{} has a key of the unsupported type {} (use RSA, P-256, P-384, P-521, Ed25519 or ML-DSA)",
            name(certificate),
            oid_name(curve.as_ref().unwrap_or(&key.algorithm.algorithm)),
        ));
    }
    let is_known = |oid: &Oid<'_>| match oid.as_bytes() {
        [0x55, 0x1d, number] => KNOWN_EXTENSIONS.contains(number),
        _ => false,
    };
    match certificate.extensions().iter().find(|it| it.critical && !is_known(&it.oid)) {
        Some(unknown) => Err(format!(
            "{} has the unknown critical extension {}",
            name(certificate),
            unknown.oid.to_id_string()
        )),
        None => Ok(()),
    }
}

/// Checks the algorithm that a certificate is signed with; MD5 and SHA-1 are not among
/// `algorithms`.
pub(crate) fn check_signature_algorithm(
    certificate: &X509Certificate<'_>,
    algorithms: Algorithms,
) -> Result<(), String> {
    if signing_algorithms(certificate.as_raw(), algorithms).next().is_some() {
        return Ok(());
    }
    let algorithm = oid_name(&certificate.signature_algorithm.algorithm);
    Err(format!("{} is signed with {algorithm}, which is weak or unsupported", name(certificate)))
}

/// Those of `algorithms` that fit the signature of a certificate or a revocation list.
pub(crate) fn signing_algorithms(
    signed: &[u8],
    algorithms: Algorithms,
) -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
    let id = der::children(signed).and_then(|parts| der::content(parts.get(1)?));
    algorithms.iter().copied().filter(move |known| Some(known.signature_alg_id().as_ref()) == id)
}

/// Quoted and escaped, since the subject is the remote side's text.
pub(crate) fn name(certificate: &X509Certificate<'_>) -> String {
    format!("certificate {:?}", certificate.subject().to_string())
}

fn oid_name(oid: &Oid<'_>) -> String {
    oid2sn(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned)
}
