//! The parts of a member that a reply needs beside the request's results. The simulator has its
//! own.

use quorate_bft as bft;
use quorate_etcd_api::backend::{MembersChange, ServerError};

use super::internal;
use crate::shared::{Approval, BftHandle};

pub(crate) trait ReplyPort: Sync {
    fn cluster_id(&self) -> u64;

    fn genesis_hash(&self) -> [u8; 32];

    /// Whether the root has revoked the key of `member`.
    fn is_revoked(&self, member: &bft::Member) -> bool;

    /// The present members, by id.
    fn listed(&self) -> Vec<bft::Member>;

    /// The id of the affected member, and the members after the change, by id.
    fn next_members(
        &self,
        before: &[bft::Member],
        change: MembersChange,
    ) -> impl Future<Output = Result<(u64, Vec<bft::Member>), ServerError>> + Send;

    /// Refuses the feature level unless each of `members` supports it.
    fn check_builds(
        &self,
        members: &[bft::Member],
    ) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// Approves a change, and resolves when the members are no longer `before`.
    fn approve_and_wait(
        &self,
        approval: Approval,
        before: &[bft::Member],
    ) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// Resolves once no approval from before the adoption can change the members.
    fn unsigned_approvals_voided(&self) -> impl Future<Output = Result<(), ServerError>> + Send;
}

impl ReplyPort for BftHandle {
    fn cluster_id(&self) -> u64 {
        self.0.origin.cluster_id()
    }

    fn genesis_hash(&self) -> [u8; 32] {
        self.0.origin.genesis_hash()
    }

    fn is_revoked(&self, member: &bft::Member) -> bool {
        self.0.revocations.lock().in_force.contains(&member.id)
    }

    fn listed(&self) -> Vec<bft::Member> {
        Self::listed(self)
    }

    async fn next_members(
        &self,
        before: &[bft::Member],
        change: MembersChange,
    ) -> Result<(u64, Vec<bft::Member>), ServerError> {
        Self::next_members(self, before, change).await
    }

    async fn check_builds(&self, members: &[bft::Member]) -> Result<(), ServerError> {
        Self::check_builds(self, members).await
    }

    async fn approve_and_wait(
        &self,
        approval: Approval,
        before: &[bft::Member],
    ) -> Result<(), ServerError> {
        self.approve(approval).await?;
        self.members_changed(before).await;
        Ok(())
    }

    async fn unsigned_approvals_voided(&self) -> Result<(), ServerError> {
        let mut are_void = self.0.outcomes.unsigned_approvals_are_void.subscribe();
        are_void.wait_for(|are_void| *are_void).await.map(drop).map_err(internal)
    }
}
