//! The usage of each prefix that has a quota, and the refusal of writes beyond it.
//!
//! Usage is a function of the replicated state: the live keys of the prefix, and their versions
//! that were replaced after the compacted revision. It is not stored, so no snapshot, restore or
//! upgrade can leave it wrong. A member counts a prefix once, in slices over one view, and
//! meanwhile adds each change as it is applied.
//!
//! Invariant: a write is judged only by complete usage, so every member judges it alike. A member
//! that is still counting when a write needs the result finishes the count first. To avoid that
//! wait, the API sets a prefix's limits only after a quota without limits has been counted.

mod count;
mod history;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use prost::encoding::encoded_len_varint;
use quorate_engine::View;
use quorate_etcd_proto::inspect::Quota;

use self::{count::Count, history::History};
use crate::{
    Budget, Error, ReadError, RequestError,
    auth::{Gauges, Tenants},
    schema::{KeyMeta, REV},
};

/// The bytes that each version counts beyond its key and its value. They stand for its index entry
/// and its revisions.
pub const VERSION_OVERHEAD_BYTES: u64 = 64;

/// The most that a prefix with a quota of `bytes_max` can count, in live keys and old versions
/// together. The index of keys and the tombstones come on top, in the cluster's own quota.
pub const fn quota_bytes_with_history(bytes_max: u64) -> u64 {
    bytes_max.saturating_mul(2)
}

/// The slices of a count that a write waits for. They only bound its memory.
const URGENT_SLICE_STEPS: usize = 65_536;

/// The accounts of all prefixes that have a quota.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    by_prefix: Vec<Account>,
    /// The position of the account that was used last.
    last: usize,
    /// The accounts before this position are counted.
    next_to_count: usize,
    /// Whether the current command is a client's, and so must stay within the limits.
    pub(crate) is_enforcing: bool,
}

#[derive(Debug)]
struct Account {
    quota: Quota,
    gauges: Arc<Gauges>,
    progress: Progress,
    usage: Usage,
    /// What the puts of one command would add, while they are checked.
    claim: Claim,
}

#[derive(Debug)]
enum Progress {
    /// Changes are ignored, since the count will see them.
    NotBegun,
    /// Changes are added, and the count adds what the view had before them.
    Counting(Box<Count>, Arc<dyn View>),
    Counted,
}

/// While a count runs, the live figures may wrap below zero: a key can be deleted before the count
/// reaches it.
#[derive(Debug, Default)]
struct Usage {
    keys: u64,
    live_bytes: u64,
    history: History,
}

/// The growth that a put causes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Claim {
    /// The log index of its command.
    pub(crate) index: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl Usage {
    fn add_live(&mut self, bytes: u64) {
        self.keys = self.keys.wrapping_add(1);
        self.live_bytes = self.live_bytes.wrapping_add(bytes);
    }

    fn remove_live(&mut self, bytes: u64) {
        self.keys = self.keys.wrapping_sub(1);
        self.live_bytes = self.live_bytes.wrapping_sub(bytes);
    }
}

impl Accounts {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    /// Takes on the quotas of `tenants`. A prefix that stays keeps its usage.
    pub(crate) fn follow(&mut self, tenants: &Tenants) {
        let mut earlier = std::mem::take(&mut self.by_prefix).into_iter().peekable();
        for (quota, gauges) in tenants.gauged_quotas() {
            while earlier.next_if(|it| it.quota.prefix < quota.prefix).is_some() {}
            let kept = earlier.next_if(|it| it.quota.prefix == quota.prefix);
            let (progress, usage) = kept.map_or_else(
                || (Progress::NotBegun, Usage::default()),
                |it| (it.progress, it.usage),
            );
            let account = Account {
                quota: quota.clone(),
                gauges: Arc::clone(gauges),
                progress,
                usage,
                claim: Claim::default(),
            };
            account.publish();
            self.by_prefix.push(account);
        }
        self.next_to_count = 0;
        self.skip_counted();
    }

