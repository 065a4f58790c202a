//! Recovery from a lost majority: which surviving replica becomes each range's only voter.
//!
//! [`plan_recovery`] looks at the replicas of all surviving stores. Its caller takes the steps in
//! their order, surveys the stores again, and repeats until the plan is empty. Nothing else is
//! remembered, so a recovery that stops anywhere is continued by the next one.
//!
//! 1. In a region without a majority, the survivor with the newest log applies all of it: a
//!    follower may hold an acknowledged write without knowing that it is committed.
//! 2. Each key goes to the replica with the highest `version` that covers it. An older replica
//!    keeps only the keys that no newer one has.
//! 3. A range that no replica covers begins empty.
//!
//! The lost stores must be cut off for good before the first step. Epochs and terms jump beyond the
//! values that those stores may have sent to clients and region tables.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;
use quorate_raft::{EntryId, Index, Membership, NodeId, Term};
use serde::{Deserialize, Serialize};

use crate::{PLACEMENT_REGION, RegionDescriptor, RegionEpoch, RegionId, ReplicaId, StoreId};

/// The jump of both numbers of an epoch.
const EPOCH_JUMP: u64 = 100_000;
/// The jump of a term.
const TERM_JUMP: u64 = 1_000;

/// A replica on a surviving store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurvivingReplica {
    /// The replica.
    pub id: ReplicaId,
    /// The region as it has applied it.
    pub descriptor: RegionDescriptor,
    /// The newest membership in its log.
    pub members: Membership,
    /// Its term.
    pub term: Term,
    /// Its last applied entry.
    pub applied: EntryId,
    /// The last entry of its log.
    pub last: EntryId,
    /// Whether [`RecoveryStep::ApplyLog`] would apply anything.
    pub has_unapplied: bool,
    /// Whether it leads.
    pub leads: bool,
    /// Whether some of its data is known to be unreadable.
    pub is_damaged: bool,
    /// Whether damage has stopped it from applying its log.
    pub is_stalled: bool,
}

/// The inputs for planning a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryFacts {
    /// The surviving stores. Every other store is lost for good.
    pub stores: BTreeSet<StoreId>,
    /// All their replicas.
    pub replicas: Vec<SurvivingReplica>,
    /// The highest numbers of any epoch in the survivors' region tables.
    pub known_epoch: RegionEpoch,
    /// The highest term in those tables.
    pub known_term: Term,
    /// The first of [`RecoveryPlan::new_ids`] unused ids.
    pub first_free_id: u64,
    /// Whether a region whose voters are all damaged gives up the data that none of them can read.
    pub gives_up_damage: bool,
}

/// One step on one store. A store refuses a step that no longer fits its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// The replica takes its log as committed, short of its own removal.
    ApplyLog(RegionId, ReplicaId),
    /// The replica stalls, takes its unreadable ranges from other replicas even if those are older,
    /// and clears the data that none can read.
    Salvage(RegionId, ReplicaId),
    /// The replica keeps its data, and becomes the only voter of its region.
    Refound {
        /// The replica's present epoch.
        from: RegionEpoch,
        /// The region afterwards. Other survivors are its learners.
        region: RegionDescriptor,
        /// The entry behind which its new log begins.
        base: EntryId,
    },
    /// An outdated replica ends. The `parts` of its range become new regions with its data.
    Carve {
        /// The replica's region as it has applied it.
        from: RegionDescriptor,
        /// The ranges that no newer replica has. There may be none.
        parts: Vec<RegionDescriptor>,
    },
    /// An empty region begins.
    Create {
        /// The region.
        region: RegionDescriptor,
        /// The entry behind which its log begins.
        base: EntryId,
    },
}

impl RecoveryStep {
    /// The region whose replica it changes or makes.
    pub fn region(&self) -> RegionId {
        match self {
            Self::ApplyLog(region, _) | Self::Salvage(region, _) => *region,
            Self::Refound { region, .. }
            | Self::Create { region, .. }
            | Self::Carve { from: region, .. } => region.id,
        }
    }
}

/// The source of a recovered range's data, which determines what may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoverySource {
    /// The region's newest survivor. Writes that reached only lost stores are lost.
    Survivor,
    /// The same, and it is damaged. Keys that no replica can read are lost or older.
    Damaged,
    /// A replica from before a split or a merge. All writes since then are lost.
    Outdated,
    /// No replica survives. All data is lost.
    Nothing,
}

