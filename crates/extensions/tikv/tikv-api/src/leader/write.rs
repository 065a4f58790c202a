//! Writes: locks in memory around a proposal, commands in several parts, and lock waits.

use std::{pin::pin, sync::Arc};

use futures_util::{
    StreamExt,
    future::{Either, ready, select},
    stream::FuturesUnordered,
};
use quorate_rpc::admission::Charge;
use quorate_tikv_store::{CLEAR_FEATURE_LEVEL, MachineReply, RegionError, RegionRoute};
use quorate_tikv_txn::{KvMethod, KvRequest, KvResponse, LockWait, TxnCommand, TxnReply};
use tokio::sync::oneshot;

use super::{ELECTIONS_PER_REQUEST_MAX, Leadership};
use crate::{
    TikvStore,
    budget::{ClientBudget, CommandPermit},
    errors::Refusal,
    space::refused_from,
};

/// The feature level from which all replicas end a command's part by its bytes.
const SMALL_PARTS_FEATURE_LEVEL: u8 = 5;

/// The feature level from which all replicas push any lock for a backup.
const PUSH_FEATURE_LEVEL: u8 = 7;

/// A command's reply, the wake-up if it has joined the queue of a lock, and the reply's memory.
type Applied = (Box<TxnReply>, Option<oneshot::Receiver<()>>, Option<Charge>);

impl TikvStore {
    pub(crate) async fn write(
        &self,
        route: RegionRoute,
        command: Box<TxnCommand>,
        budget: Option<&ClientBudget>,
    ) -> Result<KvResponse, Refusal> {
        if command.request().method().is_raw() {
            self.write_lockless(route, command, budget).await
        } else {
            Box::pin(self.write_transactional(route, command, budget)).await
        }
    }

    /// Proposes a command that touches no lock, part by part.
    pub(crate) async fn write_parts(
        &self,
        route: RegionRoute,
        command: Box<TxnCommand>,
    ) -> Result<KvResponse, Refusal> {
        self.write_lockless(route, command, None).await
    }

    async fn write_lockless(
        &self,
        route: RegionRoute,
        mut command: Box<TxnCommand>,
        budget: Option<&ClientBudget>,
    ) -> Result<KvResponse, Refusal> {
        let mut withheld_bytes = None;
        self.bound_parts(&mut command);
        loop {
            let permit = CommandPermit::acquire(budget, &mut command, withheld_bytes).await?;
            let (sender, applied) = oneshot::channel();
            let change = command.sets_ttl().then(|| self.cleanup.writes.ttl(route.region));
            self.handle.write_if_room(
                route,
                &command.encode(),
                refused_from(&command),
                move |result| {
                    drop(change);
                    drop(
                        sender.send(txn_reply(result).map(|reply| (permit.applied(&reply), reply))),
                    );
                },
            );
            let (_charge, reply) = applied.await.unwrap_or(Err(RegionError::Undetermined))?;
            withheld_bytes = reply.withheld_bytes;
            match reply.next {
                Some(next) if self.clear_rest(route, &next).await? => return Ok(reply.response),
                Some(next) => *command = next,
                None if withheld_bytes.is_none() => return Ok(reply.response),
                None => {}
            }
        }
    }

    async fn write_transactional(
        &self,
        route: RegionRoute,
        mut command: Box<TxnCommand>,
        budget: Option<&ClientBudget>,
    ) -> Result<KvResponse, Refusal> {
        let began_ms = self.now_ms();
        self.bound_parts(&mut command);
        if self.handle.feature_level() >= PUSH_FEATURE_LEVEL {
            command.honour_push_tag();
        }
        let mut leadership = self.leadership(route, false).await?;
        if let KvRequest::Gc(gc) = command.request()
            && gc.safe_point > self.agent.gc_safe_point()
        {
            return Box::pin(self.collect_later(gc.safe_point)).await;
        }
        let mut elections = 0;
        let mut withheld_bytes = None;
        loop {
            let permit = CommandPermit::acquire(budget, &mut command, withheld_bytes).await?;
            let applied = self.propose(&leadership, &mut command, permit, began_ms).await;
            let (reply, wake_up, _charge) = match applied {
                Err(Refusal::Region(RegionError::TermChanged))
                    if elections < ELECTIONS_PER_REQUEST_MAX =>
                {
                    elections += 1;
                    leadership = self.leadership(route, true).await?;
                    continue;
                }
                applied => applied?,
            };
            if reply.withheld_bytes.is_some() {
                withheld_bytes = reply.withheld_bytes;
                continue;
            }
            let TxnReply { response, blocked, next, .. } = *reply;
            match (next, blocked.zip(wake_up)) {
                (Some(next), _) if self.clear_rest(route, &next).await? => return Ok(response),
                (Some(next), _) => *command = next,
                (None, None) => return Ok(response),
                (None, Some((wait, wake_up))) => {
                    let waiting = Box::pin(self.wait_for_lock(&wait, wake_up, response));
                    if let Some(response) = waiting.await {
                        return Ok(response);
                    }
                }
            }
        }
    }

