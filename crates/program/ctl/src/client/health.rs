//! Fetches the health report of one server process.

use quorate_duties::{ClockOffset, HEALTH_CALL, HEALTH_CODES_CALL, ProcessHealth};
use quorate_etcd_proto::inspect::AdviceRequest;
use quorate_host::wall_clock_ms;

use super::{
    channel::Channel,
    session::{CallError, Pending, Session},
};

/// A report, and the offset of its process's clock from the local one.
pub type TimedHealth = (ProcessHealth, ClockOffset);

/// Asks the process behind `channel` for its own report, or for that of its peer `member`.
pub fn report(
    channel: &Channel,
    member: Option<u64>,
) -> Pending<'_, Result<TimedHealth, CallError>> {
    Box::pin(async move { ask(channel, member.unwrap_or(0), HEALTH_CALL).await })
}

/// Fetches only the codes of a process's findings, which needs no authentication.
pub(crate) async fn codes(session: &Session, endpoint: &str) -> Result<TimedHealth, CallError> {
    let session = session.anonymous();
    ask(&session.connect_to(endpoint).await?, 0, HEALTH_CODES_CALL).await
}

async fn ask(channel: &Channel, member: u64, call: &str) -> Result<TimedHealth, CallError> {
    let request = AdviceRequest { member, call: call.to_owned() };
    let sent_ms = wall_clock_ms();
    let response = channel.unary(&request).await?;
    let health: ProcessHealth = serde_json::from_str(&response.answer)
        .map_err(|error| CallError::unanswered(format!("its report can't be read: {error}")))?;
    let offset = ClockOffset::measured(sent_ms, health.clock_ms, wall_clock_ms());
    Ok((health, offset))
}
