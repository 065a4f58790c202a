//! The NOSPACE alarm that a member of release 0.2.0 to 0.5.0 raises for its full disk.
//!
//! It has the member's id, like an operator's alarm and the quota's, and only that member clears
//! it. So when such an alarm appears, the others ask the member for its findings. If they show a
//! full disk and a state well within its quota, the alarm is cleared once the member is silent or
//! removed. Any other alarm stays, also one that was raised before this member started.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicBool},
};

use bytes::Bytes;
use quorate_duties::codes::{members::QUOTA_LOW, space::DISK_FULL};
use quorate_etcd_api::examination;
use quorate_etcd_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_host::nanoseconds;
use quorate_node::{PeerMessage, Scope};
use quorate_raft::NodeId;

use super::{alarm, reports, reports::Reports};
use crate::messages::{Answer, Call};
use crate::shared::{Shared, room::OldAlarms};

/// The id of the question for a member's findings. No other call has it.
pub(super) const CALL_ID: u64 = u64::MAX - 2;

impl OldAlarms {
    /// Whether it matters which peers run an earlier release, and which are silent.
    pub(super) fn needs_reports(&self) -> bool {
        !self.unexplained.is_empty() || !self.for_disks.is_empty()
    }
}

/// Notes which alarms have appeared and disappeared.
pub(super) fn observe(shared: &Shared, alarms: &mut OldAlarms, raised: BTreeSet<NodeId>) {
    let now = shared.host.clock.now();
    alarms.unexplained.retain(|member, deadline| raised.contains(member) && now < *deadline);
    alarms.for_disks.retain(|member| raised.contains(member));
    for member in alarms.raised.iter().flat_map(|before| raised.difference(before)) {
        if shared.replica.members().contains(*member) {
            alarms.unexplained.insert(*member, now.after(nanoseconds(reports::lifetime(shared))));
        }
    }
    alarms.raised = alarm::may_propose(shared).then_some(raised);
}

/// Asks for the causes of new alarms, and clears those that have outlived their members.
pub(super) fn tend(
    shared: &Shared,
    reports: &Reports<'_>,
    alarms: &OldAlarms,
    is_proposing: &Arc<AtomicBool>,
) {
    for member in alarms.unexplained.keys().filter(|it| reports.is_old_release(**it)) {
        let body = Call::Question(Bytes::from_static(examination::REPORT_QUESTION)).encode();
        shared.host.send(*member, PeerMessage::ServiceRequest { id: CALL_ID, body });
    }
    // A follower that alone has lost a member would clear the alarm each time that it is raised.
    let leader = shared.replica.status.leader();
    let decides =
        leader.is_some_and(|it| it == shared.host.identity.me || reports.is_old_release(it));
    let is_gone = |it: &&NodeId| reports.is_silent(**it) || !reports.members.contains(**it);
    if let Some(member) = alarms.for_disks.iter().find(is_gone).filter(|_| decides) {
        alarm::propose(shared, AlarmAction::Deactivate, *member, Scope::Anywhere, is_proposing);
    }
}

/// Takes a member's findings.
pub(super) fn take_findings(shared: &Shared, from: NodeId, body: Bytes) {
    let Some(Answer::Inspected(answer)) = Answer::decode(body) else { return };
    let Some(codes) = examination::reported_codes(&answer) else { return };
    let alarms = &mut shared.room.lock().old_alarms;
    let is_for_disk = codes.contains(DISK_FULL.name) && !codes.contains(QUOTA_LOW.name);
    if alarms.unexplained.remove(&from).is_some() && is_for_disk {
        alarms.for_disks.insert(from);
    }
}
