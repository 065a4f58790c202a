//! Recognises post-quantum certificates, and checks the endorsement of their CAs.

use std::{fmt, panic::RefUnwindSafe, sync::Arc};

use rustls::{CommonState, pki_types::CertificateDer};
use x509_parser::{
    oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_SIG_ED25519, Oid},
    x509::AlgorithmIdentifier,
};

use crate::certificate::{name, parse};

/// The algorithm of the other side's certificate: `none`, `rsa`, `ecdsa`, `ed25519`, `ml-dsa-44`,
/// `-65` or `-87`; or `mixed` for an ML-DSA key with a classical key or signature in its chain.
pub fn certificate_algorithm(connection: &CommonState) -> &'static str {
    chain_algorithm(connection.peer_certificates().unwrap_or_default())
}

/// Whether the named key exchange, certificate algorithm or signature suite is post-quantum.
pub fn is_post_quantum(algorithm: &str) -> bool {
    algorithm.contains("MLKEM") || algorithm.contains("ml-dsa")
}

/// A path consists of presented certificates and a trusted one, whose key has made the last
/// signature. So it is post-quantum if all presented keys and signatures are.
pub(crate) fn chain_algorithm<'a, 'b: 'a>(
    chain: impl IntoIterator<Item = &'a CertificateDer<'b>>,
) -> &'static str {
    let chain: Vec<_> = chain.into_iter().map(|der| parse(der).ok()).collect();
    let Some(Some(leaf)) = chain.first() else { return "none" };
    let is_whole = chain.iter().all(|parsed| {
        parsed.as_ref().is_some_and(|it| {
            ml_dsa(&it.public_key().algorithm).and(ml_dsa(&it.signature_algorithm)).is_some()
        })
    });
    let key = &leaf.public_key().algorithm;
    match ml_dsa(key) {
        Some(name) if is_whole => name,
        Some(_) => "mixed",
        None if key.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY => "ecdsa",
        None if key.algorithm == OID_SIG_ED25519 => "ed25519",
        None => "rsa",
    }
}

/// Source: RFC 9881, section 2.
fn ml_dsa(algorithm: &AlgorithmIdentifier<'_>) -> Option<&'static str> {
    match Oid::as_bytes(&algorithm.algorithm) {
        [0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, 17] => Some("ml-dsa-44"),
        [0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, 18] => Some("ml-dsa-65"),
        [0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, 19] => Some("ml-dsa-87"),
        _ => None,
    }
}

type Check = dyn Fn(&str, &[u8]) -> Result<(), String> + Send + Sync + RefUnwindSafe;

/// Decides on each certificate with an ML-DSA key in the trusted file, whenever that is read.
#[derive(Clone)]
pub struct EndorsementCheck(Arc<Check>);

impl EndorsementCheck {
    /// `check` gets the file's text and one certificate in DER. Its error makes the file unusable.
    pub fn new(
        check: impl Fn(&str, &[u8]) -> Result<(), String> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        Self(Arc::new(check))
    }

    pub(crate) fn check(&self, text: &str, trusted: &[CertificateDer<'_>]) -> Result<(), String> {
        for der in trusted {
            let parsed = parse(der).map_err(|_| "a certificate is malformed")?;
            if ml_dsa(&parsed.public_key().algorithm).is_some() {
                (self.0)(text, der).map_err(|cause| format!("{}: {cause}", name(&parsed)))?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for EndorsementCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EndorsementCheck")
    }
}

impl PartialEq for EndorsementCheck {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for EndorsementCheck {}