/// A range that a recovery changes, for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredRange {
    /// The region that the data comes from. `None` for a key range without a survivor.
    pub region: Option<RegionId>,
    /// Its first key.
    pub start: Bytes,
    /// The first key after it; empty for none.
    pub end: Bytes,
    /// The store that will have its only voter.
    pub store: StoreId,
    /// Its data.
    pub source: RecoverySource,
}

/// The plan of a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The outcome as far as it is known now: a log that has yet to be applied may hold a split.
    pub ranges: Vec<RecoveredRange>,
    /// The steps that can be taken now, in order. Stop at the first that fails.
    pub steps: Vec<(StoreId, RecoveryStep)>,
    /// Regions with a majority whose replicas must catch up before the rest can be decided.
    pub waits_for: BTreeSet<RegionId>,
    /// The number of new regions that the steps create.
    pub new_ids: u32,
}

impl RecoveryPlan {
    /// Whether every key has a region with a majority, and placement has one too.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty() && self.waits_for.is_empty()
    }
}

impl SurvivingReplica {
    /// The last entry that its data can include.
    fn reach(&self) -> EntryId {
        if self.is_stalled { self.applied } else { self.last }
    }

    /// Orders the replicas of one region.
    fn rank(&self) -> impl Ord + use<> {
        let reach = self.reach();
        (reach.term, reach.index, !self.is_damaged, self.applied.index, Reverse(self.id))
    }
}

/// The next steps towards a majority for every key and for placement.
pub fn plan_recovery(facts: &RecoveryFacts) -> RecoveryPlan {
    let Some(&first_store) = facts.stores.first() else { return RecoveryPlan::default() };
    let mut planner = Planner::new(facts);
    let preparations = planner.find_broken_regions();
    planner.recover_placement(first_store);
    planner.recover_ranges(first_store);
    let Planner { mut plan, carved, begun, dropped, .. } = planner;
    if !preparations.is_empty() {
        (plan.steps, plan.new_ids) = (preparations, 0);
    } else if !plan.steps.is_empty() || !plan.waits_for.is_empty() {
        // New regions get their ids from placement, so it comes back first, and alone.
        plan.new_ids = 0;
    } else {
        // A refounded region excludes its outdated replicas, so those are carved before.
        plan.steps = [carved, begun, dropped].concat();
    }
    plan
}

fn has_majority(members: &Membership, counts: impl Fn(ReplicaId) -> bool) -> bool {
    let votes = |set: &BTreeSet<NodeId>| set.iter().filter(|it| counts((**it).into())).count();
    let sets = [&members.voters, &members.voters_outgoing];
    sets.into_iter().all(|set| set.is_empty() || votes(set) * 2 > set.len())
}

type Steps = Vec<(StoreId, RecoveryStep)>;
/// A first key, and the first key after the range; empty for none.
type Span = (Bytes, Bytes);

struct Planner<'a> {
    facts: &'a RecoveryFacts,
    regions: BTreeMap<RegionId, Vec<&'a SurvivingReplica>>,
    /// The regions that need recovery.
    broken: BTreeSet<RegionId>,
    epoch: RegionEpoch,
    term: Term,
    /// The ends of the ranges that are given away, by their starts.
    taken: BTreeMap<Bytes, Bytes>,
    plan: RecoveryPlan,
    carved: Steps,
    begun: Steps,
    dropped: Steps,
}

impl<'a> Planner<'a> {
    fn new(facts: &'a RecoveryFacts) -> Self {
        let mut regions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let RegionEpoch { mut version, mut conf_version } = facts.known_epoch;
        let mut term = facts.known_term;
        for replica in &facts.replicas {
            regions.entry(replica.descriptor.id).or_default().push(replica);
            version = version.max(replica.descriptor.epoch.version);
            conf_version = conf_version.max(replica.descriptor.epoch.conf_version);
            term = term.max(replica.term);
        }
        Self {
            facts,
            regions,
            broken: BTreeSet::new(),
            epoch: RegionEpoch {
                version: version + EPOCH_JUMP,
                conf_version: conf_version + EPOCH_JUMP,
            },
            term: Term(term.0 + TERM_JUMP),
            taken: BTreeMap::new(),
            plan: RecoveryPlan::default(),
            carved: Vec::new(),
            begun: Vec::new(),
            dropped: Vec::new(),
        }
    }

