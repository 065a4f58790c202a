//! The NOSPACE alarm for full disks, in a cluster that requires signatures.
//!
//! There no member can raise an alarm alone, or a liar could stop all writes. Each announces
//! whether its disk is full, and the alarm is in force while more than f do. It is derived from the
//! stored announcements, and honest members then order nothing that grows the state. Applying a
//! block never depends on it, so a member of 0.2.0 computes the same state.
//!
//! A liar, or a member of 0.2.0, can still order the puts that users have signed. Once those exceed
//! [`OVERRUN_BYTES_MAX`], every honest member announces a closed quota. That decides the agreed
//! quota, which every release enforces when it applies a block. The next such put then raises the
//! quota's alarm, which only an operator clears; that is why members do not close it at once.

use std::collections::BTreeMap;

use quorate_bft::protocol::liars_tolerated;
use quorate_etcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use quorate_sorted::SharedSort;

use crate::request::Announcement;

/// The bytes of growing commands that may run during the alarm before members close the quota. It
/// spares the requests that honest members took just before the alarm.
pub(crate) const OVERRUN_BYTES_MAX: u64 = 1 << 20;
/// The growth of the state for a command beyond its own bytes.
pub(super) const OVERRUN_COMMAND_BYTES: u64 = 64;

/// An alarm for each full member of a cluster of size `members`, unless all of them may be lying.
pub(super) fn in_force(
    announced: &BTreeMap<u64, Announcement>,
    members: usize,
) -> Vec<AlarmMember> {
    let full = announced.iter().filter(|(_, announcement)| announcement.is_disk_full());
    if full.clone().count() <= liars_tolerated(members) {
        return Vec::new();
    }
    full.map(|(&member_id, _)| AlarmMember { member_id, alarm: AlarmType::Nospace.into() })
        .collect()
}

/// Adds `disk_alarms` to the key space's `alarms`, and keeps their order by kind and member.
pub(crate) fn merge_alarms(alarms: &mut Vec<AlarmMember>, disk_alarms: &[AlarmMember]) {
    alarms.extend(disk_alarms);
    alarms.shared_sort_by_key(|it| (it.alarm, it.member_id));
    alarms.dedup();
}
