//! The reads that a replica other than the leader may serve.

use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{Context, IsolationLevel, ScanRequest};

use crate::{KEY_BYTES_MAX, KvRequest, KvResponse, Query, mvcc::snapshot::scan_bounds};

impl Query {
    /// Whether the client allows any replica to serve it, and any can.
    pub fn allows_follower(&self) -> bool {
        (self.context.replica_read || self.context.stale_read)
            && (self.request.method().is_raw() || self.reads_snapshot())
    }

    /// Whether it is a stale read whose answer depends on no commit above its timestamp.
    pub fn is_stale_read(&self) -> bool {
        self.context.stale_read
            && self.reads_snapshot()
            && self.timestamp() != 0
            && self.context.isolation_level() == IsolationLevel::Si
    }

    fn reads_snapshot(&self) -> bool {
        matches!(self.request, KvRequest::Get(_) | KvRequest::BatchGet(_) | KvRequest::Scan(_))
    }

    /// The timestamp of a snapshot's read, and the low and high bound of its keys. An empty high
    /// bound is none.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request reads a snapshot")]
    pub fn footprint(&self) -> Option<(u64, Bytes, Bytes)> {
        let after = |key: &Bytes| Bytes::from([key, &[0][..]].concat());
        let (ts, mut low, high) = match &self.request {
            KvRequest::Get(get) => Some((get.version, get.key.clone(), after(&get.key))),
            KvRequest::BatchGet(get) => {
                Some((get.version, get.keys.iter().min()?.clone(), after(get.keys.iter().max()?)))
            }
            KvRequest::Scan(scan) => {
                let (low, high) = scan_bounds(scan);
                Some((scan.version, low.clone(), high.clone()))
            }
            _ => None,
        }?;
        // A wider range is as safe, and keeps the message small.
        low.truncate(KEY_BYTES_MAX);
        Some((ts, low, if high.len() > KEY_BYTES_MAX { Bytes::new() } else { high }))
    }

    /// A query that a leader admits in place of any with this [footprint](Self::footprint).
    pub fn covering(version: u64, start_key: Bytes, end_key: Bytes) -> Self {
        let scan = ScanRequest { start_key, end_key, version, ..ScanRequest::default() };
        Self::new(scan.into(), Context::default())
    }
}

impl KvResponse {
    /// Whether a snapshot's read was blocked by a stored lock.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request reads a snapshot")]
    pub fn has_met_lock(&self) -> bool {
        let pairs = match self {
            Self::Get(get) => return get.error.as_ref().is_some_and(|it| it.locked.is_some()),
            Self::BatchGet(get) => &get.pairs,
            Self::Scan(scan) => &scan.pairs,
            _ => return false,
        };
        pairs.iter().any(|pair| pair.error.as_ref().is_some_and(|it| it.locked.is_some()))
    }
}
