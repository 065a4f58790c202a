//! The timelines that a repository knows of, and which of them is production.
//!
//! Within a lineage the highest number is production. Three things leave that open: two timelines
//! with that number, a lower one that was seen to serve after it had begun, and another lineage
//! with the same token. A claim ends the conflict by naming the losers.

use prost::Message;
use quorate_etcd_kv::{Timeline, TimelineId};
use quorate_sorted::{SharedSort, SortedSet};

/// One fact about a timeline. With only `timeline`, it says that the timeline exists.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Record {
    /// The timeline of its writer.
    #[prost(message, required, tag = "1")]
    pub timeline: Timeline,
    /// The writer's cluster still served when this higher timeline of its lineage had begun.
    #[prost(message, optional, tag = "2")]
    pub disputes: Option<TimelineId>,
    /// An operator has declared the writer's cluster to be production.
    #[prost(message, optional, tag = "3")]
    pub claim: Option<Claim>,
    /// The loose files that the writer saves on its schedule.
    #[prost(message, optional, tag = "4")]
    pub series: Option<Series>,
}

/// An operator's answer to a conflict.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Claim {
    /// Above that of all earlier claims in the repository.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// The timelines that are not production.
    #[prost(message, repeated, tag = "2")]
    pub losers: Vec<TimelineId>,
    /// Backups without a timeline are not production's newest, up to this revision.
    #[prost(int64, tag = "3")]
    pub legacy_revision: i64,
}

/// The loose files of one member, from the first that it saved on a timeline.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Series {
    /// The number at the start of their names.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The time in the name of the last file before them. These times only rise.
    #[prost(uint64, tag = "2")]
    pub after_seconds: u64,
}

/// The position of a running cluster in a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// A plain restore takes its backups.
    Production,
    /// A plain restore is refused, or takes one of these others.
    Disputed(Vec<TimelineId>),
    /// A claim has named it a loser.
    Overruled,
}

/// The records of one repository or of several, in any order.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    records: Vec<Record>,
}

impl Record {
    /// The record that a timeline exists.
    pub fn of(timeline: Timeline) -> Self {
        Self { timeline, ..Self::default() }
    }
}

impl Extend<Record> for Ledger {
    fn extend<T: IntoIterator<Item = Record>>(&mut self, records: T) {
        for record in records {
            if !self.records.contains(&record) {
                self.records.push(record);
            }
        }
    }
}

impl Ledger {
    /// Its records.
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// The timeline with this id.
    pub fn timeline(&self, id: TimelineId) -> Option<&Timeline> {
        self.timelines().find(|it| it.id == id)
    }

    /// The timeline of the loose file with this series and time.
    pub fn timeline_of_file(&self, series: u64, seconds: u64) -> Option<TimelineId> {
        let begun = self.records.iter().filter_map(|it| Some((it.series?, it.timeline.id)));
        let begun = begun.filter(|(it, _)| it.id == series && it.after_seconds < seconds);
        begun.max_by_key(|(it, id)| (it.after_seconds, id.number)).map(|(_, id)| id)
    }

    pub(super) fn timelines(&self) -> impl Iterator<Item = &Timeline> {
        self.records.iter().map(|it| &it.timeline)
    }

    /// The lineages that a token selects; all of them without one. No token selects a drill.
    pub(super) fn lineages(&self, token: Option<&str>) -> SortedSet<u64> {
        let all = self.timelines().filter(|it| !it.is_drill).map(|it| it.id.lineage);
        let all: SortedSet<_> = all.collect();
        let is_selected = |it: &u64| token.is_none_or(|token| self.tokens(*it).contains(&token));
        all.into_iter().filter(is_selected).collect()
    }

    /// The tokens of a lineage. The default counts only if it has no other, since a member that
    /// has joined may have been left with it.
    fn tokens(&self, lineage: u64) -> Vec<&str> {
        let own = self.timelines().filter(|it| it.id.lineage == lineage && !it.token.is_empty());
        let tokens: Vec<_> = own.map(|it| it.token.as_str()).collect();
        if tokens.is_empty() { vec![""] } else { tokens }
    }

    /// A lineage, and all that share a token with it.
    pub(crate) fn family_of(&self, lineage: u64) -> SortedSet<u64> {
        let tokens = self.tokens(lineage).into_iter();
        tokens.flat_map(|it| self.lineages(Some(it))).chain([lineage]).collect()
    }

    fn claims(&self, family: &SortedSet<u64>) -> impl Iterator<Item = (TimelineId, &Claim)> {
        let own = self.records.iter().filter(|it| family.contains(&it.timeline.id.lineage));
        own.filter_map(|it| Some((it.timeline.id, it.claim.as_ref()?)))
    }

