//! How the repair of the state stands, for the tasks and the findings; `repair` sets it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use quorate_etcd_kv::MemberInfo;
use quorate_etcd_proto::etcdserverpb::AlarmType;
use quorate_raft::Mono;

use super::{MachineInput, Published, Shared};

/// The apply side's report on damage in the state.
#[derive(Debug, Default)]
pub(crate) struct DamageStatus {
    /// The next entry needs a damaged block.
    pub(crate) is_stalled: AtomicBool,
    /// Several attempts in a row have repaired nothing.
    pub(crate) is_stuck: AtomicBool,
    /// The time at which the last damage was gone, and its error.
    pub(crate) repaired: Mutex<Option<(Mono, String)>>,
    /// The members' records as the apply side last read them.
    pub(crate) member_infos: Mutex<Vec<MemberInfo>>,
}

impl Published {
    /// Whether damage in this state is repaired. Otherwise it ends the member.
    pub(crate) fn is_repaired(&self) -> bool {
        self.takes_rows && self.sizes.is_in_tables.load(Relaxed)
    }
}

impl Shared {
    /// Has the apply side take a step of the repair. One input waits at most.
    pub(crate) fn ask_for_repair(&self) {
        if !self.machine.lock().iter().any(|input| matches!(input, MachineInput::Repair)) {
            self.tell_machine(MachineInput::Repair);
        }
    }

    /// Whether an alarm says that this member's state differs from the others'.
    pub(crate) fn has_corruption_alarm(&self) -> bool {
        let me = self.host.identity.me.0;
        let alarms = self.state.reader.load().alarms().unwrap_or_default();
        alarms.iter().any(|it| it.member_id == me && it.alarm() == AlarmType::Corrupt)
    }

    /// The members' records. They hold the peers' addresses, which a repair needs, so damage in
    /// them must not make this member forget them.
    pub(crate) fn member_infos(&self) -> Vec<MemberInfo> {
        let stored = self.state.reader.load().member_infos();
        stored.unwrap_or_else(|_| self.damage.member_infos.lock().clone())
    }
}
