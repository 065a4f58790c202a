//! Changes a node's settings while it runs.
//!
//! Active groups take a change at once, and the others at their next visit.

use quorate_raft::Mono;

use super::{Call, Node, NodeShared};
use crate::api::NodeEffects;
use crate::config::NodeTuning;
use crate::group::{Group, GroupSlot};
use crate::log::LogStore;

/// No tuned batch is smaller, in entries.
const BATCH_ENTRIES_MIN: u64 = 16;

/// The tuning in force.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TuningInForce {
    tuning: NodeTuning,
    /// Counts the changes. A new group has 0.
    generation: u64,
    /// The configured `batch_entries_max`, once it was overridden.
    configured_batch_entries: Option<usize>,
    /// See [`Node::space_batches`].
    pub(super) spacing_ns_min: Option<u64>,
}

impl NodeShared {
    /// Brings a group up to date with the tuning.
    pub(super) fn tune_group(&self, group: &mut Group, now: Mono) {
        let TuningInForce { tuning, generation, .. } = &self.tuned;
        if std::mem::replace(&mut group.tuning_generation, *generation) == *generation {
            return;
        }
        group.tuned_snapshot_count = tuning.snapshot_count;
        if group.core.tune(now, tuning.raft)
            && let Some(recorder) = &mut group.recorder
        {
            recorder.skip_step();
        }
    }
}

impl Node {
    /// Keeps a leader's batches at least this far apart; `None` restores the usual rule. A driver
    /// whose syncs overlap sets it, since its disk then no longer spaces the batches.
    #[inline]
    pub fn space_batches(&mut self, spacing_ns_min: Option<u64>) {
        self.shared.tuned.spacing_ns_min = spacing_ns_min;
    }

    /// Replaces the tuning of all groups. Values are clamped, so any are safe. Like
    /// [`Node::step`], it is part of a round.
    pub fn tune(
        &mut self,
        now: Mono,
        tuning: NodeTuning,
        log: &mut dyn LogStore,
        out: &mut NodeEffects,
    ) {
        let NodeShared { config, tuned, .. } = &mut self.shared;
        if tuned.tuning == tuning {
            return;
        }
        (tuned.tuning, tuned.generation) = (tuning, tuned.generation + 1);
        let configured = *tuned.configured_batch_entries.get_or_insert(config.batch_entries_max);
        let wanted = tuning.batch_entries_max.map(|count| count.max(BATCH_ENTRIES_MIN));
        let wanted = wanted.and_then(|count| usize::try_from(count).ok());
        config.batch_entries_max = wanted.map_or(configured, |count| count.min(configured));
        let active = self.groups.range(..).filter(|(_, slot)| matches!(slot, GroupSlot::Active(_)));
        let mut call = Call { now, log, out };
        for id in active.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.visit(id, &mut call, |_, _| {});
        }
    }
}
