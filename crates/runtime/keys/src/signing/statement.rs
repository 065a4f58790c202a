//! The statements that a root signs: certificates and revocations of signing keys, and endorsements
//! of X.509 CAs. Each statement has exactly one encoding.

use std::{fmt, sync::Arc};

use crate::signing::{RootAlgorithm, RootKey, RootPublicKey, SigningError, VerifyingKey, pem};

const VERSION: u8 = 1;

/// Binds a signing key to a member.
pub type KeyCertificate = RootSigned<KeyClaims>;
/// Withdraws one [`KeyCertificate`].
pub type KeyRevocation = RootSigned<RevokedKey>;
/// Vouches for an X.509 CA.
pub type CaEndorsement = RootSigned<EndorsedCa>;

/// The claims of a [`KeyCertificate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyClaims {
    /// The cluster's `--initial-cluster-token`.
    pub cluster: String,
    /// The member's `--name`.
    pub member: String,
    /// The member's id, if it was known when the key was certified.
    pub member_id: Option<u64>,
    /// Counts this member's keys, from 1.
    pub serial: u64,
    /// The member's public key.
    pub key: VerifyingKey,
}

/// The claims of a [`KeyRevocation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokedKey {
    /// As in the certificate.
    pub cluster: String,
    /// As in the certificate.
    pub member: String,
    /// As in the certificate.
    pub serial: u64,
}

impl RevokedKey {
    /// Whether it withdraws the certificate with these claims.
    pub fn covers(&self, claims: &KeyClaims) -> bool {
        self.cluster == claims.cluster
            && self.member == claims.member
            && self.serial == claims.serial
    }
}

/// The claims of a [`CaEndorsement`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndorsedCa {
    /// The cluster's `--initial-cluster-token`.
    pub cluster: String,
    /// The SHA-256 of the CA's certificate, in DER.
    pub certificate_sha256: [u8; 32],
}

/// A kind of statement that a root signs.
pub trait RootStatement: Sized {
    /// Keeps a statement of one kind from being read as another.
    const KIND: u8;
    /// Its name in errors.
    const NAME: &'static str;
    /// The label of its PEM section.
    const LABEL: &'static str;

    /// Appends its fields.
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), SigningError>;

    /// Takes its fields from the front of `bytes`.
    fn decode(bytes: &mut &[u8]) -> Option<Self>;

    /// Refuses a statement that `root` has revoked. Only members' certificates can be.
    fn check_revocations(&self, _: &RootPublicKey) -> Result<(), SigningError> {
        Ok(())
    }
}

/// A statement with a root's signature, which only [`Self::verify`] checks.
#[derive(Clone, PartialEq, Eq)]
pub struct RootSigned<T> {
    statement: T,
    bytes: Arc<[u8]>,
    /// The offset of the signature.
    signed_bytes: usize,
}

impl<T: RootStatement> RootSigned<T> {
    pub(crate) fn sign(root: &RootKey, statement: T) -> Result<Self, SigningError> {
        let mut bytes = vec![VERSION, T::KIND, root.public_key().algorithm().id()];
        statement.encode(&mut bytes)?;
        let signed_bytes = bytes.len();
        bytes.extend(root.sign(&bytes)?);
        Ok(Self { statement, bytes: bytes.into(), signed_bytes })
    }

    /// Parses the output of [`Self::as_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SigningError> {
        if let Some(version) = bytes.first().filter(|version| **version != VERSION) {
            return Err(SigningError::UnknownVersion(*version));
        }
        let parse = || {
            let mut rest = bytes;
            let [_, kind, algorithm] = take(&mut rest)?;
            let algorithm = RootAlgorithm::from_id(algorithm).filter(|_| kind == T::KIND)?;
            let (mut fields, _) =
                rest.split_at_checked(rest.len().checked_sub(algorithm.signature_bytes())?)?;
            let statement = T::decode(&mut fields).filter(|_| fields.is_empty())?;
            let signed_bytes = bytes.len() - algorithm.signature_bytes();
            Some(Self { statement, bytes: bytes.into(), signed_bytes })
        };
        parse().ok_or(SigningError::Malformed(T::NAME))
    }

    /// The statement and its signature.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Reads the first section of its kind.
    pub fn from_pem(text: &str) -> Result<Self, SigningError> {
        Self::from_bytes(&pem::decode(T::LABEL, text)?)
    }

    /// Reads every section of its kind; there may be none.
    pub fn all_from_pem(text: &str) -> Result<Vec<Self>, SigningError> {
        pem::sections(T::LABEL, text)?.iter().map(|bytes| Self::from_bytes(bytes)).collect()
    }

    /// The content of its file.
    pub fn to_pem(&self) -> String {
        pem::encode(T::LABEL, &self.bytes)
    }

    /// The statement, if `root` has signed it and not revoked it.
    ///
    /// # Errors
    /// [`SigningError::Untrusted`], [`SigningError::Revoked`].
    pub fn verify(&self, root: &RootPublicKey) -> Result<&T, SigningError> {
        let (signed, signature) = self.bytes.split_at(self.signed_bytes);
        if !root.has_signed(signed, signature) {
            return Err(SigningError::Untrusted(T::NAME));
        }
        self.statement.check_revocations(root).map(|()| &self.statement)
    }

    /// The statement's claims, without a check of the signer.
    pub fn unverified_claims(&self) -> &T {
        &self.statement
    }
}

