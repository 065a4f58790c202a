//! Decides which watches a caller may create and keep.

use quorate_etcd_kv::{
    ReadError, Reader,
    auth::Right,
    watch::{MEMBER_IS_FULL, WatchStream},
};
use quorate_etcd_proto::etcdserverpb::WatchCreateRequest;
use quorate_rpc::activity::{RefusalKind, RequestFacts};
use tonic::Status;

use crate::{errors::status_of, front::Front};

/// The reason why the caller may not create this watch.
pub(super) fn refusal(front: &Front, create: &WatchCreateRequest) -> Option<String> {
    let key: &[u8] = if create.key.is_empty() { &[0] } else { &create.key };
    let Err(error) = front.permitted(|access| access.keys(Right::Read, key, &create.range_end))
    else {
        return share_refusal(front, create);
    };
    let status = status_of(&error.into());
    report_refusal(front, RefusalKind::Denied, create, status.message());
    Some(cancel_reason(&status))
}

/// A status as Go formats it: clients compare the text.
fn cancel_reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

pub(super) fn report_refusal(
    front: &Front,
    kind: RefusalKind,
    create: &WatchCreateRequest,
    error: &str,
) {
    let WatchCreateRequest { key, range_end, .. } = create;
    let request = RequestFacts { method: "Watch", user: front.user(), key, range_end };
    front.connection.report_refusal(kind, request, error);
}

/// Cancels the watches whose keys the caller may no longer read. Returns whether any was.
///
/// # Errors
/// The caller's login has ended. A token that has only expired ends nothing.
pub(super) fn cancel_forbidden(
    front: &Front,
    reader: &Reader,
    stream: &mut WatchStream,
) -> Result<bool, ReadError> {
    let mut forbidden = Vec::new();
    for (id, (key, end)) in stream.watched() {
        if let Err(error) = reader.access(front.caller.as_ref())?.keys(Right::Read, &key, &end) {
            forbidden.push((id, error));
        }
    }
    let has_canceled = !forbidden.is_empty();
    for (id, error) in forbidden {
        let reason = cancel_reason(&status_of(&error.into()));
        front.backend.watches().with_hub(|hub| stream.cancel_for(hub, id, &reason));
    }
    Ok(has_canceled)
}

fn share_refusal(front: &Front, create: &WatchCreateRequest) -> Option<String> {
    let is_at_share = front.is_divided() && !front.backend.watches().may_add_watcher(front.client);
    is_at_share.then(|| {
        report_refusal(front, RefusalKind::TooMany, create, MEMBER_IS_FULL);
        MEMBER_IS_FULL.to_owned()
    })
}
