//! The deadlines of leases, as replicated state on the agreed time.
//!
//! A block's time comes from the votes for the block before it. So a lease that is granted or
//! renewed starts at the next block with a *later* time, which is after the client's request. (An
//! epoch's first block has no votes before it, and repeats the old time.) The lease clock follows
//! the agreed time, but by at most [`CLOCK_STEP_MS`] a block: while the cluster has no quorum and
//! clients cannot renew, it stands still.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use anyhow::{Context, Result};
use bytes::Buf;
use quorate_engine::{ALL_KEYS, Batch, Direction, View};

use super::DEADLINES;

/// The most that one block advances the lease clock.
const CLOCK_STEP_MS: u64 = 1_000;
/// The deadline of a lease that starts when the agreed time next advances.
const UNSTARTED: u64 = u64::MAX;

#[derive(Clone, Copy, Debug)]
struct Timing {
    ttl_seconds: i64,
    deadline_ms: u64,
}

impl Timing {
    fn decode(mut value: &[u8]) -> Option<Self> {
        Some(Self {
            ttl_seconds: value.try_get_i64().ok()?,
            deadline_ms: value.try_get_u64().ok()?,
        })
    }
}

/// The seconds that the lease has left at `clock_ms`, and those that it was granted.
pub(crate) fn remaining_seconds(
    view: &dyn View,
    id: i64,
    clock_ms: u64,
) -> Result<Option<(i64, i64)>, quorate_engine::Error> {
    let timing = view.get(DEADLINES, &id.to_be_bytes())?.and_then(|it| Timing::decode(&it));
    Ok(timing.map(|Timing { ttl_seconds, deadline_ms }| {
        let left = (deadline_ms.saturating_sub(clock_ms) / 1_000).cast_signed();
        // Some time has passed in any case, and etcd rounds down.
        (left.min(ttl_seconds - 1), ttl_seconds)
    }))
}

/// All leases by deadline, and the changes that are not in the state yet.
#[derive(Debug, Default)]
pub(super) struct Leases {
    pub(super) clock_ms: u64,
    /// The agreed time of the last block.
    pub(super) agreed_ms: u64,
    timings: BTreeMap<i64, Timing>,
    queue: BTreeSet<(u64, i64)>,
    changed: BTreeSet<i64>,
}

impl Leases {
    pub(super) fn load(view: &dyn View, clock_ms: u64, agreed_ms: u64) -> Result<Self> {
        let mut rows = Vec::new();
        view.scan(DEADLINES, ALL_KEYS, Direction::Forward, &mut |key, value| {
            rows.push(key.try_into().ok().map(i64::from_be_bytes).zip(Timing::decode(value)));
            ControlFlow::Continue(())
        })?;
        let mut leases = Self { clock_ms, agreed_ms, ..Self::default() };
        for row in rows {
            let (id, timing) = row.context("a lease's deadline is malformed")?;
            leases.set(id, timing);
        }
        leases.changed.clear();
        Ok(leases)
    }

    pub(super) fn len(&self) -> usize {
        self.timings.len()
    }

    /// Begins a block: advances the clock, and starts the leases of earlier blocks.
    pub(super) fn advance(&mut self, agreed_ms: u64) {
        if agreed_ms <= self.agreed_ms {
            return;
        }
        self.clock_ms += (agreed_ms - self.agreed_ms).min(CLOCK_STEP_MS);
        self.agreed_ms = agreed_ms;
        while let Some(&(UNSTARTED, id)) = self.queue.last()
            && let Some(&Timing { ttl_seconds, .. }) = self.timings.get(&id)
        {
            let deadline_ms = self.clock_ms + ttl_seconds.unsigned_abs() * 1_000;
            self.set(id, Timing { ttl_seconds, deadline_ms });
        }
    }

    pub(super) fn grant(&mut self, id: i64, ttl_seconds: i64) {
        self.set(id, Timing { ttl_seconds, deadline_ms: UNSTARTED });
    }

    /// The lease's time to live, if it exists.
    pub(super) fn renew(&mut self, id: i64) -> Option<i64> {
        let ttl_seconds = self.timings.get(&id)?.ttl_seconds;
        self.grant(id, ttl_seconds);
        Some(ttl_seconds)
    }

    pub(super) fn remove(&mut self, id: i64) {
        if let Some(old) = self.timings.remove(&id) {
            self.queue.remove(&(old.deadline_ms, id));
        }
        self.changed.insert(id);
    }

    /// The leases whose deadline has passed, earliest first.
    pub(super) fn expired(&self) -> impl Iterator<Item = i64> {
        self.queue.iter().take_while(|(deadline, _)| *deadline <= self.clock_ms).map(|(_, id)| *id)
    }

    /// Moves the changes into `batch`.
    pub(super) fn write(&mut self, batch: &mut Batch) {
        for id in std::mem::take(&mut self.changed) {
            match self.timings.get(&id) {
                Some(Timing { ttl_seconds, deadline_ms }) => {
                    let value = [ttl_seconds.to_be_bytes(), deadline_ms.to_be_bytes()];
                    batch.put(DEADLINES, id.to_be_bytes(), value.as_flattened());
                }
                None => batch.delete(DEADLINES, id.to_be_bytes()),
            }
        }
    }

    fn set(&mut self, id: i64, timing: Timing) {
        self.remove(id);
        self.timings.insert(id, timing);
        self.queue.insert((timing.deadline_ms, id));
    }
}
