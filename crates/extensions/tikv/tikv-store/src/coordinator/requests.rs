//! Admitting reads, writes and orders, holding those that come at a bad moment, and answering them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use quorate_node::{Answer, NodeEvent, Proposal, ProposeError, ReadAnswer, Scope};
use quorate_raft::{Index, Mono, Term};
use quorate_tikv_region::{RegionDescriptor, RegionId, ReplicaId};

use super::{Health, RegionReplica, RegionStore, nanos};
use crate::{
    MachineReply, RegionError, RegionRoute, RegionView, StoreBug, StoreError,
    api::{OrderResponder, Request, Responder},
};

/// For this many election timeouts after a follower's read, its leader expects more.
const FOLLOWER_READ_TIMEOUTS: u64 = 10;

/// A proposal of this store that has no outcome yet.
#[derive(Debug)]
pub(super) enum Proposed {
    Write(Responder<MachineReply>),
    Admin(Option<OrderResponder>),
}

impl Proposed {
    fn refuse(self, error: RegionError) {
        match self {
            Self::Write(responder) => responder.respond(Err(error)),
            Self::Admin(Some(responder)) => responder.respond(Err(error)),
            Self::Admin(None) => {}
        }
    }
}

/// A read that waits for its leader's confirmation.
#[derive(Debug)]
struct PendingRead {
    /// The region and the term at admission.
    admitted: (Arc<RegionDescriptor>, Term),
    responder: Responder<RegionView>,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// By region and sequence number.
    pub(super) proposed: BTreeMap<(RegionId, u64), Proposed>,
    /// Proposals whose leader has stepped down, each with the end of its wait for an outcome.
    orphaned: BTreeSet<(Mono, (RegionId, u64))>,
    /// By region and batch. The node sees a batch as one read.
    reads: BTreeMap<(RegionId, u64), Vec<PendingRead>>,
    /// Rises whenever the node has finished a round, since only then does it ask for a read index.
    /// So no read joins a batch whose confirmation has begun.
    pub(super) read_batch: u64,
    /// Requests that wait for their region to change, each with the end of its wait.
    held: BTreeMap<RegionId, Vec<(Mono, Request)>>,
    /// Regions with held requests that have changed.
    to_retry: BTreeSet<RegionId>,
    /// The replicas that this store's leaders have asked to take over, while a round's effects are
    /// carried out.
    pub(super) successors: BTreeMap<RegionId, ReplicaId>,
}

impl Requests {
    pub(crate) fn retry(&mut self, region: RegionId) {
        if self.held.contains_key(&region) {
            self.to_retry.insert(region);
        }
    }

    pub(super) fn has_retries(&self) -> bool {
        !self.to_retry.is_empty()
    }

    /// Whether a request has a deadline that a tick must look at.
    pub(crate) fn needs_ticks(&self) -> bool {
        !self.held.is_empty() || !self.orphaned.is_empty()
    }

    /// Ends the waits that are over.
    pub(crate) fn tick(&mut self, now: Mono) {
        while self.orphaned.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, key)) = self.orphaned.pop_first()
        {
            self.proposed.remove(&key);
        }
        self.to_retry.extend(self.held.keys());
    }

    /// The regions of the proposals that have no outcome yet, with repeats.
    pub(crate) fn proposing_regions(&self) -> impl Iterator<Item = RegionId> {
        self.proposed.keys().map(|(region, _)| *region)
    }

    pub(crate) fn has_reads_up_to(&self, region: RegionId, batch: u64) -> bool {
        self.reads.range((region, 0)..=(region, batch)).next().is_some()
    }

    fn refuse_reads(&mut self, region: RegionId, error: &RegionError) {
        for read in self.reads.extract_if(keys_of(region), |_, _| true).flat_map(|(_, all)| all) {
            read.responder.respond(Err(error.clone()));
        }
    }
}

