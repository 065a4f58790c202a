//! Link keys of at least 256 bits, from a KME that may deliver other sizes.
//!
//! A longer key is used whole. Two shorter ones are concatenated, and their ids joined by `@`.

use serde_json::Value;
use zeroize::Zeroizing;

use crate::{
    KmeError, SaeId,
    client::{KEY_BYTES, KeyDelivery, QuantumKey},
    ids::is_uuid,
};

const LINK_KEY_BITS: u64 = KEY_BYTES as u64 * 8;
/// The sizes that are requested of a KME. The largest fits into an answer's body.
pub(crate) const KME_KEY_BITS_MIN: u64 = LINK_KEY_BITS / 2;
pub(crate) const KME_KEY_BITS_MAX: u64 = 1 << 18;

/// The source of new link keys for one peer.
pub(crate) struct KeySupply<'a> {
    kme: &'a dyn KeyDelivery,
    peer: &'a SaeId,
    /// The size to request. It changes when the KME refuses and its status excludes that size.
    bits: u64,
    /// A short key that waits for a second one, which a slow KME may refuse many times.
    half: Option<QuantumKey>,
}

impl<'a> KeySupply<'a> {
    pub(crate) fn new(kme: &'a dyn KeyDelivery, peer: &'a SaeId) -> Self {
        Self { kme, peer, bits: LINK_KEY_BITS, half: None }
    }

    pub(crate) fn next_key(&mut self) -> Result<QuantumKey, KmeError> {
        loop {
            let key = self.request()?;
            if key.bytes.len() >= KEY_BYTES {
                return Ok(key);
            }
            if !is_uuid(&key.id) {
                return Err(KmeError::Malformed("a key of less than 256 bits has no UUID"));
            }
            match self.half.take() {
                Some(first) => return joined(&first, &key),
                None => self.half = Some(key),
            }
        }
    }

    /// The status is read only after a refusal, so a KME with a faulty status still serves.
    fn request(&mut self) -> Result<QuantumKey, KmeError> {
        let refusal = match self.kme.new_key(self.peer, self.bits) {
            Err(refusal @ KmeError::Refused { .. }) => refusal,
            other => return other,
        };
        let Some((min, max)) = self.kme.status(self.peer).ok().as_ref().and_then(sizes) else {
            return Err(refusal);
        };
        match fitting_size(min, max) {
            None => Err(KmeError::Sizes { refusal: Box::new(refusal), min, max }),
            Some(bits) if bits == self.bits => Err(refusal),
            Some(bits) => {
                tracing::info!(peer = %self.peer, bits, "the KME asks for another key size");
                self.bits = bits;
                self.kme.new_key(self.peer, bits)
            }
        }
    }
}

/// The link key that `master` has offered under this id.
pub(crate) fn offered_key(
    kme: &dyn KeyDelivery,
    master: &SaeId,
    id: &str,
) -> Result<QuantumKey, KmeError> {
    match id.split_once('@').filter(|(first, second)| is_uuid(first) && is_uuid(second)) {
        Some((first, second)) => {
            joined(&kme.key_with_id(master, first)?, &kme.key_with_id(master, second)?)
        }
        None => long_enough(kme.key_with_id(master, id)?),
    }
}

fn joined(first: &QuantumKey, second: &QuantumKey) -> Result<QuantumKey, KmeError> {
    if first.id == second.id {
        return Err(KmeError::Malformed("it repeats a key"));
    }
    let bytes = Zeroizing::new([first.bytes.as_slice(), &second.bytes].concat());
    long_enough(QuantumKey { id: format!("{}@{}", first.id, second.id), bytes })
}

fn long_enough(key: QuantumKey) -> Result<QuantumKey, KmeError> {
    let short = KmeError::Malformed("the keys for a link have less than 256 bits");
    (key.bytes.len() >= KEY_BYTES).then_some(key).ok_or(short)
}

/// The smallest and the largest key of a status, in bits. The default size stands in for either.
fn sizes(status: &Value) -> Option<(u64, u64)> {
    let field = |name| status.get(name).and_then(Value::as_u64).filter(|bits| *bits > 0);
    let bound = |name| field(name).or_else(|| field("key_size"));
    bound("min_key_size").zip(bound("max_key_size"))
}

/// The size that wastes the fewest bits, in whole bytes if the KME allows that.
fn fitting_size(min: u64, max: u64) -> Option<u64> {
    let wanted = if max >= LINK_KEY_BITS { LINK_KEY_BITS } else { KME_KEY_BITS_MIN };
    let bits = wanted.max(min).checked_next_multiple_of(8)?.min(max);
    (min.max(KME_KEY_BITS_MIN)..=KME_KEY_BITS_MAX).contains(&bits).then_some(bits)
}
