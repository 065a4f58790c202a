//! The calls about timestamps.

use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use quorate_rpc::Status;
use quorate_tikv_placement::{PlacementCommand, PlacementQuery, TIMESTAMP_COUNT_MAX};
use quorate_tikv_proto::{
    LOGICAL_BITS,
    pdpb::{self, TsoRequest, TsoResponse},
};

use super::checked;
use crate::agent::{Core, number};

/// The most requests of one stream that are answered by one call to the leader.
const TSO_BATCH_MAX: usize = 256;

/// Answers requests in order. The stream outlives a change of leader, since each batch goes to the
/// leader of its time. It ends with an error when no leader answers, so that the client reconnects.
pub(crate) fn stream(
    core: Arc<Core>,
    requests: impl Stream<Item = Result<TsoRequest, Status>> + Send + 'static,
) -> impl Stream<Item = Result<TsoResponse, Status>> + Send + 'static {
    let answer = move |batch| {
        let core = Arc::clone(&core);
        async move {
            let mut replies = Vec::new();
            let end = answer(&core, batch, &mut replies).await.err().map(Err);
            stream::iter(replies.into_iter().map(Ok).chain(end))
        }
    };
    requests.ready_chunks(TSO_BATCH_MAX).then(answer).flatten()
}

/// Answers a batch up to its first bad request.
async fn answer(
    core: &Arc<Core>,
    batch: Vec<Result<TsoRequest, Status>>,
    replies: &mut Vec<TsoResponse>,
) -> Result<(), Status> {
    let mut counts = Vec::new();
    let mut total = 0;
    for request in batch {
        let count = request.and_then(|request| count_of(core, &request));
        if !count.as_ref().is_ok_and(|count| total + count <= TIMESTAMP_COUNT_MAX) {
            grant(core, &std::mem::take(&mut counts), replies).await?;
            total = 0;
        }
        let count = count?;
        total += count;
        counts.push(count);
    }
    grant(core, &counts, replies).await
}

fn count_of(core: &Core, request: &TsoRequest) -> Result<u32, Status> {
    checked(core, request.header.as_ref())?;
    let count = request.count;
    if !matches!(request.dc_location.as_str(), "" | "global") {
        Err(Status::invalid_argument("local timestamps are not served: leave dc_location empty"))
    } else if !(1..=TIMESTAMP_COUNT_MAX).contains(&count) {
        let why = format!("a request takes 1 to {TIMESTAMP_COUNT_MAX} timestamps, not {count}");
        Err(Status::invalid_argument(why))
    } else {
        Ok(count)
    }
}

/// A reply has the last timestamp of its request. The client counts back from it.
async fn grant(
    core: &Arc<Core>,
    counts: &[u32],
    replies: &mut Vec<TsoResponse>,
) -> Result<(), Status> {
    let total: u32 = counts.iter().sum();
    if total == 0 {
        return Ok(());
    }
    let header = checked(core, None)?;
    let mut last = core.timestamps(total).await?.saturating_sub(total.into());
    for &count in counts {
        last += u64::from(count);
        replies.push(TsoResponse { header: header.clone(), count, timestamp: Some(parts(last)) });
    }
    Ok(())
}

fn parts(timestamp: u64) -> pdpb::Timestamp {
    pdpb::Timestamp {
        physical: (timestamp >> LOGICAL_BITS).cast_signed(),
        logical: (timestamp % (1 << LOGICAL_BITS)).cast_signed(),
        suffix_bits: 0,
    }
}

pub(crate) async fn get_min_ts(
    core: &Arc<Core>,
    request: pdpb::GetMinTsRequest,
) -> Result<pdpb::GetMinTsResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    Ok(pdpb::GetMinTsResponse { header, timestamp: Some(parts(core.timestamps(1).await?)) })
}

pub(crate) async fn get_external_timestamp(
    core: &Arc<Core>,
    request: pdpb::GetExternalTimestampRequest,
) -> Result<pdpb::GetExternalTimestampResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let timestamp = number(&core.read(PlacementQuery::ExternalTimestamp).await?)?;
    Ok(pdpb::GetExternalTimestampResponse { header, timestamp })
}

pub(crate) async fn set_external_timestamp(
    core: &Arc<Core>,
    request: pdpb::SetExternalTimestampRequest,
) -> Result<pdpb::SetExternalTimestampResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    core.check_past("external timestamp", request.timestamp).await?;
    core.write(PlacementCommand::SetExternalTimestamp(request.timestamp)).await?;
    core.spread_external_timestamp(request.timestamp);
    Ok(pdpb::SetExternalTimestampResponse { header })
}
