//! Sends the requests by which a reader gets past locks. [`Inquiry`] and [`Blockers`] decide.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_tikv_client::{Backoff, Error, Region, Router};
use quorate_tikv_proto::kvrpcpb::{self as pb, Context, IsolationLevel, LockInfo};
use quorate_tikv_txn::{Blockers, Fate, Inquiry, InquiryStep, SnapshotReader};

use crate::{client::POLICY, error::Result};

/// The number of a page's transactions that are resolved at a time.
const CONCURRENT_TRANSACTIONS: usize = 32;
/// The most keys in one request. Even the longest fit into one command.
const REQUEST_KEYS_MAX: usize = 512;

/// Gets one page past its locks. The caller repeats its read with [`Self::context`] until that
/// meets none, and never reads beyond the keys whose locks the last attempt has shown.
pub(crate) struct Resolver<'c> {
    router: &'c Router,
    reader: SnapshotReader,
    blockers: Blockers,
    /// Whether no lock in the page's range counts any more.
    pub(crate) is_settled: bool,
    /// The round should end below this timestamp, at which an open transaction may commit.
    pub(crate) yields_at: Option<u64>,
    /// The transactions that were met, for a store that passes only the locks that are named.
    met: Vec<u64>,
    backoff: Backoff,
}

impl<'c> Resolver<'c> {
    pub(crate) fn new(router: &'c Router, reader: SnapshotReader) -> Self {
        let blockers = Blockers::default();
        let backoff = POLICY.backoff();
        Self {
            router,
            reader,
            blockers,
            is_settled: false,
            yields_at: None,
            met: Vec::new(),
            backoff,
        }
    }

    /// The context of the next attempt.
    pub(crate) fn context(&self, mut context: Context) -> Context {
        if self.is_settled {
            context.set_isolation_level(IsolationLevel::Rc);
            context.resolved_locks.clone_from(&self.met);
        }
        context
    }

    /// Takes the locks that an attempt has met, and returns when the next is due.
    pub(crate) async fn resolve(&mut self, locks: Vec<LockInfo>) -> Result<()> {
        let Some(first) = locks.first().cloned() else { return Ok(()) };
        // A store of release 0.4.0 or earlier has ignored the isolation level in a read of changes.
        if std::mem::take(&mut self.is_settled) {
            self.blockers = Blockers::default();
            self.pause(&first).await?;
        }
        let router = self.router;
        let reader = self.reader;
        let now = router.pd().timestamp().await?;
        let resolve_one = async |locks: Vec<LockInfo>| {
            (resolve_transaction(router, reader, &locks, now).await, locks)
        };
        let mut fates = stream::iter(self.blockers.meet(locks))
            .map(resolve_one)
            .buffer_unordered(CONCURRENT_TRANSACTIONS);
        let mut pending = None;
        while let Some((fate, locks)) = fates.next().await {
            let (fate, yields_at) = fate?;
            self.yields_at = self.yields_at.into_iter().chain(yields_at).min();
            for lock in locks {
                self.blockers.note(&lock, fate);
                self.met.push(lock.lock_version);
                if fate == Fate::Pending {
                    pending.get_or_insert(lock);
                }
            }
        }
        self.met.sort_unstable();
        self.met.dedup();
        self.is_settled = self.blockers.are_gone();
        if self.is_settled || self.yields_at.is_some() {
            return Ok(());
        }
        self.pause(&pending.unwrap_or(first)).await
    }

    /// Waits because of `lock`, unless the page has been blocked for too long.
    pub(crate) async fn pause(&mut self, lock: &LockInfo) -> Result<()> {
        let owner = lock.lock_version;
        let key = lock.key.escape_ascii();
        let locked = format!("transaction {owner} keeps the key \"{key}\" locked");
        Ok(self.backoff.after(Error::Unavailable(locked)).await?)
    }
}