    /// Whether a prefix may still have to be counted.
    pub(crate) fn is_counting(&self) -> bool {
        self.next_to_count < self.by_prefix.len()
    }

    /// Continues to count within `budget`. `view` must have all changes so far.
    pub(crate) fn count_within(
        &mut self,
        view: &Arc<dyn View>,
        compact_revision: i64,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        self.skip_counted();
        while let Some(account) = self.by_prefix.get_mut(self.next_to_count) {
            if matches!(account.progress, Progress::NotBegun) {
                let count = Box::new(Count::new(&account.quota.prefix));
                account.progress = Progress::Counting(count, Arc::clone(view));
            }
            account.advance(compact_revision, budget)?;
            self.skip_counted();
            budget.spend_lookup(0);
            if budget.is_spent() {
                break;
            }
        }
        Ok(())
    }

    /// Whether `key` lies in a prefix with limits, and whether they include one of keys.
    pub(crate) fn limits_keys(&mut self, key: &[u8]) -> Option<bool> {
        let Quota { bytes_max, keys_max, .. } = self.find(key)?.quota;
        (bytes_max > 0 || keys_max > 0).then_some(keys_max > 0)
    }

    /// Refuses a put that exceeds a limit together with the earlier puts of its command. `view`
    /// must have all changes so far, and none of this command.
    pub(crate) fn claim(
        &mut self,
        view: &dyn View,
        compact_revision: i64,
        key: &[u8],
        claim: Claim,
    ) -> Result<(), ReadError> {
        let Some(account) = self.find(key) else { return Ok(()) };
        if !matches!(account.progress, Progress::Counted) {
            account.finish_count(view, compact_revision)?;
        }
        let Account { quota, usage, gauges, claim: all, .. } = account;
        if all.index != claim.index {
            *all = Claim { index: claim.index, ..Claim::default() };
        }
        all.keys += claim.keys;
        all.bytes += claim.bytes;
        let exceeds = |total: u64, most: u64| most > 0 && total > most;
        // A prefix above its limit of keys may still overwrite them.
        if (all.keys > 0 && exceeds(usage.keys + all.keys, quota.keys_max))
            || exceeds(usage.live_bytes + usage.history.bytes() + all.bytes, quota.bytes_max)
        {
            gauges.refused.fetch_add(1, Relaxed);
            return Err(RequestError::NoSpace.into());
        }
        Ok(())
    }

    /// Accounts for a change at `revision` that replaces the live version `old`. A put has a value
    /// of `value_bytes`.
    pub(crate) fn changed(
        &mut self,
        view: &dyn View,
        key: &[u8],
        revision: i64,
        old: Option<&KeyMeta>,
        value_bytes: Option<usize>,
    ) -> Result<(), Error> {
        let account = self.find(key).filter(|it| !matches!(it.progress, Progress::NotBegun));
        let Some(account) = account else { return Ok(()) };
        if let Some(old) = old {
            let bytes = version_bytes(view, key.len(), old)?;
            account.usage.remove_live(bytes);
            // The index keeps only the last change of a key in one revision.
            if old.rev.main < revision {
                account.usage.history.push(revision, bytes);
            }
        }
        if let Some(value_bytes) = value_bytes {
            account.usage.add_live(put_bytes(key.len(), value_bytes));
        }
        account.publish();
        Ok(())
    }

    /// Frees the history that a compaction at `revision` makes unreachable.
    pub(crate) fn compact(&mut self, revision: i64) {
        for account in &mut self.by_prefix {
            account.usage.history.compact(revision);
            account.publish();
        }
    }

    /// Prefixes do not overlap, so only the last one before `key` can hold it.
    fn find(&mut self, key: &[u8]) -> Option<&mut Account> {
        let holds = |account: &Account| key.starts_with(&account.quota.prefix);
        if !self.by_prefix.get(self.last).is_some_and(holds) {
            let before = self.by_prefix.partition_point(|it| *it.quota.prefix <= *key);
            self.last = before.checked_sub(1)?;
            self.by_prefix.get(self.last).filter(|it| holds(it))?;
        }
        self.by_prefix.get_mut(self.last)
    }

