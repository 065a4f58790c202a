//! Keys and certificates in PEM files, for TLS and for tokens.
//!
//! A file may hold other sections and text, and may be in UTF-8 or UTF-16. No error quotes
//! the file: it may hold a private key.

use std::ops::RangeInclusive;

use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer,
    pem::{self, PemObject},
};
use x509_parser::{
    prelude::FromDer,
    public_key::{PublicKey, RSAPublicKey},
    x509::SubjectPublicKeyInfo,
};

use crate::certificate;

/// The sizes of RSA keys that signatures are verified with.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

/// The reason that a file yields no key or certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The file has no PEM section of this kind.
    #[error("no {0} in it (PEM is expected)")]
    Missing(&'static str),
    /// A section is truncated or does not match its label.
    #[error("a malformed PEM section")]
    Malformed,
    /// The private key needs a passphrase.
    #[error("an encrypted private key (decrypt it with `openssl pkey`)")]
    Encrypted,
    /// The RSA modulus has this many bits.
    #[error("an RSA key of {0} bits (2048 to 8192 are accepted)")]
    RsaSize(usize),
}

/// The first private key of a file: PKCS#8, PKCS#1 or SEC1, whichever of them its label names.
///
/// # Errors
/// [`KeyError`].
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, KeyError> {
    let text = text(file);
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        if text.contains("ENCRYPTED") { KeyError::Encrypted } else { cause(&error, "private key") }
    })?;
    let key = PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key);
    if let Some(modulus) = rsa_modulus(&key) {
        check_rsa(&RSAPublicKey { modulus, exponent: &[] })?;
    }
    Ok(key)
}

/// The first public key of a file, or else the key of its first certificate, as DER: a
/// `SubjectPublicKeyInfo`, or PKCS#1 for `RSA PUBLIC KEY`.
///
/// # Errors
/// [`KeyError`].
pub fn public_key(file: &[u8]) -> Result<Vec<u8>, KeyError> {
    let text = text(file).replace(" RSA PUBLIC KEY-----", " PUBLIC KEY-----");
    let key = if let Ok(key) = SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes()) {
        key.to_vec()
    } else {
        let der = CertificateDer::from_pem_slice(text.as_bytes())
            .map_err(|error| cause(&error, "public key or certificate"))?;
        certificate::parse(&der).map_err(|_| KeyError::Malformed)?.public_key().raw.to_vec()
    };
    if let Ok((_, info)) = SubjectPublicKeyInfo::from_der(&key) {
        if let Ok(PublicKey::RSA(rsa)) = info.parsed() {
            check_rsa(&rsa)?;
        }
    } else if let Ok((_, rsa)) = RSAPublicKey::from_der(&key) {
        check_rsa(&rsa)?;
    }
    Ok(key)
}

/// All certificates of a file, at least one.
pub(crate) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, KeyError> {
    let text = text(file);
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(KeyError::Missing("certificate")),
        Ok(all) => Ok(all),
        Err(_) if text.contains("ENCRYPTED") => Err(KeyError::Encrypted),
        Err(_) => Err(KeyError::Malformed),
    }
}

pub(crate) fn check_rsa(key: &RSAPublicKey<'_>) -> Result<(), KeyError> {
    let mut digits = key.modulus.iter().skip_while(|byte| **byte == 0);
    let first_bits = digits.next().map_or(0, |first| first.ilog2() as usize + 1);
    let bits = first_bits + 8 * digits.count();
    // The verifier counts whole bytes.
    if RSA_BITS.contains(&bits.next_multiple_of(8)) { Ok(()) } else { Err(KeyError::RsaSize(bits)) }
}

/// The file as text, without the byte order marks that editors and `cat` leave in it.
pub(crate) fn text(file: &[u8]) -> String {
    quorate_text::decode_lossy(file).replace('\u{feff}', "")
}

/// Source: RFC 8017, appendix A.1.2; RFC 5208, section 5.
fn rsa_modulus<'a>(key: &'a PrivateKeyDer<'_>) -> Option<&'a [u8]> {
    use crate::der::{children, content};
    let mut fields = children(key.secret_der())?;
    if matches!(key, PrivateKeyDer::Pkcs8(_)) {
        fields = children(content(fields.get(2)?)?)?;
    }
    let is_integer = |field: &&[u8]| field.first() == Some(&2);
    (fields.len() == 9 && fields.iter().all(is_integer)).then(|| content(fields.get(1)?))?
}

fn cause(error: &pem::Error, kind: &'static str) -> KeyError {
    if matches!(error, pem::Error::NoItemsFound) {
        KeyError::Missing(kind)
    } else {
        KeyError::Malformed
    }
}
