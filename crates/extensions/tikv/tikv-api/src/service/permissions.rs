//! The rules of each method that names keys, and the rights that its request needs.
//!
//! A range is never cut to a client's grants: a shorter answer would pass for the whole one.

use bytes::Bytes;
use quorate_calls::{Rules, store_rules};
use quorate_tikv_pd::{
    ClientRights, Duty,
    KeyRight::{self, Read, Write},
    key_refusal, shown_key,
};
use quorate_tikv_proto::{PERMISSION_DENIED, RESTORE_MARKER_KEY, kvrpcpb::Mutation};
use quorate_tikv_txn::{KvMethod, KvRequest};

/// The service applies them to each request, also within a batch. The requests that end a
/// transaction are free of its user's rate of requests, since they release its locks.
pub(crate) const fn rules(method: KvMethod) -> Rules {
    use KvMethod as M;
    match method {
        M::DeleteRange | M::RawDeleteRange | M::UnsafeDestroyRange => {
            store_rules!(StoreByRequest Changes Request)
        }
        M::Prewrite | M::Flush | M::RawPut | M::RawBatchPut | M::RawCas => {
            store_rules!(StoreByRequest Never Write)
        }
        M::Commit | M::BatchRollback | M::PessimisticRollback | M::TxnHeartBeat => {
            store_rules!(StoreByRequest Never Exempt)
        }
        M::Get
        | M::Scan
        | M::BatchGet
        | M::BufferBatchGet
        | M::PessimisticLock
        | M::Cleanup
        | M::ScanLock
        | M::ResolveLock
        | M::CheckTxnStatus
        | M::CheckSecondaryLocks
        | M::Gc
        | M::MvccGetByKey
        | M::MvccGetByStartTs
        | M::RawGet
        | M::RawBatchGet
        | M::RawGetKeyTtl
        | M::RawScan
        | M::RawBatchScan
        | M::RawChecksum
        | M::RawDelete
        | M::RawBatchDelete => store_rules!(StoreByRequest Never Request),
    }
}

/// Fails with the text of the refusal.
type Permitted = Result<(), String>;

/// Checks every key and range that `request` names. A request that acts on the locks of a whole
/// region names none, and is [confined](super::confined).
pub(crate) fn permit(rights: &ClientRights, request: &KvRequest) -> Permitted {
    use KvRequest as R;
    let client = Client(rights);
    match request {
        R::Get(it) => client.keys(Read, [&it.key]),
        R::BatchGet(it) => client.keys(Read, &it.keys),
        R::BufferBatchGet(it) => client.keys(Read, &it.keys),
        R::MvccGetByKey(it) => client.keys(Read, [&it.key]),
        R::MvccGetByStartTs(_) => client.range(Read, &[], &[]),
        R::Scan(it) => client.scan(&it.start_key, &it.end_key, it.reverse),
        R::ScanLock(it) => client.range(Read, &it.start_key, &it.end_key),
        // The resolver of a lock writes to the primary and the secondaries that the lock names.
        R::Prewrite(it) => {
            client.mutations(Write, &it.mutations)?;
            client.keys(Write, it.secondaries.iter().chain([&it.primary_lock]))
        }
        R::Flush(it) => {
            client.mutations(Write, &it.mutations)?;
            client.keys(Write, [&it.primary_key])
        }
        R::PessimisticLock(it) => {
            client.mutations(Write, &it.mutations)?;
            client.keys(Write, [&it.primary_lock])?;
            // Under another wake-up mode, a lock that meets a conflict returns the value unasked.
            let reads = it.return_values || it.check_existence || it.force || it.wake_up_mode != 0;
            if reads { client.mutations(Read, &it.mutations) } else { Ok(()) }
        }
        R::Commit(it) => client.keys(Write, &it.keys),
        R::BatchRollback(it) => client.keys(Write, &it.keys),
        R::PessimisticRollback(it) => client.keys(Write, &it.keys),
        R::TxnHeartBeat(it) => client.keys(Write, [&it.primary_lock]),
        R::Cleanup(it) => client.locks([&it.key]),
        R::CheckTxnStatus(it) => client.locks([&it.primary_key]),
        R::CheckSecondaryLocks(it) => client.locks(&it.keys),
        R::ResolveLock(it) => client.locks(&it.keys),
        R::Gc(_) => rights.require(Duty::Maintenance),
        R::DeleteRange(it) => client.range(Write, &it.start_key, &it.end_key),
        R::UnsafeDestroyRange(it) => client.range(Write, &it.start_key, &it.end_key),
        R::RawGet(it) => client.keys(Read, [&it.key]),
        R::RawGetKeyTtl(it) => client.keys(Read, [&it.key]),
        R::RawBatchGet(it) => client.keys(Read, &it.keys),
        R::RawScan(it) => client.scan(&it.start_key, &it.end_key, it.reverse),
        R::RawBatchScan(it) => it.ranges.iter().enumerate().try_for_each(|(index, range)| {
            // A range without an end stops where the next one starts.
            let next = it.ranges.get(index + 1).filter(|_| range.end_key.is_empty());
            let end = next.map_or(&range.end_key, |next| &next.start_key);
            client.scan(&range.start_key, end, it.reverse)
        }),
        R::RawChecksum(it) => {
            it.ranges.iter().try_for_each(|it| client.range(Read, &it.start_key, &it.end_key))
        }
        R::RawPut(it) => client.raw_writes([&it.key]),
        R::RawBatchPut(it) => client.raw_writes(it.pairs.iter().map(|pair| &pair.key)),
        R::RawDelete(it) => client.raw_writes([&it.key]),
        R::RawBatchDelete(it) => client.raw_writes(&it.keys),
        R::RawCas(it) => client.raw_writes([&it.key]).and_then(|()| client.keys(Read, [&it.key])),
        R::RawDeleteRange(it) => client.range(Write, &it.start_key, &it.end_key),
    }
}

