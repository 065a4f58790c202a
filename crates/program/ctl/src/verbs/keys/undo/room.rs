//! Asks the cluster whether its quota has room for an undo.

use quorate_etcd_proto::etcdserverpb::StatusRequest;
use quorate_undo::quota::Quota;

use crate::client::channel::Channel;

/// As [`Quota::check`]. It only warns if the quota is unknown: etcd tells it from 3.6 on, and only
/// to some users.
pub(super) async fn check(channel: &Channel, needed_bytes: u64) -> Result<Option<String>, String> {
    let unknown = |why: &str| Ok(Some(format!("the room in the quota is not known: {why}")));
    let status = match channel.unary(&StatusRequest {}).await {
        Ok(status) if status.db_size_quota == 0 => return unknown("the server does not tell it"),
        Ok(status) => status,
        Err(error) => return unknown(&error.text),
    };
    let quota = Quota {
        used_bytes: status.db_size.unsigned_abs(),
        // A negative quota is none.
        limit_bytes: u64::try_from(status.db_size_quota).unwrap_or(u64::MAX),
        has_alarm: status.errors.iter().any(|it| it.contains("alarm:NOSPACE")),
    };
    quota.check(needed_bytes)
}
