//! Executes committed blocks: which batches count, the agreed time, and the end of an epoch.

use std::collections::BTreeMap;

use crate::{
    Batch, Commit, Crypto, EPOCHS_MAX, Hash, MEMBERS_MIN, Member, MemberId, Mutant,
    config::sorted_members,
    protocol::{
        BatchNumber, Block, CommittedLedger, Signer, block::Body, liars_tolerated, signing::Hashed,
    },
};

/// The list that `member` approves in order to withdraw. No other honest member approves it, so it
/// gets no quorum. It is a valid list, so members of release 0.1.4 execute it alike.
pub(crate) fn withdrawal(member: MemberId) -> Vec<Member> {
    let bytes = |number: u64| number.to_be_bytes().to_vec().into();
    (1..).take(MEMBERS_MIN).map(|id| Member { id, key: bytes(id), info: bytes(member) }).collect()
}

impl CommittedLedger {
    pub(crate) fn genesis(hash: Hash, members: Vec<Member>) -> Self {
        Self {
            epoch: 0,
            height: 0,
            hash,
            time_ms: 0,
            members,
            executed: BTreeMap::new(),
            approvals: BTreeMap::new(),
            next_members: None,
        }
    }

    pub(crate) fn has_member(&self, id: MemberId) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(crate) fn last_executed(&self, origin: MemberId) -> BatchNumber {
        self.executed.get(&origin).copied().unwrap_or_default()
    }

    /// Begins the next epoch, if this one has ended.
    pub(crate) fn turn_epoch(&mut self) {
        if let Some(members) = self.next_members.take() {
            self.epoch += 1;
            self.members = members;
            self.approvals.clear();
        }
    }

    /// Executes the next block. `own` is this member and its incarnation.
    pub(crate) fn execute(
        &mut self,
        signer: &Signer<impl Crypto>,
        block: &Block,
        hash: Hash,
        own: (MemberId, u64),
        mutant: Option<Mutant>,
    ) -> Commit {
        self.height += 1;
        self.hash = hash;
        self.time_ms = self.time_ms.max(if Mutant::LatestClock.is(mutant) {
            block.qc.votes.iter().map(|vote| vote.time_ms).max().unwrap_or(0)
        } else {
            block.qc.median_ms()
        });
        let mut batches = Vec::new();
        for batch in &block.batches {
            let origin = batch.origin;
            if batch.number.follows(self.last_executed(origin)) {
                self.executed.insert(origin, batch.number);
            } else if !Mutant::ExecuteTwice.is(mutant) {
                continue;
            }
            match Body::decode(&batch.body) {
                Ok(Body::Requests(requests)) => {
                    let own = own == (origin, batch.number.incarnation);
                    batches.push(Batch { origin, own, requests });
                }
                Ok(Body::Approval { epoch, members }) if epoch == self.epoch => {
                    self.approve(signer, origin, members);
                }
                Ok(Body::Approval { .. }) | Err(_) => {}
            }
        }
        let next_members = self.next_members.clone();
        Commit { height: self.height, time_ms: self.time_ms, batches, next_members }
    }

    /// Whether there can be another epoch.
    pub(crate) fn may_turn(&self) -> bool {
        usize::try_from(self.epoch).is_ok_and(|epoch| epoch + 1 < EPOCHS_MAX)
    }

    /// Whether a quorum's last approvals are withdrawals, or no approval counts any more.
    pub(crate) fn quorum_has_withdrawn(&self, signer: &Signer<impl Crypto>) -> bool {
        let withdrawn = (self.approvals.iter())
            .filter(|(id, hash)| **hash == signer.hash(Hashed::Members, &withdrawal(**id)));
        !self.may_turn()
            || withdrawn.count() >= self.members.len() - liars_tolerated(self.members.len())
    }

    fn approve(&mut self, signer: &Signer<impl Crypto>, origin: MemberId, list: Vec<Member>) {
        let Ok(list) = sorted_members(list) else { return };
        if list == self.members || self.next_members.is_some() || !self.may_turn() {
            return;
        }
        let hash = signer.hash(Hashed::Members, &list);
        self.approvals.insert(origin, hash);
        let agreeing = self.approvals.values().filter(|approved| **approved == hash).count();
        if agreeing >= self.members.len() - liars_tolerated(self.members.len()) {
            self.next_members = Some(list);
        }
    }
}
