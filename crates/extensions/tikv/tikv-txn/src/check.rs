//! The stateless checks that the leader runs before it reads or proposes.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_tikv_proto::{
    KEYSPACE_PREFIX_BYTES, errorpb,
    kvrpcpb::{
        ApiVersion, Assertion, AssertionLevel, ChecksumAlgorithm, FlushRequest, IsolationLevel,
        Mutation, Op, PessimisticLockRequest, PessimisticLockWakeUpMode, PrewriteRequest,
        prewrite_request::PessimisticAction,
    },
};

use crate::{
    KvRequest, KvResponse, Query, TxnCommand,
    raw::RawTable,
    tables::{RAW_MODE, TXN_MODE},
};

/// The longest key, as in TiKV.
pub const KEY_BYTES_MAX: usize = 8 << 10;

/// The largest write, as TiKV's limit on a Raft entry. The primary key counts once for each lock.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;

/// The bytes by which a write of one pair may exceed [`COMMAND_BYTES_MAX`]: two more copies of its
/// key, and the other fields. So a pair that any write has stored can be written again, as a
/// restore does.
const SINGLE_PAIR_SLACK_BYTES: usize = 4 * KEY_BYTES_MAX;

/// The most keys, secondaries and transactions that a transactional write names. Every replica
/// looks each of them up. Clients send batches of 16 KiB.
const WRITE_KEYS_MAX: usize = 1 << 17;

/// The most ranges in a read.
const READ_RANGES_MAX: usize = 1 << 14;

/// The longest `resource_group_tag` that a lock wait keeps. A longer one is left out.
const WAIT_TAG_BYTES_MAX: usize = 1 << 10;

/// A request that passed [`check`].
#[derive(Clone, Debug)]
pub enum CheckedRequest {
    /// For [`read`](crate::read).
    Read(Query),
    /// For the log and [`apply`](crate::apply).
    Write(TxnCommand),
}

/// Checks `request`. `now_ms` is the Unix time from which a write counts TTLs.
///
/// # Errors
/// The response that refuses the request.
pub fn check(mut request: KvRequest, now_ms: u64) -> Result<CheckedRequest, Box<KvResponse>> {
    let method = request.method();
    let context = request.take_context().unwrap_or_default();
    let refuse = |reason: String| Box::new(method.refusal(reason));
    let is_v2 =
        known::<ApiVersion>("API version", context.api_version).map_err(refuse)? == ApiVersion::V2;
    known::<IsolationLevel>("isolation level", context.isolation_level).map_err(refuse)?;
    let mode = if method.is_raw() { RAW_MODE } else { TXN_MODE };
    // Clients from before `ttls` send one TTL for all pairs.
    if let KvRequest::RawBatchPut(put) = &mut request
        && put.ttls.is_empty()
        && put.ttl != 0
    {
        put.ttls.push(put.ttl);
    }
    Rules { is_v2, mode }.request(&request).map_err(refuse)?;
    if method.is_read() {
        return Ok(CheckedRequest::Read(Query::new(request, context)));
    }
    let mut primary_copies_bytes = 0;
    if let KvRequest::Prewrite(prewrite) = &mut request {
        // The Rust client sends all secondaries with every batch; only the primary's lock has them.
        let has_primary = prewrite.mutations.iter().any(|each| each.key == prewrite.primary_lock);
        if !(prewrite.use_async_commit && has_primary) {
            prewrite.secondaries = Vec::new();
        }
        primary_copies_bytes = prewrite.mutations.len() * prewrite.primary_lock.len();
    } else if let KvRequest::PessimisticLock(lock) = &request {
        primary_copies_bytes = lock.mutations.len() * lock.primary_lock.len();
    } else if let KvRequest::Flush(flush) = &request {
        primary_copies_bytes = flush.mutations.len() * flush.primary_key.len();
    }
    let bytes = request.encoded_len() + primary_copies_bytes;
    let is_one_pair = single_pair_bytes(&request).is_some_and(|bytes| bytes < COMMAND_BYTES_MAX);
    if bytes > COMMAND_BYTES_MAX + if is_one_pair { SINGLE_PAIR_SLACK_BYTES } else { 0 } {
        return Err(Box::new(method.region_error(errorpb::Error {
            message: format!("raft entry is too large: {bytes} bytes, limit {COMMAND_BYTES_MAX}"),
            raft_entry_too_large: Some(errorpb::RaftEntryTooLarge {
                region_id: context.region_id,
                entry_size: bytes as u64,
            }),
            ..errorpb::Error::default()
        })));
    }
    let keys = named_keys(&request);
    if keys > WRITE_KEYS_MAX {
        return Err(refuse(format!(
            "the request names {keys} keys, limit {WRITE_KEYS_MAX}: send it in smaller batches"
        )));
    }
    let now_ms = if method.is_raw() { now_ms } else { 0 };
    let mut command = TxnCommand::new(request, is_v2, now_ms);
    if context.resource_group_tag.len() <= WAIT_TAG_BYTES_MAX {
        command.tag = context.resource_group_tag;
    }
    Ok(CheckedRequest::Write(command))
}

