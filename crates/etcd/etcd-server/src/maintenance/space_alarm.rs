//! The alarm NOSPACE: a member raises it when its state outgrows the quota, and clears it when
//! there is room again.
//!
//! It clears only its own alarm, and only if it raised that itself or found it raised while nearly
//! full, as after a restart. An alarm that an operator raises to stop writes stays.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};
use quorate_host::Waiter;
use quorate_node::Scope;

use crate::shared::{Shared, SpaceAlarm};

/// There is room when the state is smaller or the quota is larger than when the alarm was raised,
/// and one part in this many of the quota is free.
const FREE_PART: u64 = 10;
/// The room must last this long, so that a script that frees space and then disarms the alarm still
/// finds it.
const ROOM_LASTED: Duration = Duration::from_secs(5);

/// Raises the alarm after a write was refused for the quota.
pub(crate) fn raise(shared: &Arc<Shared>, live_bytes: u64) {
    let mut alarm = shared.space_alarm.lock();
    if alarm.is_proposed || shared.state.reader.load().is_out_of_space() {
        return;
    }
    let refused_at = (!is_nearly_full(live_bytes, shared.quota_bytes()))
        .then(|| shared.state.reader.load().compact_revision());
    *alarm = SpaceAlarm {
        is_proposed: true,
        refused_at,
        full_bytes: Some(live_bytes),
        full_quota_bytes: shared.quota_bytes(),
        room_since: None,
    };
    drop(alarm);
    tracing::warn!(live_bytes, quota_bytes = shared.quota_bytes(), "out of quota");
    propose(shared, AlarmAction::Activate);
}

/// Clears the alarm when it is due. To be called at each tick.
pub(crate) fn tick(shared: &Arc<Shared>) {
    let mut alarm = shared.space_alarm.lock();
    if alarm.is_proposed {
        return;
    }
    let reader = shared.state.reader.load();
    if !reader.is_out_of_space() || !reader.alarms().is_ok_and(|all| all.contains(&own(shared))) {
        *alarm = SpaceAlarm::default();
        return;
    }
    let live_bytes = shared.state.sizes.live.load(Relaxed);
    let quota_bytes = shared.quota_bytes();
    if is_nearly_full(live_bytes, quota_bytes) {
        (alarm.full_bytes, alarm.refused_at) = (Some(live_bytes), None);
        alarm.full_quota_bytes = quota_bytes;
    }
    let has_shrunk =
        Some(live_bytes) < alarm.full_bytes && alarm.refused_at < Some(reader.compact_revision());
    let has_room = has_shrunk || alarm.full_bytes.is_some() && quota_bytes > alarm.full_quota_bytes;
    let clock = &shared.host.clock;
    alarm.room_since = has_room.then(|| alarm.room_since.unwrap_or(clock.now()));
    if alarm.room_since.take_if(|since| clock.elapsed(*since) >= ROOM_LASTED).is_some() {
        alarm.is_proposed = true;
        drop(alarm);
        tracing::info!(live_bytes, quota_bytes, "space was freed: the NOSPACE alarm is cleared");
        propose(shared, AlarmAction::Deactivate);
    }
}

fn is_nearly_full(live_bytes: u64, quota_bytes: u64) -> bool {
    live_bytes > quota_bytes - quota_bytes / FREE_PART
}

fn own(shared: &Shared) -> AlarmMember {
    AlarmMember { member_id: shared.host.identity.me.0, alarm: AlarmType::Nospace.into() }
}

fn propose(shared: &Arc<Shared>, action: AlarmAction) {
    let AlarmMember { member_id, alarm } = own(shared);
    let request = AlarmRequest { action: action.into(), member_id, alarm };
    let server = Arc::clone(shared);
    let then = Waiter::Call(Box::new(move |_| server.space_alarm.lock().is_proposed = false));
    shared.propose(&Command::Alarm(request), Scope::Anywhere, Some(then));
}
