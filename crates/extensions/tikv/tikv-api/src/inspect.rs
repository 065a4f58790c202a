//! Reads the locks of any region for an operator. It changes nothing, not even an expired lock.

use quorate_tikv_proto::kvrpcpb::{LockInfo, ScanLockRequest, ScanLockResponse};
use quorate_tikv_txn::KvMethod;

use crate::TikvStore;

impl TikvStore {
    /// The first `limit` locks, of transactions that began at or before `timestamp`, in the region
    /// that has the region key `key`. `None`: its leader gave no answer.
    pub async fn region_locks(
        &self,
        key: &[u8],
        timestamp: u64,
        limit: u32,
    ) -> Option<Vec<LockInfo>> {
        let request = |context| ScanLockRequest {
            context,
            max_version: timestamp,
            limit,
            ..ScanLockRequest::default()
        };
        let (_, found): (_, ScanLockResponse) =
            self.call_leader(key, KvMethod::ScanLock, request).await?;
        (found.region_error.is_none() && found.error.is_none()).then_some(found.locks)
    }
}
