//! A store whose log hangs hands over its regions.
//!
//! Raft deposes a leader whose own write hangs. But an idle region has none, so each would keep its
//! leader until a client's write had waited there, and had ended without an outcome.

use quorate_node::NodeEvent;

use crate::RegionStore;

/// A write of the log hangs if this many sweeps have seen it.
const HUNG_SWEEPS: u32 = 3;

/// The count of finished log writes at the last sweep, and the sweeps that have seen the next one.
#[derive(Debug, Default)]
pub(super) struct LogWatch {
    finished: u64,
    sweeps: u32,
}

impl RegionStore {
    pub(super) fn hand_over_if_log_hangs(&mut self) {
        let watch = &mut self.upkeep.log_watch;
        let is_same =
            std::mem::replace(&mut watch.finished, self.stats.log_writes) == self.stats.log_writes;
        let earlier = if is_same { watch.sweeps } else { 0 };
        watch.sweeps = if self.log.is_lent() { earlier.saturating_add(1) } else { 0 };
        if watch.sweeps < HUNG_SWEEPS {
            return;
        }
        let transfers = self.replicas.iter().filter(|own| own.leads()).filter_map(|own| {
            let group = own.region().group();
            let to = self.node.view(group)?.successor()?;
            self.is_current(own, to.into()).then_some(NodeEvent::TransferLeader { group, to })
        });
        for transfer in transfers.take(self.hand_overs_per_sweep()).collect::<Vec<_>>() {
            self.step(transfer);
        }
    }
}
