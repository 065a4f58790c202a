//! Resolves the locks that block a reader: Percolator's lock resolution, with TiKV's async commit.
//!
//! The primary key decides a transaction's fate. A transaction that is alive is pushed to commit
//! above the reader's timestamp if it allows that, and else waited for. That wait ends at one
//! deadline for all locks, since a client could otherwise stop a backup or the archive for all
//! keys.

use bytes::Bytes;
use quorate_sorted::{SharedSort, SortedMap};
use quorate_tikv_client::{Error, Region, Router, physical_ms};
use quorate_tikv_proto::kvrpcpb::{self as pb, Action, LockInfo};

use crate::error::Result;

/// The age of a reader's timestamp from which it takes every lock that blocks it for expired. A
/// read gives up after two minutes at one lock.
const LOCK_WAIT_MS_MAX: u64 = 100_000;

/// Whether a reader at `timestamp` has waited long enough. Only a transaction that began before
/// that timestamp can block it, so each has had at least this time.
fn is_overdue(timestamp: u64, now: u64) -> bool {
    physical_ms(now).saturating_sub(physical_ms(timestamp)) >= LOCK_WAIT_MS_MAX
}

enum Fate {
    /// Committed at this timestamp, or rolled back if it is 0.
    Decided(u64),
    /// Alive, and can commit only above the reader's timestamp.
    CommitsLater,
    Pending,
}

pub(crate) struct Resolver<'c> {
    pub(crate) router: &'c Router,
    /// The reader's timestamp.
    pub(crate) timestamp: u64,
    /// The transactions whose locks the reader may pass.
    pub(crate) commit_later: Vec<u64>,
}

impl Resolver<'_> {
    /// Resolves those of the locks that can be resolved now.
    pub(crate) async fn resolve(&mut self, locks: Vec<LockInfo>) -> Result<()> {
        let mut transactions = SortedMap::<u64, (LockInfo, Vec<Bytes>)>::new();
        for lock in locks {
            let key = lock.key.clone();
            transactions.entry(lock.lock_version).or_insert((lock, Vec::new())).1.push(key);
        }
        let now = self.router.pd().timestamp().await?;
        for (start_ts, (lock, keys)) in transactions {
            let mut fate = self.fate(&lock, now).await?;
            if matches!(fate, Fate::Pending) && is_overdue(self.timestamp, now) {
                // The greatest timestamp is later than every TTL.
                fate = self.fate(&lock, u64::MAX).await?;
            }
            match fate {
                Fate::Decided(commit_ts) => self.finish(start_ts, commit_ts, &keys).await?,
                Fate::CommitsLater => self.commit_later.push(start_ts),
                Fate::Pending => {}
            }
        }
        Ok(())
    }

    async fn fate(&self, lock: &LockInfo, now: u64) -> Result<Fate> {
        let has_outlived = |ttl_ms| {
            now == u64::MAX
                || physical_ms(lock.lock_version).saturating_add(ttl_ms) < physical_ms(now)
        };
        let mut request = pb::CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts: self.timestamp,
            current_ts: now,
            // Until the lock expires, the primary's prewrite may be on its way.
            rollback_if_not_exist: has_outlived(lock.lock_ttl),
            // Past the deadline, the named primary decides even if it names another itself, as in
            // garbage collection. Only a faulty client writes such locks.
            verify_is_primary: now != u64::MAX,
            ..Default::default()
        };
        let mut status = self.check_primary(&request).await?;
        if let Some(primary) = status.lock_info.as_ref().filter(|it| it.use_async_commit) {
            if !has_outlived(status.lock_ttl) {
                return Ok(Fate::Pending);
            }
            if let Some(commit_ts) = self.check_secondaries(primary).await? {
                return Ok(Fate::Decided(commit_ts));
            }
            request.force_sync_commit = true;
            status = self.check_primary(&request).await?;
        }
        Ok(match status.error.as_deref() {
            Some(error) if error.txn_not_found.is_some() || error.primary_mismatch.is_some() => {
                Fate::Pending
            }
            Some(error) => return Err(Error::refusal(error).into()),
            None if status.action() == Action::MinCommitTsPushed => Fate::CommitsLater,
            None if status.lock_ttl != 0 || status.lock_info.is_some() => Fate::Pending,
            None => Fate::Decided(status.commit_version),
        })
    }

    async fn check_primary(
        &self,
        request: &pb::CheckTxnStatusRequest,
    ) -> Result<pb::CheckTxnStatusResponse> {
        let routed = |context, _: &_| pb::CheckTxnStatusRequest { context, ..request.clone() };
        let key = &request.primary_key;
        Ok(self.router.send(key, routed).await?.0)
    }

    /// Decides an async commit, which is complete exactly if all its keys were prewritten. Returns
    /// `None` if a prewrite fell back to two phases, so that the primary decides.
    async fn check_secondaries(&self, primary: &LockInfo) -> Result<Option<u64>> {
        let mut keys = primary.secondaries.clone();
        keys.shared_sort();
        let (mut rest, mut commit_ts, mut is_async) = (&keys[..], primary.min_commit_ts, true);
        while let Some(first) = rest.first() {
            let request = |context, region: &_| pb::CheckSecondaryLocksRequest {
                context,
                keys: split(rest, region).0.to_vec(),
                start_version: primary.lock_version,
            };
            let (found, region) = self.router.send(first, request).await?;
            if let Some(error) = &found.error {
                return Err(Error::refusal(error).into());
            }
            let asked;
            (asked, rest) = split(rest, &region);
            if found.locks.len() < asked.len() {
                return Ok(Some(found.commit_ts));
            }
            for lock in found.locks {
                commit_ts = commit_ts.max(lock.min_commit_ts);
                is_async &= lock.use_async_commit;
            }
        }
        Ok(is_async.then_some(commit_ts))
    }

    /// Commits or rolls back the locks on these keys.
    async fn finish(&self, start_version: u64, commit_version: u64, keys: &[Bytes]) -> Result<()> {
        let mut rest = keys;
        while let Some(first) = rest.first() {
            let request = |context, region: &_| pb::ResolveLockRequest {
                context,
                start_version,
                commit_version,
                keys: split(rest, region).0.to_vec(),
                txn_infos: Vec::new(),
            };
            let (pb::ResolveLockResponse { error, .. }, region) =
                self.router.send(first, request).await?;
            if let Some(error) = &error {
                return Err(Error::refusal(error).into());
            }
            rest = split(rest, &region).1;
        }
        Ok(())
    }
}

/// Splits sorted keys that begin in `region` at the region's end.
fn split<'k>(keys: &'k [Bytes], region: &Region) -> (&'k [Bytes], &'k [Bytes]) {
    keys.split_at(keys.iter().take_while(|key| region.contains(key)).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_waits_for_all_locks_together_for_a_limited_time() {
        let times_ms = [0, 5, LOCK_WAIT_MS_MAX + 4, LOCK_WAIT_MS_MAX + 5];
        let overdue = times_ms.map(|now_ms| is_overdue(5 << 18, now_ms << 18));
        assert_eq!(overdue, [false, false, false, true]);
    }
}
