//! The encoding of everything that is signed, sent or stored, and this crate's error.

use serde::{Serialize, de::DeserializeOwned};

/// The reason why evidence is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EvidenceError {
    /// The bytes do not decode.
    #[error("the {0} is truncated or malformed")]
    Malformed(&'static str),
    /// A journal has a bad frame before a good one.
    #[error("the journal of statements is damaged at offset {0}")]
    Damaged(usize),
    /// A journal is larger than an honest member's.
    #[error("the journal has more than {0} records")]
    TooManyRecords(usize),
    /// A statement's key has no certificate of the root.
    #[error("a statement's key is not certified by this root")]
    Uncertified,
    /// A signature does not match its statement.
    #[error("a signature does not match its statement")]
    Signature,
    /// The statements of a proof have different signers.
    #[error("the two statements are not of the same member")]
    DifferentSigners,
    /// An honest member could have signed both statements of a proof.
    #[error("the two statements do not contradict each other")]
    Consistent,
    /// A receipt's entry does not lead to the signed hash.
    #[error("the entry does not lead to the hash that the members signed")]
    NotInChain,
    /// This member could not sign.
    #[error("sign a statement: {0}")]
    Signing(String),
}

pub(crate) fn encode(prefix: &[u8], value: &impl Serialize) -> Vec<u8> {
    let mut bytes = prefix.to_vec();
    // Writing plain values into a vector cannot fail.
    if postcard::to_extend(value, &mut bytes).is_ok() { bytes } else { Vec::new() }
}

/// Decodes all of `bytes`, which must begin with `prefix`.
pub(crate) fn decode<T: DeserializeOwned>(
    prefix: &[u8],
    bytes: &[u8],
    what: &'static str,
) -> Result<T, EvidenceError> {
    match bytes.strip_prefix(prefix).map(postcard::take_from_bytes) {
        Some(Ok((value, []))) => Ok(value),
        Some(_) | None => Err(EvidenceError::Malformed(what)),
    }
}
