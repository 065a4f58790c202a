//! The messages between members.

use bytes::Bytes;

use super::{
    block::{Block, SignedBatch},
    certificate::{BlockSubject, QuorumCert, SignedTimeout, SignedVote, TimeoutCert},
    checkpoint::{CheckpointCert, CheckpointShare},
    codec::{frame, unframe, wire_enum, wire_struct},
};
use crate::{Hash, MESSAGE_BYTES_MAX, MemberId, Refusal};

/// A leader's block for a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The block.
    pub block: Block,
    /// Ends the view before, if the block's QC is not of the round before.
    pub tc: Option<TimeoutCert>,
    /// The signature of [`super::Statement::Proposal`].
    pub signature: Bytes,
}

/// A message. Every message that can change a member's state is signed or certified.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's text describes its fields")]
pub enum Message {
    /// From the leader to all.
    Proposal { proposal: Proposal },
    /// To the leader.
    Vote { subject: BlockSubject, vote: SignedVote },
    /// From a leader with nothing to propose: its newest QC, so that the others commit at once.
    Certified { qc: QuorumCert },
    /// To all: the signer would like the view to end.
    Complaint { epoch: u64, view: u64, signer: MemberId, signature: Bytes },
    /// To all: the signer has given the view up. `qc` is as high as the timeout reports.
    Timeout { view: u64, timeout: SignedTimeout, qc: QuorumCert },
    /// To the leader, and to all if it waits.
    Batch { batch: SignedBatch },
    /// To all at each heartbeat: the sender's last stable checkpoint and highest certificates.
    Status { stable_height: u64, high: QuorumCert, commit: QuorumCert, tc: Option<TimeoutCert> },
    /// Asks for the certified blocks above a height.
    Fetch { epoch: u64, above: u64 },
    /// The answer: consecutive blocks, each with the QC for it.
    Blocks { blocks: Vec<(Block, QuorumCert)> },
    /// To all: the signer's attestation of a checkpoint.
    Share { epoch: u64, height: u64, digest: Hash, share: CheckpointShare },
    /// To a member that is behind: the certificates from its epoch to the newest checkpoint.
    Anchor { chain: Vec<CheckpointCert> },
}

impl Message {
    /// The message's bytes.
    pub fn encode(&self, cluster: u64) -> Bytes {
        frame(cluster, self)
    }

    /// Parses a message. Signatures are not checked here.
    pub fn decode(cluster: u64, bytes: &[u8]) -> Result<Self, Refusal> {
        Refusal::Oversized.unless(bytes.len() <= MESSAGE_BYTES_MAX)?;
        unframe(cluster, bytes)
    }
}

wire_struct!(Proposal { block, tc, signature });
wire_enum!(Message {
    1 => Proposal { proposal },
    2 => Vote { subject, vote },
    3 => Certified { qc },
    4 => Complaint { epoch, view, signer, signature },
    5 => Timeout { view, timeout, qc },
    6 => Batch { batch },
    7 => Status { stable_height, high, commit, tc },
    8 => Fetch { epoch, above },
    9 => Blocks { blocks },
    10 => Share { epoch, height, digest, share },
    11 => Anchor { chain },
});
