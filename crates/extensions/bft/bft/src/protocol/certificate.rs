//! Votes and timeouts, and the certificates that a quorum of them makes.

use bytes::Bytes;
use quorate_sorted::SharedSort;

use super::{
    codec::{Checked, wire_struct},
    signing::Statement,
};
use crate::{Hash, MemberId, Refusal};

/// The subject of a vote. It names the parent too, so a QC alone shows what it commits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockSubject {
    /// The block's epoch.
    pub epoch: u64,
    /// Its round.
    pub round: u64,
    /// Its height.
    pub height: u64,
    /// Its hash.
    pub hash: Hash,
    /// Its parent's round.
    pub parent_round: u64,
    /// Its parent's hash.
    pub parent: Hash,
}

/// One member's vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedVote {
    /// The voter.
    pub signer: MemberId,
    /// Its wall clock.
    pub time_ms: u64,
    /// The signature of [`Statement::Vote`].
    pub signature: Bytes,
}

/// A quorum's votes for a block. The QC of round 0 has none: it names the epoch's base.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumCert {
    /// The block.
    pub subject: BlockSubject,
    /// Sorted by signer.
    pub votes: Vec<SignedVote>,
}

impl QuorumCert {
    /// The QC that an epoch's first block extends.
    pub(crate) fn base(epoch: u64, height: u64, hash: Hash) -> Self {
        let subject = BlockSubject { epoch, height, hash, ..BlockSubject::default() };
        Self { subject, votes: Vec::new() }
    }

    /// The median of the voters' clocks. With at most `f` liars among `2f + 1` or more, it lies
    /// between two honest clocks.
    pub(crate) fn median_ms(&self) -> u64 {
        let mut times: Vec<u64> = self.votes.iter().map(|vote| vote.time_ms).collect();
        times.shared_sort();
        times.get(times.len() / 2).copied().unwrap_or(0)
    }
}

/// One member's timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedTimeout {
    /// The member.
    pub signer: MemberId,
    /// The round of its highest QC.
    pub high_round: u64,
    /// The signature of [`Statement::Timeout`].
    pub signature: Bytes,
}

impl SignedTimeout {
    pub(crate) fn statement(&self, epoch: u64, view: u64) -> Statement {
        Statement::Timeout { epoch, view, high_round: self.high_round }
    }
}

/// A quorum's timeouts of a view, in the epoch of the message that carries it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeoutCert {
    /// The view that has ended.
    pub view: u64,
    /// Sorted by signer.
    pub timeouts: Vec<SignedTimeout>,
}

impl TimeoutCert {
    /// The highest QC that a signer reports, which the next leader must extend.
    pub fn high_round(&self) -> u64 {
        self.timeouts.iter().map(|timeout| timeout.high_round).max().unwrap_or(0)
    }
}

/// Checks that there are `quorum` signers, in ascending order and so distinct.
pub(crate) fn check_signers(
    signers: impl ExactSizeIterator<Item = MemberId>,
    quorum: usize,
) -> Checked {
    Refusal::NoQuorum.unless(signers.len() >= quorum && signers.is_sorted_by(|a, b| a < b))
}

wire_struct!(BlockSubject { epoch, round, height, hash, parent_round, parent });
wire_struct!(SignedVote { signer, time_ms, signature });
wire_struct!(QuorumCert { subject, votes });
wire_struct!(SignedTimeout { signer, high_round, signature });
wire_struct!(TimeoutCert { view, timeouts });