    fn skip_counted(&mut self) {
        let rest = self.by_prefix.iter().skip(self.next_to_count);
        self.next_to_count +=
            rest.take_while(|it| matches!(it.progress, Progress::Counted)).count();
    }
}

impl Account {
    fn advance(&mut self, compact_revision: i64, budget: &mut Budget) -> Result<(), Error> {
        if let Progress::Counting(count, view) = &mut self.progress
            && count.advance(&**view, compact_revision, &mut self.usage, budget)?
        {
            self.progress = Progress::Counted;
            self.publish();
        }
        Ok(())
    }

    #[cold]
    fn finish_count(&mut self, view: &dyn View, compact_revision: i64) -> Result<(), Error> {
        let slice = || Budget::new(URGENT_SLICE_STEPS);
        if matches!(self.progress, Progress::NotBegun) {
            let mut count = Count::new(&self.quota.prefix);
            while !count.advance(view, compact_revision, &mut self.usage, &mut slice())? {}
            self.progress = Progress::Counted;
            self.publish();
        }
        while !matches!(self.progress, Progress::Counted) {
            self.advance(compact_revision, &mut slice())?;
        }
        Ok(())
    }

    fn publish(&self) {
        let Self { gauges, usage, progress, .. } = self;
        gauges.keys.store(usage.keys, Relaxed);
        gauges.live_bytes.store(usage.live_bytes, Relaxed);
        gauges.history_bytes.store(usage.history.bytes(), Relaxed);
        gauges.is_counted.store(matches!(progress, Progress::Counted), Relaxed);
    }
}

/// What a version with a key and a value of these lengths counts.
pub(crate) fn put_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
    (key_bytes + value_bytes) as u64 + VERSION_OVERHEAD_BYTES
}

/// What a stored version counts. The length of its value follows from that of its encoded pair.
pub(crate) fn version_bytes(
    view: &dyn View,
    key_bytes: usize,
    meta: &KeyMeta,
) -> Result<u64, Error> {
    let pair_bytes = match meta.pair_bytes {
        0 => view.get(REV, &meta.rev_key())?.map_or(0, |pair| pair.len()),
        known => known,
    };
    let number_field = |number: u64| if number == 0 { 0 } else { 1 + encoded_len_varint(number) };
    let numbers = [meta.create_revision, meta.rev.main, meta.version, meta.lease];
    let number_bytes: usize = numbers.map(|it| number_field(it.cast_unsigned())).iter().sum();
    let key_field = number_field(key_bytes as u64) + key_bytes;
    let value_field = pair_bytes.saturating_sub(key_field + number_bytes);
    // The field's head is as long as that of a value of the field's length, or one byte shorter.
    let least = value_field.saturating_sub(number_field(value_field as u64));
    let is_exact = least + number_field(least as u64) == value_field;
    Ok(put_bytes(key_bytes, if is_exact { least } else { least + 1 }))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_engine::{Engine, MemoryEngine, Staged};

    use super::*;
    use crate::schema::Rev;

    #[test]
    fn length_of_any_value_follows_from_its_pair() {
        let mut view = Staged::new(MemoryEngine::new().view().unwrap());
        for value_bytes in (0..300).chain(16_370..16_400) {
            let mut meta = KeyMeta {
                rev: Rev { main: 70_000, sub: 0 },
                create_revision: 200,
                version: 3,
                lease: [0, -1, 9][value_bytes % 3],
                tombstone: false,
                pair_bytes: 0,
            };
            let pair = meta.pair(vec![1; 130].into(), vec![2; value_bytes].into());
            view.put(REV, meta.rev_key(), pair.encode_to_vec());
            let expected = (130 + value_bytes + 64) as u64;
            assert_eq!(version_bytes(&view, 130, &meta).unwrap(), expected, "as first written");
            meta.pair_bytes = pair.encoded_len();
            assert_eq!(version_bytes(&view, 130, &meta).unwrap(), expected);
        }
    }
}
