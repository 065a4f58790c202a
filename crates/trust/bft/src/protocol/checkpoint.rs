//! Certified checkpoints, and the chain of them that leads from the genesis to a snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    block::BatchNumber,
    certificate::check_signers,
    codec::{Checked, unframe, wire_struct},
    rules::liars_tolerated,
    signing::{BftSigner, BftStatement, Hashed},
};
use crate::{
    BftCheckpoint, BftCrypto, BftError, BftGenesis, BftHash, BftId, BftMember, BftRefusal,
    BftState, EPOCHS_MAX, config::sorted_members,
};

/// The engine's own replicated state: a function of the committed blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedLedger {
    /// The epoch.
    pub epoch: u64,
    /// The last committed block's height.
    pub height: u64,
    /// Its hash.
    pub hash: BftHash,
    /// The agreed time.
    pub time_ms: u64,
    /// The epoch's members, sorted by id.
    pub members: Vec<BftMember>,
    /// Each origin's last executed batch.
    pub executed: BTreeMap<BftId, BatchNumber>,
    /// The hash of the list that each member has last approved in this epoch.
    pub approvals: BTreeMap<BftId, BftHash>,
    /// The next epoch's members, once this epoch has ended.
    pub next_members: Option<Vec<BftMember>>,
}

impl CommittedLedger {
    /// The members that certify what comes after this, and their epoch.
    pub(crate) fn successors(&self) -> (u64, &[BftMember]) {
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
    pub signer: BftId,
    /// Of [`BftStatement::Checkpoint`].
    pub signature: Bytes,
}

/// A quorum's word that the ledger and the host's state were these at a height.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointCert {
    /// The engine's state.
    pub ledger: CommittedLedger,
    /// The host's.
    pub state: BftState,
    /// Sorted by signer.
    pub shares: Vec<CheckpointShare>,
}

/// What the shares of a checkpoint sign.
pub(crate) fn digest(
    signer: &BftSigner<impl BftCrypto>,
    ledger: &CommittedLedger,
    state: BftState,
) -> BftHash {
    signer.hash(Hashed::Checkpoint, &(ledger.clone(), state))
}

/// Checks certificates of consecutive epochs, the first of which has these members.
pub(crate) fn verify_chain<'a>(
    signer: &BftSigner<impl BftCrypto>,
    mut epoch: u64,
    mut members: &'a [BftMember],
    chain: &'a [CheckpointCert],
) -> Checked {
    let ending = chain.split_last().ok_or(BftRefusal::NoQuorum)?.1;
    BftRefusal::Malformed.unless(ending.iter().all(|cert| cert.ledger.next_members.is_some()))?;
    for cert in chain {
        BftRefusal::WrongEpoch.unless(cert.ledger.epoch == epoch)?;
        let quorum = members.len() - liars_tolerated(members.len());
        check_signers(cert.shares.iter().map(|share| share.signer), quorum)?;
        let digest = digest(signer, &cert.ledger, cert.state);
        for share in &cert.shares {
            let statement = BftStatement::Checkpoint { height: cert.ledger.height, digest };
            signer.verify(members, share.signer, statement, &share.signature)?;
        }
        (epoch, members) = cert.ledger.successors();
    }
    Ok(())
}

/// Decodes and checks an anchor. The chain is not empty.
pub(crate) fn open_anchor(
    genesis: &BftGenesis,
    signer: &BftSigner<impl BftCrypto>,
    anchor: &[u8],
) -> Result<Vec<CheckpointCert>, BftError> {
    let members = sorted_members(genesis.members.clone())?;
    let chain: Vec<CheckpointCert> = unframe(genesis.cluster, anchor).map_err(BftError::Anchor)?;
    verify_chain(signer, 0, &members, &chain).map_err(BftError::Anchor)?;
    Ok(chain)
}

/// Checks an anchor from the genesis through every change of members, and returns the checkpoint
/// that it certifies. A snapshot is genuine if its length and hash are the checkpoint's.
pub fn verify_anchor(
    genesis: &BftGenesis,
    crypto: &impl BftCrypto,
    anchor: &Bytes,
) -> Result<BftCheckpoint, BftError> {
    let mut chain = open_anchor(genesis, &BftSigner::new(genesis, crypto)?, anchor)?;
    let CheckpointCert { ledger, state, .. } =
        chain.pop().ok_or(BftError::Anchor(BftRefusal::NoQuorum))?;
    let (epoch, members) = ledger.successors();
    let members = members.to_vec();
    Ok(BftCheckpoint { epoch, height: ledger.height, time_ms: ledger.time_ms, state, members })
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
