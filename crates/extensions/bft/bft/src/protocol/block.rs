//! Blocks, and the batches of requests in them.

use bytes::Bytes;

use super::{
    certificate::{BlockSubject, QuorumCert},
    codec::{Checked, Wire, get_count, get_slice, put_count, take, wire_struct},
    signing::{Hashed, Signer, Statement},
};
use crate::{
    BATCH_REQUESTS_MAX, BLOCK_BATCHES_MAX, Crypto, EPOCHS_MAX, MEMBERS_MAX, Member, MemberId,
    REQUEST_BYTES_MAX, Refusal,
    limits::{CHUNK_BLOCKS, CHUNK_BYTES},
};

/// A batch's place among those of its origin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchNumber {
    /// Rises with each of the origin's starts, by a random distance.
    pub incarnation: u64,
    /// Counts its batches since that start, from 1.
    pub sequence: u64,
}

impl BatchNumber {
    /// Whether this batch may execute right after `last`. No gap is allowed, so a leader cannot
    /// void a batch by including a later one.
    pub(crate) fn follows(self, last: Self) -> bool {
        if self.incarnation == last.incarnation {
            self.sequence.checked_sub(1) == Some(last.sequence)
        } else {
            self.incarnation > last.incarnation && self.sequence == 1
        }
    }
}

/// Requests or an approval, signed by the member that they came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedBatch {
    /// That member.
    pub origin: MemberId,
    /// Its place.
    pub number: BatchNumber,
    /// The content. One that does not decode executes as nothing.
    pub body: Bytes,
    /// The signature of [`Statement::Batch`].
    pub signature: Bytes,
}

impl SignedBatch {
    /// A batch of requests, signed by `signer`.
    pub fn of_requests(
        signer: &Signer<impl Crypto>,
        origin: MemberId,
        number: BatchNumber,
        requests: Vec<Bytes>,
    ) -> Self {
        Self::new(signer, origin, number, &Body::Requests(requests))
    }

    pub(crate) fn new(
        signer: &Signer<impl Crypto>,
        origin: MemberId,
        number: BatchNumber,
        body: &Body,
    ) -> Self {
        let mut batch = Self { origin, number, body: body.encode(), signature: Bytes::new() };
        batch.sign(signer);
        batch
    }

    pub(crate) fn sign(&mut self, signer: &Signer<impl Crypto>) {
        self.signature = signer.sign(self.statement(signer));
    }

    pub(crate) fn verify(&self, signer: &Signer<impl Crypto>, members: &[Member]) -> Checked {
        Refusal::Oversized.unless(self.body.len() <= REQUEST_BYTES_MAX + CHUNK_BYTES)?;
        signer.verify(members, self.origin, self.statement(signer), &self.signature)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.body.len() + self.signature.len()
    }

    fn statement(&self, signer: &Signer<impl Crypto>) -> Statement {
        Statement::Batch { number: self.number, body: signer.crypto.hash(&self.body) }
    }
}

/// The content of a batch.
pub(crate) enum Body {
    Requests(Vec<Bytes>),
    Approval { epoch: u64, members: Vec<Member> },
}

impl Body {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Requests(requests) => {
                out.reserve_exact(5 + requests.iter().map(|bytes| 4 + bytes.len()).sum::<usize>());
                out.push(1);
                put_count(requests.len(), &mut out);
                for request in requests {
                    request.put(&mut out);
                }
            }
            Self::Approval { epoch, members } => {
                out.push(2);
                epoch.put(&mut out);
                members.put(&mut out);
            }
        }
        out.into()
    }

    /// The requests share `body`'s buffer.
    pub(crate) fn decode(body: &Bytes) -> Checked<Self> {
        let input = &mut body.as_ref();
        match take(input)? {
            [1] => (0..get_count(input, BATCH_REQUESTS_MAX)?)
                .map(|_| get_slice(input).map(|request| body.slice_ref(request)))
                .collect::<Checked<_>>()
                .map(Self::Requests),
            [2] => Ok(Self::Approval { epoch: Wire::get(input)?, members: Wire::get(input)? }),
            _ => Err(Refusal::Malformed),
        }
    }
}

/// A block. Its epoch, height and parent follow from its QC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The round in which it was proposed.
    pub round: u64,
    /// Certifies its parent.
    pub qc: QuorumCert,
    /// Its payload.
    pub batches: Vec<SignedBatch>,
}

impl Block {
    /// Hashes the block.
    pub fn subject(&self, signer: &Signer<impl Crypto>) -> BlockSubject {
        let parent = &self.qc.subject;
        BlockSubject {
            epoch: parent.epoch,
            round: self.round,
            height: parent.height.saturating_add(1),
            hash: signer.hash(Hashed::Block, self),
            parent_round: parent.round,
            parent: parent.hash,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.batches.iter().map(SignedBatch::bytes).sum()
    }
}

// A ledger keeps the last number of every member that there has ever been.
wire_struct!(BatchNumber { incarnation, sequence }, MEMBERS_MAX * EPOCHS_MAX);
wire_struct!(SignedBatch { origin, number, body, signature }, BLOCK_BATCHES_MAX);
wire_struct!(Block { round, qc, batches }, CHUNK_BLOCKS);
