//! The loop's part in signed requests.

use std::sync::Arc;

use anyhow::Result;
use quorate_bft as bft;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Reader;
use quorate_sorted::SharedSort;

use super::BftNode;
use crate::{approvals::Approvals, outcomes::BlockState, shared::Approval, state::Executed};

impl BftNode {
    pub(super) fn approve(&mut self, approval: Approval) -> Result<(), ServerError> {
        Approvals::check(&self.machine, approval.deadline_ms)?;
        if !self.members.iter().all(|it| approval.before.contains(it))
            || self.members.len() != approval.before.len()
        {
            // The epoch has ended since the caller looked. It sees the outcome in the new list.
            return Ok(());
        }
        let refused = |error| ServerError::Refused(format!("{error:#}"));
        self.step(bft::Event::Approve(approval.next)).map_err(refused)?;
        self.approvals.note(approval.deadline_ms);
        Ok(())
    }

    pub(super) fn withdraw_if_due(&mut self) -> Result<()> {
        let is_ready = *self.handle.0.is_ready.borrow();
        if self.approvals.must_withdraw(&self.machine, &self.engine, is_ready) {
            self.step(bft::Event::Withdraw)?;
        }
        Ok(())
    }

    /// Lets the adoption be confirmed once no approval from before it can change the members.
    pub(super) fn note_withdrawals(&self) {
        let are_void = &self.handle.0.outcomes.unsigned_approvals_are_void;
        let is_open = !*are_void.borrow();
        if is_open && Approvals::unsigned_are_void(&self.machine, &self.engine) {
            are_void.send_replace(true);
        }
    }

    /// Hands out the results of the block whose state was just published.
    pub(super) fn publish_outcomes(&self, executed: Vec<Executed>) {
        if executed.is_empty() {
            return;
        }
        let shared = &self.handle.0;
        let mut members = self.members.clone();
        members.shared_sort_by_key(|member| member.id);
        let state = BlockState {
            reader: Reader::clone(&shared.reader.load()),
            clock_ms: self.machine.leases().1,
            members,
            requires_signatures: self.machine.requires_signatures(),
        };
        shared.outcomes.publish(executed, &Arc::new(state));
    }
}
