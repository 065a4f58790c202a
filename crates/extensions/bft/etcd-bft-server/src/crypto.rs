//! The engine's hash and signatures, with this member's key.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_bft as bft;
use quorate_keys::signing::{SigningKey, VerifyingKey, sha256};

use crate::members::is_finalized;

/// The context that separates the engine's signatures from all others of the same key.
const CONTEXT: &str = "quorate/bft/engine/1";
/// How many parsed keys are kept.
const KEYS_KEPT: usize = 64;

/// Bytes from the system's generator.
pub(crate) fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| anyhow::anyhow!("no random numbers"))?;
    Ok(bytes)
}

/// SHA-256, and the suite of each member's key.
#[derive(Debug)]
pub(crate) struct MemberCrypto {
    /// `None` when a stopped member is read.
    key: Option<Arc<SigningKey>>,
    parsed: RefCell<BTreeMap<Vec<u8>, VerifyingKey>>,
}

impl MemberCrypto {
    pub(crate) fn new(key: &Arc<SigningKey>) -> Self {
        Self { key: Some(Arc::clone(key)), parsed: RefCell::default() }
    }

    /// Verifies, and signs nothing.
    pub(crate) fn without_key() -> Self {
        Self { key: None, parsed: RefCell::default() }
    }
}

impl bft::Crypto for MemberCrypto {
    fn hash(&self, bytes: &[u8]) -> bft::Hash {
        sha256(&[bytes])
    }

    /// After a failure the signature is empty, and every member refuses the message.
    fn sign(&self, statement: &[u8]) -> Bytes {
        let Some(key) = &self.key else { return Bytes::new() };
        key.sign(CONTEXT, statement)
            .inspect_err(|error| tracing::error!(%error, "cannot sign"))
            .unwrap_or_default()
            .into()
    }

    fn verify(&self, key: &[u8], statement: &[u8], signature: &[u8]) -> bool {
        let mut parsed = self.parsed.borrow_mut();
        if !parsed.contains_key(key) {
            let Ok(verifying) = VerifyingKey::from_bytes(key) else { return false };
            if parsed.len() >= KEYS_KEPT {
                parsed.clear();
            }
            parsed.insert(key.to_vec(), verifying);
        }
        parsed.get(key).is_some_and(|key| key.verify(CONTEXT, statement, signature).is_ok())
    }

    fn signs_with_nonce(&self, members: &[bft::Member]) -> bool {
        is_finalized(members)
    }
}
