//! Sends a client's call to the leader, and retries until the request times out.

use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::{FEATURE_LEVEL_RECOVERY, RequestError, auth::Caller};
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
        loop {
            if self.is_overtaken(call) {
                return Err(ServerError::Refused(REMOVED_MEANWHILE.to_owned()));
            }
            crate::readiness::refuse_if_paused(&self.0)?;
            let answer = self.ask_once(call, deadline).await;
            if answer != Answer::TryAgain {
                return Ok(answer);
            }
            if clock.now() >= deadline {
                let leaderless = self.leaderless_for().is_some();
                return Err(if leaderless { ServerError::NoLeader } else { ServerError::Timeout });
            }
            clock.sleep_until(clock.now().after(nanoseconds(ASK_AGAIN_AFTER))).await;
        }
    }

    /// Whether `call` is a removal that is still to be made, and relies on a removed member.
    fn is_overtaken(&self, call: &Call) -> bool {
        let Call::Members(change) = call else { return false };
        let members = self.0.replica.members();
        members.contains(NodeId(change.id)) && !change.has_support_in(&members)
    }

    async fn ask_once(&self, call: &Call, deadline: Mono) -> Answer {
        match self.0.replica.status.leader() {
            None => Answer::TryAgain,
            Some(leader) if leader == self.0.host.identity.me => {
                let slot = Slot::here();
                let filled = Arc::clone(&slot);
                let done = move |answer| filled.fill(answer, &mut WakeBatch::default());
                self.0
                    .host
                    .without_wake(|| call.clone().serve(&self.0, done))
                    .run_inline_last()
                    .await;
                let answer = self.0.host.clock.before(deadline, Wait(slot)).await;
                answer.unwrap_or(Answer::TryAgain)
            }
            Some(leader) => match call {
                Call::Members(change) => Box::pin(self.forward(leader, change, deadline)).await,
                Call::Renew { .. }
                | Call::TimeToLive { .. }
                | Call::Question(_)
                | Call::Hash { .. }
                | Call::Rows(..)
                | Call::Snapshot
                | Call::Consult(_)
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
        // A leader of release 0.1.4 cannot decode the list.
        if !self.reader().feature_level().is_ok_and(|level| level >= FEATURE_LEVEL_RECOVERY) {
            change.relies_on.clear();
        }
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
        let slot = Slot::here();
        let mut asked = CallGuard::new(shared);
        let mut answer = Wait(Arc::clone(&slot));
        while shared.replica.status.leader() == Some(leader) && shared.host.clock.now() < deadline {
            let ask = || shared.calls.ask(shared, leader, call, &slot, &mut asked);
            shared.host.without_wake(ask).run_inline_last().await;
            let timeout_ns = nanoseconds(shared.config.election_timeout);
            let until = shared.host.clock.now().after(timeout_ns).min(deadline);
            if let Some(answer) = shared.host.clock.before(until, &mut answer).await {
                return answer;
            }
        }
        Answer::TryAgain
    }
}
