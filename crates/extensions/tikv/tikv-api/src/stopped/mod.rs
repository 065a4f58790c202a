//! The regions of a stopped cluster, put together from the replicas on its stores.
//!
//! A key's version rises with every split and merge, so of two replicas that have a key, the one
//! with the higher version, and then the later entry, is newer. Each range is read from its newest
//! replicas that can be read to the end. Every range that falls short of that is reported.

#[cfg(test)]
mod tests;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use quorate_engine::{Direction, Error, Table, View};
use quorate_raft::{EntryId, NodeId};
use quorate_tikv_pd::HIGHEST_GIVEN;
use quorate_tikv_placement::{
    PlacementQuery, PlacementReply, ReplicatedSettings, ZoneRule, lost_keyspaces,
};
use quorate_tikv_proto::keyspacepb::KeyspaceMeta;
use quorate_tikv_region::{RegionDescriptor, ReplicaId, StoreId};
use quorate_tikv_store::ReplayedStore;
use quorate_tikv_txn::{FinalState, HighestUsed, KeySpan};

use self::view::{EqualReplicas, JoinedRanges};
use crate::machine::span_of;

/// The kind of data that a range lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeShortfall {
    /// No store has a replica.
    Missing,
    /// No replica can be read, for this reason.
    Damaged(String),
    /// The newest replicas cannot be read, for this reason. An older one is read.
    Outdated(String),
    /// A majority of its voters is not among the stores. These are absent, and may be newer.
    Minority(BTreeSet<StoreId>),
}

/// A range, or placement's data, that is not sure to have every acknowledged write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeReport {
    /// The region keys; `None` for placement, which has the keyspaces' names.
    pub span: Option<KeySpan>,
    /// The data that the range lacks.
    pub shortfall: RangeShortfall,
}

impl RangeReport {
    /// Whether data is known to be lacking, rather than possibly.
    pub fn is_loss(&self) -> bool {
        !matches!(self.shortfall, RangeShortfall::Minority(_))
    }
}

impl fmt::Display for RangeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = |key: &Bytes, open: &str| match quorate_tikv_txn::memcomparable::decode(key) {
            _ if key.is_empty() => open.to_owned(),
            decoded => format!("\"{}\"", decoded.as_deref().unwrap_or(key).escape_ascii()),
        };
        match &self.span {
            Some(KeySpan { start, end }) => {
                write!(
                    f,
                    "the range from {} to {}",
                    bound(start, "the start"),
                    bound(end, "the end")
                )?;
            }
            None => f.write_str("the list of keyspaces")?,
        }
        match &self.shortfall {
            RangeShortfall::Missing => f.write_str(" is missing: no given store has a replica"),
            RangeShortfall::Damaged(why) => write!(f, " is damaged in every given replica: {why}"),
            RangeShortfall::Outdated(why) => {
                write!(f, " lacks its latest writes, since its newest replica is damaged: {why}")
            }
            RangeShortfall::Minority(absent) => {
                let absent: Vec<_> = absent.iter().map(ToString::to_string).collect();
                write!(f, " may lack its latest writes: also give store {}", absent.join(" or "))
            }
        }
    }
}

/// One replica on one store.
struct Candidate<'a> {
    store: StoreId,
    /// Whether its store still has all that it acknowledged.
    has_log: bool,
    region: &'a RegionDescriptor,
    applied: EntryId,
    /// `None`: its log could not be applied.
    view: Option<&'a Arc<dyn View>>,
}

/// The data of all regions.
#[derive(Debug, Default)]
pub struct StoppedRegions {
    ranges: JoinedRanges,
    placement: Option<EqualReplicas>,
    /// The regions' start keys, in ascending order and without the first.
    pub boundaries: Vec<Bytes>,
    /// The ranges that lack data, or may lack it. Neighbours with the same shortfall are joined.
    pub reports: Vec<RangeReport>,
}

impl StoppedRegions {
    /// Chooses the replicas of each range, and reads them once to find damage.
    pub fn assemble(stores: &[ReplayedStore]) -> Self {
        let mut candidates = Vec::new();
        for store in stores {
            let id = store.identity.store;
            let has_log = store.has_log;
            for (replicas, view) in [(&store.replicas, Some(&store.view)), (&store.failed, None)] {
                candidates.extend(replicas.iter().map(|(region, applied)| Candidate {
                    store: id,
                    has_log,
                    region,
                    applied: *applied,
                    view,
                }));
            }
        }
        Self::of(candidates)
    }

    fn of(candidates: Vec<Candidate<'_>>) -> Self {
        let (mut waiting, placement): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|it| it.region.has_range());
        let mut regions = Self::default();
        regions.placement = regions.choose(None, quorate_tikv_placement::TABLES, &placement);
        let bounds = waiting.iter().flat_map(|it| [&it.region.start, &it.region.end]);
        let cuts: BTreeSet<Bytes> = bounds.cloned().chain([Bytes::new()]).collect();
        waiting.sort_by(|one, other| other.region.start.cmp(&one.region.start));
        let mut covering = Vec::new();
        for (start, end) in cuts.iter().zip(cuts.iter().skip(1).chain([&Bytes::new()])) {
            covering.retain(|it: &Candidate<'_>| it.region.contains(start));
            covering.extend(std::iter::from_fn(|| waiting.pop_if(|it| it.region.start == *start)));
            let newest = covering.iter().max_by_key(|it| it.region.epoch.version);
            if !start.is_empty() && newest.is_some_and(|it| span_of(it.region).start == *start) {
                regions.boundaries.push(start.clone());
            }
            let span = KeySpan::new(start.clone(), end.clone());
            if let Some(replicas) = regions.choose(Some(&span), quorate_tikv_txn::TABLES, &covering)
            {
                regions.ranges.0.push((span, replicas));
            }
        }
        regions
    }

