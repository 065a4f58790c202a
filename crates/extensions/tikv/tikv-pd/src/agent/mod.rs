//! The agent: its public face, its state, and the dispatch of events and ticks.
//!
//! One mutex guards all state but the meter's and the clock's. It is never held across a wait, a
//! request to the store, or anything that wakes a task.

mod balance;
mod calls;
mod fields;
pub(crate) mod floors;
mod gc;
mod health;
mod leader;
mod lookups;
mod marks;
mod message;
mod meter;
mod operators;
mod origins;
pub(crate) mod overview;
mod peers;
mod plans;
#[cfg(test)]
mod probes;
mod recovery;
mod removal;
mod reports;
mod routing;
mod safety;
mod settings;
mod split_keys;
mod status;
mod task;
mod time;
mod timestamps;
mod zone_rules;

pub(crate) use gc::OWN_SERVICES;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, OnceLock, Weak, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;
use futures_channel::oneshot;
use parking_lot::{Mutex, RwLock};
use quorate_rpc::ClientConnection;
use quorate_tikv_placement::{
    ClockReading, LoadTable, PlacementCatalog, RegionTable, ReplicatedSettings, SafePointPace,
    Scheduler, SteadyClock,
};
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId, codec};
use quorate_tikv_store::{LinkEvent, RegionStatus, StoreEvent, StoreHandle, StoreObserver};

pub(crate) use self::{
    balance::DrainStatus,
    calls::{number, unexpected_reply},
    peers::StoreView,
    recovery::{RecoveryOutcome, RecoveryRequest},
    routing::{Lookup, Route},
};
use self::{
    calls::PendingCall,
    fields::UnknownFields,
    gc::Resolved,
    health::HealthWatch,
    leader::Duties,
    message::{Envelope, Message, Ticket},
    meter::Meter,
    operators::ManualOperators,
    origins::Origins,
    peers::Peers,
    plans::OpenPlans,
    status::StatusExchange,
    timestamps::Timestamps,
};
use crate::{PdClock, PdConfig, PdError};

/// The interval at which the leader looks for something to write or to schedule.
const PASS_INTERVAL: Duration = Duration::from_millis(100);

/// Receives a store's events after the agent has processed them.
pub trait PdListener: Send + Sync {
    /// As [`StoreObserver::observe`]. The messages are those given to [`PdAgent::send`].
    fn observe(&self, events: &[StoreEvent]);
}

/// Placement's agent on one store. It is the store's observer.
#[derive(Debug)]
pub struct PdAgent {
    pub(crate) core: Arc<Core>,
}

impl PdAgent {
    /// An agent that does nothing until it is [`attach`](Self::attach)ed.
    pub fn new(config: PdConfig, clock: Arc<dyn PdClock>) -> Arc<Self> {
        let state = State::new(&config, clock.elapsed());
        let store = OnceLock::new();
        let listeners = Mutex::default();
        let meter = Meter::default();
        let origins = Origins::default();
        let now = ClockReading { elapsed: clock.elapsed(), unix_ms: clock.unix_millis() };
        let steady = RwLock::new(SteadyClock::new(now));
        let state = Mutex::new(state);
        let core = Core {
            config,
            clock,
            steady,
            store,
            listeners,
            meter,
            origins,
            unknown_fields: UnknownFields::default(),
            has_shared_connection: AtomicBool::new(false),
            shared_by_tenants: Mutex::default(),
            state,
        };
        Arc::new(Self { core: Arc::new(core) })
    }

    /// Gives it the store that it observes. A store that is opened again needs a new agent.
    pub fn attach(&self, store: StoreHandle) {
        self.core.store.get_or_init(|| store);
    }

    /// Ends the waits that are over and starts background work. Call it every 25 ms.
    pub fn tick(self: &Arc<Self>) {
        self.core.tick();
    }

    /// Processes an event of the connection to a store. [`StoreHandle::link`] must be called as
    /// well.
    pub fn link(&self, store: StoreId, event: LinkEvent) {
        self.core.link(&mut self.core.state.lock(), store, event);
        self.core.wake_waiters();
    }

