//! Calls to a region's leader, on whichever store it is.

use std::{sync::Arc, time::Duration};

use futures_channel::oneshot;
use quorate_tikv_placement::{PlacementCommand, PlacementQuery, PlacementReply};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use quorate_tikv_store::{RegionError, StoreHandle};

use super::{
    Core,
    message::{Call, Message, Outcome, Ticket},
    task,
};
use crate::PdError;

/// The most calls of one store that wait for a reply.
const PENDING_CALLS_MAX: usize = 1 << 16;

/// The region of a call that is for a store.
const NO_REGION: RegionId = RegionId(0);

/// The timeouts of one attempt of a call, and of all attempts together.
#[derive(Clone, Copy)]
struct Timeouts {
    attempt: Duration,
    total: Duration,
}

/// Long enough for an election, and shorter than the 3 s after which the Go client gives up.
const READ: Timeouts =
    Timeouts { attempt: Duration::from_secs(1), total: Duration::from_millis(2_500) };
const WRITE: Timeouts =
    Timeouts { attempt: Duration::from_secs(5), total: Duration::from_secs(10) };

pub(super) struct PendingCall {
    region: RegionId,
    to: StoreId,
    deadline: Duration,
    sender: oneshot::Sender<Result<Outcome, PdError>>,
}

/// The callback of a request to the store.
type Done<T> = Box<dyn FnOnce(Result<T, RegionError>) + Send>;

impl Core {
    /// The last of `count` consecutive timestamps.
    pub(crate) async fn timestamps(self: &Arc<Self>, count: u32) -> Result<u64, PdError> {
        number(&self.call_pd_leader(Call::Timestamps(count), READ).await?)
    }

    /// Replicates a command. It may be applied more than once.
    pub(crate) async fn write(
        self: &Arc<Self>,
        command: PlacementCommand,
    ) -> Result<PlacementReply, PdError> {
        self.call_pd_leader(Call::Write(command), WRITE).await
    }

    /// A linearizable read.
    pub(crate) async fn read(
        self: &Arc<Self>,
        query: PlacementQuery,
    ) -> Result<PlacementReply, PdError> {
        self.call_pd_leader(Call::Read(query), READ).await
    }

    /// The first of `count` consecutive unused ids.
    pub(crate) async fn allocate_ids(self: &Arc<Self>, count: u32) -> Result<u64, PdError> {
        let floor = self.config.first_free_region_id;
        number(&self.write(PlacementCommand::AllocateIds { count, floor }).await?)
    }

