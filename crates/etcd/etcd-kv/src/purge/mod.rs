//! Removing what compaction made unreachable, in small steps.
//!
//! These stay: the newest version of every live key, everything visible at the compacted revision,
//! and deletions at exactly that revision, which a watch that starts there must still see
//! (etcd-semantics#compacted-tombstone). The next purge removes those.
//!
//! There are two methods with the same result. The [`walk`] reads the history since the last purge,
//! so its work is proportional to the changes and their values. The [`sweep`] reads the whole index
//! and no value. A purge begins with a step of the walk, which shows what the rest would cost, and
//! continues with the cheaper method. Either can take over from the other at any step. The size of
//! the index is known only from earlier sweeps, so a sweep gives up once the walk would have ended.
//!
//! Invariant: a key's last deletion is removed only with or after its older versions, which would
//! otherwise come back to life.
//!
//! A [repair](crate::repair) during a purge can leave a compacted change in only one of the two
//! tables, on which the walk relies. The purge then *reconciles* them: it removes the [`orphans`]
//! of the history, and sweeps the whole index.
//!
//! Progress is local to this member. Results and hashes do not depend on it.
//!
//! Source: etcd `server/storage/mvcc/kvstore_compaction.go`, `key_index.go`; issues 18089 and
//! 19179.

mod orphans;
mod removals;
mod sweep;
mod walk;

use quorate_engine::View;

pub(crate) use self::removals::Removals;
use self::sweep::Sweep;
use crate::{
    Budget, Error,
    schema::{Rev, State},
};

/// The steps of a [`Budget`] that the purge spends on one small change, at most.
pub const PURGE_CHANGE_STEPS: usize = walk::CHANGE_STEPS + removals::REMOVAL_STEPS;

/// Whether something may be left to purge.
pub(crate) fn is_due(state: &State) -> bool {
    state.compact_revision > 0
        && (state.purge_target != state.compact_revision
            || state.purge_next.main <= state.purge_target)
}

/// The cursor of a purge that reconciles. It lies before every change, so an earlier release takes
/// it for a walk that has not begun.
const RECONCILING: Rev = Rev { main: 0, sub: u32::MAX };

/// Whether the history and the index may differ in their compacted changes.
pub(crate) fn is_reconciling(state: &State) -> bool {
    state.purge_next == RECONCILING
}

/// Records that some rows are now as a finished purge at `compacted` leaves them.
pub(crate) fn begin_reconciling(state: &mut State, compacted: i64) {
    state.purge_target = compacted;
    state.purge_next = RECONCILING;
}

/// The progress that is not stored. After a restart a sweep begins again.
#[derive(Debug, Default)]
pub(crate) struct Purge {
    /// With the steps that the walk was expected to take instead.
    sweep: Option<(Sweep, u64)>,
    /// The steps that a sweep is expected to spend on entries that stay; 0 before the first.
    index_steps: u64,
    /// The first change that the search for orphans has not examined.
    orphans_from: Rev,
}

impl Purge {
    /// Takes one step within `budget`, and moves the cursor in `state`.
    pub(crate) fn step(
        &mut self,
        view: &dyn View,
        state: &mut State,
        budget: &mut Budget,
    ) -> Result<Removals, Error> {
        let mut removals = Removals::default();
        // A later compaction waits for the sweep, which might otherwise never reach the last keys.
        if let Some((sweep, walk_steps)) = &mut self.sweep {
            if sweep.advance(view, state.purge_target, budget, &mut removals)? {
                self.index_steps = sweep.kept_steps;
                (self.sweep, state.purge_next) = (None, behind_target(state));
            } else if sweep.kept_steps > *walk_steps {
                // Doubling bounds the work of all attempts together.
                self.index_steps = sweep.kept_steps.saturating_mul(2);
                self.sweep = None;
            }
            return Ok(removals);
        }
        aim(state);
        if is_reconciling(state) {
            let first = std::mem::take(&mut self.orphans_from);
            match orphans::advance(view, first, state.purge_target, budget, &mut removals)? {
                Some(next) => self.orphans_from = next,
                None => self.sweep = Some((Sweep::default(), u64::MAX)),
            }
            return Ok(removals);
        }
        let first = state.purge_next.main;
        let steps = budget.left();
        let mut all = usize::MAX;
        let next = walk::advance(view, state, &mut all, budget, &mut removals)?;
        state.purge_next = next.unwrap_or_else(|| behind_target(state));
        if let Some(next) = next {
            let revisions_left = state.purge_target.abs_diff(next.main) + 1;
            let steps_left = ((steps - budget.left()) as u64).saturating_mul(revisions_left)
                / next.main.abs_diff(first).max(1);
            self.sweep = (steps_left > self.index_steps).then(|| (Sweep::default(), steps_left));
        }
        Ok(removals)
    }

    /// Walks over as many of the next `changes` as `budget` allows, at least one.
    pub(crate) fn walk(
        &mut self,
        view: &dyn View,
        state: &mut State,
        changes: &mut usize,
        budget: &mut Budget,
    ) -> Result<Removals, Error> {
        let mut removals = Removals::default();
        self.sweep = None;
        aim(state);
        let next = walk::advance(view, state, changes, budget, &mut removals)?;
        state.purge_next = next.unwrap_or_else(|| behind_target(state));
        Ok(removals)
    }
}

/// Targets the newest compaction, and rewinds to the revision of the previous one, whose deletions
/// were kept.
fn aim(state: &mut State) {
    if state.purge_target != state.compact_revision {
        state.purge_next = state.purge_next.min(Rev { main: state.purge_target, sub: 0 });
        state.purge_target = state.compact_revision;
    }
}

/// The cursor of a purge that has reached its target.
fn behind_target(state: &State) -> Rev {
    Rev { main: state.purge_target.saturating_add(1), sub: 0 }
}
