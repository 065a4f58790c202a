//! The source's alarms, which decide whether its entries take effect.
//!
//! Source: etcd 3.5 `server/etcdserver/apply.go` (`Alarm`); from 3.6 on, `apply/uber_applier.go`.

use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};

use super::StandbyRecord;

/// The most alarms of a source that are kept. Of each kind one is always kept.
pub(super) const SOURCE_ALARMS_MAX: usize = 1024;

impl StandbyRecord {
    pub(super) fn raise_source_alarm(&mut self, alarm: AlarmMember) {
        let count = self.source_alarms.len() + self.lifted_alarms.len();
        let has_room = count < SOURCE_ALARMS_MAX || !self.lists_alarm(alarm.alarm());
        let is_lifted = self.lifted_alarms.iter().any(|lifted| lifted.alarm == alarm.alarm);
        let list = if is_lifted { &mut self.lifted_alarms } else { &mut self.source_alarms };
        if has_room && alarm.alarm() != AlarmType::None && !list.contains(&alarm) {
            list.push(alarm);
        }
    }

    /// With `replaces`, the first alarm of a kind lifts all others, and so does the end of its
    /// last.
    pub(super) fn follow_alarm(&mut self, request: AlarmRequest, replaces: bool) {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let was_listed = self.lists_alarm(alarm.alarm());
        match request.action() {
            AlarmAction::Activate if alarm.alarm() != AlarmType::None => {
                if replaces && !was_listed {
                    self.lifted_alarms.append(&mut self.source_alarms);
                }
                self.raise_source_alarm(alarm);
            }
            AlarmAction::Deactivate => {
                self.source_alarms.retain(|raised| *raised != alarm);
                self.lifted_alarms.retain(|raised| *raised != alarm);
                if replaces && was_listed && !self.lists_alarm(alarm.alarm()) {
                    self.lifted_alarms.append(&mut self.source_alarms);
                }
            }
            AlarmAction::Activate | AlarmAction::Get => {}
        }
    }

    fn lists_alarm(&self, kind: AlarmType) -> bool {
        self.source_alarms.iter().chain(&self.lifted_alarms).any(|raised| raised.alarm() == kind)
    }
}
