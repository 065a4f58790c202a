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
mod gauges;
mod history;
mod limits;
mod precheck;
mod prefixes;

use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::encoded_len_varint;
use quorate_engine::View;
use quorate_etcd_proto::inspect::Quota;

pub use self::limits::quota_bytes_with_history;
use self::{
    count::Count,
    history::History,
    limits::{Amount, Claim},
};
pub(crate) use self::{
    gauges::Gauges,
    prefixes::{PrefixMap, Prefixed},
};
use crate::{
    Budget, Error, KeyRange, ReadError, RequestError,
    auth::Tenants,
    mvcc::{index::IndexRange, read_view},
    schema::{KeyMeta, REV},
};

/// The bytes that each version counts beyond its key and its value. They stand for its index entry
/// and its revisions.
pub const VERSION_OVERHEAD_BYTES: u64 = 64;

/// The slices of a count that a write waits for. They only bound its memory.
const URGENT_SLICE_STEPS: usize = 65_536;

/// The accounts of all prefixes that have a quota.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    by_prefix: PrefixMap<Account>,
    /// The position of the account that was used last.
    last: usize,
    /// The accounts before this position are counted.
    next_to_count: usize,
    /// Whether the feature level judges a command by its net change.
    is_net: bool,
    /// Whether the current command is a client's, and so must stay within the limits.
    is_enforcing: bool,
    /// The positions of the accounts to which the current command adds.
    claimed: Vec<usize>,
    /// Whether one of them has room only if the command frees some.
    is_short: bool,
}

#[derive(Debug)]
struct Account {
    quota: Quota,
    gauges: Arc<Gauges>,
    progress: Progress,
    usage: Usage,
    /// The versions that the current command would add, as far as its puts are checked.
    added: Amount,
    /// The number of live keys that they replace. It is kept only below the level of `is_net`.
    replaced_keys: u64,
}

impl Prefixed for Account {
    fn prefix(&self) -> &[u8] {
        &self.quota.prefix
    }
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
    live: Amount,
    history: History,
}

impl Usage {
    fn add_live(&mut self, bytes: u64) {
        self.live.keys = self.live.keys.wrapping_add(1);
        self.live.bytes = self.live.bytes.wrapping_add(bytes);
    }

    fn remove_live(&mut self, bytes: u64) {
        self.live.keys = self.live.keys.wrapping_sub(1);
        self.live.bytes = self.live.bytes.wrapping_sub(bytes);
    }
}

