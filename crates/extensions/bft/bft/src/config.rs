//! An engine's configuration: the members, the timing, and the port for cryptography.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_sorted::SharedSort;

use crate::{
    BATCH_REQUESTS_MAX, Error, FETCHES_MAX, FIELD_BYTES_MAX, MEMBERS_MAX, MEMBERS_MIN, Mutant,
    limits::CHUNK_BLOCKS,
};

/// A collision-resistant hash.
pub type Hash = [u8; 32];
/// A member's id, never 0.
pub type MemberId = u64;

/// Hashes, and signs with this member's key.
pub trait Crypto {
    /// A collision-resistant hash of `bytes`.
    fn hash(&self, bytes: &[u8]) -> Hash;
    /// This member's signature of a short statement, at most [`FIELD_BYTES_MAX`] long.
    fn sign(&self, statement: &[u8]) -> Bytes;
    /// Whether the owner of `key` signed `statement`. Key and signature may be malformed.
    fn verify(&self, key: &[u8], statement: &[u8], signature: &[u8]) -> bool;
    /// Whether the signatures of an epoch with these members include a nonce: the hash of the last
    /// block before it. They then count in no other cluster, not even one with the same genesis.
    fn signs_with_nonce(&self, _: &[Member]) -> bool {
        false
    }
}

impl<C: Crypto + ?Sized> Crypto for &C {
    fn hash(&self, bytes: &[u8]) -> Hash {
        (**self).hash(bytes)
    }

    fn sign(&self, statement: &[u8]) -> Bytes {
        (**self).sign(statement)
    }

    fn verify(&self, key: &[u8], statement: &[u8], signature: &[u8]) -> bool {
        (**self).verify(key, statement, signature)
    }

    fn signs_with_nonce(&self, members: &[Member]) -> bool {
        (**self).signs_with_nonce(members)
    }
}

/// A member of an epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: MemberId,
    /// Its public key, as [`Crypto::verify`] takes it.
    pub key: Bytes,
    /// The information that the host needs to reach the member. The engine does not read this.
    pub info: Bytes,
}

/// The root of trust: the same on every member for ever, also on one that joins later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Genesis {
    /// The cluster's id, which heads every message.
    pub cluster: u64,
    /// The members of epoch 0, in any order.
    pub members: Vec<Member>,
    /// A checkpoint is taken this many blocks after the last one.
    pub checkpoint_blocks: u64,
    /// Or when the blocks since the last one hold this many bytes.
    pub checkpoint_bytes: u64,
}

impl Genesis {
    /// A genesis with a checkpoint every 8,192 blocks or 32 MiB.
    pub fn new(cluster: u64, members: Vec<Member>) -> Self {
        Self { cluster, members, checkpoint_blocks: 8192, checkpoint_bytes: 32 << 20 }
    }
}

/// One member's settings.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Config {
    /// This member.
    pub id: MemberId,
    /// The cluster.
    pub genesis: Genesis,
    /// The interval at which an idle leader proposes, and lost messages are resent.
    pub heartbeat_ms: u64,
    /// The time that a member waits for a commit before it complains; doubled by each failed view.
    pub timeout_ms: u64,
    /// The most batches that a member sends before it has seen them in a block. Each costs a
    /// signature.
    pub batches_ahead: usize,
    /// The most requests in a batch of this member, up to [`BATCH_REQUESTS_MAX`].
    pub batch_requests_max: usize,
    /// The most blocks in an answer of this member. It may only be lowered.
    pub chunk_blocks: usize,
    /// The most requests for blocks that it answers for one peer in a heartbeat.
    pub fetches_max: usize,
    /// A random number, drawn for each start. It keeps a member on an old copy of its log from
    /// repeating the batch numbers of a start that the copy lacks.
    pub entropy: u32,
    /// An injected bug; ignored without the feature `mutants`.
    pub mutant: Option<Mutant>,
}

impl Config {
    /// Settings with a heartbeat of 500 ms and a timeout of 2 s.
    pub fn new(id: MemberId, genesis: Genesis) -> Self {
        Self {
            id,
            genesis,
            heartbeat_ms: 500,
            timeout_ms: 2000,
            batches_ahead: 2,
            batch_requests_max: BATCH_REQUESTS_MAX,
            chunk_blocks: CHUNK_BLOCKS,
            fetches_max: FETCHES_MAX,
            entropy: 0,
            mutant: None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let problem = if self.id == 0 {
            "the id is 0"
        } else if self.heartbeat_ms == 0 || self.timeout_ms / 2 < self.heartbeat_ms {
            "the timeout must be at least two heartbeats, and a heartbeat at least 1 ms"
        } else if self.timeout_ms > 3_600_000 {
            "the timeout is more than an hour"
        } else if self.batches_ahead == 0 {
            "batches_ahead is 0"
        } else if !(1..=BATCH_REQUESTS_MAX).contains(&self.batch_requests_max)
            || !(1..=CHUNK_BLOCKS).contains(&self.chunk_blocks)
            || self.fetches_max == 0
        {
            "a limit of batches or answers is 0, or above what peers accept"
        } else if self.genesis.checkpoint_blocks == 0 || self.genesis.checkpoint_bytes == 0 {
            "the distance between checkpoints is 0"
        } else {
            return Ok(());
        };
        Err(Error::Config(problem))
    }
}

/// Checks a list of members, and sorts it by id.
pub(crate) fn sorted_members(mut members: Vec<Member>) -> Result<Vec<Member>, Error> {
    members.shared_sort_by_key(|member| member.id);
    let ids: BTreeSet<_> = members.iter().map(|member| member.id).collect();
    let keys: BTreeSet<_> = members.iter().map(|member| member.key.as_ref()).collect();
    let problem = if !(MEMBERS_MIN..=MEMBERS_MAX).contains(&members.len()) {
        "there must be 4 to 31"
    } else if ids.contains(&0) {
        "an id is 0"
    } else if ids.len() < members.len() || keys.len() < members.len() {
        "two have the same id or key"
    } else if members.iter().any(|member| member.key.len().max(member.info.len()) > FIELD_BYTES_MAX)
    {
        "a key or description is longer than 8 KiB"
    } else {
        return Ok(members);
    };
    Err(Error::Members(problem))
}
