//! Resolving the locks of transactions that began below the safe point, as a client's GC would.
//!
//! Such a transaction can take no new lock, so one that has not committed is rolled back whatever
//! its TTL. A step that fails leaves its locks to the next pass.

use std::collections::BTreeMap;

use quorate_probe::rare;
use quorate_tikv_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, LockInfo, Op, PessimisticRollbackRequest, ResolveLockRequest,
    ScanLockRequest,
};
use quorate_tikv_region::RegionDescriptor;
use quorate_tikv_txn::{KvMethod, KvRequest, KvResponse, memcomparable};

use crate::{TikvStore, peers::context_of};

/// The number of locks read per scan.
const LOCKS_PER_SCAN: u32 = 256;

impl TikvStore {
    pub(crate) async fn resolve_locks(
        &self,
        region: &RegionDescriptor,
        safe_point: u64,
    ) -> Option<()> {
        let context = Some(context_of(region));
        let mut scan = ScanLockRequest {
            context: context.clone(),
            max_version: safe_point.checked_sub(1)?,
            limit: LOCKS_PER_SCAN,
            ..ScanLockRequest::default()
        };
        loop {
            let KvResponse::ScanLock(found) = self.run(scan.clone().into()).await? else {
                return None;
            };
            scan.start_key = [&found.locks.last()?.key[..], &[0]].concat().into();
            rare!(
                "region has more old locks than a scan",
                found.locks.len() >= LOCKS_PER_SCAN as usize
            );
            let mut transactions: BTreeMap<(u64, bool), Vec<LockInfo>> = BTreeMap::new();
            for lock in found.locks {
                let is_pessimistic = lock.lock_type() == Op::PessimisticLock;
                transactions.entry((lock.lock_version, is_pessimistic)).or_default().push(lock);
            }
            for ((start_version, is_pessimistic), locks) in transactions {
                let keys = locks.iter().map(|lock| lock.key.clone()).collect();
                let context = context.clone();
                let request = if is_pessimistic {
                    PessimisticRollbackRequest {
                        context,
                        start_version,
                        for_update_ts: u64::MAX,
                        keys,
                    }
                    .into()
                } else if let Some(commit_version) = self.outcome_of(locks.first()?).await {
                    let txn_infos = Vec::new();
                    ResolveLockRequest { context, start_version, commit_version, txn_infos, keys }
                        .into()
                } else {
                    rare!("old lock's outcome is unknown");
                    continue;
                };
                self.run(request).await?;
            }
        }
    }

    async fn run(&self, request: KvRequest) -> Option<KvResponse> {
        let response =
            Box::pin(self.execute_in_region(request.method(), request, None)).await.ok()?;
        response.region_error().is_none().then_some(response)
    }

    /// The commit timestamp of the lock's transaction, or 0 once it is rolled back.
    pub(crate) async fn outcome_of(&self, lock: &LockInfo) -> Option<u64> {
        let mut status = self.check_primary(lock, false).await?;
        if let Some(primary) = status.lock_info.as_ref().filter(|primary| primary.use_async_commit)
        {
            let mut commit_ts = primary.min_commit_ts;
            let mut is_async = true;
            for key in &primary.secondaries {
                let request = |context| CheckSecondaryLocksRequest {
                    context,
                    keys: vec![key.clone()],
                    start_version: lock.lock_version,
                };
                let (_, found): (_, CheckSecondaryLocksResponse) = self
                    .call_leader(
                        &memcomparable::encode(key),
                        KvMethod::CheckSecondaryLocks,
                        request,
                    )
                    .await?;
                if found.region_error.is_some() || found.error.is_some() {
                    rare!("secondary's region refuses the collector");
                    return None;
                }
                let Some(secondary) = found.locks.first() else { return Some(found.commit_ts) };
                commit_ts = commit_ts.max(secondary.min_commit_ts);
                is_async &= secondary.use_async_commit;
            }
            if is_async {
                return Some(commit_ts);
            }
            rare!("collector meets an async commit that fell back");
            // A prewrite fell back to two phases, so the primary decides after all.
            status = self.check_primary(lock, true).await?;
        }
        (status.lock_info.is_none() && status.lock_ttl == 0).then_some(status.commit_version)
    }

    async fn check_primary(
        &self,
        lock: &LockInfo,
        force_sync_commit: bool,
    ) -> Option<CheckTxnStatusResponse> {
        let request = |context| CheckTxnStatusRequest {
            context,
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            current_ts: u64::MAX,
            rollback_if_not_exist: true,
            force_sync_commit,
            ..CheckTxnStatusRequest::default()
        };
        let key = memcomparable::encode(&lock.primary_lock);
        let (_, status): (_, CheckTxnStatusResponse) =
            self.call_leader(&key, KvMethod::CheckTxnStatus, request).await?;
        rare!("primary's region refuses the collector", status.region_error.is_some());
        (status.region_error.is_none() && status.error.is_none()).then_some(status)
    }
}
