//! Flow control for an engine whose flushes or compactions lag. Commits never wait, so these steps
//! bound a store's memory and its log:
//!
//! 1. A leader paces a write by the highest pressure among its region's stores.
//! 2. While its own engine is full, it proposes no write, and soon hands the region to a store
//!    without pressure. A follower only ever slows it down.
//! 3. A full engine still takes half a memtable of committed writes, so that reads do not wait
//!    behind those that were in flight. Later ones stay in the log.
//! 4. If the log is then over its budget, the store drops appends of writes, and falls behind.
//!
//! Elections, reads, changes of regions and the placement region are not held back.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::atomic::Ordering::Relaxed,
};

use quorate_node::{Entry, NodeEvent};
use quorate_raft::Mono;
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, ReplicaId, StoreId};

use super::{RegionReplica, RegionStore, nanos};
use crate::{
    RegionError, StoreError,
    api::Request,
    disk::FULL_PRESSURE,
    wire::{StoreMessage, entry},
};

/// At a pressure of `p`, writes are admitted at one byte in `p * p / PRESSURE_DIVISOR` ns: 10 MB/s
/// at the full pressure, and 110 MB/s at three tenths of that.
const PRESSURE_DIVISOR: u64 = 10_000;
/// The most that admission may run ahead of that rate.
const GATE_SLACK_NS: u64 = 2_000_000;
/// Other stores are told the pressure in multiples of this.
const REPORT_STEP: u16 = 100;
/// A report comes with every sweep, and counts for this many.
const REPORT_SWEEPS: u64 = 3;
/// An engine that has been full for this many sweeps gives up the regions that wait for it.
const HAND_OVER_SWEEPS: u32 = 3;
/// The feature level from which all stores read a report.
const REPORT_FEATURE_LEVEL: u8 = 5;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// A gate for each store that is or has just been under pressure, this one included.
    gates: BTreeMap<StoreId, Gate>,
    /// The pressure that the other stores were last told.
    reported: u16,
    /// The sweeps since this store's engine last had room.
    full_sweeps: u32,
}

#[derive(Debug, Default)]
struct Gate {
    pressure: u16,
    expires_at: Mono,
    /// When the writes admitted so far are paid for.
    opens_at: Mono,
    waiting: VecDeque<Request>,
}

impl Gate {
    /// The next write, if it may proceed now. It is charged.
    fn pass(&mut self, now: Mono) -> Option<Request> {
        let write = self.waiting.pop_front_if(|_| self.opens_at <= now.after(GATE_SLACK_NS))?;
        let cost_ns = write.bytes() as u64 * u64::from(self.pressure).pow(2) / PRESSURE_DIVISOR;
        self.opens_at = self.opens_at.max(now).after(cost_ns);
        Some(write)
    }
}

impl RegionStore {
    pub(super) fn submit(&mut self, request: Request) -> Result<(), StoreError> {
        let Some(store) = self.slowest_store(&request) else {
            return self.admit(request, self.hold_deadline());
        };
        // The other half of the requests is left to reads.
        let waiting: usize = self.throttle.gates.values().map(|gate| gate.waiting.len()).sum();
        if waiting < self.config.requests_max.div_ceil(2) {
            self.throttle.gates.entry(store).or_default().waiting.push_back(request);
        } else {
            request.refuse(RegionError::Overloaded);
        }
        Ok(())
    }

    /// The store whose gate a request has to pass, if any.
    fn slowest_store(&self, request: &Request) -> Option<StoreId> {
        let gates = &self.throttle.gates;
        let region = request.region();
        if gates.is_empty()
            || !matches!(request, Request::Write { .. })
            || region == PLACEMENT_REGION
        {
            return None;
        }
        let region = &self.replicas.get(region).filter(|it| it.leads())?.descriptor;
        let concerned = gates.iter().filter(|(store, _)| region.replica_on(**store).is_some());
        concerned.max_by_key(|(_, gate)| gate.pressure).map(|(store, _)| *store)
    }

