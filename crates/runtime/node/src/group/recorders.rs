//! One budget of flight recorders for any number of groups.
//!
//! An active group takes a free recorder, and gives it back when it hibernates or leaves. While more
//! groups are active than there are recorders, they take turns.

use std::collections::VecDeque;

use quorate_flight::Recorder;
use quorate_raft::{GroupId, Mono};

use super::GroupSlot;
use crate::config::NodeConfig;
use crate::sharing::GroupTable;

/// How many groups are recorded at a time.
const RECORDERS: usize = 4;
/// The shortest turn, in election timeouts. Each turn begins with an image of the core, whose cost
/// grows with the log.
const TURN_TIMEOUTS: u64 = 10;

/// The groups that have borrowed a recorder.
#[derive(Debug, Default)]
pub(crate) struct RecorderPool {
    /// Each with the end of its turn, the earliest first.
    holders: VecDeque<(GroupId, Mono)>,
}

impl RecorderPool {
    /// A recorder for `id`, if it has none and one is free or at the end of its turn.
    pub(crate) fn lend(
        &mut self,
        id: GroupId,
        now: Mono,
        groups: &mut GroupTable<GroupSlot>,
        config: &NodeConfig,
    ) -> Option<Recorder> {
        let is_full = self.holders.len() >= RECORDERS;
        if config.shared_flight_bytes_max == 0
            || (is_full && self.holders.front().is_some_and(|(_, end)| now < *end))
            || matches!(groups.get(id)?, GroupSlot::Active(group) if group.recorder.is_some())
        {
            return None;
        }
        if let Some((oldest, _)) = self.holders.pop_front_if(|_| is_full)
            && let Some(GroupSlot::Active(group)) = groups.get_mut(oldest)
        {
            group.recorder = None;
        }
        let turn_ns = config.raft.election_timeout_ns.saturating_mul(TURN_TIMEOUTS);
        self.holders.push_back((id, now.after(turn_ns)));
        Some(Recorder::new(config.shared_flight_bytes_max / RECORDERS))
    }

    /// The group has hibernated or left, and its recorder is gone.
    pub(crate) fn release(&mut self, id: GroupId) {
        self.holders.retain(|(holder, _)| *holder != id);
    }
}