/// The reason why a request is not admitted.
pub(crate) enum Obstacle {
    /// The request is refused at once.
    Final(RegionError),
    /// It may pass soon. The request is held, and refused with this if it does not.
    Passing(RegionError),
}

fn keys_of(region: RegionId) -> std::ops::RangeInclusive<(RegionId, u64)> {
    (region, 0)..=(region, u64::MAX)
}

impl RegionStore {
    pub(super) fn retry_requests(&mut self) -> Result<(), StoreError> {
        for region in std::mem::take(&mut self.requests.to_retry) {
            for (deadline, request) in self.requests.held.remove(&region).unwrap_or_default() {
                self.admit(request, deadline)?;
            }
        }
        Ok(())
    }

    pub(super) fn hold_deadline(&self) -> Mono {
        self.now.after(nanos(self.config.hold_time))
    }

    pub(super) fn admit(&mut self, request: Request, deadline: Mono) -> Result<(), StoreError> {
        let region = request.region();
        let needs_leader = !matches!(request, Request::ReadApplied { .. });
        if needs_leader && self.replicas.get(region).is_some_and(|replica| !replica.leads()) {
            self.hurry(region)?;
        }
        let replica = if needs_leader {
            self.leading(region)
        } else {
            self.replicas.get(region).ok_or(Obstacle::Final(RegionError::NotFound))
        };
        let checked = replica.and_then(|replica| {
            match &request {
                Request::Write { route, entry, refused_from, .. } => {
                    self.check_route(replica, *route, false)?;
                    refused_from.map_or(Ok(()), |it| self.check_room(replica, it, entry.len()))?;
                }
                Request::Read { route, .. } => self.check_route(replica, *route, true)?,
                Request::ReadApplied { route, index, .. } => {
                    self.check_applied(replica, *route, *index)?;
                }
                Request::Order { epoch, order, .. } => self.check_order(replica, *epoch, order)?,
            }
            Ok((Arc::clone(&replica.descriptor), replica.term))
        });
        if matches!(checked, Err(Obstacle::Passing(RegionError::DiskFull(_)))) {
            self.hand_over_for_room(region);
        }
        match (checked, request) {
            (Err(Obstacle::Passing(_)), request) if self.now < deadline => {
                self.requests.held.entry(region).or_default().push((deadline, request));
            }
            (Err(Obstacle::Passing(error) | Obstacle::Final(error)), request) => {
                request.refuse(error);
            }
            (Ok((_, term)), Request::Write { sequence, entry, responder, .. }) => {
                if let Some(replica) = self.replicas.get_mut(region) {
                    replica.wrote_at = self.now;
                }
                self.propose((region, sequence), term, entry, Proposed::Write(responder));
            }
            (Ok((descriptor, term)), Request::Read { responder, .. })
                if self.config.has(StoreBug::FrozenSourceReads)
                    && self.replicas.get(region).is_some_and(RegionReplica::is_frozen) =>
            {
                responder.respond(Ok(self.view_of(descriptor, term)));
            }
            (Ok(admitted), Request::Read { responder, is_for_follower, .. }) => {
                if is_for_follower && let Some(replica) = self.replicas.get_mut(region) {
                    let period_ns = FOLLOWER_READ_TIMEOUTS * nanos(self.config.election_timeout);
                    replica.followers_read_until = self.now.after(period_ns);
                }
                let id = self.requests.read_batch;
                let batch = self.requests.reads.entry((region, id)).or_default();
                batch.push(PendingRead { admitted, responder });
                if batch.len() == 1 {
                    self.step(NodeEvent::Read { group: region.group(), id });
                }
            }
            (Ok((descriptor, term)), Request::ReadApplied { responder, .. }) => {
                responder.respond(Ok(self.view_of(descriptor, term)));
            }
            (Ok(_), Request::Order { order, responder, .. }) => {
                self.carry_out(region, order, responder);
            }
        }
        Ok(())
    }

