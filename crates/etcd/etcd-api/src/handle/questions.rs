//! Quorate's own requests about keys: their history, the revision of a time, and their space.

use bytes::Bytes;
use quorate_etcd_kv::{
    Budget, Dated, KeyRange, LongHistory, LongUsage, ReadError,
    auth::{Access, Right},
};
use quorate_etcd_proto::{
    etcdserverpb::RangeRequest,
    inspect::{
        HistoryRequest, HistoryResponse, RevisionAtRequest, RevisionAtResponse, UsageRequest,
        UsageResponse,
    },
};

use crate::{
    admission::long_work::{PermittedResponse, Slices},
    backend::ServerError,
    front::{Front, layers},
    sites::KeyRead,
};

/// Answers with a page of a range's changes.
pub(crate) async fn history(
    front: &Front,
    request: HistoryRequest,
) -> Result<PermittedResponse<HistoryResponse>, ServerError> {
    let key = request.key.clone();
    let range_end = request.range_end.clone();
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let wanted = |access: Access<'_>| access.keys(Right::Read, &range.key, &range.range_end);
    let ticket = front
        .wait_until_keys_readable(request.serializable, KeyRead::Range(&range), wanted)
        .await?;
    let mut page = front.short_or_long(|| front.permitted(wanted)?.long_history(&request)).await?;
    layers::confirm(ticket).await?;
    front.complete(&mut page.response.header);
    Ok(page)
}

/// Finds the revision that was the newest at a time.
pub(crate) async fn revision_at(
    front: &Front,
    RevisionAtRequest { time_ms, serializable }: RevisionAtRequest,
) -> Result<RevisionAtResponse, ServerError> {
    front.wait_until_readable(serializable).await?;
    if let Some(layers) = front.backend.layers() {
        layers.admit_read(serializable)?;
    }
    let find = |front: &Front, time_ms: &u64| front.permitted(|_| Ok(()))?.revision_at(*time_ms);
    match front.look_up(&time_ms, find).await?? {
        Dated::Known { revision, time_ms } => {
            Ok(RevisionAtResponse { header: Some(front.header()), revision, time_ms })
        }
        Dated::Compacted { oldest_ms: Some(oldest_ms) } => {
            Err(ServerError::TimeCompacted(oldest_ms.saturating_sub(time_ms).div_ceil(1000)))
        }
        Dated::Compacted { oldest_ms: None } => Err(ServerError::Refused(
            "that time is compacted, or not known. Give a revision, or use a backup".to_owned(),
        )),
        Dated::Unknown { revision } => Err(ServerError::TimeUnknown(revision)),
    }
}

/// Measures a prefix in this member's own state, so it needs no quorum.
pub(crate) async fn usage(
    front: &Front,
    request: UsageRequest,
) -> Result<PermittedResponse<UsageResponse>, ServerError> {
    if request.separator.len() > 1 {
        return Err(ServerError::Refused("a separator is one byte".to_owned()));
    }
    let (key, range_end): (Bytes, Bytes) = KeyRange::of_prefix(&request.prefix);
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let wanted = |access: Access<'_>| access.keys(Right::Read, &range.key, &range.range_end);
    let ticket = front.wait_until_keys_readable(true, KeyRead::Range(&range), wanted).await?;
    let mut usage =
        front.short_or_long(|| Ok(front.permitted(wanted)?.long_usage(&request))).await?;
    layers::confirm(ticket).await?;
    front.complete(&mut usage.response.header);
    Ok(usage)
}

impl Slices for LongHistory {
    type Answer = HistoryResponse;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<HistoryResponse>, ReadError> {
        self.advance(budget)
    }

    fn held_bytes(&self) -> usize {
        self.held_bytes()
    }
}

impl Slices for LongUsage {
    type Answer = UsageResponse;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<UsageResponse>, ReadError> {
        self.advance(budget)
    }

    fn held_bytes(&self) -> usize {
        self.held_bytes()
    }
}
