//! Carries out actions, through the same checks as an operator's requests.

use std::time::Duration;

use quorate_advice::ClusterAction;
use quorate_etcd_api::backend::{Backend, MembersChange};
use quorate_etcd_server::Handle;
use quorate_tasks::Runtime;

use crate::service::{PeerQuestion, ask};

/// An action that takes longer counts as failed.
const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) async fn carry_out(
    runtime: Runtime,
    handle: Handle,
    action: ClusterAction,
) -> Result<(), String> {
    let change = |change| async { handle.change_members(change).await.map(drop) };
    let work = async {
        if !matches!(action, ClusterAction::MoveLeader { .. } | ClusterAction::Throttle { .. }) {
            // A deposed leader must not change the membership or rely on a stale store table. A
            // follower passes the barrier too, and would forward the change.
            handle.read_barrier().await.map_err(|error| error.to_string())?;
            if handle.status().leader != Some(handle.identity().member_id) {
                return Err("this member does not lead any more".into());
            }
        }
        if let ClusterAction::Rebuild { member } = action {
            handle.check_member_loss(member, true).map_err(|error| error.to_string())?;
        }
        let outcome = match action {
            ClusterAction::MoveLeader { to } => handle.move_leader(to).await,
            ClusterAction::Demote { member } => change(MembersChange::Demote(member)).await,
            ClusterAction::Promote { member } => change(MembersChange::Promote(member)).await,
            ClusterAction::Remove { member } => handle.remove_spare_member(member).await,
            // The members read it from the leader's vitals.
            ClusterAction::Throttle { .. } => Ok(()),
            ClusterAction::Rebuild { member } => {
                let leader = handle.identity().member_id;
                return ask(&handle, member, &PeerQuestion::Rebuild { leader }).await.map(drop);
            }
        };
        outcome.map_err(|error| error.to_string())
    };
    runtime.timeout(PATIENCE, work).await.unwrap_or_else(|_| Err("it timed out".into()))
}
