//! A fast stand-in for hashes and signatures. It is not secure: the simulated adversary just never
//! signs with an honest member's key.

use bytes::Bytes;
use quorate_bft as bft;
use quorate_random::mix;

/// The id of every simulated cluster.
pub const CLUSTER: u64 = 7;
/// The description of a member in whose epoch signatures include a nonce.
pub const WITH_NONCE: &str = "nonce";

/// The key of the member with this id.
#[derive(Debug, Clone, Copy)]
pub struct StandInKey(pub bft::MemberId);

impl bft::Crypto for StandInKey {
    fn hash(&self, bytes: &[u8]) -> bft::Hash {
        keyed(0, bytes)
    }

    fn sign(&self, statement: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&keyed(self.0, statement))
    }

    fn verify(&self, key: &[u8], statement: &[u8], signature: &[u8]) -> bool {
        key.try_into().is_ok_and(|key| keyed(u64::from_be_bytes(key), statement) == signature)
    }

    fn signs_with_nonce(&self, members: &[bft::Member]) -> bool {
        members.iter().any(|member| member.info == WITH_NONCE)
    }
}

pub(crate) fn keyed(key: u64, bytes: &[u8]) -> bft::Hash {
    let (words, rest) = bytes.as_chunks::<8>();
    let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let mut a = mix(key);
    let mut b = mix(!(bytes.len() as u64));
    for word in words.iter().map(|word| u64::from_le_bytes(*word)).chain([last]) {
        a = mix(a ^ word);
        b = (b.rotate_left(23) ^ a).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    let mut hash = bft::Hash::default();
    for (part, word) in hash.as_chunks_mut::<8>().0.iter_mut().zip([a, b, a ^ b, !a]) {
        *part = word.to_le_bytes();
    }
    hash
}

/// The members with these ids.
pub fn members(ids: impl IntoIterator<Item = bft::MemberId>) -> Vec<bft::Member> {
    let member = |id: bft::MemberId| {
        let key = Bytes::copy_from_slice(&id.to_be_bytes());
        bft::Member { id, key, info: Bytes::new() }
    };
    ids.into_iter().map(member).collect()
}

/// A genesis of members 1 to `count`.
pub fn genesis(count: u64) -> bft::Genesis {
    bft::Genesis::new(CLUSTER, members(1..=count))
}