    fn choose(
        &mut self,
        span: Option<&KeySpan>,
        tables: &[Table],
        candidates: &[Candidate<'_>],
    ) -> Option<EqualReplicas> {
        let mut by_age = BTreeMap::<_, Vec<&Candidate<'_>>>::new();
        for it in candidates {
            by_age.entry((it.region.epoch.version, it.applied.index)).or_default().push(it);
        }
        let mut damage = None;
        for equal in by_age.values().rev() {
            let replicas = EqualReplicas(equal.iter().filter_map(|it| it.view.cloned()).collect());
            if let Err(why) = read_through(&replicas, tables, span) {
                damage.get_or_insert(why);
                continue;
            }
            let minority = || absent_majority(equal.first()?.region, candidates);
            let shortfall = damage.map(RangeShortfall::Outdated).or_else(minority);
            if let Some(shortfall) = shortfall {
                self.report(span, shortfall);
            }
            return Some(replicas);
        }
        self.report(span, damage.map_or(RangeShortfall::Missing, RangeShortfall::Damaged));
        None
    }

    fn report(&mut self, span: Option<&KeySpan>, shortfall: RangeShortfall) {
        let last = self.reports.last_mut().filter(|last| last.shortfall == shortfall);
        match (last.and_then(|last| last.span.as_mut()), span) {
            (Some(last), Some(span)) if last.end == span.start => last.end = span.end.clone(),
            _ => self.reports.push(RangeReport { span: span.cloned(), shortfall }),
        }
    }

    /// Lets `read` see the keys of all regions.
    pub fn read<T>(&self, read: impl FnOnce(&FinalState<'_>) -> T) -> T {
        read(&FinalState { view: &self.ranges, covers: &|key| self.ranges.holder(key).is_some() })
    }

    /// The highest numbers in the data, if placement's own may be missing or outdated.
    pub fn highest_used(&self) -> Result<HighestUsed, Error> {
        let mut highest = HighestUsed::default();
        if self.reports.iter().any(|report| report.span.is_none()) {
            for (span, replicas) in &self.ranges.0 {
                highest.note_boundary(&span.start, HIGHEST_GIVEN);
                highest.note_boundary(&span.end, HIGHEST_GIVEN);
                highest.note_rows(replicas, span, HIGHEST_GIVEN, usize::MAX)?;
            }
        }
        Ok(highest)
    }

    /// No timestamp above this one is known to have been given out.
    pub fn timestamp_bound(&self, used: HighestUsed) -> Result<u64, Error> {
        let stored = self.placement.as_ref().map(|it| quorate_tikv_placement::timestamp_bound(it));
        Ok(stored.transpose()?.unwrap_or(0).max(used.timestamp))
    }

    fn ask_placement(&self, query: &PlacementQuery) -> Result<Option<PlacementReply>, Error> {
        self.placement.as_ref().map(|it| quorate_tikv_placement::query(query, it)).transpose()
    }

    /// Whether a replica of placement is among the stores' data.
    pub fn has_placement(&self) -> bool {
        self.placement.is_some()
    }

    /// The cluster's settings; none without a replica of placement.
    pub fn settings(&self) -> Result<ReplicatedSettings, Error> {
        let reply = self.ask_placement(&PlacementQuery::Settings)?;
        Ok(if let Some(PlacementReply::Settings(it)) = reply {
            it
        } else {
            ReplicatedSettings::default()
        })
    }

    /// The zone rules; none without a replica of placement.
    pub fn rules(&self) -> Result<Vec<ZoneRule>, Error> {
        let reply = self.ask_placement(&PlacementQuery::Catalog)?;
        Ok(if let Some(PlacementReply::Catalog(it)) = reply { it.rules } else { Vec::new() })
    }

    /// The keyspaces, by ascending id, with a record for each `used` id that placement lacks.
    pub fn keyspaces(&self, used: HighestUsed) -> Result<Vec<KeyspaceMeta>, Error> {
        let all = PlacementQuery::Keyspaces { start: 0, limit: 0 };
        let known = if let Some(PlacementReply::Keyspaces(it)) = self.ask_placement(&all)? {
            it
        } else {
            Vec::new()
        };
        let lost = lost_keyspaces(&known, used.keyspace, &BTreeMap::new(), 0);
        Ok(known.into_iter().chain(lost).map(quorate_tikv_pd::keyspace_meta).collect())
    }
}

fn read_through(
    replicas: &EqualReplicas,
    tables: &[Table],
    span: Option<&KeySpan>,
) -> Result<(), String> {
    if replicas.0.is_empty() {
        return Err("its log cannot be applied".to_owned());
    }
    let span = span.cloned().unwrap_or_default();
    let read = |table: &Table| {
        replicas
            .scan(*table, span.bounds(), Direction::Forward, &mut |_, _| ControlFlow::Continue(()))
    };
    tables.iter().try_for_each(read).map_err(|error| error.to_string())
}

/// The absent voters, if they could have committed a write that no candidate has.
fn absent_majority(
    region: &RegionDescriptor,
    candidates: &[Candidate<'_>],
) -> Option<RangeShortfall> {
    let absent_of = |voters: &BTreeSet<NodeId>| {
        let stores = voters.iter().map(|voter| ReplicaId::from(*voter).store());
        let is_given =
            |store: &StoreId| candidates.iter().any(|it| it.store == *store && it.has_log);
        let absent: BTreeSet<_> = stores.filter(|store| !is_given(store)).collect();
        (2 * absent.len() > voters.len()).then_some(RangeShortfall::Minority(absent))
    };
    absent_of(&region.members.voters).or_else(|| absent_of(&region.members.voters_outgoing))
}