    /// Fills `broken`, and returns the steps that make those regions' best replicas final.
    fn find_broken_regions(&mut self) -> Steps {
        let mut steps = Vec::new();
        for (region, replicas) in &self.regions {
            let replicas = || replicas.iter().copied();
            let Some(newest) = replicas().max_by_key(|it| (it.last.term, it.last.index)) else {
                continue;
            };
            let voters = || replicas().filter(|it| newest.members.voters.contains(&it.id.member()));
            let survives = |voter: ReplicaId| self.facts.stores.contains(&voter.store());
            let may_vote = |voter: ReplicaId| {
                replicas().any(|it| it.id == voter)
                    || (survives(voter) && self.explains_absence(&newest.descriptor, voter))
            };
            // Only a leader can give a surviving store the replica that it lacks.
            let is_alive = replicas().any(|it| it.leads && has_majority(&it.members, survives))
                || (voters().next().is_some() && has_majority(&newest.members, may_vote));
            let is_given_up =
                self.facts.gives_up_damage && voters().all(|it| it.is_damaged || it.is_stalled);
            if is_alive && !is_given_up {
                continue;
            }
            self.broken.insert(*region);
            let Some(best) = replicas().max_by_key(|it| it.rank()) else { continue };
            if !is_alive && best.has_unapplied {
                steps.push((best.id.store(), RecoveryStep::ApplyLog(*region, best.id)));
            } else if is_given_up && (best.is_damaged || (is_alive && !best.is_stalled)) {
                steps.push((best.id.store(), RecoveryStep::Salvage(*region, best.id)));
            }
        }
        steps
    }

    /// Whether a voter may lack its replica for a reason that needs no recovery: its store has yet
    /// to apply the split that makes the region, or the region was absorbed, and a lagging target
    /// needs the replicas that are left. A region that splits keeps its end, so that is looked at.
    fn explains_absence(&self, region: &RegionDescriptor, voter: ReplicaId) -> bool {
        self.facts.replicas.iter().any(|SurvivingReplica { id, descriptor: other, .. }| {
            (id.store() == voter.store() || other.epoch.version > region.epoch.version)
                && other.id != region.id
                && other.overlaps(region)
                && (other.end.is_empty() || (!region.end.is_empty() && region.end <= other.end))
        })
    }

    fn recover_placement(&mut self, first_store: StoreId) {
        let replicas = self.regions.get(&PLACEMENT_REGION).into_iter().flatten();
        match replicas.copied().max_by_key(|it| it.rank()) {
            Some(best) if self.broken.contains(&PLACEMENT_REGION) => self.refound(best, &[]),
            Some(_) => {}
            None => self.create(Some(PLACEMENT_REGION), Span::default(), first_store),
        }
        self.plan.steps = std::mem::take(&mut self.begun);
    }

    fn recover_ranges(&mut self, first_store: StoreId) {
        let mut replicas: Vec<_> =
            self.facts.replicas.iter().filter(|it| it.descriptor.has_range()).collect();
        replicas.sort_by_key(|it| Reverse((it.descriptor.epoch.version, it.rank())));
        let mut seen = BTreeSet::new();
        let mut whole = BTreeMap::new();
        let mut ended = Vec::new();
        let mut covered = Vec::new();
        for replica in replicas {
            let RegionDescriptor { id, start, end, .. } = &replica.descriptor;
            let span = (start.clone(), end.clone());
            let parts = self.take(&span);
            let is_newest = seen.insert(*id);
            if !self.broken.contains(id) {
                // Its leader will bring it a split, or its removal.
                self.plan.waits_for.extend((!is_newest && !parts.is_empty()).then_some(*id));
            } else if parts.is_empty() {
                covered.push(replica);
            } else if is_newest && parts == [span] {
                whole.insert(*id, replica);
            } else {
                ended.push((*id, replica.id));
                self.carve(replica, parts);
            }
        }
        for replica in whole.values() {
            self.refound(replica, &ended);
        }
        for span in self.take(&Span::default()) {
            self.create(None, span, first_store);
        }
        for replica in covered.into_iter().filter(|it| !whole.contains_key(&it.descriptor.id)) {
            let step = RecoveryStep::Carve { from: replica.descriptor.clone(), parts: Vec::new() };
            self.dropped.push((replica.id.store(), step));
        }
    }

