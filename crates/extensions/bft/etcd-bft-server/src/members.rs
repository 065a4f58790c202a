//! A member's name and peer URLs in the engine's member list, and the feature level.
//!
//! The level is part of the list, so a quorum's approvals raise it and a new epoch begins with it.
//! Every release counts those approvals alike.

use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_keys::signing::sha256;
use quorate_sorted::SharedSort;

/// The content of [`bft::Member::info`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Listing {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "2")]
    pub(crate) peer_urls: Vec<String>,
    /// An initial member's random contribution to the genesis. Later members, and the initial
    /// members of release 0.1.4, have none.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) nonce: Bytes,
    /// [`FEATURE_LEVEL`] once the cluster has reached it, and 0 before.
    #[prost(uint32, tag = "4")]
    pub(crate) level: u32,
}

/// The mode's only feature level. From it on, signatures include a nonce, the settings are
/// replicated, and a block's purge is bounded in bytes.
pub(crate) const FEATURE_LEVEL: u8 = 8;

/// Whether the epoch of these members is at [`FEATURE_LEVEL`].
pub(crate) fn is_finalized(members: &[bft::Member]) -> bool {
    members.iter().any(|member| Listing::of(member).level >= FEATURE_LEVEL.into())
}

/// The same members at [`FEATURE_LEVEL`].
pub(crate) fn finalized(members: &[bft::Member]) -> Vec<bft::Member> {
    let raised = |member: &bft::Member| {
        let listing = Listing { level: FEATURE_LEVEL.into(), ..Listing::of(member) };
        listing.into_member(member.id, &member.key)
    };
    members.iter().map(raised).collect()
}

impl Listing {
    /// A quorum has approved these bytes, so an honest member wrote them.
    pub(crate) fn of(member: &bft::Member) -> Self {
        Self::decode(&*member.info).unwrap_or_default()
    }

    pub(crate) fn into_member(mut self, id: u64, key: &[u8]) -> bft::Member {
        self.peer_urls.shared_sort();
        bft::Member { id, key: Bytes::copy_from_slice(key), info: self.encode_to_vec().into() }
    }
}

/// An id from the hash of `bytes`: a cluster's from its genesis, a later member's from its key.
/// Its first two bits are `10`, so it is neither 0 nor a witness's nor a store's.
pub(crate) fn id_from(bytes: &[u8]) -> u64 {
    let hash = sha256(&[b"quorate/bft/id/1", bytes]);
    hash.first_chunk().map_or(0, |head| u64::from_be_bytes(*head)) >> 2 | 1 << 63
}
