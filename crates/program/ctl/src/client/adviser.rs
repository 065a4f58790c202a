//! Calls of a member's adviser. Requests and responses are JSON, which the caller defines.

use quorate_cli_common::CliError;
use quorate_etcd_client::{ADVICE_CHANGE, cause};
use quorate_etcd_proto::inspect::{AdviceRequest, AdviceResponse};
use serde::de::DeserializeOwned;
use tonic::{Code, Status};

use super::{
    rpc::Call,
    session::{CallError, Session},
};
use crate::{Work, args::coded, print::plain};

/// The call for an adviser's whole status, by which `doctor` examines release 0.1.4.
pub const STATUS_CALL: &str = r#"{"status":null}"#;

/// Sends `json` to the adviser of `member`, or to the leader's if that is `None`.
pub fn call(
    session: &Session,
    member: Option<u64>,
    json: String,
    is_read: bool,
) -> Work<'_, String> {
    let request = AdviceRequest { member: member.unwrap_or(0), call: json };
    let call = if is_read { Call::of(&request) } else { Call::new(ADVICE_CHANGE, &request) };
    let failed = |error: CallError| match error.status.as_ref().and_then(refusal) {
        Some(why) => coded(1, why),
        None => error.into(),
    };
    Box::pin(async move {
        let response: AdviceResponse =
            session.connect().await?.start(call).await.map_err(failed)?;
        Ok(response.answer)
    })
}

/// Reads the response of a [`call`].
pub fn parse<T: DeserializeOwned>(json: &str) -> Result<T, CliError> {
    let unread = |error| anyhow::anyhow!("the adviser's answer can't be read: {error}");
    Ok(serde_json::from_str(json).map_err(unread)?)
}

/// The adviser's own error message, which is shown without a gRPC code.
fn refusal(status: &Status) -> Option<String> {
    if status.code() == Code::Unimplemented {
        return Some("this server has no adviser: it is etcd, a store, or an older release".into());
    }
    let is_refusal = matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument);
    (is_refusal && !cause::has_etcd_prefix(status)).then(|| plain(status.message()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_advisers_own_refusals_lose_their_code() {
        let refused = Status::failed_precondition("there is no recovery 1");
        assert_eq!(refusal(&refused).as_deref(), Some("there is no recovery 1"));
        assert_eq!(refusal(&Status::invalid_argument("etcdserver: user name is empty")), None);
        assert_eq!(refusal(&Status::unavailable("broken")), None);
    }
}
