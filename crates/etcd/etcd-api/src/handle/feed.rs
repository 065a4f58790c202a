//! Quorate's own request for a member's [feed](crate::feed).

use std::time::Duration;

use quorate_duties::Feature;
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_kv::feed::{FeedMiss, FeedOutcome, FeedReply, FeedRequest, FeedSlice};
use tonic::Status;

use crate::{
    backend::{ServerError, layers::BackendLayers},
    feed::stored_features,
    front::Front,
};

/// The entries of one reply, which one chunk of the buffer may exceed.
const REPLY_BYTES: usize = 900 << 10;
/// The longest wait of one call.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Returns the changes after a position. A reply without news is confirmed by a quorum.
pub async fn read(front: &Front, request: FeedRequest) -> Result<FeedReply, Status> {
    let other_mode = || Status::failed_precondition("the feed needs --consensus raft");
    let feed = front.backend.layers().and_then(BackendLayers::feed).ok_or_else(other_mode)?;
    feed.buffer().start();
    let index = request.after.map_or(u64::MAX, |after| after.index);
    if request.after.is_some() && request.wait_ms > 0 {
        feed.wait(index, Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX)).await;
    }
    let has_news = feed.buffer().head().index > index;
    if !has_news {
        front.backend.read_barrier().await?;
    }
    let (head, slice) = {
        let buffer = feed.buffer();
        (buffer.head(), request.after.map(|after| buffer.read(after, REPLY_BYTES)).transpose())
    };
    // The state that permits the call must not be older than the changes that are sent.
    if front.backend.reader().applied().index < head.index {
        front.backend.read_barrier().await?;
    }
    front.check_token()?;
    let reader =
        front.permitted(|access| access.privilege(Privilege::Backup)).map_err(ServerError::from)?;
    let features = front.look_up(&reader, |_, reader| stored_features(reader)).await?;
    let features = features.map_err(ServerError::from)?;
    if features.admit(Feature::StandbySource).is_ok() {
        feed.note_standby();
    }
    let (outcome, slice) = match slice {
        _ if features.has(Feature::Site) || features.has(Feature::Parent) => {
            (FeedOutcome::Sites, None)
        }
        Ok(slice) => (FeedOutcome::Changes, slice),
        Err(FeedMiss::Gone) => (FeedOutcome::Gone, None),
        Err(FeedMiss::Ahead | FeedMiss::Diverged) => (FeedOutcome::Diverged, None),
    };
    let batch = slice.map(FeedSlice::into_batch).transpose();
    let batch = batch.map_err(|error| Status::internal(error.to_string()))?;
    let cluster_id = front.backend.identity().cluster_id;
    let has_stores = features.has(Feature::Regions);
    Ok(FeedReply { cluster_id, outcome: outcome.into(), head, batch, has_stores })
}
