//! The encodings that are signed and hashed. Each kind has its own tag, and all are bound to the
//! genesis. Signatures may be bound to their epoch's [nonce](Crypto::signs_with_nonce) too.

use bytes::Bytes;

use super::{
    block::BatchNumber,
    certificate::BlockSubject,
    codec::{Checked, Wire, wire_enum},
};
use crate::{
    Crypto, Error, FIELD_BYTES_MAX, Genesis, Hash, Member, MemberId, Refusal,
    config::sorted_members,
};

const CONTEXT: &[u8] = b"quorate-bft";

/// Something that a member signs.
#[derive(Debug, Clone, Copy)]
#[expect(missing_docs, reason = "the fields are those of the messages, and described there")]
pub enum Statement {
    /// The leader proposes this block.
    Proposal { subject: BlockSubject },
    /// The signer votes for this block, and its wall clock shows this time.
    Vote { subject: BlockSubject, time_ms: u64 },
    /// The signer would like another leader. This binds it to nothing.
    Complaint { epoch: u64, view: u64 },
    /// The signer votes no more in this view, and its highest QC is of this round.
    Timeout { epoch: u64, view: u64, high_round: u64 },
    /// The signer's batch of this number has this body.
    Batch { number: BatchNumber, body: Hash },
    /// The signer's ledger and state at this height have this hash.
    Checkpoint { height: u64, digest: Hash },
}

wire_enum!(Statement {
    1 => Proposal { subject },
    2 => Vote { subject, time_ms },
    3 => Complaint { epoch, view },
    4 => Timeout { epoch, view, high_round },
    5 => Batch { number, body },
    6 => Checkpoint { height, digest },
});

/// The input of a hash.
#[derive(Clone, Copy)]
pub(crate) enum Hashed {
    Genesis = 16,
    Block = 17,
    Members = 18,
    Checkpoint = 19,
}

/// One member's cryptography, bound to one genesis and to one epoch's nonce.
#[derive(Debug, Clone)]
pub struct Signer<C> {
    pub(crate) crypto: C,
    pub(crate) genesis: Hash,
    nonce: Option<Hash>,
}

impl<C: Crypto> Signer<C> {
    /// The signer of epoch 0. Fails if the genesis has no valid list of members.
    pub fn new(genesis: &Genesis, crypto: C) -> Result<Self, Error> {
        let mut signer = Self { crypto, genesis: Hash::default(), nonce: None };
        let members = sorted_members(genesis.members.clone())?;
        let distances = (genesis.checkpoint_blocks, genesis.checkpoint_bytes);
        signer.genesis = signer.hash(Hashed::Genesis, &(genesis.cluster, (members, distances)));
        signer.enter_epoch(&genesis.members, signer.genesis);
        Ok(signer)
    }

    /// Turns to the epoch of `members`, which begins after the block with the hash `base`.
    pub(crate) fn enter_epoch(&mut self, members: &[Member], base: Hash) {
        self.nonce = self.crypto.signs_with_nonce(members).then_some(base);
    }

    pub(crate) fn by_ref(&self) -> Signer<&C> {
        Signer { crypto: &self.crypto, genesis: self.genesis, nonce: self.nonce }
    }

    /// This member's signature.
    pub fn sign(&self, statement: Statement) -> Bytes {
        self.crypto.sign(&self.signed_bytes(statement))
    }

    /// Checks that `signer` is among `members` and has signed.
    pub(crate) fn verify(
        &self,
        members: &[Member],
        signer: MemberId,
        statement: Statement,
        signature: &[u8],
    ) -> Checked {
        let member = members.iter().find(|member| member.id == signer);
        let key = &member.ok_or(Refusal::Stranger)?.key;
        Refusal::Oversized.unless(signature.len() <= FIELD_BYTES_MAX)?;
        let statement = self.signed_bytes(statement);
        Refusal::BadSignature.unless(self.crypto.verify(key, &statement, signature))
    }

    pub(crate) fn hash(&self, kind: Hashed, value: &impl Wire) -> Hash {
        self.crypto.hash(&self.bound(kind as u8, value))
    }

    fn signed_bytes(&self, statement: Statement) -> Vec<u8> {
        match self.nonce {
            None => self.bound(0, &statement),
            Some(nonce) => self.bound(1, &(nonce, statement)),
        }
    }

    fn bound(&self, tag: u8, value: &impl Wire) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend_from_slice(CONTEXT);
        bytes.push(tag);
        self.genesis.put(&mut bytes);
        value.put(&mut bytes);
        bytes
    }
}