/// The bytes of key and value, if the request stores exactly one pair.
#[expect(clippy::wildcard_enum_match_arm, reason = "a restore sends no other")]
fn single_pair_bytes(request: &KvRequest) -> Option<usize> {
    let (count, key, value) = match request {
        KvRequest::Prewrite(it) => {
            it.mutations.first().map(|first| (it.mutations.len(), &first.key, &first.value))?
        }
        KvRequest::RawBatchPut(it) => {
            it.pairs.first().map(|first| (it.pairs.len(), &first.key, &first.value))?
        }
        KvRequest::RawPut(it) => (1, &it.key, &it.value),
        _ => return None,
    };
    (count == 1).then_some(key.len() + value.len())
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others read one key at most")]
fn named_keys(request: &KvRequest) -> usize {
    match request {
        KvRequest::Prewrite(it) => it.mutations.len().max(it.secondaries.len()),
        KvRequest::PessimisticLock(it) => it.mutations.len(),
        KvRequest::Flush(it) => it.mutations.len(),
        KvRequest::Commit(it) => it.keys.len(),
        KvRequest::BatchRollback(it) => it.keys.len(),
        KvRequest::PessimisticRollback(it) => it.keys.len(),
        KvRequest::CheckSecondaryLocks(it) => it.keys.len(),
        KvRequest::ResolveLock(it) => it.keys.len() + it.txn_infos.len(),
        _ => 0,
    }
}

/// The reason for a refusal.
type Checked = Result<(), String>;

struct Rules {
    is_v2: bool,
    /// The first byte that API V2 requires of this request's keys.
    mode: u8,
}

impl Rules {
    fn request(&self, request: &KvRequest) -> Checked {
        match request {
            KvRequest::Get(get) => self.key(&get.key),
            KvRequest::BatchGet(get) => get.keys.iter().try_for_each(|key| self.key(key)),
            KvRequest::Scan(scan) => self.range(&scan.start_key, &scan.end_key, scan.reverse),
            KvRequest::Prewrite(prewrite) => self.prewrite(prewrite),
            KvRequest::Flush(flush) => self.flush(flush),
            KvRequest::BufferBatchGet(get) => get.keys.iter().try_for_each(|key| self.key(key)),
            KvRequest::PessimisticLock(lock) => self.pessimistic_lock(lock),
            KvRequest::Commit(commit) => {
                commit_ts(commit.start_version, commit.commit_version)?;
                sizes(&commit.keys)
            }
            KvRequest::ResolveLock(resolve) => {
                let listed = resolve.txn_infos.iter().map(|info| (info.txn, info.status));
                listed
                    .chain([(resolve.start_version, resolve.commit_version)])
                    .filter(|(_, commit)| *commit != 0)
                    .try_for_each(|(start, commit)| commit_ts(start, commit))?;
                sizes(&resolve.keys)
            }
            KvRequest::Cleanup(cleanup) => sizes([&cleanup.key]),
            KvRequest::BatchRollback(rollback) => sizes(&rollback.keys),
            KvRequest::PessimisticRollback(rollback) => sizes(&rollback.keys),
            KvRequest::CheckTxnStatus(status) => sizes([&status.primary_key]),
            KvRequest::CheckSecondaryLocks(status) => sizes(&status.keys),
            KvRequest::TxnHeartBeat(beat) => sizes([&beat.primary_lock]),
            KvRequest::MvccGetByKey(get) => sizes([&get.key]),
            KvRequest::DeleteRange(delete) => {
                if delete.start_key.is_empty() && delete.end_key.is_empty() {
                    return Err("DeleteRange needs a start key or an end key".to_owned());
                }
                ascending(&delete.start_key, &delete.end_key)?;
                self.range(&delete.start_key, &delete.end_key, false)
            }
            KvRequest::UnsafeDestroyRange(destroy) => {
                if destroy.start_key.is_empty() || destroy.end_key.is_empty() {
                    return Err("UnsafeDestroyRange needs a start key and an end key".to_owned());
                }
                ascending(&destroy.start_key, &destroy.end_key)
            }
            KvRequest::ScanLock(_) | KvRequest::Gc(_) | KvRequest::MvccGetByStartTs(_) => Ok(()),
            KvRequest::RawGet(get) => self.raw_keys(&get.cf, [&get.key]),
            KvRequest::RawGetKeyTtl(get) => self.raw_keys(&get.cf, [&get.key]),
            KvRequest::RawBatchGet(get) => self.raw_keys(&get.cf, &get.keys),
            KvRequest::RawDelete(delete) => self.raw_keys(&delete.cf, [&delete.key]),
            KvRequest::RawBatchDelete(delete) => self.raw_keys(&delete.cf, &delete.keys),
            KvRequest::RawPut(put) => self.raw_put(&put.cf, [&put.key], &[put.ttl]),
            KvRequest::RawCas(swap) => self.raw_put(&swap.cf, [&swap.key], &[swap.ttl]),
            KvRequest::RawBatchPut(put) => {
                let ttls = put.ttls.len();
                let pairs = put.pairs.len();
                if ttls > 1 && ttls != pairs {
                    return Err(format!("TtlLenNotEqualsToPairs: {ttls} TTLs for {pairs} pairs"));
                }
                self.raw_put(&put.cf, put.pairs.iter().map(|pair| &pair.key), &put.ttls)
            }
            KvRequest::RawScan(scan) => {
                RawTable::of(self.is_v2, &scan.cf)?;
                self.range(&scan.start_key, &scan.end_key, scan.reverse)
            }
            KvRequest::RawBatchScan(scan) => {
                RawTable::of(self.is_v2, &scan.cf)?;
                few_ranges(scan.ranges.len())?;
                let mut ranges = scan.ranges.iter();
                ranges.try_for_each(|each| self.range(&each.start_key, &each.end_key, scan.reverse))
            }
            KvRequest::RawDeleteRange(delete) => {
                RawTable::of(self.is_v2, &delete.cf)?;
                ascending(&delete.start_key, &delete.end_key)?;
                self.range(&delete.start_key, &delete.end_key, false)
            }
            KvRequest::RawChecksum(sum) => {
                known::<ChecksumAlgorithm>("checksum algorithm", sum.algorithm)?;
                few_ranges(sum.ranges.len())?;
                let mut ranges = sum.ranges.iter();
                ranges.try_for_each(|each| self.range(&each.start_key, &each.end_key, false))
            }
        }
    }

    fn prewrite(&self, request: &PrewriteRequest) -> Checked {
        start_ts(request.start_version)?;
        sizes(request.secondaries.iter().chain([&request.primary_lock]))?;
        known::<AssertionLevel>("assertion level", request.assertion_level)?;
        let actions = request.pessimistic_actions.len();
        let mutations = request.mutations.len();
        if mutations == 0 {
            return Err("a prewrite needs at least one mutation".to_owned());
        }
        // The Rust client sends the whole transaction's actions, all equal, with every batch.
        let is_uniform = request.pessimistic_actions.is_sorted_by(|one, next| one == next);
        let is_unambiguous = actions == mutations || (actions > mutations && is_uniform);
        if request.for_update_ts != 0 && !is_unambiguous {
            return Err(format!("{actions} pessimistic actions for {mutations} mutations"));
        }
        for action in &request.pessimistic_actions {
            known::<PessimisticAction>("pessimistic action", *action)?;
        }
        if request.for_update_ts_constraints.iter().any(|each| each.index as usize >= mutations) {
            return Err("a for_update_ts constraint names no mutation".to_owned());
        }
        for shared in request.mutations.iter().filter(|it| it.op() == Op::SharedLock) {
            if request.for_update_ts == 0 || request.use_async_commit || request.try_one_pc {
                return Err("a SharedLock needs a pessimistic transaction with two phases".into());
            }
            not_primary(shared, &request.primary_lock)?;
        }
        self.mutations(&request.mutations)
    }

    fn flush(&self, request: &FlushRequest) -> Checked {
        start_ts(request.start_ts)?;
        self.new_key(&request.primary_key)?;
        known::<AssertionLevel>("assertion level", request.assertion_level)?;
        if request.generation == 0 {
            return Err("the generation of a flush must be above 0".to_owned());
        }
        if request.mutations.iter().any(|it| it.op() == Op::SharedLock) {
            return Err("a pipelined transaction cannot take a SharedLock".to_owned());
        }
        self.mutations(&request.mutations)
    }

    fn mutations(&self, mutations: &[Mutation]) -> Checked {
        let mut keys = BTreeSet::new();
        for mutation in mutations {
            self.new_key(&mutation.key)?;
            known::<Assertion>("assertion", mutation.assertion)?;
            let op = known::<Op>("operation", mutation.op)?;
            if matches!(op, Op::Rollback | Op::PessimisticLock | Op::SharedPessimisticLock) {
                return Err(format!("a prewrite does not support {}", op.as_str_name()));
            }
            if !keys.insert(&*mutation.key) {
                return Err(format!("key \"{}\" is mutated twice", mutation.key.escape_ascii()));
            }
        }
        Ok(())
    }

    fn pessimistic_lock(&self, request: &PessimisticLockRequest) -> Checked {
        start_ts(request.start_version)?;
        start_ts(request.for_update_ts)?;
        sizes([&request.primary_lock])?;
        let mode = known::<PessimisticLockWakeUpMode>("wake-up mode", request.wake_up_mode)?;
        if mode == PessimisticLockWakeUpMode::WakeUpModeForceLock && request.mutations.len() != 1 {
            return Err("WakeUpModeForceLock takes exactly one key".to_owned());
        }
        if request.lock_only_if_exists && !request.return_values {
            return Err("LockIfExistsFailed: lock_only_if_exists needs return_values".to_owned());
        }
        if !request.mutations.is_sorted_by(|one, next| one.op == next.op) {
            return Err("the locks of one request must be all shared or all exclusive".to_owned());
        }
        request.mutations.iter().try_for_each(|mutation| {
            let op = known::<Op>("operation", mutation.op)?;
            if op == Op::SharedPessimisticLock {
                not_primary(mutation, &request.primary_lock)?;
            } else if op != Op::PessimisticLock {
                return Err(format!("a pessimistic lock does not support {}", op.as_str_name()));
            }
            self.new_key(&mutation.key)
        })
    }

    fn raw_keys<'k>(&self, cf: &str, keys: impl IntoIterator<Item = &'k Bytes>) -> Checked {
        RawTable::of(self.is_v2, cf)?;
        keys.into_iter().try_for_each(|key| self.key(key))
    }

    fn raw_put<'k>(
        &self,
        cf: &str,
        keys: impl IntoIterator<Item = &'k Bytes>,
        ttls: &[u64],
    ) -> Checked {
        if RawTable::of(self.is_v2, cf)?.expiry.is_none() && ttls.iter().any(|ttl| *ttl != 0) {
            return Err(format!("TtlNotEnabled: column family {cf} has no TTLs"));
        }
        keys.into_iter().try_for_each(|key| self.key(key))
    }

    /// A transactional key that the request may create.
    fn new_key(&self, key: &Bytes) -> Checked {
        if key.is_empty() { Err("the key is empty".to_owned()) } else { self.key(key) }
    }

    fn key(&self, key: &Bytes) -> Checked {
        sizes([key])?;
        if self.is_v2 && !self.has_prefix(key) {
            let key = key.escape_ascii();
            let mode = char::from(self.mode);
            return Err(format!(
                "InvalidKeyMode: API V2 needs '{mode}' and a keyspace id before the key \"{key}\""
            ));
        }
        Ok(())
    }

    fn range(&self, start: &[u8], end: &[u8], is_reverse: bool) -> Checked {
        let (low, high) = if is_reverse { (end, start) } else { (start, end) };
        let is_end_of_mode = [self.mode + 1, 0, 0, 0].starts_with(high) && !high.is_empty();
        if self.is_v2 && !(self.has_prefix(low) && (self.has_prefix(high) || is_end_of_mode)) {
            let mode = char::from(self.mode);
            return Err(format!(
                "InvalidKeyRangeMode: API V2 needs '{mode}' and a keyspace id before both bounds"
            ));
        }
        Ok(())
    }

    fn has_prefix(&self, key: &[u8]) -> bool {
        key.len() >= KEYSPACE_PREFIX_BYTES && key.first() == Some(&self.mode)
    }
}

