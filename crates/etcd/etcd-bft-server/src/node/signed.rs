//! The loop's part in signed requests.

use std::sync::Arc;

use quorate_etcd_kv::Reader;

use super::BftNode;
use crate::{outcomes::BlockState, state::Executed};

impl BftNode {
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
