//! Maintenance requests: status, alarms, hashes, defragmentation, handing leadership over,
//! downgrades.

use std::time::Instant;

use quorate_etcd_kv::auth::Privilege::{Maintenance, Monitoring};
use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
    alarm_request::AlarmAction, downgrade_request::DowngradeAction,
};
use tonic::Status;

use crate::{
    backend::ServerError,
    errors::EtcdError,
    front::{Front, proposed},
};

/// The limit on raised alarms when a client raises another. A cluster has at most two per member;
/// but clients may raise alarms for members that don't exist, and each one is in every alarm
/// response.
const ALARMS_MAX: usize = 1_000;

/// Returns the member's status. Works without a leader, too.
///
/// # Errors
/// [`ServerError::Internal`] when the alarms can't be read.
pub fn status(front: &Front, _: StatusRequest) -> Result<StatusResponse, ServerError> {
    let status = front.backend.status();
    let reader = front.backend.reader();
    let mut errors = Vec::new();
    if status.leader.is_none() {
        errors.push("etcdserver: no leader".to_owned());
    }
    errors.extend(front.backend.alarms()?.iter().map(alarm_text));
    errors.extend(status.errors);
    Ok(StatusResponse {
        header: Some(front.header_at(reader.revision())),
        version: front.settings.version.clone(),
        db_size: signed(status.db_size_bytes),
        leader: status.leader.unwrap_or(0),
        raft_index: status.commit_index,
        raft_term: status.raft_term,
        raft_applied_index: status.applied_index,
        errors,
        // Free space in the file is reused, so it does not count.
        db_size_in_use: signed(status.db_size_bytes),
        is_learner: status.is_learner,
        storage_version: front.settings.minor_version(),
        db_size_quota: signed(status.quota_bytes),
        downgrade_info: Some(DowngradeInfo::default()),
    })
}

/// Reads, raises or clears alarms. Goes through the log, so that reads are linearizable.
///
/// # Errors
/// Those of a proposal; [`ServerError::TooManyAlarms`].
pub async fn alarm(front: &Front, request: AlarmRequest) -> Result<AlarmResponse, ServerError> {
    if request.action() != AlarmAction::Get {
        front.permit(|access| access.privilege(Maintenance)).await?;
        front.audit(format_args!(
            "alarm {} {} of {:x}",
            request.action().as_str_name().to_lowercase(),
            request.alarm().as_str_name(),
            request.member_id
        ));
    } else if let Some(view) = front.backend.consult_peer().await? {
        let mut alarms = view.alarms;
        alarms.retain(|it| request.alarm() == AlarmType::None || it.alarm == request.alarm);
        return Ok(AlarmResponse { header: Some(front.header()), alarms });
    }
    let raises = request.action() == AlarmAction::Activate;
    let alarms = |front: &Front, (): &()| front.backend.reader().alarms();
    if raises && front.look_up(&(), alarms).await??.len() >= ALARMS_MAX {
        return Err(ServerError::TooManyAlarms);
    }
    Ok(proposed!(front, Alarm, request))
}

/// Gives the free space in this member's file back to the system. As in etcd the answer has no
/// header.
///
/// # Errors
/// Those of [`Backend::defragment`](crate::backend::Backend::defragment).
pub async fn defragment(
    front: &Front,
    _: DefragmentRequest,
) -> Result<DefragmentResponse, ServerError> {
    front.backend.defragment_idle().await;
    front.confirm(Maintenance).await?;
    front.backend.defragment().await?;
    Ok(DefragmentResponse { header: None })
}

/// Answers as etcd does while no downgrade is under way, but accepts no target version: no etcd can
/// start on these files, or talk to these members.
///
/// # Errors
/// For every action but cancel; the caller lacks the role `root`.
pub async fn downgrade(
    front: &Front,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    front.confirm_root().await?;
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Cancel) => Ok(DowngradeResponse {
            header: Some(front.header()),
            version: front.settings.cluster_version().to_owned(),
        }),
        Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
            Err(refused_target(&request.version).into())
        }
        Err(_) => Err(Status::unknown("etcdserver: unknown method")),
    }
}