    /// Gives away the parts of a range that are still free, and returns them.
    fn take(&mut self, span: &Span) -> Vec<Span> {
        let (start, end) = span;
        let is_inside = |key: &Bytes| end.is_empty() || key < end;
        let before = self.taken.range::<Bytes, _>(..=start).next_back();
        let later = self.taken.range::<Bytes, _>((Bound::Excluded(start), Bound::Unbounded));
        // The first key that may be free. `None`: all are taken.
        let mut next = Some(start);
        let mut free = Vec::new();
        for (from, to) in before.into_iter().chain(later.take_while(|(from, _)| is_inside(from))) {
            let Some(key) = next else { break };
            free.extend((key < from).then(|| (key.clone(), from.clone())));
            next = (!to.is_empty()).then_some(to.max(key));
        }
        free.extend(next.filter(|key| is_inside(key)).map(|key| (key.clone(), end.clone())));
        self.taken.extend(free.iter().cloned());
        free
    }

    fn refound(&mut self, best: &SurvivingReplica, ended: &[(RegionId, ReplicaId)]) {
        let RegionDescriptor { id, start, end, epoch: from, .. } = best.descriptor.clone();
        let replicas = || self.regions.get(&id).into_iter().flatten();
        let others = replicas().filter(|it| it.id != best.id && !ended.contains(&(id, it.id)));
        let members = Membership {
            learners: others.map(|it| it.id.member()).collect(),
            ..Membership::of_voters([best.id.member()])
        };
        // Beyond every survivor's log, so that each takes a snapshot.
        let index = replicas().map(|it| it.last.index).fold(best.last.index, Index::max).next();
        let region = RegionDescriptor { id, start, end, epoch: self.epoch_of(id), members };
        let is_damaged = best.is_damaged || best.is_stalled;
        let source = if is_damaged { RecoverySource::Damaged } else { RecoverySource::Survivor };
        self.announce(Some(id), &region, best.id.store(), source);
        let step = RecoveryStep::Refound { from, region, base: EntryId { term: self.term, index } };
        self.begun.push((best.id.store(), step));
    }

    fn carve(&mut self, replica: &SurvivingReplica, spans: Vec<Span>) {
        let store = replica.id.store();
        let from = replica.descriptor.clone();
        let parts: Vec<_> = spans.into_iter().map(|it| self.new_region(None, it, store)).collect();
        for part in &parts {
            self.announce(Some(from.id), part, store, RecoverySource::Outdated);
        }
        self.carved.push((store, RecoveryStep::Carve { from, parts }));
    }

    fn create(&mut self, id: Option<RegionId>, span: Span, store: StoreId) {
        let region = self.new_region(id, span, store);
        self.announce(id, &region, store, RecoverySource::Nothing);
        let base = EntryId { term: self.term, index: Index(1) };
        self.begun.push((store, RecoveryStep::Create { region, base }));
    }

    fn new_region(&mut self, id: Option<RegionId>, span: Span, store: StoreId) -> RegionDescriptor {
        let next = RegionId(self.facts.first_free_id + u64::from(self.plan.new_ids));
        self.plan.new_ids += u32::from(id.is_none());
        let epoch = id.map_or(self.epoch, |id| self.epoch_of(id));
        let members = Membership::of_voters([ReplicaId::new(store, epoch.conf_version).member()]);
        RegionDescriptor { id: id.unwrap_or(next), start: span.0, end: span.1, epoch, members }
    }

    /// Routes to the placement region always name version 1.
    fn epoch_of(&self, region: RegionId) -> RegionEpoch {
        let version = if region == PLACEMENT_REGION { 1 } else { self.epoch.version };
        RegionEpoch { version, ..self.epoch }
    }

    fn announce(
        &mut self,
        region: Option<RegionId>,
        range: &RegionDescriptor,
        store: StoreId,
        source: RecoverySource,
    ) {
        let start = range.start.clone();
        let end = range.end.clone();
        self.plan.ranges.push(RecoveredRange { region, start, end, store, source });
    }
}
