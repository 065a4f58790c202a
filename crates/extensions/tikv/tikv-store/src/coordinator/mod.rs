//! The coordinator: one state machine over all of a store's regions, driven in rounds.
//!
//! A round receives all waiting input, steps the node, sends, starts the log's next batch, and
//! applies committed entries while the disk works. Steps and commands run on workers if there are
//! many: see `steps` and `apply`.

mod admin;
mod apply;
mod brief;
mod control;
mod lifecycle;
mod messages;
mod metered;
mod open;
mod pressure;
mod recovery;
mod replica;
mod requests;
mod spare_heartbeats;
mod steps;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_engine::View;
use quorate_node::{Apply, Node, NodeEffects, NodeEvent, REMOVED, RoleChange};
use quorate_raft::Mono;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

pub use self::replica::ReplicaSummary;
use self::{
    apply::Backlog, lifecycle::Lifecycle, pressure::Throttle, requests::Requests,
    spare_heartbeats::SpareHeartbeats, steps::CommitNotice,
};
pub(crate) use self::{
    lifecycle::{INITIAL_ENTRY, Removal, tombstone_of},
    replica::{Health, Phase, RegionReplica, Replicas},
    requests::Obstacle,
};
use crate::{
    JobKind, StoreBug, StoreConfig, StoreEnv, StoreError, StoreEvent, StoreHandle, StoreJob,
    StoreStats,
    api::{Inbox, Input},
    disk::{LogBatch, LogWrite, SharedEngine, SharedLog},
    snapshot::Transfers,
    upkeep::Upkeep,
    wire::{Outbox, StoreMessage},
};

/// The node's time at a store's opening. Not 0, so that a replica can start as if it had already
/// waited for a leader.
const ORIGIN: Mono = Mono(1 << 44);

/// The room for inputs that is kept between rounds.
const SPARE_INPUTS: usize = 256;
/// The same for messages and log records.
const SPARE_EFFECTS: usize = 2_048;

/// A store's coordinator. Dropping it is a crash as far as the files are concerned.
#[derive(Debug)]
pub struct RegionStore {
    pub(crate) id: StoreId,
    pub(crate) dir: PathBuf,
    pub(crate) config: StoreConfig,
    pub(crate) env: StoreEnv,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) now: Mono,
    /// The time since the opening that `now` leaves out.
    skipped_ns: u64,
    pub(crate) node: Node,
    pub(crate) effects: NodeEffects,
    /// The events that the node takes when the round finishes. The inbox's limits bound them.
    queued_steps: Vec<(NodeEvent, CommitNotice)>,
    pub(crate) engine: SharedEngine,
    pub(crate) log: SharedLog,
    pub(crate) outbox: Outbox,
    pub(crate) replicas: Replicas,
    pub(crate) transfers: Transfers,
    pub(crate) upkeep: Upkeep,
    pub(crate) events: Vec<StoreEvent>,
    pub(crate) stats: StoreStats,
    /// Stores that the transport can't reach.
    pub(crate) down: BTreeSet<StoreId>,
    /// The other stores that it has been connected to.
    pub(crate) known: BTreeSet<StoreId>,
    pub(crate) requests: Requests,
    pub(crate) lifecycle: Lifecycle,
    spares: SpareHeartbeats,
    /// The entries committed since the last step of applying.
    committed: Vec<Apply>,
    pub(crate) backlog: Backlog,
    throttle: Throttle,
    /// Inputs that a brief round has left. No brief round runs until a full one has taken them.
    postponed: Vec<Input>,
    /// An empty list, to swap with the inbox's.
    spare_inputs: Vec<Input>,
    /// The node has received input since it last finished a round.
    is_unfinished: bool,
    seed: u64,
}

