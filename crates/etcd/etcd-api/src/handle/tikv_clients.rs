//! The calls of etcd's API that TiKV's clients make for themselves.
//!
//! The Go client lists the members at its start, and reads the safe point of garbage collection
//! from a key. It has no etcd user, so a client that may use TiKV's API may make these two calls.
//!
//! Source: client-go `tikv/kv.go` (`createEtcdKV`) and `tikv/safepoint.go`.

use quorate_etcd_proto::{
    etcdserverpb::{RangeRequest, RangeResponse},
    mvccpb::KeyValue,
};

use super::kv;
use crate::{backend::ServerError, front::Front};

/// The key that holds the safe point, in decimal.
pub const SAFE_POINT_KEY: &[u8] = b"/tidb/store/gcworker/saved_safe_point";

/// The front for one of the two calls, if this gRPC client may use TiKV's API.
pub(crate) fn exempt(front: &Front) -> Option<Front> {
    let is_admitted = front.settings.tikv.as_ref()?.admits(&front.connection.info);
    is_admitted.then(|| front.acting_as_root())
}

/// Whether `request` asks for the present safe point and for nothing else.
pub(crate) fn reads_safe_point(front: &Front, request: &RangeRequest) -> bool {
    front.settings.tikv.is_some()
        && request.key == SAFE_POINT_KEY
        && request.range_end.is_empty()
        && request.revision == 0
}

/// Answers such a request with the stored key, or with placement's safe point if that is later.
/// The safe point is never written to the key space, so it makes no revisions.
pub(crate) async fn read_safe_point(
    front: &Front,
    request: RangeRequest,
) -> Result<RangeResponse, ServerError> {
    let is_plain = !request.keys_only && !request.count_only;
    let mut response = kv::range(front, request).await?;
    let safe_point = front.settings.tikv.as_ref().map_or(0, |tikv| tikv.safe_point());
    let stored = response.kvs.first().and_then(|it| str::from_utf8(&it.value).ok()?.parse().ok());
    if is_plain && safe_point > stored.unwrap_or(0) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let pair = response.kvs.pop().unwrap_or_else(|| KeyValue {
            key: SAFE_POINT_KEY.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..KeyValue::default()
        });
        response.kvs.push(KeyValue { value: safe_point.to_string().into(), ..pair });
        response.count = 1;
    }
    Ok(response)
}