    /// Names the cluster's stores. Any other is gone for good. Nothing is scheduled before this.
    pub fn set_stores(&self, live: BTreeSet<StoreId>) {
        self.core.state.lock().peers.set_live(live, self.core.now());
    }

    /// A timestamp above all that any store gave out before this call.
    pub async fn timestamp(&self) -> Result<u64, PdError> {
        self.core.timestamps(1).await
    }

    /// Splits a region at these boundaries, and returns the regions of its range in key order.
    pub async fn split(
        &self,
        region: RegionId,
        keys: Vec<Bytes>,
    ) -> Result<Vec<RegionDescriptor>, PdError> {
        self.core.split_region(region, keys).await
    }

    /// The store that leads the placement region, if it is known and up.
    pub fn leader(&self) -> Option<StoreId> {
        self.core.leader()
    }

    /// Versions below this timestamp may be collected: no region has a lock below it.
    pub fn gc_safe_point(&self) -> u64 {
        self.core.gc_safe_point()
    }

    /// Transactions that started below this timestamp are over. Each region's leader resolves their
    /// locks, and then calls [`report_resolved`](Self::report_resolved).
    pub fn announced_safe_point(&self) -> u64 {
        self.core.state.lock().catalog.gc.announced
    }

    /// Records that a linearizable read of `region` found no lock below the announced `point`. Once
    /// that is so for every key, the point becomes the [`gc_safe_point`](Self::gc_safe_point).
    pub fn report_resolved(&self, region: &RegionDescriptor, point: u64) {
        if region.has_range() {
            let range = (region.start.clone(), region.end.clone());
            self.core.state.lock().note_resolved(point, vec![range]);
        }
    }

    /// The regions with a key range that this store leads, in the order of their ids.
    pub fn led_regions(&self) -> Vec<RegionStatus> {
        let state = self.core.state.lock();
        state.local.values().filter(|it| it.leads() && it.descriptor.has_range()).cloned().collect()
    }

    /// The bytes of the store's engine and log.
    pub fn used_bytes(&self) -> u64 {
        self.core.store().map(StoreHandle::stats).map_or(0, |it| it.engine_bytes + it.log_bytes)
    }

    /// Its clock. Nothing is deleted by the wall time of this one.
    pub fn clock(&self) -> &Arc<dyn PdClock> {
        &self.core.clock
    }

    /// Sends a message to the listeners of a store, which may be this one. It may be lost or
    /// repeated.
    pub fn send(&self, to: StoreId, message: Bytes) {
        self.core.send(to, Message::Program(message));
    }

    /// Adds a listener for later events. [`led_regions`](Self::led_regions) has the earlier state.
    pub fn listen(&self, listener: Weak<dyn PdListener>) {
        let mut listeners = self.core.listeners.lock();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(listener);
    }
}

impl StoreObserver for PdAgent {
    fn observe(&self, events: Vec<StoreEvent>) {
        self.core.observe(events);
    }
}

impl Drop for PdAgent {
    /// Waiting tasks hold the core, and the core holds their wakers. Ending the waits frees both.
    fn drop(&mut self) {
        let mut state = self.core.state.lock();
        state.is_stopped = true;
        let waits = (std::mem::take(&mut state.waiters), std::mem::take(&mut state.calls));
        drop(state);
        drop(waits);
    }
}

/// The state that the agent shares with its tasks and its service.
pub(crate) struct Core {
    pub(crate) config: PdConfig,
    pub(crate) clock: Arc<dyn PdClock>,
    /// Locked after `state`, if both are.
    steady: RwLock<SteadyClock>,
    store: OnceLock<StoreHandle>,
    listeners: Mutex<Vec<Weak<dyn PdListener>>>,
    meter: Meter,
    origins: Origins,
    pub(crate) unknown_fields: UnknownFields,
    /// Raw clients and transactions share a connection, and the settings do not show it yet.
    has_shared_connection: AtomicBool,
    /// Such connections of users that may change no setting.
    shared_by_tenants: Mutex<Vec<Weak<ClientConnection>>>,
    state: Mutex<State>,
}

