//! `/health`: whether clients may be sent to this member.

use http::{Response, StatusCode};
use quorate_etcd_proto::etcdserverpb::{AlarmType, RangeRequest};
use quorate_rpc::ReplyBody;

use super::{NOSNIFF, TEXT, answer, query::Query};
use crate::{backend::ServerError, errors::status_of, front::Front, handle::kv};

/// Checks catch-up first, then alarms, the leader, the member's own errors, then a read.
/// `exclude=NAME` ignores an alarm; `serializable=true` checks only this member.
pub(super) async fn health(front: &Front, query: &Query<'_>) -> Response<ReplyBody> {
    match fault(front, query).await {
        None => {
            front.metrics.health_successes.increment();
            let mut healthy = answer(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#);
            // etcd sets `nosniff` only on error responses.
            healthy.headers_mut().remove(NOSNIFF);
            healthy
        }
        Some(reason) => {
            front.metrics.health_failures.increment();
            let body = format!("{{\"health\":\"false\",\"reason\":\"{}\"}}\n", escape(&reason));
            answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, body)
        }
    }
}

/// The reason why the member is unhealthy, if it is.
async fn fault(front: &Front, query: &Query<'_>) -> Option<String> {
    if let Some(reason) = front.backend.catching_up() {
        return Some(format!("CATCHING UP: {reason}"));
    }
    if let Err(error) = front.check_restore() {
        return Some(range_error(&error));
    }
    let serializable = query.says("serializable", "true");
    match alarms(front).await {
        Err(error) => return Some(range_error(&error)),
        Ok(alarms) => {
            let raised = alarms.into_iter().find(|kind| !query.says("exclude", kind.as_str_name()));
            if let Some(kind) = raised {
                return Some(alarm_reason(kind).to_owned());
            }
        }
    }
    if !serializable && front.backend.leaderless_for().is_some() {
        return Some("RAFT NO LEADER".to_owned());
    }
    // Check the member's own errors first: with one, a read would never complete.
    if !serializable && let Some(error) = front.backend.status().errors.into_iter().next() {
        return Some(error);
    }
    read(front, serializable).await.err().map(|error| range_error(&error))
}

/// The kinds of the raised alarms.
pub(super) async fn alarms(front: &Front) -> Result<Vec<AlarmType>, ServerError> {
    let alarms = front.look_up(&(), |front, ()| front.backend.alarms()).await??;
    let kind = |raw| AlarmType::try_from(raw).unwrap_or(AlarmType::None);
    Ok(alarms.into_iter().map(|alarm| kind(alarm.alarm)).collect())
}

/// Reads a key, to check that reads work.
pub(super) async fn read(front: &Front, serializable: bool) -> Result<(), ServerError> {
    let request = RangeRequest {
        key: "health".into(),
        limit: 1,
        keys_only: true,
        serializable,
        ..RangeRequest::default()
    };
    kv::range(&front.for_probe(), request).await?;
    Ok(())
}

fn alarm_reason(kind: AlarmType) -> &'static str {
    match kind {
        AlarmType::Nospace => "ALARM NOSPACE",
        AlarmType::Corrupt => "ALARM CORRUPT",
        AlarmType::None => "ALARM UNKNOWN",
    }
}

fn range_error(error: &ServerError) -> String {
    format!("RANGE ERROR:{}", status_of(error).message())
}

/// Escapes a text for use inside a JSON string.
fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '"' | '\\' => out.extend(['\\', letter]),
            control if control.is_control() => out.push(' '),
            plain => out.push(plain),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_stay_inside_their_string() {
        assert_eq!(escape("a \"b\" \\ c\nd"), r#"a \"b\" \\ c d"#);
    }
}