pub(crate) fn nanos(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

impl RegionStore {
    /// A handle for requests.
    pub fn handle(&self) -> StoreHandle {
        StoreHandle::new(Arc::clone(&self.inbox))
    }

    /// Does everything that is due. `elapsed` is the time since the store was opened.
    ///
    /// # Errors
    /// Any error is final: drop the store.
    pub fn round(&mut self, elapsed: Duration) -> Result<(), StoreError> {
        self.advance_clock(elapsed);
        (self.log.is_withheld, self.log.is_wanted) = (false, false);
        let mut inputs = std::mem::take(&mut self.spare_inputs);
        self.inbox.take(&mut inputs);
        for input in std::mem::take(&mut self.postponed).into_iter().chain(inputs.drain(..)) {
            self.take_in(input)?;
        }
        self.keep_spare(inputs);
        self.keep_up()?;
        self.finish()?;
        if self.is_apply_due() {
            self.apply_committed(self.config.apply_step_bytes)?;
            self.finish()?;
        }
        self.begin_flush()?;
        self.track_pressure();
        self.publish();
        Ok(())
    }

    fn keep_spare(&mut self, mut inputs: Vec<Input>) {
        inputs.shrink_to(SPARE_INPUTS);
        self.spare_inputs = inputs;
    }

    /// When the next round is due if no input comes, as time since the opening.
    pub fn next_deadline(&self) -> Duration {
        Duration::from_nanos(self.due_at().since(ORIGIN).saturating_add(self.skipped_ns))
    }

    /// A round counts as one heartbeat interval late at most, as if ticks were dropped. Otherwise
    /// an overloaded store's timeouts would start elections faster than it can end them, and its
    /// regions would never hibernate again. No lease depends on this clock.
    fn advance_clock(&mut self, elapsed: Duration) {
        let real = ORIGIN.after(nanos(elapsed).saturating_sub(self.skipped_ns));
        let latest = self.due_at().max(self.now).after(nanos(self.config.heartbeat_interval));
        self.skipped_ns += real.since(latest);
        self.now = self.now.max(real.min(latest));
    }

    fn due_at(&self) -> Mono {
        let is_due = self.is_unfinished
            || self.needs_full_round()
            || !self.outbox.is_empty()
            || self.requests.has_retries();
        let timers = [self.node.next_deadline(), self.gate_opens_at(), self.spares.check_at];
        let due = timers.into_iter().flatten().fold(self.upkeep_deadline(), Mono::min);
        if is_due { self.now } else { due }
    }

    /// Whether an input waits for a round.
    pub fn has_input(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// The store's replicas as of the last round, in the order of their regions' ids.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaSummary> {
        self.replicas.iter().map(RegionReplica::summary)
    }

    /// The regions that exchange messages or have yet to start. For checks: it is slow.
    pub fn awake_regions(&self) -> impl Iterator<Item = RegionId> {
        self.replicas.iter().map(RegionReplica::region).filter(|region| !self.is_idle(*region))
    }

    /// Whether a region is hibernating, or has no other replica to send to.
    pub(crate) fn is_idle(&self, region: RegionId) -> bool {
        let view = self.node.view(region.group());
        view.is_some_and(|view| view.is_quiet || view.membership.members().len() == 1)
    }

    /// The flight recordings of the regions that have a recorder now, for `quorate-sim replay`.
    /// Also works after a round has failed or panicked.
    pub fn recordings(&self) -> Vec<(RegionId, Vec<u8>)> {
        let recording = |group| Some((RegionId::from(group), self.node.recording(group)?));
        self.node.groups().filter_map(recording).collect()
    }

    /// The engine as of the last round. For checks: a read of it is not linearizable.
    pub fn view(&self) -> Arc<dyn View> {
        Arc::clone(&self.engine.view)
    }

    fn take_in(&mut self, input: Input) -> Result<(), StoreError> {
        match input {
            Input::Request(request) => self.submit(request),
            Input::Packet(from, packet) => self.receive(from, packet),
            Input::Link(store, event) => {
                self.link(store, event);
                Ok(())
            }
            Input::Send(to, message) => {
                self.outbox.push(to, StoreMessage::Program(message));
                Ok(())
            }
            Input::Learn(region) => self.learn(&region),
            Input::Hurry(region) => self.hurry(region),
            Input::Completed(completion) => completion(self),
            Input::Logged(written) => {
                self.logged(written.map_err(|error| *error)?);
                Ok(())
            }
        }
    }

    pub(crate) fn step(&mut self, event: NodeEvent) {
        self.is_unfinished = true;
        self.node.step(self.now, event, &mut self.log, &mut self.effects);
    }

    /// Runs `work` as a job, and then `done` with its result in a later round.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        kind: JobKind,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(&mut Self, T) -> Result<(), StoreError> + Send + 'static,
    ) {
        let inbox = Arc::clone(&self.inbox);
        let job = move || {
            if !inbox.is_closed() {
                let result = work();
                inbox.push(Input::Completed(Box::new(move |store| done(store, result))));
            }
        };
        self.env.executor.spawn(kind, Box::new(job));
    }

    /// The number of workers for `items` of work, of which `items_min` are worth two. A worker with
    /// a smaller share would cost more to wake than it saves.
    fn workers_for(&self, items: usize, items_min: usize) -> usize {
        self.config.apply_workers.min(2 * items / items_min.max(1))
    }

    /// Runs `work` on each of `parts`, on the workers, and returns the results in the same order.
    fn side_by_side<P: Send + 'static, R: Send + 'static>(
        &self,
        parts: Vec<P>,
        work: impl Fn(P) -> R + Clone + Send + 'static,
    ) -> Vec<R> {
        let count = parts.len();
        let done = Arc::new(Mutex::new(BTreeMap::new()));
        let job = |(nth, part): (usize, P)| -> StoreJob {
            let work = work.clone();
            let done = Arc::clone(&done);
            Box::new(move || {
                let result = work(part);
                done.lock().insert(nth, result);
            })
        };
        self.env.executor.join(parts.into_iter().enumerate().map(job).collect());
        let results = std::mem::take(&mut *done.lock());
        // A worker's panic stops the store; its part must not pass for done meanwhile.
        assert_eq!(results.len(), count, "a worker has panicked");
        results.into_values().collect()
    }

    /// Ends the node's round and carries out its effects, except for applying.
    fn finish(&mut self) -> Result<(), StoreError> {
        self.release_throttled()?;
        self.retry_requests()?;
        self.finish_node();
        self.is_unfinished = false;
        self.requests.read_batch += 1;
        let mut effects = std::mem::take(&mut self.effects);
        if let Some((group, broken)) = effects.broken.take() {
            return Err(StoreError::of_region(group.into(), broken));
        }
        if let Some(error) = effects.fault.take() {
            return Err(error.into());
        }
        for (to, message) in effects.send.drain(..) {
            match self.screen(to, &message)? {
                Some(group) => drop(effects.unsent.insert((group, to))),
                None => self.post(to, message),
            }
        }
        let unsent = self.outbox.flush(&*self.env.network, &self.inbox);
        for io in effects.io.drain(..) {
            self.log.stage(LogWrite::Node(io));
        }
        // The node has had no step since its effects were taken, so these replace empty lists.
        effects.send.shrink_to(SPARE_EFFECTS);
        effects.io.shrink_to(SPARE_EFFECTS);
        (self.effects.send, self.effects.io) = (effects.send, effects.io);
        self.write_log();
        let unsent = unsent.into_iter().map(|(region, to)| (region.group(), to.member()));
        for (group, to) in unsent.chain(effects.unsent) {
            self.step(NodeEvent::Unsent { group, to });
        }
        for change in effects.roles {
            self.role_changed(change);
        }
        for answer in effects.answers {
            self.refuse_proposal(answer);
        }
        for read in effects.reads {
            self.answer_reads(read);
        }
        self.requests.successors.clear();
        for order in effects.snapshots {
            self.want_snapshot(order.group.into(), order.to.into());
        }
        self.stats.packets_refused += (effects.refused.len() + effects.unreadable.len()) as u64;
        self.committed.append(&mut effects.apply);
        Ok(())
    }

    fn write_log(&mut self) {
        let Some(mut batch) = self.log.lend(self.config.log_batch_bytes_max) else { return };
        let inbox = Arc::clone(&self.inbox);
        let job = move || {
            if !inbox.is_closed() {
                let logged = Input::Logged(batch.write().map(|()| batch).map_err(Box::new));
                if let ((), Some(waker)) = inbox.without_wake(|| inbox.push(logged)) {
                    waker.run_inline();
                }
            }
        };
        self.env.executor.spawn(JobKind::Log, Box::new(job));
    }

    fn logged(&mut self, batch: LogBatch) {
        self.stats.log_writes += u64::from(!self.config.has(StoreBug::WritesUncounted));
        for (group, token) in self.log.take_back(batch) {
            self.queue_acknowledgement(group.into(), NodeEvent::IoDone { group, token });
            if token == REMOVED {
                // The region may come back now, and its new group must get no event of the old.
                self.step_queued();
                self.lifecycle.leaving.remove(&group.into());
            }
        }
    }

    fn begin_flush(&mut self) -> Result<(), StoreError> {
        if let Some(flush) = self.engine.begin_flush()? {
            self.engine.follow_feature_level(self.handle().feature_level());
            self.spawn(JobKind::Flush, flush, |store, ()| {
                store.engine.end_flush()?;
                store.became_durable()
            });
        }
        Ok(())
    }

    /// Resumes the work that waited for a flush.
    pub(crate) fn became_durable(&mut self) -> Result<(), StoreError> {
        self.complete_durable_changes()?;
        self.upkeep.logs.note_durable(self.engine.take_checkpoints());
        self.compact_engine()
    }

    pub(crate) fn compact_engine(&mut self) -> Result<(), StoreError> {
        if let Some(step) = self.engine.next_compaction()? {
            self.spawn(JobKind::Compaction, step, |store, ()| store.compact_engine());
        }
        Ok(())
    }

    fn role_changed(&mut self, change: RoleChange) {
        let region = RegionId::from(change.group);
        let Some(replica) = self.replicas.get_mut(region) else { return };
        let led = replica.leads();
        (replica.term, replica.leader) = (change.term, change.leader.map(ReplicaId::from));
        (replica.pending_admin, replica.size, replica.split_key) = (None, None, None);
        if replica.leads() {
            self.upkeep.measure_soon(region);
        }
        if led {
            self.leadership_ended(region);
        }
        self.changed(region);
    }

    /// Reports a replica at the end of the round, and retries the requests that wait for it.
    pub(crate) fn changed(&mut self, region: RegionId) {
        if let Some(replica) = self.replicas.get_mut(region) {
            replica.changed_at = self.now;
        }
        self.replicas.unreported.insert(region);
        self.requests.retry(region);
    }

    fn publish(&mut self) {
        let changed = std::mem::take(&mut self.replicas.unreported);
        self.events.extend(changed.into_iter().map(|region| match self.replicas.get(region) {
            Some(replica) => StoreEvent::Changed(replica.status()),
            None => StoreEvent::Removed(region),
        }));
        *self.inbox.stats.lock() = self.stats;
        if !self.events.is_empty() {
            self.env.observer.observe(std::mem::take(&mut self.events));
        }
    }
}

impl Drop for RegionStore {
    fn drop(&mut self) {
        self.inbox.close();
    }
}

/// The most recent of some items; older ones are forgotten.
pub(crate) fn push_bounded<T>(items: &mut VecDeque<T>, item: T, count_max: usize) {
    if items.len() >= count_max {
        items.pop_front();
    }
    items.push_back(item);
}
