//! The alarm NOSPACE for full disks.
//!
//! It is raised exactly while a voter that stores keys takes entries into its reserve, and the
//! voters with room are no quorum. A voter that stands in for an absent one first uses half of its
//! reserve, so that a restart fails no put. The leader decides by the present reports alone, so the
//! alarm outlives no member and needs no record. Under a leader of an earlier release, each member
//! does.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use quorate_duties::FULL_DISKS_ALARM_ID;
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use quorate_host::Waiter;
use quorate_node::Scope;
use quorate_raft::NodeId;

use super::reports::Reports;
use crate::shared::Shared;

/// The ids under which NOSPACE is raised. A state that cannot be read has none.
pub(super) fn raised(shared: &Shared) -> BTreeSet<NodeId> {
    let reader = shared.state.reader.load();
    if !reader.is_out_of_space() {
        return BTreeSet::new();
    }
    let alarms = reader.alarms().unwrap_or_default().into_iter();
    alarms.filter(|it| it.alarm() == AlarmType::Nospace).map(|it| NodeId(it.member_id)).collect()
}

/// Raises or clears the alarm if this member decides.
pub(super) fn tend(
    shared: &Shared,
    reports: &Reports<'_>,
    is_raised: bool,
    is_proposing: &Arc<AtomicBool>,
) {
    let status = &shared.replica.status;
    let scope = match (status.leads(), status.leader()) {
        (Some(term), _) => Scope::LeaderOf(term),
        (None, Some(leader)) if reports.is_old_release(leader) && may_propose(shared) => {
            Scope::Anywhere
        }
        (None, _) => return,
    };
    // A witness stores no values, so growth does not fill its disk.
    let stores_keys = |member: NodeId| reports.members.is_voter(member) && !member.is_witness();
    let in_reserve =
        reports.all().filter(|(id, it)| it.is_full && !it.is_paused && stores_keys(*id));
    let is_needed = in_reserve
        .filter(|(id, _)| is_raised || !reports.stands_in(*id))
        .map(|(id, _)| reports.quorum_without(id))
        .any(|others| others.is_some_and(|others| !others.has_room()));
    let action = match (is_raised, is_needed) {
        (false, true) => AlarmAction::Activate,
        (true, false) if reports.is_complete() => AlarmAction::Deactivate,
        _ => return,
    };
    propose(shared, action, NodeId(FULL_DISKS_ALARM_ID), scope, is_proposing);
}

/// Whether this follower knows the present alarms and members, and may change them.
pub(super) fn may_propose(shared: &Shared) -> bool {
    shared.readiness.serves() && !shared.host.identity.me.is_witness()
}

/// Proposes a change of the NOSPACE alarm with this `id`, unless another one is in flight.
pub(super) fn propose(
    shared: &Shared,
    action: AlarmAction,
    id: NodeId,
    scope: Scope,
    is_proposing: &Arc<AtomicBool>,
) {
    if is_proposing.swap(true, SeqCst) {
        return;
    }
    tracing::info!(
        action = action.as_str_name(),
        id = format!("{:x}", id.0),
        "changing the NOSPACE alarm to match the free disk space"
    );
    let alarm = AlarmType::Nospace.into();
    let request = AlarmRequest { action: action.into(), member_id: id.0, alarm };
    let is_proposing = Arc::clone(is_proposing);
    let then = Waiter::Call(Box::new(move |_| is_proposing.store(false, SeqCst)));
    shared.propose(&Command::Alarm(request), scope, Some(then));
}