fn not_primary(shared: &Mutation, primary: &Bytes) -> Checked {
    if shared.key == primary {
        return Err(
            "a shared lock cannot be the primary: lock another key exclusively first".into()
        );
    }
    Ok(())
}

fn sizes<'k>(keys: impl IntoIterator<Item = &'k Bytes>) -> Checked {
    match keys.into_iter().map(Bytes::len).find(|bytes| *bytes > KEY_BYTES_MAX) {
        Some(size) => Err(format!("KeyTooLarge {{ size: {size}, limit: {KEY_BYTES_MAX} }}")),
        None => Ok(()),
    }
}

/// The bounds of a deletion. Reversed ones are a mistake, not an empty range.
fn ascending(start: &[u8], end: &[u8]) -> Checked {
    if !end.is_empty() && start > end {
        return Err("invalid range: the start key is above the end key".to_owned());
    }
    Ok(())
}

fn few_ranges(count: usize) -> Checked {
    if count > READ_RANGES_MAX {
        return Err(format!("the request names {count} ranges, limit {READ_RANGES_MAX}"));
    }
    Ok(())
}

fn start_ts(ts: u64) -> Checked {
    if ts == 0 || ts == u64::MAX {
        return Err(format!("InvalidTxnTso: a transaction cannot write at timestamp {ts}"));
    }
    Ok(())
}

fn commit_ts(start_ts: u64, commit_ts: u64) -> Checked {
    if commit_ts <= start_ts {
        return Err(format!("InvalidTxnTso {{ start_ts: {start_ts}, commit_ts: {commit_ts} }}"));
    }
    Ok(())
}

fn known<T: TryFrom<i32>>(what: &str, number: i32) -> Result<T, String> {
    T::try_from(number).map_err(|_| format!("unknown {what} {number}"))
}
