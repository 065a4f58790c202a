//! Certified commits: the certificates of leaders and of commits, and the proof that a member
//! signed both sides of a fork.
//!
//! A member serves an entry only once a majority of the voters has signed a chain that holds it.
//! Two majorities share a member, so if two honest members serve different logs, that member has
//! signed both, and [`continuity`](crate::continuity) turns the two statements into a proof.

use std::collections::BTreeSet;

use super::{Accountant, AccountantEffects, attestation::FORK_DIGESTS_MAX};
use crate::{
    bugs::AccountBug,
    chain::LogPosition,
    continuity::{ChainState, Continuity},
    journal::JournalRecord,
    proof::{Misdeed, MisdeedProof},
    statement::{SignedStatement, StatementBody, StatementClaim},
};

impl Accountant {
    /// Whether this member follows the rules of certified commits.
    pub fn certifies(&self) -> bool {
        self.continuity.is_some()
    }

    /// Whether this member's log differs from one that it has signed or served. It then signs no
    /// log, and has no entry certified, until it installs a snapshot.
    pub fn has_diverged(&self) -> bool {
        self.continuity.is_some_and(|it| it.state == ChainState::Diverged)
    }

    /// Announces a snapshot. The records must be durable before the snapshot is.
    pub fn await_snapshot(&mut self, out: &mut AccountantEffects) {
        if !AccountBug::ForgetsSnapshot.is(self.bug) {
            let end = self.window.head.last.index.max(self.last_signed().index);
            self.update_continuity(out, |continuity, _| continuity.await_snapshot(end));
        }
    }

    /// Adopts the rules, which the entry at `index` has switched on.
    pub(super) fn begin_certifying(&mut self, index: u64, out: &mut AccountantEffects) {
        if self.continuity.is_none() {
            let floor = index.max(self.window.start_index());
            let continuity = Continuity::begin(self.last_signed().index, floor);
            self.continuity = Some(continuity);
            out.records.push(JournalRecord::Continuity(continuity));
            out.must_sync = true;
        }
    }

    pub(super) fn last_signed(&self) -> LogPosition {
        self.guard.attestation.and_then(|it| it.attests()).unwrap_or_default().0
    }

    pub(super) fn review_chain(&mut self, has_restarted: bool, out: &mut AccountantEffects) {
        if AccountBug::SignsReplacedLog.is(self.bug) {
            return;
        }
        let signed = self.guard.attestation.and_then(|it| it.attests());
        let signed = signed.map(|(at, hash)| (at.index, hash));
        self.update_continuity(out, |continuity, accountant| {
            continuity.review(&accountant.window, signed, has_restarted);
        });
    }

    pub(super) fn update_continuity(
        &mut self,
        out: &mut AccountantEffects,
        change: impl FnOnce(&mut Continuity, &Self),
    ) {
        let Some(old) = self.continuity else { return };
        let mut new = old;
        change(&mut new, self);
        if new != old {
            self.continuity = Some(new);
            out.records.push(JournalRecord::Continuity(new));
            // A floor that is lost is only stricter.
            out.must_sync |= (new.since, new.state) != (old.since, old.state);
        }
    }

    /// Whether this member may sign its chain, and have it certified.
    pub(super) fn is_sound(&self) -> bool {
        self.continuity.is_none_or(|it| it.state == ChainState::Sound)
    }

    /// Whether a matching attestation counts towards a certificate of a commit.
    pub(super) fn binds_its_signer(&self, body: &StatementBody) -> bool {
        let Some(continuity) = self.continuity else { return true };
        let is_exempt = body.by == self.me || AccountBug::CountsAnyPromise.is(self.bug);
        body.claim.since().is_some_and(|since| since <= continuity.floor || is_exempt)
    }

    /// The votes that this member has for `leader` in `term`, with a log that ends at `base`.
    pub(super) fn votes_for(
        &self,
        leader: u64,
        term: u64,
        base: Option<LogPosition>,
    ) -> impl Iterator<Item = &SignedStatement> {
        let votes = self.dossiers.values().filter_map(move |dossier| dossier.ledger.vote(term));
        votes.filter(move |vote| {
            matches!(vote.body.claim, StatementClaim::Vote { candidate, last, .. }
                if candidate == leader && Some(last) == base)
        })
    }

    /// Whether the leader of this member's last entry has a certificate: its own request for votes,
    /// and a majority's votes, for the log on which its term began.
    ///
    /// The voters of that election are known only if this process has applied the whole term, and
    /// no change of members in it. Otherwise no certificate is asked for.
    pub(super) fn is_elected(&self, leader: u64, voters: &BTreeSet<u64>) -> bool {
        let head = self.window.head;
        let is_checked = self.certifies()
            && self.window.steady_term == Some(head.last.term)
            && !AccountBug::SkipsElection.is(self.bug);
        // A sole voter asks for no votes.
        if !is_checked || voters.iter().eq([&leader]) {
            return true;
        }
        let votes = self.votes_for(leader, head.last.term, head.base);
        let signers: BTreeSet<_> = votes.map(|vote| vote.body.by.member).collect();
        signers.contains(&leader) && signers.intersection(voters).count() > voters.len() / 2
    }

    /// Finds the members that signed another chain than this member's, and then this one with the
    /// promise that it continues the other.
    pub(super) fn prove_abandoned_logs(&mut self, out: &mut AccountantEffects) {
        let mut proofs = Vec::new();
        for dossier in self.dossiers.values() {
            let mut other = None;
            let proof = dossier.ledger.attestations_from(0).find_map(|signed| {
                let (at, hash) = signed.body.attests()?;
                let own = self.window.hash_at(at.index)?;
                if own != hash {
                    other = Some((signed, at.index, own));
                    return None;
                }
                let (earlier, from, own) = other?;
                let is_provable = signed.body.claim.since()? < from
                    && at.index - from <= FORK_DIGESTS_MAX as u64
                    && !self.has_convicted(signed.body.by, Misdeed::AbandonedLog);
                let digests = is_provable.then(|| self.window.digests(from, at.index))??;
                let proof = MisdeedProof::new([earlier.clone(), signed.clone()], &self.keyring);
                Some(MisdeedProof { fork: Some((own, digests)), ..proof })
            });
            proofs.extend(proof);
        }
        for proof in proofs {
            self.prove(proof, out);
        }
    }
}
