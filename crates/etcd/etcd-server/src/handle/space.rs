//! The entry points for the task that measures the disk.

use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::AlarmRequest;
use quorate_host::Waiter;
use quorate_node::Scope;
use tokio::sync::oneshot;

use super::Handle;

impl Handle {
    /// Acts on a new measurement of the disk. With `owes_disarm`, an earlier release has raised
    /// this member's alarm for its disk, and the member does not pause before that is cleared.
    pub fn disk_measured(&self, owes_disarm: bool) {
        self.0.room.lock().owes_disarm = owes_disarm;
        if self.0.config.disk.keys.level().is_full() || self.0.readiness.is_closed() {
            crate::room::tick(&self.0);
        }
    }

    /// Whether the member raises an alarm of its own for a full disk, as an injected bug does.
    pub fn alarms_for_own_disk(&self) -> bool {
        self.0.makes(quorate_etcd_member::Bug::OneDiskStopsAll)
    }

    /// Proposes to raise or clear an alarm. The answer, whether that was applied, needs no runtime.
    pub fn propose_alarm(&self, request: AlarmRequest) -> impl Future<Output = bool> + use<> {
        let (sender, applied) = oneshot::channel();
        let then = Waiter::Call(Box::new(move |result| {
            let _ = sender.send(matches!(result, Ok(Ok(_))));
        }));
        self.0.propose(&Command::Alarm(request), Scope::Anywhere, Some(then));
        async move { applied.await.unwrap_or(false) }
    }
}
