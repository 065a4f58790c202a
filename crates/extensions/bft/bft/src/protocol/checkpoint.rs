//! Certified checkpoints, and the chain of them that leads from the genesis to a snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    block::BatchNumber,
    certificate::check_signers,
    codec::{Checked, unframe, wire_struct},
    rules::liars_tolerated,
    signing::{Hashed, Signer, Statement},
};
use crate::{
    Checkpoint, Crypto, EPOCHS_MAX, Error, Genesis, Hash, Member, MemberId, Refusal, State,
    config::sorted_members,
};

/// The engine's own replicated state: a function of the committed blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedLedger {
    /// The epoch.
    pub epoch: u64,
    /// The last committed block's height.
    pub height: u64,
    /// Its hash.
    pub hash: Hash,
    /// The agreed time.
    pub time_ms: u64,
    /// The epoch's members, sorted by id.
    pub members: Vec<Member>,
    /// Each origin's last executed batch.
    pub executed: BTreeMap<MemberId, BatchNumber>,
    /// The hash of the list that each member has last approved in this epoch.
    pub approvals: BTreeMap<MemberId, Hash>,
    /// The next epoch's members, once this epoch has ended.
    pub next_members: Option<Vec<Member>>,
}

impl CommittedLedger {
    /// The members that certify the blocks after this checkpoint, and their epoch.
    pub(crate) fn successors(&self) -> (u64, &[Member]) {
        match &self.next_members {
            Some(next) => (self.epoch.saturating_add(1), next),
            None => (self.epoch, &self.members),
        }
    }
}

/// One member's signature of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointShare {
    /// The member.
    pub signer: MemberId,
    /// Of [`Statement::Checkpoint`].
    pub signature: Bytes,
}

/// A quorum's certificate of the ledger and the host's state at a height.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointCert {
    /// The engine's state.
    pub ledger: CommittedLedger,
    /// The host's.
    pub state: State,
    /// Sorted by signer.
    pub shares: Vec<CheckpointShare>,
}

/// The digest that the shares of a checkpoint sign.
pub(crate) fn digest(signer: &Signer<impl Crypto>, ledger: &CommittedLedger, state: State) -> Hash {
    signer.hash(Hashed::Checkpoint, &(ledger.clone(), state))
}

/// Checks certificates of consecutive epochs, the first of which has this signer and these members.
pub(crate) fn verify_chain<'a>(
    signer: &Signer<impl Crypto>,
    mut epoch: u64,
    mut members: &'a [Member],
    chain: &'a [CheckpointCert],
) -> Checked {
    let ending = chain.split_last().ok_or(Refusal::NoQuorum)?.1;
    Refusal::Malformed.unless(ending.iter().all(|cert| cert.ledger.next_members.is_some()))?;
    let mut signer = signer.by_ref();
    for cert in chain {
        Refusal::WrongEpoch.unless(cert.ledger.epoch == epoch)?;
        let quorum = members.len() - liars_tolerated(members.len());
        check_signers(cert.shares.iter().map(|share| share.signer), quorum)?;
        let digest = digest(&signer, &cert.ledger, cert.state);
        for share in &cert.shares {
            let statement = Statement::Checkpoint { height: cert.ledger.height, digest };
            signer.verify(members, share.signer, statement, &share.signature)?;
        }
        (epoch, members) = cert.ledger.successors();
        signer.enter_epoch(members, cert.ledger.hash);
    }
    Ok(())
}

/// Decodes and checks an anchor. The chain is not empty.
pub(crate) fn open_anchor(
    genesis: &Genesis,
    signer: &Signer<impl Crypto>,
    anchor: &[u8],
) -> Result<Vec<CheckpointCert>, Error> {
    let members = sorted_members(genesis.members.clone())?;
    let chain: Vec<CheckpointCert> = unframe(genesis.cluster, anchor).map_err(Error::Anchor)?;
    verify_chain(signer, 0, &members, &chain).map_err(Error::Anchor)?;
    Ok(chain)
}

/// Checks an anchor from the genesis through every change of members, and returns the checkpoint
/// that it certifies. A snapshot is genuine if its length and hash are the checkpoint's.
pub fn verify_anchor(
    genesis: &Genesis,
    crypto: &impl Crypto,
    anchor: &Bytes,
) -> Result<Checkpoint, Error> {
    let mut chain = open_anchor(genesis, &Signer::new(genesis, crypto)?, anchor)?;
    let CheckpointCert { ledger, state, .. } =
        chain.pop().ok_or(Error::Anchor(Refusal::NoQuorum))?;
    let (epoch, members) = ledger.successors();
    let members = members.to_vec();
    Ok(Checkpoint { epoch, height: ledger.height, time_ms: ledger.time_ms, state, members })
}

wire_struct!(CommittedLedger {
    epoch,
    height,
    hash,
    time_ms,
    members,
    executed,
    approvals,
    next_members
});
wire_struct!(CheckpointShare { signer, signature });
wire_struct!(CheckpointCert { ledger, state, shares }, EPOCHS_MAX);