fn refused_target(version: &str) -> EtcdError {
    let numbers = version.split(['-', '+']).next().unwrap_or_default().split('.');
    let is_version = matches!(numbers.clone().count(), 2 | 3)
        && numbers.map(str::parse::<u64>).all(|number| number.is_ok());
    if is_version {
        EtcdError::InvalidDowngradeTargetVersion
    } else {
        EtcdError::WrongDowngradeVersionFormat
    }
}

/// Hands leadership to the member that is named. As in etcd only the leader does it, and the answer
/// has no header.
///
/// # Errors
/// Those of [`Backend::move_leader_for`](crate::backend::Backend::move_leader_for).
pub async fn move_leader(
    front: &Front,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, ServerError> {
    front.audit(format_args!("move-leader {:x}", request.target_id));
    // A follower refuses in any case, and need not wait for a quorum to say so.
    if front.backend.status().leader != Some(front.backend.identity().member_id) {
        return Err(ServerError::NotLeader);
    }
    front.confirm(Maintenance).await?;
    front.backend.move_leader_for(front.caller.as_ref(), request.target_id).await?;
    Ok(MoveLeaderResponse { header: None })
}

/// Hashes the whole replicated state of this member, as it is.
///
/// # Errors
/// [`ServerError::Internal`] when the state can't be read; [`ServerError::TooManyRequests`] when
/// too many wait.
pub async fn hash(front: &Front, _: HashRequest) -> Result<HashResponse, ServerError> {
    let _open = front.admission.hashes.acquire(front.client, 1)?.await;
    front.confirm(Monitoring).await?;
    let reader = front.backend.reader();
    let revision = reader.revision();
    let begun = Instant::now();
    let hash = front.in_turn(reader.long_hash()?).await?.hash;
    front.metrics.hash_seconds.observe(begun.elapsed());
    front.permitted(|access| access.privilege(Monitoring))?;
    Ok(HashResponse { header: Some(front.header_at(revision)), hash })
}

/// Hashes the history of this member up to a revision; the same as etcd's over the same history. At
/// the revision of a recent compaction it returns the hash from before that compaction.
///
/// # Errors
/// Those of [`Reader::hash_kv`](quorate_etcd_kv::Reader::hash_kv), and as [`hash`].
pub async fn hash_kv(front: &Front, request: HashKvRequest) -> Result<HashKvResponse, ServerError> {
    let _open = front.admission.hashes.acquire(front.client, 1)?.await;
    front.confirm(Monitoring).await?;
    let reader = front.backend.reader();
    let revision = reader.revision();
    let begun = Instant::now();
    let hashed = match front.backend.compaction_hash(request.revision) {
        Some(kept) => kept,
        None => front.in_turn(reader.long_hash_kv(request.revision)?).await?,
    };
    front.metrics.hash_kv_seconds.observe(begun.elapsed());
    front.permitted(|access| access.privilege(Monitoring))?;
    Ok(HashKvResponse {
        header: Some(front.header_at(revision)),
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.hash_revision,
    })
}

/// An alarm as etcd words it in `Status.errors`.
fn alarm_text(alarm: &AlarmMember) -> String {
    let kind = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
    format!("memberID:{} alarm:{kind} ", alarm.member_id)
}

/// etcd reports sizes as signed numbers.
fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_no_version_to_go_down_to() {
        assert_eq!(refused_target("3.6"), EtcdError::InvalidDowngradeTargetVersion);
        assert_eq!(refused_target("3.6.0-rc.1"), EtcdError::InvalidDowngradeTargetVersion);
        assert_eq!(refused_target("3"), EtcdError::WrongDowngradeVersionFormat);
    }

    #[test]
    fn alarms_are_worded_as_etcd_words_them() {
        let alarm = AlarmMember { member_id: 7, alarm: AlarmType::Nospace.into() };
        assert_eq!(alarm_text(&alarm), "memberID:7 alarm:NOSPACE ");
    }
}