    fn bound_parts(&self, command: &mut TxnCommand) {
        if self.handle.feature_level() >= SMALL_PARTS_FEATURE_LEVEL {
            command.use_small_parts();
        }
    }

    /// Has the engine cut out the rest of a deleted range that was too large for one part. Returns
    /// whether `rest` is done with that. Waits for the locks in it end by their timeouts.
    async fn clear_rest(&self, route: RegionRoute, rest: &TxnCommand) -> Result<bool, RegionError> {
        let may_clear = self.handle.feature_level() >= CLEAR_FEATURE_LEVEL;
        let Some((tables, span)) = rest.remaining_deletion().filter(|_| may_clear) else {
            return Ok(false);
        };
        let (sender, cleared) = oneshot::channel();
        self.handle.clear(route, &tables, span.start, span.end, move |it| drop(sender.send(it)));
        cleared.await.unwrap_or(Err(RegionError::Undetermined)).map(|()| true)
    }

    /// Everything after the proposal happens in the store's callback: in log order, and also when
    /// the client has left.
    async fn propose(
        &self,
        leadership: &Arc<Leadership>,
        command: &mut TxnCommand,
        permit: CommandPermit,
        began_ms: u64,
    ) -> Result<Applied, Refusal> {
        let limit = self.limit_for(command.timestamp()).await?;
        if command.needs_max_ts() {
            self.sync_max_ts(leadership).await?;
        }
        let announced = || self.agent.announced_safe_point();
        let (change, announced) =
            self.cleanup.writes.transaction(leadership.route.region, announced);
        let is_gc = command.request().method() == KvMethod::Gc;
        command.check_safe_point(if is_gc { self.agent.gc_safe_point() } else { announced })?;
        let memory_lock = {
            let manager = &mut leadership.state.lock().manager;
            if command.needs_max_ts() {
                // Under the lock, so that a read that follows the note also finds the prewrite.
                let range = &leadership.range;
                manager.raise(self.handle.journal().note_prewrite(&range.start, &range.end));
            }
            manager.admit_write(command, limit)?
        };
        let (sender, applied) = oneshot::channel();
        let tag = command.tag().clone();
        let store = self.this.clone();
        let route = leadership.route;
        let leadership = Arc::clone(leadership);
        self.handle.write_if_room(route, &command.encode(), refused_from(command), move |result| {
            drop(change);
            let mut state = leadership.state.lock();
            let blocked_reads = memory_lock.map(|id| {
                state.manager.release(id);
                std::mem::take(&mut state.blocked_reads)
            });
            let result = txn_reply(result).map(|mut reply| {
                if let Some(wait) = &mut reply.blocked {
                    wait.tag = tag;
                }
                for (_, (waiter, _place)) in state.lock_waits.wake(&reply.released) {
                    let _ = waiter.send(());
                }
                let wake_up = reply.blocked.clone().and_then(|wait| {
                    let place = permit.lock_wait().ok()?;
                    let (waiter, wake_up) = oneshot::channel();
                    let deadline_ms = began_ms + wait.timeout_ms;
                    state.lock_waits.push(wait, deadline_ms, (waiter, place)).ok().map(|()| wake_up)
                });
                let charge = permit.applied(&reply);
                (reply, wake_up, charge)
            });
            drop(state);
            // Not under the lock: a follower's request goes on at once, on this thread.
            drop(blocked_reads);
            if let (Ok((_, Some(_), _)), Some(store)) = (&result, store.upgrade()) {
                store.leaderships.watch_waits(&leadership);
            }
            drop(sender.send(result));
        });
        Ok(applied.await.unwrap_or(Err(RegionError::Undetermined))?)
    }

    /// `None`: the lock was released, and the request tries again.
    async fn wait_for_lock(
        &self,
        wait: &LockWait,
        wake_up: oneshot::Receiver<()>,
        locked: KvResponse,
    ) -> Option<KvResponse> {
        let edges: Vec<_> = wait.edges().filter(|_| !wait.is_first_lock).collect();
        let searches: FuturesUnordered<_> =
            edges.iter().map(|it| self.detect_deadlock(it)).collect();
        let mut deadlocks = pin!(searches.filter_map(ready));
        let outcome = match select(wake_up, deadlocks.next()).await {
            Either::Left((woken, _)) => Ok(woken),
            Either::Right((None, wake_up)) => Ok(wake_up.await),
            Either::Right((Some(deadlock), _)) => Err(deadlock),
        };
        for edge in &edges {
            self.end_wait(edge);
        }
        match outcome {
            Ok(Ok(())) => wait.woken_response(),
            Ok(Err(_)) => Some(locked),
            Err(deadlock) => Some(LockWait::deadlock_response(locked, deadlock)),
        }
    }
}

fn txn_reply(result: Result<MachineReply, RegionError>) -> Result<Box<TxnReply>, RegionError> {
    // Only `TikvMachine` answers for a region with a range.
    result?.downcast().map_err(|_| RegionError::Undetermined)
}