impl<T: fmt::Debug> fmt::Debug for RootSigned<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RootSigned").field(&self.statement).finish()
    }
}

impl RootStatement for KeyClaims {
    const KIND: u8 = 1;
    const NAME: &'static str = "key certificate";
    const LABEL: &'static str = "QUORATE KEY CERTIFICATE";

    fn encode(&self, out: &mut Vec<u8>) -> Result<(), SigningError> {
        put_name(out, &self.cluster)?;
        put_name(out, &self.member)?;
        out.push(self.member_id.is_some().into());
        out.extend(self.member_id.into_iter().flat_map(u64::to_be_bytes));
        out.extend(self.serial.to_be_bytes());
        out.extend(self.key.as_bytes());
        Ok(())
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let cluster = take_name(bytes)?;
        let member = take_name(bytes)?;
        let member_id = match take(bytes)? {
            [0] => None,
            [1] => Some(u64::from_be_bytes(take(bytes)?)),
            _ => return None,
        };
        let serial = u64::from_be_bytes(take(bytes)?);
        let key = VerifyingKey::from_bytes(std::mem::take(bytes)).ok()?;
        Some(Self { cluster, member, member_id, serial, key })
    }

    fn check_revocations(&self, root: &RootPublicKey) -> Result<(), SigningError> {
        if root.revokes(self) {
            return Err(SigningError::Revoked { member: self.member.clone(), serial: self.serial });
        }
        Ok(())
    }
}

impl RootStatement for RevokedKey {
    const KIND: u8 = 2;
    const NAME: &'static str = "key revocation";
    const LABEL: &'static str = "QUORATE KEY REVOCATION";

    fn encode(&self, out: &mut Vec<u8>) -> Result<(), SigningError> {
        put_name(out, &self.cluster)?;
        put_name(out, &self.member)?;
        out.extend(self.serial.to_be_bytes());
        Ok(())
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let cluster = take_name(bytes)?;
        let member = take_name(bytes)?;
        Some(Self { cluster, member, serial: u64::from_be_bytes(take(bytes)?) })
    }
}

impl RootStatement for EndorsedCa {
    const KIND: u8 = 3;
    const NAME: &'static str = "CA endorsement";
    const LABEL: &'static str = "QUORATE CA ENDORSEMENT";

    fn encode(&self, out: &mut Vec<u8>) -> Result<(), SigningError> {
        put_name(out, &self.cluster)?;
        out.extend(self.certificate_sha256);
        Ok(())
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { cluster: take_name(bytes)?, certificate_sha256: take(bytes)? })
    }
}

/// Checks that a cluster's or a member's name can be certified, and gives its length.
///
/// # Errors
/// [`SigningError::BadName`].
pub fn check_name(name: &str) -> Result<u8, SigningError> {
    let length = u8::try_from(name.len()).ok();
    length
        .filter(|length| *length > 0 && !name.contains(char::is_control))
        .ok_or_else(|| SigningError::BadName(name.to_owned()))
}

pub(super) fn put_name(out: &mut Vec<u8>, name: &str) -> Result<(), SigningError> {
    out.push(check_name(name)?);
    out.extend(name.as_bytes());
    Ok(())
}

pub(super) fn take_name(bytes: &mut &[u8]) -> Option<String> {
    let [length] = take(bytes)?;
    let name = str::from_utf8(bytes.split_off(..usize::from(length))?).ok()?;
    check_name(name).ok().map(|_| name.to_owned())
}

pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
