//! The change of views: `f + 1` complaints make a member time out, and a quorum's timeouts a TC.

use super::Engine;
use crate::{
    Crypto, MemberId, Mutant, Refusal,
    protocol::{
        Message, QuorumCert, SignedTimeout, Statement, TimeoutCert, certificate::check_signers,
        codec::Checked, last_round, liars_tolerated,
    },
};

/// The most times that failed views double the timeout.
const DOUBLINGS: u32 = 5;

impl<C: Crypto> Engine<C> {
    /// Complains if nothing commits, or a batch does not. Heartbeats resend messages that may have
    /// been lost.
    pub(super) fn watch_leader(&mut self, is_heartbeat: bool) {
        if !self.takes_part() {
            return;
        }
        let epoch = self.ledger.epoch;
        let view = self.view();
        let id = self.config.id;
        if self.has_timed_out() {
            if is_heartbeat {
                self.time_out();
            }
            return;
        }
        let timeout_ms = self.config.timeout_ms << self.epoch.failed_views.min(DOUBLINGS);
        let is_stalled = self.elapsed_ms(self.progress_ms) >= timeout_ms;
        let is_censored = !self.has_bug(Mutant::TolerateCensorship)
            && self.epoch.pool.overdue(self.now.mono_ms, 2 * timeout_ms).next().is_some();
        let is_new = self.epoch.complaints.get(&id).is_none_or(|last| *last < view);
        if (is_stalled || is_censored) && (is_new || is_heartbeat) {
            let signature = self.signer.sign(Statement::Complaint { epoch, view });
            self.broadcast(&Message::Complaint { epoch, view, signer: id, signature });
            self.note_complaint(id, view);
        }
    }

    pub(super) fn on_complaint(
        &mut self,
        epoch: u64,
        view: u64,
        signer: MemberId,
        signature: &[u8],
    ) -> Checked {
        self.check_epoch(epoch)?;
        self.check_view(view)?;
        if self.epoch.complaints.get(&signer).is_none_or(|last| *last < view) {
            let statement = Statement::Complaint { epoch, view };
            self.signer.verify(&self.ledger.members, signer, statement, signature)?;
            self.note_complaint(signer, view);
        }
        Ok(())
    }

    pub(super) fn on_timeout(
        &mut self,
        view: u64,
        timeout: SignedTimeout,
        qc: &QuorumCert,
    ) -> Checked {
        self.learn_qc(qc)?;
        self.check_view(view)?;
        let signer = timeout.signer;
        if self.epoch.timeouts.get(&signer).is_some_and(|(last, _)| *last >= view) {
            return Ok(());
        }
        // A reported round without its QC would bind the next leader to a block that is not there.
        let is_proved = timeout.high_round <= self.epoch.high.subject.round.min(last_round(view));
        Refusal::Malformed.unless(is_proved)?;
        let statement = timeout.statement(self.ledger.epoch, view);
        self.signer.verify(&self.ledger.members, signer, statement, &timeout.signature)?;
        self.epoch.timeouts.insert(signer, (view, timeout));
        let same = self.epoch.timeouts.values().filter(|(other, _)| *other == view);
        let timeouts: Vec<_> = same.map(|(_, timeout)| timeout.clone()).collect();
        if timeouts.len() >= self.quorum() {
            self.on_tc(&TimeoutCert { view, timeouts });
        }
        self.note_complaint(signer, view);
        Ok(())
    }

    pub(super) fn verify_tc(&self, tc: &TimeoutCert) -> Checked {
        if self.epoch.tc.as_ref() == Some(tc) {
            return Ok(());
        }
        check_signers(tc.timeouts.iter().map(|timeout| timeout.signer), self.quorum())?;
        Refusal::Malformed.unless(tc.high_round() <= last_round(tc.view))?;
        tc.timeouts.iter().try_for_each(|timeout| {
            let statement = timeout.statement(self.ledger.epoch, tc.view);
            self.signer.verify(&self.ledger.members, timeout.signer, statement, &timeout.signature)
        })
    }

    /// Takes a verified TC, if this member has a QC with which it could propose after it.
    pub(super) fn on_tc(&mut self, tc: &TimeoutCert) {
        if tc.view >= self.view() && tc.high_round() <= self.epoch.high.subject.round {
            self.epoch.tc = Some(tc.clone());
            self.enter_view();
        }
    }

    pub(super) fn enter_view(&mut self) {
        self.epoch.failed_views = self.epoch.failed_views.saturating_add(1);
        self.epoch.proposed = None;
        self.progress_ms = self.now.mono_ms;
        self.epoch.pool.restart_clocks(self.now.mono_ms);
        self.resend_batches();
    }

    /// The view that has just ended is accepted silently: a TC is made before the last timeout
    /// arrives.
    fn check_view(&self, view: u64) -> Checked {
        Refusal::Replayed.unless(view.saturating_add(1) >= self.view())
    }

    fn note_complaint(&mut self, signer: MemberId, view: u64) {
        let last = self.epoch.complaints.entry(signer).or_default();
        *last = view.max(*last);
        let current = self.view();
        let count = self.epoch.complaints.values().filter(|view| **view >= current).count();
        let has_honest = count > liars_tolerated(self.ledger.members.len());
        if has_honest && self.takes_part() && !self.has_timed_out() {
            self.time_out();
        }
    }

    fn has_timed_out(&self) -> bool {
        self.epoch.rules.voted_round >= last_round(self.view())
            || self.epoch.timed_out.as_ref().is_some_and(|(view, _)| *view == self.view())
    }

    /// Abandons the current view, or repeats the timeout message for it.
    fn time_out(&mut self) {
        let epoch = self.ledger.epoch;
        let view = self.view();
        let message = if let Some((_, sent)) =
            self.epoch.timed_out.as_ref().filter(|(timed_out, _)| *timed_out == view)
        {
            sent.clone()
        } else {
            let high_round = self.epoch.rules.time_out(view);
            self.persist_promises();
            let signature = self.signer.sign(Statement::Timeout { epoch, view, high_round });
            let timeout = SignedTimeout { signer: self.config.id, high_round, signature };
            Message::Timeout { view, timeout, qc: self.epoch.high.clone() }
        };
        for to in self.ledger.members.iter().map(|member| member.id).collect::<Vec<_>>() {
            self.send_promise(to, &message);
        }
        self.epoch.timed_out = Some((view, message));
    }
}