impl Accounts {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_prefix.values().is_empty()
    }

    /// Takes on the quotas of `tenants`. A prefix that stays keeps its usage.
    pub(crate) fn follow(&mut self, tenants: &Tenants) {
        let mut earlier = std::mem::take(&mut self.by_prefix).into_values().into_iter().peekable();
        let mut accounts = Vec::new();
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
                added: Amount::default(),
                replaced_keys: 0,
            };
            account.publish();
            accounts.push(account);
        }
        self.by_prefix = PrefixMap::new(accounts);
        self.is_net = tenants.judges_net_change();
        self.next_to_count = 0;
        self.skip_counted();
    }

    /// Whether a prefix may still have to be counted.
    pub(crate) fn is_counting(&self) -> bool {
        self.next_to_count < self.by_prefix.values().len()
    }

    /// Continues to count within `budget`. `view` must have all changes so far.
    pub(crate) fn count_within(
        &mut self,
        view: &Arc<dyn View>,
        compact_revision: i64,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        self.skip_counted();
        while let Some(account) = self.by_prefix.values_mut().get_mut(self.next_to_count) {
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

    /// Holds the next command to the limits, until [`Self::end_command`].
    pub(crate) fn enforce(&mut self) {
        self.is_enforcing = true;
    }

    pub(crate) fn is_enforcing(&self) -> bool {
        self.is_enforcing
    }

    /// Forgets the claims of a command, whether it was applied or refused.
    pub(crate) fn end_command(&mut self) {
        self.is_enforcing = false;
        self.is_short = false;
        while let Some(at) = self.claimed.pop() {
            if let Some(account) = self.by_prefix.values_mut().get_mut(at) {
                account.added = Amount::default();
                account.replaced_keys = 0;
            }
        }
    }

    /// Whether [`Self::claim`] needs to know if its put replaces a live key.
    pub(crate) fn judges_each_put(&self) -> bool {
        !self.is_net
    }

    /// Notes that the command puts a version of `bytes` at `key`. `view` must have all changes so
    /// far, and none of this command.
    ///
    /// Below the level that judges the net change, it refuses a put that exceeds a limit together
    /// with the earlier ones. From that level on, [`Self::judge`] decides after the last put.
    pub(crate) fn claim(
        &mut self,
        view: &dyn View,
        compact_revision: i64,
        key: &[u8],
        bytes: u64,
        replaces: bool,
    ) -> Result<(), ReadError> {
        let Some(at) = self.by_prefix.position(key) else { return Ok(()) };
        self.last = at;
        let found = self.by_prefix.values_mut().get_mut(at);
        let has_limits = |it: &&mut Account| it.quota.bytes_max > 0 || it.quota.keys_max > 0;
        let Some(account) = found.filter(has_limits) else { return Ok(()) };
        if !matches!(account.progress, Progress::Counted) {
            account.finish_count(view, compact_revision)?;
        }
        if account.added.keys == 0 {
            self.claimed.push(at);
        }
        account.added.add_version(bytes);
        if self.is_net {
            self.is_short |= !account.claim(true).fits(Amount::default());
            return Ok(());
        }
        account.replaced_keys += u64::from(replaces);
        account.refuse_unless(
            account.claim(false).fits(Amount { keys: account.replaced_keys, bytes: 0 }),
        )
    }

    /// Whether the command needs [`Self::judge`].
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Refuses a command whose net change exceeds a limit. It puts or deletes the keys in the
    /// disjoint ranges `written`, and `view` is as for its claims.
    pub(crate) fn judge(&self, view: &dyn View, written: &[IndexRange]) -> Result<(), ReadError> {
        for account in self.claimed.iter().filter_map(|at| self.by_prefix.values().get(*at)) {
            account.refuse_unless(account.claim(true).fits_after(view, written)?)?;
        }
        Ok(())
    }

    /// Judges changes of distinct keys that are no client's command, by their net change. `view` is
    /// as for [`Self::claim`].
    pub(crate) fn admits(
        &mut self,
        view: &dyn View,
        compact_revision: i64,
        writes: &[(Bytes, Option<usize>)],
    ) -> Result<bool, Error> {
        let claimed = writes.iter().try_for_each(|(key, value_bytes)| {
            let Some(value_bytes) = value_bytes else { return Ok(()) };
            self.claim(view, compact_revision, key, put_bytes(key.len(), *value_bytes), false)
        });
        let verdict = claimed.and_then(|()| self.judge(view, &ranges_of(writes)));
        self.end_command();
        Ok(read_view::split(verdict)?.is_ok())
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
        let found = self.find(key).and_then(|at| self.by_prefix.values_mut().get_mut(at));
        let Some(account) = found else { return Ok(()) };
        account.gauges.begin_change(revision);
        if matches!(account.progress, Progress::NotBegun) {
            return Ok(());
        }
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
        for account in self.by_prefix.values_mut() {
            account.usage.history.compact(revision);
            account.publish();
        }
    }

    /// The position of the account of `key`, which is then the last one used.
    #[inline]
    fn find(&mut self, key: &[u8]) -> Option<usize> {
        let last = self.by_prefix.values().get(self.last);
        if !last.is_some_and(|it| key.starts_with(it.prefix())) {
            self.last = self.by_prefix.position(key)?;
        }
        Some(self.last)
    }

    fn skip_counted(&mut self) {
        let rest = self.by_prefix.values().iter().skip(self.next_to_count);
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

    fn claim(&self, is_net: bool) -> Claim<'_> {
        let Self { quota, usage, added, .. } = self;
        let history_bytes = usage.history.bytes();
        Claim { quota, is_net, live: usage.live, history_bytes, added: *added }
    }

    fn refuse_unless(&self, fits: bool) -> Result<(), ReadError> {
        if fits {
            return Ok(());
        }
        self.gauges.count_refusal();
        Err(RequestError::NoSpace.into())
    }

    fn publish(&self) {
        let Self { gauges, usage, progress, .. } = self;
        let is_counted = matches!(progress, Progress::Counted);
        gauges.set(is_counted.then_some((usage.live, usage.history.bytes())));
    }
}

fn ranges_of(writes: &[(Bytes, Option<usize>)]) -> Vec<IndexRange> {
    writes.iter().map(|(key, _)| IndexRange::new(KeyRange::new(key, &[]))).collect()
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
