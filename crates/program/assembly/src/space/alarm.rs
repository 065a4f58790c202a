//! The NOSPACE alarm that a member raises under its own id when its disk is full.
//!
//! A member of the Byzantine-safe mode does that. It clears only an alarm that it raised itself. An
//! empty file records that across a restart, so that an operator's alarm stays.
//!
//! Under Raft the majority decides, in `quorate-etcd-server`. There a member only clears the alarm
//! that it has raised with an earlier release.

use std::{
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use quorate_duties::DiskRoom;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};
use quorate_etcd_server::Handle;
use quorate_tasks::Moment;

use crate::{Volumes, volumes::create_marker};

/// The marker file of an alarm that the member raised for its full disk.
pub(super) const MARK_FILE: &str = "disk-alarm";
/// The delay before a failed or unanswered proposal is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Whether a proposal was applied.
pub type Applied = Pin<Box<dyn Future<Output = bool> + Send>>;

/// The member's operations that the alarm needs.
pub trait AlarmPort: Send + 'static {
    /// Whether its alarm is raised. `None`: it has not caught up, or never raises one.
    fn is_raised(&self) -> Option<bool>;

    /// Proposes to raise or clear it.
    fn change(&self, action: AlarmAction) -> Applied;

    /// Passes the size of the reserve to the member.
    fn keep_reserve(&self, _bytes: u64) {}

    /// Whether it raises its alarm when its disk is full.
    fn raises_alarm(&self) -> bool {
        true
    }

    /// Reports a new measurement, and whether the marker file of its alarm exists.
    fn measured(&self, _is_marked: bool) {}
}

/// Whether the member's alarm is raised. `None`: it has not caught up, or is a witness.
pub fn is_alarm_raised(member: &impl Backend) -> Option<bool> {
    // A witness stores no values, so others' writes don't fill its disk.
    if member.catching_up().is_some() || member.is_witness() {
        return None;
    }
    let AlarmRequest { member_id, alarm, .. } = alarm_request(member, AlarmAction::Get);
    Some(member.reader().alarms().ok()?.contains(&AlarmMember { member_id, alarm }))
}

/// The request that raises or clears the member's alarm.
pub fn alarm_request(member: &impl Backend, action: AlarmAction) -> AlarmRequest {
    let member_id = member.identity().member_id;
    AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() }
}

impl AlarmPort for Handle {
    fn is_raised(&self) -> Option<bool> {
        is_alarm_raised(self)
    }

    fn change(&self, action: AlarmAction) -> Applied {
        Box::pin(self.propose_alarm(alarm_request(self, action)))
    }

    fn keep_reserve(&self, bytes: u64) {
        self.host().keep_free_of_snapshots(bytes / 2);
    }

    fn raises_alarm(&self) -> bool {
        self.alarms_for_own_disk()
    }

    fn measured(&self, is_marked: bool) {
        self.disk_measured(is_marked);
    }
}

pub(super) struct DiskAlarm {
    member: Box<dyn AlarmPort>,
    volumes: Arc<dyn Volumes>,
    mark: PathBuf,
    is_marked: bool,
    /// The last proposal and its time, until it is known to be applied.
    proposed: Option<(AlarmAction, Moment, Applied)>,
}

impl DiskAlarm {
    pub(super) fn new(
        member: Box<dyn AlarmPort>,
        volumes: Arc<dyn Volumes>,
        data_dir: &Path,
    ) -> Self {
        let mark = data_dir.join(MARK_FILE);
        Self { member, is_marked: volumes.exists(&mark), volumes, mark, proposed: None }
    }

    /// Raises or clears the alarm according to `room`.
    pub(super) fn tend(&mut self, now: Moment, room: &DiskRoom) {
        self.member.keep_reserve(room.reserve_bytes());
        self.member.measured(self.is_marked);
        if let Some((action, at, applied)) = &mut self.proposed {
            match applied.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(true) if *action == AlarmAction::Deactivate => self.set_mark(false),
                Poll::Ready(true) => {}
                _ if now.since(*at) >= RETRY_INTERVAL => {}
                Poll::Ready(false) => return *applied = Box::pin(std::future::pending()),
                Poll::Pending => return,
            }
            self.proposed = None;
        }
        let is_full = room.level().is_full() && self.member.raises_alarm();
        if !is_full && !self.is_marked {
            return;
        }
        let action = match self.member.is_raised() {
            Some(false) if is_full => AlarmAction::Activate,
            // Even if it is not raised: a proposal to raise it may still be in flight.
            Some(_) if !is_full => AlarmAction::Deactivate,
            Some(_) | None => return,
        };
        self.set_mark(true);
        self.proposed = Some((action, now, self.member.change(action)));
        tracing::info!(
            action = action.as_str_name(),
            "changing the NOSPACE alarm to match the free disk space"
        );
    }

    fn set_mark(&mut self, is_marked: bool) {
        if std::mem::replace(&mut self.is_marked, is_marked) == is_marked {
            return;
        }
        let changed = if is_marked {
            create_marker(&*self.volumes, &self.mark)
        } else {
            self.volumes.remove(&self.mark)
        };
        if let Err(error) = changed {
            let file = self.mark.display();
            tracing::warn!(%file, %error, "after a restart, clear the alarm NOSPACE by hand");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;

    impl AlarmPort for Arc<AtomicBool> {
        fn is_raised(&self) -> Option<bool> {
            Some(self.load(Relaxed))
        }

        fn change(&self, action: AlarmAction) -> Applied {
            self.store(action == AlarmAction::Activate, Relaxed);
            Box::pin(std::future::ready(true))
        }
    }

    #[test]
    fn member_clears_its_own_alarm_after_a_restart_and_leaves_an_operators() {
        let dir = tempfile::tempdir().unwrap();
        let raised = Arc::new(AtomicBool::new(false));
        let run_with = |free_bytes| {
            let mut alarm = DiskAlarm::new(
                Box::new(raised.clone()),
                Arc::new(quorate_vfs::RealVfs),
                dir.path(),
            );
            let room = DiskRoom::default();
            room.observe(free_bytes, 100);
            (0..3).for_each(|_| alarm.tend(Moment::default(), &room));
            raised.load(Relaxed)
        };
        assert_eq!([500, 99, 99, 500].map(run_with), [false, true, true, false]);
        raised.store(true, Relaxed);
        assert_eq!([500, 99, 500].map(run_with), [true; 3]);
    }
}
