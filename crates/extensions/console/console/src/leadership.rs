//! Leadership transfer from any member's console. etcd's API accepts that request only at the
//! leader, which a browser cannot reach from another member's page.

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::auth::{Caller, Privilege};
use serde_json::Value;
use tonic::Status;

use crate::{Console, member::Question};

impl Console {
    /// Asks the leader to transfer leadership to `to`. The leader checks the caller's role again.
    pub(crate) async fn move_leader(
        &self,
        caller: Option<Caller>,
        to: u64,
    ) -> Result<Value, Status> {
        let leader = self.handle.status().leader;
        let leader = leader.ok_or_else(|| Status::unavailable("etcdserver: no leader"))?;
        let caller = caller.map(|caller| (caller.user, caller.revision));
        self.ask(leader, Question::HandOver { to, caller }).await.map_err(Status::unavailable)
    }

    /// The leader's part. It blocks until the transfer has ended.
    pub(crate) fn hand_over(
        &self,
        to: u64,
        caller: Option<(String, u64)>,
    ) -> Result<Value, String> {
        let caller = caller.map(|(user, revision)| Caller { user, revision });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let transfer = async {
            self.handle.confirm(caller.as_ref(), Privilege::Maintenance).await?;
            self.handle.move_leader_for(caller.as_ref(), to).await
        };
        let outcome = runtime.map_err(|error| error.to_string())?.block_on(transfer);
        outcome.map(|()| Value::Null).map_err(|error| Status::from(error).message().to_owned())
    }
}