    /// This store's replica, if it leads.
    fn leading(&self, region: RegionId) -> Result<&RegionReplica, Obstacle> {
        let replica = self.replicas.get(region).ok_or(Obstacle::Final(RegionError::NotFound))?;
        match replica.leader {
            Some(_) if replica.leads() && replica.health == Health::Stalled => {
                Err(Obstacle::Passing(RegionError::Damaged))
            }
            Some(_) if replica.leads() => Ok(replica),
            Some(leader) if !self.down.contains(&leader.store()) => {
                Err(Obstacle::Final(RegionError::NotLeader(Some(leader))))
            }
            Some(_) | None => Err(Obstacle::Passing(RegionError::NotLeader(None))),
        }
    }

    fn view_of(&self, region: Arc<RegionDescriptor>, term: Term) -> RegionView {
        let replica = self.replicas.get(region.id);
        let (applied, pruned) = replica.map_or_default(|it| (it.applied.index, it.pruned));
        RegionView { region, term, applied, pruned, view: Arc::clone(&self.engine.view) }
    }

    fn check_applied(
        &self,
        replica: &RegionReplica,
        route: RegionRoute,
        index: Index,
    ) -> Result<(), Obstacle> {
        if replica.health != Health::Sound {
            Err(Obstacle::Final(RegionError::Damaged))
        } else if replica.applied.index < index {
            Err(Obstacle::Passing(RegionError::NotLeader(replica.leader)))
        } else {
            self.check_route(replica, route, true)
        }
    }

    fn check_route(
        &self,
        replica: &RegionReplica,
        route: RegionRoute,
        is_read: bool,
    ) -> Result<(), Obstacle> {
        let version = replica.descriptor.epoch.version;
        let is_frozen =
            replica.is_frozen() && !(is_read && self.config.has(StoreBug::FrozenSourceReads));
        if route.version < version {
            Err(Obstacle::Final(self.epoch_changed(&replica.descriptor)))
        } else if route.version > version {
            // A new leader has yet to apply the change that the caller has seen.
            Err(Obstacle::Passing(self.epoch_changed(&replica.descriptor)))
        } else if route.term.is_some_and(|term| term != replica.term) {
            Err(Obstacle::Final(RegionError::TermChanged))
        } else if is_frozen
            || (!is_read && (replica.pending_admin.is_some() || self.is_leaving(replica)))
        {
            // A write behind a split or a freeze would only be refused when it is applied. A leader
            // would never learn the outcome of one behind its own removal.
            Err(Obstacle::Passing(RegionError::Changing))
        } else if !is_read && (self.has_full_member(replica) || self.now < replica.paused_until) {
            Err(Obstacle::Final(RegionError::Overloaded))
        } else {
            Ok(())
        }
    }

    pub(crate) fn epoch_changed(&self, region: &RegionDescriptor) -> RegionError {
        let left = self.replicas.ranges.before(&region.start).and_then(|id| self.replicas.get(id));
        let current = std::iter::once(region).chain(left.map(|replica| &*replica.descriptor));
        RegionError::EpochChanged(current.cloned().collect())
    }

    pub(super) fn propose(
        &mut self,
        key: (RegionId, u64),
        term: Term,
        payload: Bytes,
        waiter: Proposed,
    ) {
        self.requests.proposed.insert(key, waiter);
        let proposal = Proposal { sequence: key.1, payload, scope: Scope::LeaderOf(term) };
        self.step(NodeEvent::Propose { group: key.0.group(), proposal });
    }

    pub(super) fn refuse_proposal(&mut self, answer: Answer) {
        let region = RegionId::from(answer.group);
        let Some(waiter) = self.requests.proposed.remove(&(region, answer.sequence)) else {
            return;
        };
        if let Some(replica) = self.replicas.get_mut(region)
            && answer.error.has_no_effect()
            && replica.pending_admin.take_if(|pending| *pending == answer.sequence).is_some()
        {
            self.requests.retry(region);
        }
        waiter.refuse(if answer.error == ProposeError::Overloaded {
            RegionError::Overloaded
        } else if answer.error.has_no_effect() {
            self.not_leader(region)
        } else {
            RegionError::Undetermined
        });
    }

