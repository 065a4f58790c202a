//! The algorithms that sign, and those that are refused by name.

use std::{fmt, str::FromStr};

use crate::signing::SigningError;

pub(crate) const ED25519_KEY_BYTES: usize = 32;
pub(crate) const ED25519_SIGNATURE_BYTES: usize = 64;
/// Source: FIPS 204, table 2.
pub(crate) const ML_DSA_65_KEY_BYTES: usize = 1952;
/// Source: FIPS 205, table 2.
const SLH_DSA_SIGNATURE_BYTES: usize = 7856;

/// The longest signature of a member: Ed25519's and ML-DSA-65's together.
pub const SIGNATURE_BYTES_MAX: usize = 3373;

/// The signature suite of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SignatureSuite {
    /// RFC 8032.
    Ed25519,
    /// Ed25519 and ML-DSA-65 (FIPS 204). A signature is valid only if both of its parts are.
    Ed25519MlDsa65,
}

impl SignatureSuite {
    const ALL: [Self; 2] = [Self::Ed25519, Self::Ed25519MlDsa65];

    /// Its name in flags and output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ed25519 => "ed25519",
            Self::Ed25519MlDsa65 => "ed25519+ml-dsa-65",
        }
    }

    /// The length of each of its signatures.
    pub fn signature_bytes(self) -> usize {
        match self {
            Self::Ed25519 => ED25519_SIGNATURE_BYTES,
            Self::Ed25519MlDsa65 => SIGNATURE_BYTES_MAX,
        }
    }

    /// Whether it is designed to withstand a quantum computer.
    pub fn is_post_quantum(self) -> bool {
        self == Self::Ed25519MlDsa65
    }

    pub(crate) fn id(self) -> u8 {
        match self {
            Self::Ed25519 => 1,
            Self::Ed25519MlDsa65 => 2,
        }
    }

    pub(crate) fn from_id(id: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|suite| suite.id() == id)
    }
}

impl fmt::Display for SignatureSuite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for SignatureSuite {
    type Err = SigningError;

    fn from_str(name: &str) -> Result<Self, SigningError> {
        let known = Self::ALL.into_iter().find(|suite| suite.name().eq_ignore_ascii_case(name));
        known.ok_or_else(|| {
            refused_algorithm(name).unwrap_or_else(|| SigningError::UnknownSuite(name.to_owned()))
        })
    }
}

/// The signature algorithm of a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootAlgorithm {
    /// RFC 8032.
    Ed25519,
    /// FIPS 205. It rests on SHA-256 alone, and takes a fraction of a second for a signature.
    SlhDsaSha2_128s,
}

impl RootAlgorithm {
    /// Its name in output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ed25519 => "ed25519",
            Self::SlhDsaSha2_128s => "slh-dsa-sha2-128s",
        }
    }

    /// Whether it is designed to withstand a quantum computer.
    pub fn is_post_quantum(self) -> bool {
        self == Self::SlhDsaSha2_128s
    }

    pub(crate) fn signature_bytes(self) -> usize {
        match self {
            Self::Ed25519 => ED25519_SIGNATURE_BYTES,
            Self::SlhDsaSha2_128s => SLH_DSA_SIGNATURE_BYTES,
        }
    }

    /// No suite has one of these ids.
    pub(crate) fn id(self) -> u8 {
        match self {
            Self::Ed25519 => 0x81,
            Self::SlhDsaSha2_128s => 0x82,
        }
    }

    pub(crate) fn from_id(id: u8) -> Option<Self> {
        [Self::Ed25519, Self::SlhDsaSha2_128s].into_iter().find(|known| known.id() == id)
    }
}

impl fmt::Display for RootAlgorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

const ISOGENY_BREAK: &str = "SIDH and SIKE are broken: Castryck and Decru (2022) recover a \
     SIKEp434 key in about an hour on one core; use ML-KEM";

/// Parts of names, which hybrids such as `X25519Kyber768Draft00` have too.
const REFUSED: [(&str, &str); 6] = [
    ("sike", ISOGENY_BREAK),
    ("sidh", ISOGENY_BREAK),
    ("rainbow", "Rainbow is broken: Beullens (2022) recovers a key on a laptop; use ML-DSA"),
    ("kyber", "round-3 Kyber is a draft that differs from the standard, FIPS 203; use ML-KEM"),
    (
        "dilithium",
        "round-3 Dilithium is a draft that differs from the standard, FIPS 204; use ML-DSA",
    ),
    (
        "sphincs",
        "round-3 SPHINCS+ is a draft that differs from the standard, FIPS 205; use SLH-DSA",
    ),
];

/// The refusal of a broken or superseded algorithm, if `name` is one or contains one.
pub fn refused_algorithm(name: &str) -> Option<SigningError> {
    let lower = name.to_ascii_lowercase();
    let (_, reason) = REFUSED.into_iter().find(|(part, _)| lower.contains(part))?;
    Some(SigningError::RefusedAlgorithm { name: name.to_owned(), reason })
}
