//! Sends a call to the other members while this one cannot serve.
//!
//! | Client | Its connection | Its call |
//! |---|---|---|
//! | etcd's Go client | dismissed | refused with the error that it repeats, once |
//! | on another of gRPC's own libraries | dismissed | handled as usual |
//! | `ctl`, with a further endpoint | kept | refused |
//! | any other, which would only dial again | kept | handled as usual |
//!
//! So no call is refused that its client would not repeat. See
//! `docs/decisions/0106-a-member-that-cannot-serve-redirects.md`.

use prost::Message as _;
use quorate_etcd_common::methods::{FAILS_OVER_HEADER, Method};
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use quorate_rpc::grpc::{GrpcCall, metadata_value};
use tonic::{Status, metadata::MetadataValue};

use crate::{backend::ServerError, front::Front};

/// etcd's Go client repeats a write only after `Unavailable` with exactly this text.
///
/// Source: etcd `client/v3/retry.go`, `isSafeRetryMutableRPC`.
const NOT_SENT: &str = "there is no connection available";

/// Returns if the call is to be handled here.
///
/// # Errors
/// The refusal that its client repeats elsewhere; the message is missing or too large.
pub(super) async fn redirect(
    front: &Front,
    method: Method,
    call: &mut GrpcCall,
) -> Result<(), Status> {
    let has = |name| metadata_value(&call.metadata, name).is_some();
    let agent = metadata_value(&call.metadata, "user-agent").and_then(|it| it.to_str().ok());
    let names = |library| agent.is_some_and(|it| it.split(' ').any(|it| it.starts_with(library)));
    let is_etcds = names("grpc-go/") && has("client-api-version");
    let fails_over = has(FAILS_OVER_HEADER);
    if !method.is_redirected() || !(fails_over || names("grpc-")) {
        return Ok(());
    }
    if method.is_request_stream() || method.is_response_stream() {
        if !fails_over {
            call.connection().dismiss();
        }
        return Ok(());
    }
    let message = call.peek_message().await?;
    // Such a read asks for this member's state, and its client repeats it if it is refused.
    if method == Method::Range && RangeRequest::decode(&*message).is_ok_and(|it| it.serializable) {
        return Ok(());
    }
    if fails_over {
        let lags = || "it does not keep up with its cluster; use another member".to_owned();
        let reason = front.backend.catching_up().unwrap_or_else(lags);
        let mut refusal = Status::from(ServerError::CatchingUp(reason));
        refusal.metadata_mut().insert(FAILS_OVER_HEADER, MetadataValue::from_static("true"));
        return Err(refusal);
    }
    if is_etcds && call.has_come_back(&message) {
        return Ok(());
    }
    call.connection().dismiss();
    if is_etcds { Err(Status::unavailable(NOT_SENT)) } else { Ok(()) }
}