    pub(super) fn release_throttled(&mut self) -> Result<(), StoreError> {
        let now = self.now;
        while !self.throttle.gates.is_empty()
            && !self.engine.is_full()
            && let Some(write) = self.throttle.gates.values_mut().find_map(|gate| gate.pass(now))
        {
            self.admit(write, self.hold_deadline())?;
        }
        Ok(())
    }

    /// A full engine needs no timer: the end of its job brings a round.
    pub(super) fn gate_opens_at(&self) -> Option<Mono> {
        let queues = self.throttle.gates.values().filter(|gate| !gate.waiting.is_empty());
        queues.map(|gate| gate.opens_at).min().filter(|_| !self.engine.is_full())
    }

    pub(super) fn note_pressure(&mut self, store: StoreId, pressure: u16) {
        if pressure > 0 || self.throttle.gates.contains_key(&store) {
            let gate = self.throttle.gates.entry(store).or_default();
            gate.pressure = pressure.min(FULL_PRESSURE);
            gate.expires_at = self.now.after(REPORT_SWEEPS * nanos(self.config.election_timeout));
        }
    }

    /// Takes the engine's pressure at the end of a round, and reports a change.
    pub(super) fn track_pressure(&mut self) {
        let pressure = self.engine.lsm.pressure();
        self.stats.write_pressure = pressure;
        self.note_pressure(self.id, pressure);
        if pressure < FULL_PRESSURE {
            self.throttle.full_sweeps = 0;
        }
        let rounded = pressure - pressure % REPORT_STEP;
        if std::mem::replace(&mut self.throttle.reported, rounded) != rounded {
            self.report_pressure();
        }
    }

    fn report_pressure(&mut self) {
        if self.inbox.feature_level.load(Relaxed) >= REPORT_FEATURE_LEVEL {
            for store in self.known.difference(&self.down) {
                self.outbox.push(*store, StoreMessage::Pressure(self.throttle.reported));
            }
        }
    }

    /// Repeats this store's report, forgets old ones, and answers the writes of lost leaderships.
    pub(crate) fn sweep_throttle(&mut self) -> Result<(), StoreError> {
        if self.throttle.reported > 0 {
            self.report_pressure();
        }
        self.throttle.full_sweeps = self.throttle.full_sweeps.saturating_add(1);
        if self.throttle.full_sweeps >= HAND_OVER_SWEEPS {
            self.hand_over_waiting_regions();
        }
        let is_led =
            |it: &Request| self.replicas.get(it.region()).is_some_and(RegionReplica::leads);
        let mut misdirected = Vec::new();
        self.throttle.gates.retain(|_, gate| {
            if gate.expires_at <= self.now {
                gate.pressure = 0;
            }
            let (led, others) = gate.waiting.drain(..).partition(is_led);
            gate.waiting = led;
            misdirected.extend(others);
            gate.pressure > 0 || !gate.waiting.is_empty()
        });
        misdirected.into_iter().try_for_each(|write| self.admit(write, self.now))
    }

    fn hand_over_waiting_regions(&mut self) {
        let writes = self.throttle.gates.values().flat_map(|gate| &gate.waiting);
        let regions: BTreeSet<_> =
            writes.map(Request::region).chain(self.backlog.regions()).collect();
        for region in regions {
            let Some(own) = self.replicas.get(region).filter(|it| it.leads()) else { continue };
            let mut voters = own.descriptor.members.voters.iter().map(|it| ReplicaId::from(*it));
            let has_room = |to: &ReplicaId| !self.throttle.gates.contains_key(&to.store());
            if let Some(to) = voters.find(|to| has_room(to) && self.is_current(own, *to)) {
                self.step(NodeEvent::TransferLeader { group: region.group(), to: to.member() });
            }
        }
    }

    /// Whether committed writes stay in the log for now.
    pub(super) fn holds_writes(&self) -> bool {
        self.engine.is_overdrawn_by(self.config.engine.memtable_bytes / 2)
    }

    /// Whether an append is dropped, as if the network had lost it.
    pub(super) fn sheds(&self, region: RegionId, entries: &[Entry]) -> bool {
        self.log.live_bytes > self.config.log_bytes_max
            && region != PLACEMENT_REGION
            && self.holds_writes()
            && entries.iter().any(entry::changes_data)
    }
}
