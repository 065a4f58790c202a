//! Sends a client's call to the leader, and retries until the request times out.

use quorate_etcd_api::backend::{Backend, MembersChange, ServerError};
use quorate_etcd_kv::{RequestError, auth::Caller};
use quorate_host::{
    nanoseconds,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_raft::{Mono, NodeId};
use std::{sync::Arc, time::Duration};

use super::Handle;
use crate::members::require_root;
use crate::messages::{Answer, Call, ForwardedChange, Requester, checks_callers};
use crate::shared::CallGuard;

/// How long to wait before asking the leader again.
pub(crate) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

const REMOVED_MEANWHILE: &str = "another member with a store was removed meanwhile, so regions may \
                                 need this one: check `quorate ctl member list`, and try again";

impl Handle {
    /// Requires the role `root` in a state that holds everything acknowledged before this call.
    pub(crate) async fn require_root_now(
        &self,
        caller: Option<&Caller>,
    ) -> Result<(), ServerError> {
        self.read_barrier().await?;
        require_root(&self.reader(), caller)
    }

    /// Asks the leader, which may be this member, until it answers or the request times out.
    pub(crate) async fn ask_leader(&self, call: &Call) -> Result<Answer, ServerError> {
        let clock = &self.0.host.clock;
        let deadline = clock.now().after(nanoseconds(self.0.request_timeout()));
        let relied_on = self.other_store_members(call)?;
        loop {
            let answer = self.ask_once(call, deadline).await;
            if answer != Answer::TryAgain {
                return Ok(answer);
            }
            if clock.now() >= deadline {
                let leaderless = self.leaderless_for().is_some();
                return Err(if leaderless { ServerError::NoLeader } else { ServerError::Timeout });
            }
            clock.sleep_until(clock.now().after(nanoseconds(ASK_AGAIN_AFTER))).await;
            if let Some((leaving, others)) = &relied_on {
                let members = self.0.replica.members();
                if members.contains(*leaving) && others.iter().any(|it| !members.contains(*it)) {
                    return Err(ServerError::Refused(REMOVED_MEANWHILE.to_owned()));
                }
            }
        }
    }

    /// For a removal: the member that leaves, and the others that have a store. The check that the
    /// regions can spare the first has counted on those.
    fn other_store_members(
        &self,
        call: &Call,
    ) -> Result<Option<(NodeId, Vec<NodeId>)>, ServerError> {
        let Call::Members(ForwardedChange { change: MembersChange::Remove(id), .. }) = call else {
            return Ok(None);
        };
        let (table, members) =
            (self.0.state.reader.load().store_table()?, self.0.replica.members());
        let Some(table) = table.filter(|table| table.of_member(*id).is_some()) else {
            return Ok(None);
        };
        let all = table.stores.iter().map(|row| NodeId(row.member));
        Ok(Some((NodeId(*id), all.filter(|it| it.0 != *id && members.contains(*it)).collect())))
    }

    async fn ask_once(&self, call: &Call, deadline: Mono) -> Answer {
        match self.0.replica.status.leader() {
            None => Answer::TryAgain,
            Some(leader) if leader == self.0.host.identity.me => {
                let slot = Slot::here();
                let filled = Arc::clone(&slot);
                let done = move |answer| filled.fill(answer, &mut WakeBatch::default());
                self.0.host.quietly(|| call.clone().serve(&self.0, done)).attend_last().await;
                let answer = self.0.host.clock.before(deadline, Wait(slot)).await;
                answer.unwrap_or(Answer::TryAgain)
            }
            Some(leader) => match call {
                Call::Members(change) => Box::pin(self.forward(leader, change, deadline)).await,
                Call::Renew { .. }
                | Call::TimeToLive { .. }
                | Call::Question(_)
                | Call::Hash { .. }
                | Call::Inspect => self.ask_other(leader, call, deadline).await,
            },
        }
    }

    /// Sends a membership change in the form that this leader understands.
    async fn forward(&self, leader: NodeId, change: &ForwardedChange, deadline: Mono) -> Answer {
        let inspected = self.ask_other(leader, &Call::Inspect, deadline).await;
        let Some(is_checked) = checks_callers(inspected) else {
            return Answer::TryAgain;
        };
        let mut change = change.clone();
        if !is_checked && let Requester::Client(caller) = &change.requester {
            match self.require_root_now(caller.as_ref()).await {
                Ok(()) => change.requester = Requester::Member(self.0.host.identity.me),
                Err(ServerError::Request(RequestError::Auth(why))) => return Answer::Denied(why),
                Err(_) => return Answer::TryAgain,
            }
        }
        self.ask_other(leader, &Call::Members(change), deadline).await
    }

    /// Asks another member while it leads, and repeats the call after each election timeout in case
    /// it was lost. The first answer to any attempt counts, so a slower link still works.
    async fn ask_other(&self, leader: NodeId, call: &Call, deadline: Mono) -> Answer {
        let shared = &self.0;
        let (slot, mut asked) = (Slot::here(), CallGuard::new(shared));
        let mut answer = Wait(Arc::clone(&slot));
        while shared.replica.status.leader() == Some(leader) && shared.host.clock.now() < deadline {
            let ask = || shared.calls.ask(shared, (leader, call), &slot, &mut asked);
            shared.host.quietly(ask).attend_last().await;
            let timeout_ns = nanoseconds(shared.config.election_timeout);
            let until = shared.host.clock.now().after(timeout_ns).min(deadline);
            if let Some(answer) = shared.host.clock.before(until, &mut answer).await {
                return answer;
            }
        }
        Answer::TryAgain
    }
}
