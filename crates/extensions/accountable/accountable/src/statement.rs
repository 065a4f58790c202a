//! The statements that members sign.

use serde::{Deserialize, Serialize};

use crate::{
    chain::{ChainHash, LogPosition},
    codec,
};

/// The member that a statement is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Signatory {
    /// The cluster's id.
    pub cluster: u64,
    /// The member's id.
    pub member: u64,
    /// The random id of its data directory. A cluster that is restored from a backup may have the
    /// old ids and keys, but not the old directories, so its statements contradict no earlier one.
    pub directory: u64,
}

/// The claim of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatementClaim {
    /// A vote. A member's vote for itself is its request for votes.
    Vote {
        /// The candidate's id.
        candidate: u64,
        /// The end of the candidate's log, as the candidate states it.
        last: LogPosition,
        /// The request follows a transfer of leadership.
        transfer: bool,
    },
    /// The signer leads the term and has committed a batch of entries.
    Batch {
        /// The end of its previous batch in this term, or 0.
        after: u64,
        /// The batch's last entry, which is of this term.
        index: u64,
        /// The chain's hash there.
        hash: ChainHash,
        /// The entry before the first one of this term.
        base: Option<LogPosition>,
    },
    /// The signer has applied the log up to an entry of this term.
    Ack {
        /// That entry's index.
        index: u64,
        /// The chain's hash there.
        hash: ChainHash,
    },
    /// A batch or an acknowledgement under certified commits.
    Commit {
        /// All of the signer's attestations above this index lie on the same chain.
        since: u64,
        /// The index of the last entry, which is of this term.
        index: u64,
        /// The chain's hash there.
        hash: ChainHash,
        /// A leader's `after` and `base`, as in a batch.
        batch: Option<(u64, Option<LogPosition>)>,
    },
}

impl StatementClaim {
    /// The claim without its promise about earlier attestations.
    pub(crate) fn plain(self) -> Self {
        let Self::Commit { index, hash, batch, .. } = self else { return self };
        let batch = batch.map(|(after, base)| Self::Batch { after, index, hash, base });
        batch.unwrap_or(Self::Ack { index, hash })
    }

    /// The claim with that promise, if it is a batch or an acknowledgement.
    pub(crate) fn promising(self, since: u64) -> Self {
        match self {
            Self::Batch { after, index, hash, base } => {
                Self::Commit { since, index, hash, batch: Some((after, base)) }
            }
            Self::Ack { index, hash } => Self::Commit { since, index, hash, batch: None },
            Self::Vote { .. } | Self::Commit { .. } => self,
        }
    }

    pub(crate) fn since(self) -> Option<u64> {
        if let Self::Commit { since, .. } = self { Some(since) } else { None }
    }
}

/// The signed part of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementBody {
    /// The signer.
    pub by: Signatory,
    /// The hash of its key's certificate.
    pub key: ChainHash,
    /// Its term.
    pub term: u64,
    /// Rises with each of its statements.
    pub sequence: u64,
    /// The claim.
    pub claim: StatementClaim,
}

impl StatementBody {
    /// The bytes that are signed.
    pub fn message(&self) -> Vec<u8> {
        codec::encode(&[1], self)
    }

    /// The entry and the hash that a batch or an acknowledgement vouches for.
    pub fn attests(&self) -> Option<(LogPosition, ChainHash)> {
        match self.claim {
            StatementClaim::Vote { .. } => None,
            StatementClaim::Batch { index, hash, .. }
            | StatementClaim::Ack { index, hash }
            | StatementClaim::Commit { index, hash, .. } => {
                Some((LogPosition { term: self.term, index }, hash))
            }
        }
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(self.claim.plain(), StatementClaim::Batch { .. })
    }
}

/// A statement with its signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedStatement {
    /// The signed content.
    pub body: StatementBody,
    /// The signature over [`StatementBody::message`].
    pub signature: Vec<u8>,
}