struct State {
    /// This store's replicas.
    local: BTreeMap<RegionId, RegionStatus>,
    table: RegionTable,
    load: LoadTable,
    catalog: PlacementCatalog,
    settings: ReplicatedSettings,
    peers: Peers,
    status: StatusExchange,
    watch: HealthWatch,
    pace: SafePointPace,
    calls: BTreeMap<Ticket, PendingCall>,
    last_ticket: Ticket,
    /// Futures that wait for the next tick or report.
    waiters: Vec<oneshot::Sender<()>>,
    /// The regions that were hurried since the last pass.
    hurried: BTreeSet<RegionId>,
    lost_stores: recovery::LostStores,
    floor_search: Option<floors::FloorSearch>,
    /// The highest external timestamp that this process has heard of. Only a recovery reads it.
    external_timestamp: u64,
    bug: Option<floors::PdBug>,
    timestamps: Timestamps,
    resolved: Resolved,
    duties: Duties,
    scheduler: Scheduler,
    plans: OpenPlans,
    manual: ManualOperators,
    next_pass: Duration,
    is_stopped: bool,
}

impl State {
    fn new(config: &PdConfig, now: Duration) -> Self {
        Self {
            local: BTreeMap::new(),
            table: RegionTable::default(),
            load: LoadTable::default(),
            catalog: PlacementCatalog::default(),
            peers: Peers::new(config.store.id, now),
            settings: ReplicatedSettings::default(),
            status: StatusExchange::default(),
            watch: HealthWatch::new(now),
            pace: SafePointPace::default(),
            calls: BTreeMap::new(),
            last_ticket: Ticket { incarnation: config.incarnation, sequence: 0 },
            waiters: Vec::new(),
            hurried: BTreeSet::new(),
            lost_stores: recovery::LostStores::default(),
            floor_search: None,
            external_timestamp: 0,
            bug: None,
            timestamps: Timestamps::default(),
            resolved: Resolved::default(),
            duties: Duties::default(),
            scheduler: Scheduler::new(config.scheduler(|name| config.flag(name))),
            plans: OpenPlans::default(),
            manual: ManualOperators::default(),
            next_pass: now,
            is_stopped: false,
        }
    }

    fn ticket(&mut self) -> Ticket {
        self.last_ticket.sequence += 1;
        self.last_ticket
    }
}

impl Core {
    pub(crate) fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    fn store(&self) -> Result<&StoreHandle, PdError> {
        self.store.get().ok_or(PdError::Stopped)
    }

    /// Only queues the message, so the state may be locked.
    fn send(&self, to: StoreId, message: Message) {
        if let Ok(store) = self.store() {
            let envelope = Envelope { incarnation: self.config.incarnation, message };
            store.send(to, codec::encode(&envelope).into());
        }
    }

