//! Gets all open transactions out of the way of one timestamp, without reading any value.

use bytes::Bytes;
use quorate_tikv_client::{Error as ClientError, Region};
use quorate_tikv_proto::kvrpcpb::{Op, ScanLockRequest};
use quorate_tikv_txn::{Patience, SnapshotReader};

use super::Resolver;
use crate::{ClusterClient, DataSpace, error::Result};

/// The locks in one answer. Even those of the largest async commits fit.
const LOCKS_PER_SCAN: u32 = 16;

impl ClusterClient {
    /// Makes the transactions that are open commit after `timestamp`, so that the archive's next
    /// round reaches it. A member does so before it stops. `timestamp` is at least two seconds old.
    ///
    /// # Errors
    /// A region does not answer.
    pub async fn push_transactions(&self, timestamp: u64) -> Result<()> {
        let router = self.router(DataSpace::Txn);
        let reader = SnapshotReader { timestamp, patience: Patience::Stopping };
        let mut start = Bytes::new();
        loop {
            let request = |context, region: &Region| ScanLockRequest {
                context,
                max_version: timestamp,
                start_key: start.clone(),
                end_key: region.clip(&Bytes::new()),
                limit: LOCKS_PER_SCAN,
            };
            let (mut found, region) = router.send(&start, request).await?;
            if let Some(error) = &found.error {
                return Err(ClientError::refusal(error).into());
            }
            start = match found.locks.last() {
                Some(last) => [&last.key[..], &[0]].concat().into(),
                None => region.clip(&Bytes::new()),
            };
            if start.is_empty() {
                return Ok(());
            }
            // The other locks change no key, and hold no round.
            found.locks.retain(|lock| matches!(lock.lock_type(), Op::Put | Op::Del));
            Box::pin(Resolver::new(router, reader).resolve(found.locks)).await?;
        }
    }
}
