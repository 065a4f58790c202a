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

use std::time::Duration;

use prost::Message as _;
use quorate_etcd_common::{
    cause_tag::CauseTag,
    methods::{FAILS_OVER_HEADER, Method},
};
use quorate_etcd_proto::etcdserverpb::{AlarmRequest, RangeRequest, alarm_request::AlarmAction};
use quorate_rpc::grpc::{GrpcCall, metadata_value};
use tonic::{Code, Status, metadata::MetadataValue};

use crate::{backend::ServerError, front::Front};

/// etcd's Go client repeats a write only after `Unavailable` with exactly this text.
///
/// Source: etcd `client/v3/retry.go`, `isSafeRetryMutableRPC`.
const NOT_SENT: &str = "there is no connection available";
/// An attempt that has less time than this is the last of its call.
const LAST_ATTEMPT_TIME: Duration = Duration::from_millis(500);

/// Whether the client of a call that is handled here has the time to repeat it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Attempt {
    Usual,
    Last,
}

impl Attempt {
    /// etcd's client repeats a read after `Unavailable`, and at its deadline reports no cause. The
    /// redirect has taken a second of that time, so the last refusal gets a code that is final.
    pub(super) fn refuse(self, refusal: Status) -> Status {
        match (self, CauseTag::from_metadata(&refusal)) {
            (Self::Last, Some(tag @ CauseTag::CatchingUp)) => {
                tag.attach(Status::new(Code::FailedPrecondition, refusal.message()))
            }
            _ => refusal,
        }
    }
}

/// Returns if the call is to be handled here.
///
/// # Errors
/// The refusal that its client repeats elsewhere; the message is missing or too large.
pub(super) async fn redirect(
    front: &Front,
    method: Method,
    call: &mut GrpcCall,
) -> Result<Attempt, Status> {
    let has = |name| metadata_value(&call.metadata, name).is_some();
    let agent = metadata_value(&call.metadata, "user-agent").and_then(|it| it.to_str().ok());
    let names = |library| agent.is_some_and(|it| it.split(' ').any(|it| it.starts_with(library)));
    let is_etcds = names("grpc-go/") && has("client-api-version");
    let fails_over = has(FAILS_OVER_HEADER);
    if !method.is_redirected() || !(fails_over || names("grpc-")) {
        return Ok(Attempt::Usual);
    }
    if method.is_request_stream() || method.is_response_stream() {
        if !fails_over {
            call.connection().dismiss();
        }
        return Ok(Attempt::Usual);
    }
    let message = call.peek_message().await?;
    // A serializable read asks for this member's state, and probes list the alarms.
    let lists = |request: AlarmRequest| request.action() == AlarmAction::Get;
    if (method == Method::Range && RangeRequest::decode(&*message).is_ok_and(|it| it.serializable))
        || (method == Method::Alarm && AlarmRequest::decode(&*message).is_ok_and(lists))
    {
        return Ok(Attempt::Usual);
    }
    if fails_over {
        let lags = || "it does not keep up with its cluster; use another member".to_owned();
        let reason = front.backend.catching_up().unwrap_or_else(lags);
        let mut refusal = Status::from(ServerError::CatchingUp(reason));
        refusal.metadata_mut().insert(FAILS_OVER_HEADER, MetadataValue::from_static("true"));
        return Err(refusal);
    }
    // The client repeats none of these after a true refusal, so an equal one is a new call.
    let is_write = matches!(method, Method::Put | Method::Txn | Method::DeleteRange);
    if is_etcds && call.has_come_back(&message, !is_write) {
        let is_last = call.time_left().is_some_and(|left| left < LAST_ATTEMPT_TIME);
        return Ok(if is_last { Attempt::Last } else { Attempt::Usual });
    }
    call.connection().dismiss();
    if is_etcds { Err(Status::unavailable(NOT_SENT)) } else { Ok(Attempt::Usual) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_refusal_of_a_member_that_cannot_serve_ends_the_retries() {
        let lags = || Status::from(ServerError::CatchingUp("it lags".to_owned()));
        assert_eq!(Attempt::Usual.refuse(lags()).code(), Code::Unavailable);
        assert_eq!(Attempt::Last.refuse(ServerError::Timeout.into()).code(), Code::Unavailable);
        let last = Attempt::Last.refuse(lags());
        assert_eq!((last.code(), last.message()), (Code::FailedPrecondition, lags().message()));
    }
}
