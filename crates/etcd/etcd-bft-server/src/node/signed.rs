//! The loop's part in signed requests.
//!
//! Once signatures are required, a member withdraws its approval of a change of the members unless
//! a signed request for it is within its deadline. Otherwise a liar could add the last approval at
//! any later time.

use std::sync::Arc;

use anyhow::Result;
use quorate_bft as bft;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Reader;

use super::BftNode;
use crate::{
    outcomes::BlockState,
    shared::Approval,
    state::{Executed, unsigned},
};

impl BftNode {
    pub(super) fn approve(&mut self, approval: Approval) -> Result<(), ServerError> {
        match approval.deadline_ms {
            // The adoption may have run since the caller checked.
            None if self.machine.requires_signatures() => return Err(unsigned()),
            Some(deadline_ms) if deadline_ms <= self.machine.leases().1 => {
                let why = "the request's deadline has passed: repeat the command";
                return Err(ServerError::Refused(why.into()));
            }
            None | Some(_) => {}
        }
        let refused = |error| ServerError::Refused(format!("{error:#}"));
        self.step(bft::Event::Approve(approval.next)).map_err(refused)?;
        self.approved_until_ms = approval.deadline_ms.unwrap_or(0);
        Ok(())
    }

    /// Withdraws once in each start and epoch, and after each deadline. It waits until the member
    /// is ready, so that the announcement is the first batch of a start.
    pub(super) fn withdraw_if_due(&mut self) -> Result<()> {
        if self.machine.requires_signatures()
            && !self.engine.has_withdrawn()
            && self.machine.leases().1 >= self.approved_until_ms
            && *self.handle.0.is_ready.borrow()
        {
            self.step(bft::Event::Withdraw)?;
        }
        Ok(())
    }

    /// Lets the adoption be confirmed once no approval from before it can change the members.
    pub(super) fn note_withdrawals(&self) {
        let are_void = &self.handle.0.outcomes.unsigned_approvals_are_void;
        let is_open = self.machine.requires_signatures() && !*are_void.borrow();
        if is_open && self.engine.quorum_has_withdrawn() {
            are_void.send_replace(true);
        }
    }

    /// Hands out the results of the block whose state was just published.
    pub(super) fn publish_outcomes(&self, executed: Vec<Executed>) {
        if executed.is_empty() {
            return;
        }
        let (shared, mut members) = (&self.handle.0, self.members.clone());
        members.sort_unstable_by_key(|member| member.id);
        let state = BlockState {
            reader: Reader::clone(&shared.reader.load()),
            clock_ms: self.machine.leases().1,
            members,
            requires_signatures: self.machine.requires_signatures(),
        };
        shared.outcomes.publish(executed, &Arc::new(state));
    }
}