    /// Whether the last claim that names `id` has it among its losers. Of two claims with one
    /// serial number neither wins, so the conflict stays open. A fork that no claim names shares
    /// the fate of its parent.
    pub(super) fn has_lost(&self, family: &SortedSet<u64>, id: TimelineId) -> bool {
        let forked_from = |id: &TimelineId| {
            self.timeline(*id)?
                .parent
                .filter(|it| it.number == id.number && it.lineage == id.lineage)
        };
        let verdict = |id: TimelineId| {
            let named = self.claims(family).filter(|(by, it)| *by == id || it.losers.contains(&id));
            named.map(|(by, it)| (it.serial, by == id)).max().map(|(_, has_won)| !has_won)
        };
        // The bound ends a cycle in forged records.
        let mut line = std::iter::successors(Some(id), forked_from).take(self.records.len().max(1));
        line.find_map(verdict).unwrap_or(false)
    }

    /// The revision up to which claims have overruled the backups without a timeline.
    pub(super) fn legacy_revision(&self, family: &SortedSet<u64>) -> i64 {
        self.claims(family).map(|(_, it)| it.legacy_revision).max().unwrap_or(0)
    }

    /// The timelines of `family` that have not lost, ascending.
    pub(super) fn remaining(&self, family: &SortedSet<u64>) -> Vec<TimelineId> {
        let mut ids: Vec<_> = self.timelines().map(|it| it.id).collect();
        ids.shared_sort();
        ids.dedup();
        ids.retain(|id| family.contains(&id.lineage) && !self.has_lost(family, *id));
        ids
    }

    /// The timelines of `family` that may be production. A restore needs exactly one.
    pub(crate) fn contenders(&self, family: &SortedSet<u64>) -> Vec<TimelineId> {
        let remaining = self.remaining(family);
        let is_highest = |id: &TimelineId| {
            remaining.contains(id) && !remaining.iter().any(|other| supersedes(*other, *id))
        };
        let disputes = |id: &TimelineId| {
            let own = self.records.iter().filter(|it| it.timeline.id == *id);
            own.filter_map(|it| it.disputes).any(|other| is_highest(&other))
        };
        remaining.iter().copied().filter(|id| is_highest(id) || disputes(id)).collect()
    }

    /// Whether a restore that names no backup has to consider this timeline.
    pub fn is_contender(&self, id: TimelineId) -> bool {
        self.contenders(&self.family_of(id.lineage)).contains(&id)
    }

    /// The standing of a running cluster whose timeline is recorded here.
    pub fn standing(&self, own: TimelineId) -> Standing {
        let family = self.family_of(own.lineage);
        let mut rivals = self.contenders(&family);
        rivals.retain(|id| *id != own);
        if self.has_lost(&family, own) {
            Standing::Overruled
        } else if rivals.is_empty() {
            Standing::Production
        } else {
            Standing::Disputed(rivals)
        }
    }

    /// The records by which a serving cluster shows that it has outlived its restore.
    pub fn disputes(&self, own: &Timeline) -> Vec<Record> {
        let Standing::Disputed(rivals) = self.standing(own.id) else { return Vec::new() };
        let higher = rivals.into_iter().filter(|other| supersedes(*other, own.id));
        higher.map(|other| Record { disputes: Some(other), ..Record::of(own.clone()) }).collect()
    }

    /// The record that makes `own` production. `legacy_revision` is the highest revision of its
    /// backups without a timeline.
    pub fn claim(&self, own: &Timeline, legacy_revision: i64) -> Record {
        let family = self.family_of(own.id.lineage);
        // A lower timeline that was only hidden behind a higher rival has disputed nothing yet.
        let has_disputed = |id: &TimelineId| {
            self.records.iter().any(|it| it.timeline.id == *id && it.disputes.is_some())
        };
        let mut losers = self.remaining(&family);
        losers.retain(|id| *id != own.id && (!supersedes(own.id, *id) || has_disputed(id)));
        let last = self.records.iter().filter_map(|it| it.claim.as_ref()).map(|it| it.serial).max();
        let claim = Claim { serial: last.unwrap_or(0).saturating_add(1), losers, legacy_revision };
        Record { claim: Some(claim), ..Record::of(own.clone()) }
    }

    /// The timeline that a restore begins from a backup of `parent`, for members with `token`.
    ///
    /// With `is_configured`, the token is the one that the members will run with. If it does not
    /// select the parent's lineage, the data goes to another cluster, and so does the timeline.
    pub fn restored(
        &self,
        parent: Option<&Timeline>,
        token: &str,
        is_configured: bool,
    ) -> Timeline {
        let mut known = self.clone();
        known.extend(parent.cloned().map(Record::of));
        let family = known.lineages(Some(token));
        let mut timeline = Timeline::after(parent);
        if parent.is_none_or(|it| is_configured && !family.contains(&it.id.lineage)) {
            let lineages: SortedSet<_> =
                known.contenders(&family).iter().map(|it| it.lineage).collect();
            let only = lineages.iter().next().filter(|_| lineages.len() == 1);
            timeline.id.lineage = only.copied().unwrap_or(0);
            token.clone_into(&mut timeline.token);
        }
        let ids = known.timelines().map(|it| it.id).filter(|it| it.lineage == timeline.id.lineage);
        timeline.id.number = ids.map(|it| it.number).max().unwrap_or(0).saturating_add(1);
        timeline
    }
}

fn supersedes(later: TimelineId, earlier: TimelineId) -> bool {
    later.lineage == earlier.lineage && later.number > earlier.number
}
