//! `member wait`: waits until a new member votes.
//!
//! A member without data cannot be queried, so its progress is an estimate: the bytes that the
//! leader has sent it, out of the size of the leader's state. Only the member list decides when the
//! wait ends.

use std::time::Duration;

use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::etcdserverpb::{Member, MemberListRequest, StatusRequest};

use crate::{
    args::coded,
    client::{
        metrics::Metrics,
        session::{CallError, Session},
    },
};

/// The interval between polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns when the member has started and, if it `must_vote`, votes. A member publishes its name
/// once it has applied the entry that added it. Elections and restarts meanwhile are waited out.
///
/// # Errors
/// The first call fails, a later one fails permanently, or the member is not in the cluster.
pub(crate) async fn run(session: &Session, id: u64, must_vote: bool) -> Result<(), CliError> {
    let mut members = list(session).await?;
    let progress = ProgressReporter::begin("catch up", ProgressUnit::Bytes, None);
    loop {
        let member = members.iter().find(|member| member.id == id);
        let member =
            member.ok_or_else(|| coded(1, format!("member {id:x} is not in the cluster")))?;
        let lacks_vote = must_vote && member.is_learner;
        if !lacks_vote && !member.name.is_empty() {
            progress.finish();
            return Ok(());
        }
        if let Some((sent_bytes, state_bytes)) = sent(session, &members, id).await {
            progress.set(sent_bytes, state_bytes);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match list(session).await {
            Err(error) if error.is_transient => {}
            listed => members = listed?,
        }
    }
}

async fn list(session: &Session) -> Result<Vec<Member>, CallError> {
    Ok(session.unary(&MemberListRequest { linearizable: true }).await?.members)
}

/// The bytes that the leader has sent to the member, before compression, and the size of the state.
async fn sent(session: &Session, members: &[Member], id: u64) -> Option<(u64, u64)> {
    let client = session.connect().await.ok()?;
    let status = client.unary(&StatusRequest {}).await.ok()?;
    let leader = members.iter().find(|member| member.id == status.leader)?.client_ur_ls.first()?;
    let page =
        Metrics::fetch(session, leader, session.connect_to(leader).await.ok()?).await.ok()?;
    let count = |name| page.count(name, &format!("To=\"{id:x}\"")).unwrap_or(0);
    let sent_bytes = count("etcd_network_peer_sent_bytes_total")
        .saturating_add(count("quorate_peer_saved_bytes_total"));
    Some((sent_bytes, status.db_size.try_into().ok()?))
}