/// A range as refusals and audit lines show it.
pub(super) fn shown_range(start: &[u8], end: &[u8]) -> String {
    let end = if end.is_empty() { "the end of all keys".to_owned() } else { shown_key(end) };
    format!("from {} to {end}", shown_key(start))
}

#[derive(Clone, Copy)]
struct Client<'a>(&'a ClientRights);

impl Client<'_> {
    fn keys<'k>(self, right: KeyRight, keys: impl IntoIterator<Item = &'k Bytes>) -> Permitted {
        let foreign = keys.into_iter().find(|key| !self.0.covers_key(right, key));
        foreign.map_or(Ok(()), |key| Err(key_refusal(right, &shown_key(key))))
    }

    fn mutations(self, right: KeyRight, mutations: &[Mutation]) -> Permitted {
        self.keys(right, mutations.iter().map(|mutation| &mutation.key))
    }

    /// Both readers and writers meet locks, and must resolve them.
    fn locks<'k>(self, keys: impl IntoIterator<Item = &'k Bytes>) -> Permitted {
        self.keys(Read, keys.into_iter().filter(|key| !self.0.covers_key(Write, key)))
    }

    /// A change of the marker stops backups, and ends the archive's chain.
    fn raw_writes<'k>(self, keys: impl IntoIterator<Item = &'k Bytes>) -> Permitted {
        keys.into_iter().try_for_each(|key| {
            if key == RESTORE_MARKER_KEY {
                return Err(format!(
                    "{PERMISSION_DENIED}: this key marks an unfinished restore: restore with the \
                     certificate of a user that has the role root"
                ));
            }
            self.keys(Write, [key])
        })
    }

    fn range(self, right: KeyRight, start: &[u8], end: &[u8]) -> Permitted {
        if self.0.covers(right, start, end) {
            return Ok(());
        }
        Err(key_refusal(right, &shown_range(start, end)))
    }

    /// A reverse scan begins at its upper bound.
    fn scan(self, start: &[u8], end: &[u8], is_reverse: bool) -> Permitted {
        if is_reverse { self.range(Read, end, start) } else { self.range(Read, start, end) }
    }
}