/// Finds the fate of one transaction, and commits or rolls back its `locks` accordingly. Also
/// returns [`Inquiry::yields_at`] for one that is open.
async fn resolve_transaction(
    router: &Router,
    reader: SnapshotReader,
    locks: &[LockInfo],
    now: u64,
) -> Result<(Fate, Option<u64>)> {
    let Some(lock) = locks.first() else { return Ok((Fate::Pending, None)) };
    let mut inquiry = Inquiry::new(reader, lock, now);
    let fate = find_fate(router, lock, &mut inquiry).await?;
    let commit_version = match fate {
        Fate::Decided(commit_version) => commit_version,
        Fate::CommitsLater => return Ok((fate, None)),
        Fate::Pending => return Ok((fate, inquiry.yields_at())),
    };
    let resolved = locks.iter().filter(|lock| fate.resolution(lock).is_some());
    let keys: Vec<_> = resolved.map(|lock| lock.key.clone()).collect();
    let mut rest = &keys[..];
    while let Some(first) = rest.first() {
        let request = |context, region: &_| pb::ResolveLockRequest {
            context,
            start_version: lock.lock_version,
            commit_version,
            keys: split(rest, region, REQUEST_KEYS_MAX).0.to_vec(),
            txn_infos: Vec::new(),
        };
        let (pb::ResolveLockResponse { error, .. }, region) = router.send(first, request).await?;
        // The owner may have changed a lock meanwhile. The next attempt shows what is left.
        let is_changed =
            |it: &pb::KeyError| it.txn_lock_not_found.is_some() || it.commit_ts_expired.is_some();
        if let Some(error) = error.filter(|error| commit_version != 0 && !is_changed(error)) {
            return Err(Error::refusal(&error).into());
        }
        rest = split(rest, &region, REQUEST_KEYS_MAX).1;
    }
    Ok((fate, None))
}

async fn find_fate(router: &Router, lock: &LockInfo, inquiry: &mut Inquiry<'_>) -> Result<Fate> {
    let mut step = InquiryStep::AskPrimary;
    let mut keys_max = REQUEST_KEYS_MAX;
    loop {
        step = match step {
            InquiryStep::AskPrimary => {
                let request = |context, _: &_| inquiry.primary_request(context);
                let (status, _) = router.send(&lock.primary_lock, request).await?;
                inquiry.on_primary(status)
            }
            InquiryStep::AskSecondaries => {
                match check_secondaries(router, lock, inquiry.secondaries(), keys_max).await {
                    // The locks may be too large for one answer. Any other refusal recurs.
                    Err(Error::Refused(_)) if keys_max > 1 => {
                        keys_max = 1;
                        InquiryStep::AskSecondaries
                    }
                    answer => answer.map(|(asked, found)| inquiry.on_secondaries(asked, found))?,
                }
            }
            InquiryStep::Found(fate) => return Ok(fate),
            InquiryStep::Refused(error) => return Err(Error::refusal(&error).into()),
        };
    }
}

/// Checks the first of `keys` that share a region. Returns their number, and the answer.
async fn check_secondaries(
    router: &Router,
    lock: &LockInfo,
    keys: &[Bytes],
    keys_max: usize,
) -> Result<(usize, pb::CheckSecondaryLocksResponse), Error> {
    let request = |context, region: &_| pb::CheckSecondaryLocksRequest {
        context,
        keys: split(keys, region, keys_max).0.to_vec(),
        start_version: lock.lock_version,
    };
    let (found, region) = router.send(&keys.first().cloned().unwrap_or_default(), request).await?;
    match &found.error {
        Some(error) => Err(Error::refusal(error)),
        None => Ok((split(keys, &region, keys_max).0.len(), found)),
    }
}

/// Splits sorted keys that begin in `region` at the region's end, or after `keys_max`.
fn split<'k>(keys: &'k [Bytes], region: &Region, keys_max: usize) -> (&'k [Bytes], &'k [Bytes]) {
    keys.split_at(keys.iter().take(keys_max).take_while(|key| region.contains(key)).count())
}
