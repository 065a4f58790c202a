//! The alarm NOSPACE, for the program that watches the disk.

use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::AlarmRequest;
use quorate_host::Waiter;
use quorate_node::Scope;
use tokio::sync::oneshot;

use super::Handle;

impl Handle {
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