    pub(crate) fn not_leader(&self, region: RegionId) -> RegionError {
        let Some(replica) = self.replicas.get(region) else { return RegionError::NotFound };
        RegionError::NotLeader(replica.leader.or(self.requests.successors.get(&region).copied()))
    }

    pub(super) fn answer_reads(&mut self, answer: ReadAnswer) {
        let region = RegionId::from(answer.group);
        for read in self.requests.reads.remove(&(region, answer.id)).unwrap_or_default() {
            self.answer_read(region, read, answer.result);
        }
    }

    /// Checks a confirmed read again and takes its view, in one step: between its admission and now
    /// the region may have split, frozen or gone.
    fn answer_read(
        &mut self,
        region: RegionId,
        read: PendingRead,
        confirmed: Result<(), ProposeError>,
    ) {
        let PendingRead { admitted: (descriptor, term), responder } = read;
        let route = RegionRoute { region, version: descriptor.epoch.version, term: Some(term) };
        let checked =
            self.leading(region).and_then(|replica| self.check_route(replica, route, true));
        let is_excused = match &checked {
            Err(Obstacle::Final(RegionError::EpochChanged(_))) => {
                self.config.has(StoreBug::EpochCheckedOnAdmission)
            }
            Err(Obstacle::Final(RegionError::NotFound)) => {
                self.config.has(StoreBug::ReadAfterRemoval)
            }
            Ok(()) | Err(_) => false,
        };
        let view = self.view_of(descriptor, term);
        match (checked, confirmed) {
            _ if is_excused => responder.respond(Ok(view)),
            (Ok(()), Ok(())) => responder.respond(Ok(view)),
            (Ok(()), Err(_)) => responder.respond(Err(RegionError::Overloaded)),
            (Err(Obstacle::Final(error)), _) => responder.respond(Err(error)),
            (Err(Obstacle::Passing(_)), _) => {
                let held = (
                    self.hold_deadline(),
                    Request::Read { route, is_for_follower: false, responder },
                );
                self.requests.held.entry(region).or_default().push(held);
            }
        }
    }

    /// This store has stepped down, or lost its replica. Reads fail. Proposals wait a while for
    /// their outcome, which the next leader decides.
    pub(crate) fn leadership_ended(&mut self, region: RegionId) {
        let error = self.not_leader(region);
        if !(error == RegionError::NotFound && self.config.has(StoreBug::ReadAfterRemoval)) {
            self.requests.refuse_reads(region, &error);
        }
        // A leader steps down when a write of its log takes an election timeout. If large entries
        // are the reason, the next leader commits them, and a client that got an error too early
        // would send them again and again.
        let mebibytes = self.log.unwritten_bytes >> 20;
        let writing_ns = nanos(self.config.election_timeout).saturating_mul(mebibytes);
        let deadline = self.hold_deadline().after(writing_ns);
        let keys = self.requests.proposed.range(keys_of(region)).map(|(key, _)| (deadline, *key));
        self.requests.orphaned.extend(keys);
        // A leader that has removed itself hears from no successor. It still applies the entry that
        // ends its move.
        let has_left = error != RegionError::NotFound && self.has_left(region);
        if has_left {
            for (_, request) in self.requests.held.remove(&region).unwrap_or_default() {
                request.refuse(error.clone());
            }
        }
        self.upkeep.leadership_ended(region, has_left);
    }

    /// A stalled replica will apply none of its proposals and confirm no read.
    pub(crate) fn abandon_requests(&mut self, region: RegionId) {
        self.requests.proposed.extract_if(keys_of(region), |_, _| true).for_each(drop);
        self.requests.refuse_reads(region, &RegionError::Damaged);
    }
}