    /// Waits for the next tick, or for news of regions or stores.
    pub(crate) async fn pause(&self) -> Result<(), PdError> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if state.is_stopped {
                return Err(PdError::Stopped);
            }
            state.waiters.push(sender);
        }
        receiver.await.map_err(|_| PdError::Stopped)
    }

    /// The first result of `look`, or `None` if there is none within `patience`.
    pub(crate) async fn wait_for<T>(
        &self,
        patience: Duration,
        mut look: impl FnMut() -> Option<T>,
    ) -> Result<Option<T>, PdError> {
        let deadline = self.now() + patience;
        loop {
            let found = look();
            if found.is_some() || self.now() >= deadline {
                return Ok(found);
            }
            self.pause().await?;
        }
    }

    fn wake_waiters(&self) {
        self.end_hopeless_calls();
        let waiters = std::mem::take(&mut self.state.lock().waiters);
        for waiter in waiters {
            _ = waiter.send(());
        }
    }

    fn tick(self: &Arc<Self>) {
        if self.store().is_err() {
            return;
        }
        let now = self.now();
        self.tick_load(now);
        let mut state = self.state.lock();
        self.tick_peers(&mut state, now);
        self.tick_status(&mut state, now);
        self.send_reports(&mut state, now);
        let is_pass = state.next_pass <= now;
        if is_pass {
            state.next_pass = now + PASS_INTERVAL;
            state.hurried.clear();
            state.tick_watch(now);
            self.review_clock(&state);
            self.pace_safe_point(&mut state);
        }
        drop(state);
        self.wake_waiters();
        self.raise_bound_ahead();
        if is_pass {
            self.tick_raw_splits();
            self.do_duties();
            self.schedule();
        }
    }

    fn observe(self: &Arc<Self>, events: Vec<StoreEvent>) {
        let mut for_listeners = Vec::new();
        let mut messages = Vec::new();
        let now = self.now();
        let mut state = self.state.lock();
        for event in events {
            match &event {
                StoreEvent::Changed(status) => self.replica_changed(&mut state, status, now),
                StoreEvent::Removed(region) => state.replica_removed(*region),
                StoreEvent::Message(from, bytes) => {
                    match codec::decode::<Envelope>(bytes) {
                        Ok(envelope) => messages.push((*from, envelope)),
                        Err(error) => tracing::warn!(%from, %error, "dropped a placement message"),
                    }
                    continue;
                }
                StoreEvent::Damaged(region, _) => state.note_damage(*region, now),
                StoreEvent::Diverged { region, stores, .. } => {
                    state.note_divergence(*region, *stores);
                }
            }
            for_listeners.push(event);
        }
        let mut is_news = !for_listeners.is_empty();
        for (from, envelope) in &messages {
            self.heard(&mut state, *from, envelope.incarnation, now);
            is_news |= matches!(envelope.message, Message::Reports(..) | Message::Heartbeat { .. });
        }
        drop(state);
        for (from, envelope) in messages {
            for_listeners.extend(self.receive(from, envelope, now));
        }
        self.send_reports(&mut self.state.lock(), now);
        if !for_listeners.is_empty() {
            let listeners = self.listeners.lock().clone();
            for listener in listeners.iter().filter_map(Weak::upgrade) {
                listener.observe(&for_listeners);
            }
        }
        if is_news {
            self.wake_waiters();
        }
    }

    /// Acts on a message, or returns it if it is for the listeners.
    fn receive(
        self: &Arc<Self>,
        from: StoreId,
        envelope: Envelope,
        now: Duration,
    ) -> Option<StoreEvent> {
        let state = || self.state.lock();
        match envelope.message {
            Message::Heartbeat { info, catalog_revision, engine_bytes, free_bytes } => {
                let mut state = state();
                state.peers.describe(from, info, (engine_bytes, free_bytes));
                if catalog_revision < state.catalog.revision {
                    self.send(from, Message::Catalog(state.catalog.clone()));
                }
            }
            Message::Catalog(catalog) => _ = state().adopt(catalog, now),
            Message::Reports(ticket, reports) => {
                self.take_reports(&mut state(), from, ticket, &reports, now);
            }
            Message::ReportsTaken(ticket) => state().reports_taken(from, ticket, now),
            Message::Call(ticket, call) => self.serve(from, ticket, call),
            Message::Return(ticket, outcome) => self.end_call(ticket, outcome),
            Message::Hurry(region) => self.store().ok()?.hurry(region),
            Message::Manual { regions, holds } => self.mark_manual(&mut state(), &regions, holds),
            Message::Resolved { point, ranges } => state().note_resolved(point, ranges),
            Message::Load(report) => state().load.report(from, report, now),
            Message::Probe(incarnation, at) => self.answer_probe(&state(), from, (incarnation, at)),
            Message::Status(report) => self.take_status(&mut state(), from, report),
            Message::Settings(settings) => _ = self.adopt_settings(&mut state(), settings),
            Message::ExternalTimestamp(timestamp) => state().note_external_timestamp(timestamp),
            Message::Program(message) => return Some(StoreEvent::Message(from, message)),
        }
        None
    }
}

impl fmt::Debug for Core {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Core").field("store", &self.config.store.id).finish_non_exhaustive()
    }
}
