//! Bounds the time and memory that one member's requests take on all members.
//!
//! A faulty member can skip its own admission limits. So each origin has an allowance in the
//! replicated state: operations in a block, steps of work in agreed time, and bytes that it writes
//! without sending them. Work is charged after it is done, so small requests never starve a large
//! one.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::{Buf, BufMut};

/// The most operations in a request. After this many of one origin, a block defers its other
/// requests.
pub(crate) const BLOCK_OPERATIONS_MAX: usize = 8_192;
/// The most steps of one command beside its largest deletion; about a second.
pub(crate) const COMMAND_STEPS_MAX: u64 = 1 << 21;
/// The most bytes that one origin's puts with `ignore_value` write between two checkpoints. They
/// stay in memory until the next checkpoint, and do not count towards triggering it.
pub(crate) const CHECKPOINT_KEPT_BYTES_MAX: u64 = 64 << 20;
/// The steps that f origins together earn in a millisecond; about a fifth of a core.
const STEPS_PER_MS: u64 = 400;
/// An origin's requests are deferred while it owes more than this many steps.
const CREDIT_STEPS: u64 = 1 << 19;

/// Each origin's use of its allowance.
#[derive(Debug, Default)]
pub(super) struct Allowances {
    /// The lease clock, in steps.
    now: u64,
    /// When each origin's work is paid for, on that clock.
    paid_at: BTreeMap<u64, u64>,
    /// Since the last checkpoint.
    kept_bytes: BTreeMap<u64, u64>,
    /// In this block.
    operations: BTreeMap<u64, usize>,
}

impl Allowances {
    /// Reads what [`Self::checkpoint`] wrote.
    pub(super) fn load(mut stored: &[u8]) -> Result<Self> {
        let mut allowances = Self::default();
        while !stored.is_empty() {
            allowances.paid_at.insert(stored.try_get_u64()?, stored.try_get_u64()?);
        }
        Ok(allowances)
    }

    /// Appends the debts that outlast a checkpoint, and resets the rest.
    pub(super) fn checkpoint(&mut self, out: &mut Vec<u8>) {
        self.kept_bytes.clear();
        for (origin, paid_at) in &self.paid_at {
            out.put_u64(*origin);
            out.put_u64(*paid_at);
        }
    }

    pub(super) fn begin_block(&mut self, clock_ms: u64) {
        self.now = clock_ms * STEPS_PER_MS;
        self.paid_at.retain(|_, paid_at| *paid_at > self.now);
        self.operations.clear();
    }

    pub(super) fn has_operations(&self, origin: u64) -> bool {
        self.operations.get(&origin).is_none_or(|used| *used < BLOCK_OPERATIONS_MAX)
    }

    pub(super) fn use_operations(&mut self, origin: u64, operations: usize) {
        *self.operations.entry(origin).or_default() += operations.min(BLOCK_OPERATIONS_MAX);
    }

    /// Of all origins in this block.
    pub(super) fn operations(&self) -> usize {
        self.operations.values().sum()
    }

    pub(super) fn has_steps(&self, origin: u64) -> bool {
        self.paid_at.get(&origin).is_none_or(|paid_at| *paid_at <= self.now + CREDIT_STEPS)
    }

    /// Charges the steps, in a cluster where `liars` faulty members may work at once.
    pub(super) fn use_steps(&mut self, origin: u64, steps: u64, liars: usize) {
        *self.paid_at.entry(origin).or_insert(self.now) += steps * liars.max(1) as u64;
    }

    /// Charges the bytes, unless they exceed the allowance.
    pub(super) fn keep(&mut self, origin: u64, bytes: u64) -> bool {
        let kept = self.kept_bytes.entry(origin).or_default();
        let fits = *kept + bytes <= CHECKPOINT_KEPT_BYTES_MAX;
        *kept += if fits { bytes } else { 0 };
        fits
    }
}