    async fn call_pd_leader(
        self: &Arc<Self>,
        call: Call,
        timeouts: Timeouts,
    ) -> Result<PlacementReply, PdError> {
        let deadline = self.now() + timeouts.total;
        loop {
            let patience = timeouts.attempt.min(deadline.saturating_sub(self.now()));
            match self.call(PLACEMENT_REGION, call.clone(), patience).await {
                Ok(Outcome::Placement(PlacementReply::Refused(why))) => {
                    return Err(PdError::Invalid(why));
                }
                Ok(Outcome::Placement(reply)) => return Ok(reply),
                Ok(Outcome::Regions(_) | Outcome::Recovery(_)) => return Err(unexpected_reply()),
                Err(PdError::Unavailable(_)) if self.now() < deadline => self.pause().await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// One attempt at the leader of `region`.
    pub(super) async fn call(
        self: &Arc<Self>,
        region: RegionId,
        call: Call,
        patience: Duration,
    ) -> Result<Outcome, PdError> {
        self.call_at(region, None, call, patience).await
    }

    /// One attempt at a store, whatever it leads.
    pub(super) async fn call_store(
        self: &Arc<Self>,
        store: StoreId,
        call: Call,
        patience: Duration,
    ) -> Result<Outcome, PdError> {
        self.call_at(NO_REGION, Some(store), call, patience).await
    }

    async fn call_at(
        self: &Arc<Self>,
        region: RegionId,
        store: Option<StoreId>,
        call: Call,
        patience: Duration,
    ) -> Result<Outcome, PdError> {
        let (sender, receiver) = oneshot::channel();
        let (to, ticket) = {
            let mut state = self.state.lock();
            if state.is_stopped {
                return Err(PdError::Stopped);
            }
            if state.calls.len() >= PENDING_CALLS_MAX {
                return Err(PdError::Unavailable("too many requests wait for placement".into()));
            }
            let Some(to) = store.or_else(|| state.leader_of(region)) else {
                self.hurry(&mut state, region);
                return Err(PdError::Unavailable(format!("region {region} has no leader")));
            };
            let ticket = state.ticket();
            let deadline = self.now() + patience;
            state.calls.insert(ticket, PendingCall { region, to, deadline, sender });
            (to, ticket)
        };
        if to == self.config.store.id {
            self.serve(to, ticket, call);
        } else {
            self.send(to, Message::Call(ticket, call));
        }
        receiver.await.unwrap_or(Err(PdError::Stopped))
    }

    #[cfg(test)]
    pub(crate) fn pending_calls(&self) -> usize {
        self.state.lock().calls.len()
    }

    pub(super) fn end_call(&self, ticket: Ticket, outcome: Result<Outcome, PdError>) {
        let pending = self.state.lock().calls.remove(&ticket);
        if let Some(pending) = pending {
            _ = pending.sender.send(outcome);
        }
    }

    /// Ends the calls that are overdue, or whose store is down or has a known successor.
    pub(super) fn end_hopeless_calls(&self) {
        let now = self.now();
        let mut state = self.state.lock();
        let is_hopeless = |call: &PendingCall| {
            call.deadline <= now
                || !state.peers.is_up(call.to)
                || state.leader_of(call.region).is_some_and(|leader| leader != call.to)
        };
        let hopeless = state.calls.iter().filter(|(_, call)| is_hopeless(call));
        let tickets: Vec<Ticket> = hopeless.map(|(ticket, _)| *ticket).collect();
        let calls: Vec<_> = tickets.iter().filter_map(|it| state.calls.remove(it)).collect();
        drop(state);
        for PendingCall { region, to, sender, .. } in calls {
            let why = match region {
                NO_REGION => "it has not answered".to_owned(),
                _ => format!("the leader of region {region}, on store {to}, has not answered"),
            };
            _ = sender.send(Err(PdError::Unavailable(why)));
        }
    }

    /// Answers a call of any store, this one too.
    pub(super) fn serve(self: &Arc<Self>, from: StoreId, ticket: Ticket, call: Call) {
        let core = Arc::clone(self);
        task::spawn(async move {
            let outcome = core.outcome_of(call).await;
            if from == core.config.store.id {
                core.end_call(ticket, outcome);
            } else {
                core.send(from, Message::Return(ticket, outcome));
            }
        });
    }

    async fn outcome_of(self: &Arc<Self>, call: Call) -> Result<Outcome, PdError> {
        Ok(Outcome::Placement(match call {
            Call::Timestamps(count) => PlacementReply::Number(self.grant(count).await?),
            Call::Write(PlacementCommand::RaiseTimestampBound(floor)) => {
                PlacementReply::Number(self.skip_here(floor).await?)
            }
            Call::Write(command) => self.write_here(&command, None).await?,
            Call::Read(query) => {
                let view = self.confirm().await?;
                quorate_tikv_placement::query(&query, &*view.view).map_err(unreadable)?
            }
            Call::Recovery(call) => return self.answer_recovery(call).await.map(Outcome::Recovery),
            Call::Order(region, epoch, order) => {
                let ask =
                    |store: &StoreHandle, done| store.order(region, epoch, order.into(), done);
                return self.request(ask).await.map(Outcome::Regions);
            }
        }))
    }

    /// A request to this store as a future.
    pub(super) async fn request<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&StoreHandle, Done<T>),
    ) -> Result<T, PdError> {
        let (sender, receiver) = oneshot::channel();
        ask(self.store()?, Box::new(|result| _ = sender.send(result)));
        Ok(receiver.await.unwrap_or(Err(RegionError::Undetermined))?)
    }
}

pub(crate) fn number(reply: &PlacementReply) -> Result<u64, PdError> {
    if let PlacementReply::Number(number) = reply { Ok(*number) } else { Err(unexpected_reply()) }
}

pub(crate) fn unexpected_reply() -> PdError {
    PdError::Invalid("placement's reply does not fit the request".into())
}

pub(super) fn unreadable(error: impl std::fmt::Display) -> PdError {
    PdError::Unavailable(format!("the placement region can't be read: {error}"))
}
