//! Members' signing keys, and the root key that certifies and revokes them.
//!
//! A member signs with a [`SigningKey`]. The cluster's [`RootKey`], which no member holds, binds
//! that key to the member's name in a [`KeyCertificate`]. So the [`RootPublicKey`] suffices to
//! identify the signer of a statement. Every signature is made under a context, and is valid under
//! no other.
//!
//! This module implements no primitive, and has no files or clock. The bytes are specified in
//! `docs/formats/signing.md`.

mod algorithm;
mod key;
mod member;
mod pem;
mod root;
mod slh_dsa;
mod statement;
mod user;

use aws_lc_rs::{digest, hmac};
use zeroize::Zeroizing;

pub use algorithm::{RootAlgorithm, SIGNATURE_BYTES_MAX, SignatureSuite, refused_algorithm};
pub use key::{SigningKey, VerifyingKey};
pub use member::MemberKeys;
pub use root::{RootKey, RootPublicKey};
pub use statement::{
    CaEndorsement, EndorsedCa, KeyCertificate, KeyClaims, KeyRevocation, RevokedKey, RootSigned,
    RootStatement, check_name,
};
pub use user::{UserCertificate, UserClaims, UserKeys};

/// The reason why a key, a signature or a certificate is refused. No error quotes a private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SigningError {
    /// The signature is not this key's, of this message, under this context.
    #[error("the signature is not valid")]
    BadSignature,
    /// Another root signed the statement, or it was altered.
    #[error("the {0} is not signed by the trusted root")]
    Untrusted(&'static str),
    /// The root's file has a revocation of the certificate.
    #[error("the key of {member:?} with the serial {serial} is revoked")]
    Revoked {
        /// As in the certificate.
        member: String,
        /// As in the certificate.
        serial: u64,
    },
    /// The bytes are not of the named kind.
    #[error("a malformed {0}")]
    Malformed(&'static str),
    /// The format is of a later release.
    #[error("a signed statement of the unknown version {0}")]
    UnknownVersion(u8),
    /// The text has no PEM section with this label.
    #[error("no PEM section \"{0}\" in it")]
    MissingPem(&'static str),
    /// No suite has this name.
    #[error("unknown signature suite {0:?} (known are ed25519 and ed25519+ml-dsa-65)")]
    UnknownSuite(String),
    /// The algorithm is broken or superseded.
    #[error("{name:?} is refused: {reason}")]
    RefusedAlgorithm {
        /// As it was asked for.
        name: String,
        /// The reason, and the alternative to use.
        reason: &'static str,
    },
    /// A member's or a cluster's name cannot be certified.
    #[error("the name {0:?} must have 1 to 255 bytes and no control characters")]
    BadName(String),
    /// The private key is not the one in the certificate.
    #[error("the certificate is for another signing key")]
    KeyMismatch,
    /// The certificate is for another cluster.
    #[error("the certificate is for the cluster {found:?}, not {expected:?}")]
    WrongCluster {
        /// The cluster in the certificate.
        found: String,
        /// This cluster.
        expected: String,
    },
    /// Post-quantum evidence is required, and the named key is classical.
    #[error("post-quantum evidence is required, and the {0} is Ed25519 only")]
    NotPostQuantum(&'static str),
    /// The cryptographic library failed at the named step.
    #[error("the cryptographic library could not {0}")]
    Library(&'static str),
}

/// The SHA-256 of `parts`, concatenated.
pub fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(part);
    }
    let mut hash = [0; 32];
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// All that a private key consists of.
type Seed = Zeroizing<[u8; 32]>;

fn random_seed() -> Result<Seed, SigningError> {
    let mut seed = Seed::default();
    aws_lc_rs::rand::fill(&mut *seed).map_err(|_| SigningError::Library("draw a random seed"))?;
    Ok(seed)
}

/// The seed of one component key. The algorithm's id keeps two algorithms from sharing a key.
fn derive(seed: &[u8; 32], algorithm: u8, component: &str) -> Seed {
    let key = hmac::Key::new(hmac::HMAC_SHA256, seed);
    let mut derived = Seed::default();
    derived
        .copy_from_slice(hmac::sign(&key, &[&[algorithm], component.as_bytes()].concat()).as_ref());
    derived
}

/// The bytes that the primitives sign. The algorithm's id keeps half of a hybrid signature from
/// being valid on its own.
fn framed(algorithm: u8, context: &str, message: &[u8]) -> Vec<u8> {
    let length = (context.len() as u64).to_be_bytes();
    [b"quorate".as_slice(), &[algorithm], &length, context.as_bytes(), message].concat()
}

#[cfg(test)]
mod tests;
