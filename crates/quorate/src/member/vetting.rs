//! Proposes a command once the peers are known to read it.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use quorate_host::{
    Pending, Replica, Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;

use super::Member;
use crate::{
    Error, RequestId, StateMachine,
    command::{self, Command},
    machine::Encoded,
};

type Answered<A> = Arc<Slot<Result<A, quorate_host::Error>>>;

fn propose<A: Send>(
    replica: &Replica,
    pending: &Pending<A>,
    request: Option<RequestId>,
    command: &[u8],
    slot: Answered<A>,
) {
    let entry = match request {
        Some(request) => Command::Once(request, command).encode().into(),
        None => command::plain(command),
    };
    replica.propose(pending, &entry, Scope::Anywhere, Some((Waiter::Task(slot), None)));
}

impl<M: StateMachine> Member<M> {
    /// Proposes `command`, unless a peer cannot read it, and waits for its answer.
    pub(super) async fn propose_vetted<A: Send + 'static>(
        &self,
        pending: &Arc<Pending<A>>,
        request: Option<RequestId>,
        command: Encoded,
    ) -> Result<A, Error> {
        let group = &self.0.state.group;
        let replica = &group.replica;
        let began = replica.host.clock.now();
        let slot = Slot::anywhere();
        if self.process().is_vetted(replica.group, command.bytes.len(), &command.names) {
            let slot = Arc::clone(&slot);
            group.shutdown.admit(|| propose(replica, pending, request, &command.bytes, slot))?;
            drop(command);
        } else {
            // The box keeps the rare wait out of every proposal's future.
            Box::pin(self.hold(Arc::clone(pending), request, command, Arc::clone(&slot))).await?;
        }
        let answer = Wait(slot).await?;
        group.command_times.observe(replica.host.clock.now().since(began));
        Ok(answer)
    }

    /// Held commands are proposed in their order, even if their futures are not polled again.
    async fn hold<A: Send + 'static>(
        &self,
        pending: Arc<Pending<A>>,
        request: Option<RequestId>,
        command: Encoded,
        slot: Answered<A>,
    ) -> Result<(), Error> {
        let process = self.process();
        let group = &self.0.state.group;
        let verdict = Arc::new(OnceLock::new());
        let given = Arc::clone(&verdict);
        let replica = Arc::clone(&group.replica);
        let release = move |command: Result<&[u8], Error>| {
            given.get_or_init(|| command.map(|it| propose(&replica, &pending, request, it, slot)));
        };
        let vet = || process.vet(group, command.bytes, command.names, Box::new(release));
        group.shutdown.admit(vet)??;
        let verdict = process.until(Duration::MAX, || verdict.get().copied()).await;
        match verdict.map_err(Error::after_change)? {
            Err(cause @ Error::UnreadableCommand(_)) if request.is_some() => {
                // The first attempt may not have reached this member yet.
                let began = process.host.clock.now();
                group.barrier().await?;
                Err(self.refusal(cause, request, began).await)
            }
            verdict => verdict,
        }
    }
}
