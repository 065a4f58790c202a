//! The timelines that a repository knows of, and which of them is production.
//!
//! A token selects the timelines whose clusters have run with it. Each restore begins a timeline
//! with a higher number, so among those of one lineage the highest is production. Four things leave
//! that open, and make the timelines *contenders*:
//! 1. another lineage has the token, as after an empty bootstrap;
//! 2. two timelines have the highest number, as a cluster and its clone do;
//! 3. a lower one *disputes* it: its cluster was seen to serve after the higher one had begun;
//! 4. a higher one of the lineage came from it and runs with another token, as a *stray*.
//!
//! A restore chooses only if there is one contender. A claim ends the conflict, for its own token.
//!
//! # An example
//!
//! `A1` is the timeline 1 of the lineage A, and every cluster has the token `prod`.
//!
//! | Event | New record | Contenders |
//! |---|---|---|
//! | The cluster is bootstrapped | `A1` | `A1` |
//! | Its site fails, and it is restored elsewhere | `A2`, from `A1` | `A2` |
//! | The old site boots again, and takes writes | `A1` disputes `A2` | `A1`, `A2` |
//! | The operator claims on the new site | claim 1 by `A2` | `A2` |
//! | The disks are lost, and an empty cluster starts | `B1` | `A2`, `B1` |
//! | The operator restores `A2` by name | `A3`, from `A2` | `A3`, `B1` |
//! | The operator claims on that cluster | claim 2 by `A3`, with the loser `B1` | `A3` |
//!
//! # Why not the newest backup
//!
//! After the third event `A1` may have the latest time, and after the fifth `B1` has it, although
//! it is empty. Nor is the highest number enough: if the clients went back to the old site, the
//! wanted writes are in `A1`. Only the operator knows, so the ledger records that there is a
//! question, and later the answer. Records are only added, and their order does not matter, so
//! clusters need no lock, and the records of a mirror can be merged with the original's.
//!
//! # What a token does not show
//!
//! A restore whose configuration has another token begins a new lineage. That is how staging gets
//! production's data, and it looks the same if production itself gets a new token. So it makes no
//! contender, and a restore only warns of [such a successor](super::Inventory::successors).
//!
//! `example_of_the_ledger` in `tests/successors.rs` runs the example.

use std::collections::BTreeSet;

use prost::Message;
use quorate_etcd_kv::{Timeline, TimelineId};
use quorate_sorted::SharedSort;

use super::Twin;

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
    /// The writer has run from two copies of its directory.
    #[prost(message, optional, tag = "5")]
    pub twin: Option<Twin>,
}

/// An operator's answer to a conflict.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Claim {
    /// Above that of all earlier claims in the repository.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// The timelines that are not production, beside the lower ones of its lineage.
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
    /// The time in the name of the last file before them. These times only rise. `u64::MAX`
    /// puts no file on the timeline, and only says that this writer is a member of its cluster.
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
    /// Another timeline has claimed the backups.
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

    /// Whether the next file of a series may replace its file with this time. The files of another
    /// timeline may be the last copies of their data.
    pub fn may_replace_file(&self, series: u64, seconds: u64) -> bool {
        let timeline = self.timeline_of_file(series, seconds);
        timeline.is_none() || timeline == self.timeline_of_file(series, u64::MAX)
    }

    pub(super) fn timelines(&self) -> impl Iterator<Item = &Timeline> {
        self.records.iter().map(|it| &it.timeline)
    }

    /// Adds the timeline that a backup names, unless the records say more about it.
    pub(super) fn learn(&mut self, timeline: Timeline) {
        if self.timeline(timeline.id).is_none() {
            self.records.push(Record::of(timeline));
        }
    }

    /// The tokens that select a timeline.
    pub(super) fn tokens(&self) -> BTreeSet<&str> {
        self.timelines().filter(|it| !it.is_drill).map(|it| it.token.as_str()).collect()
    }

    /// The tokens that select this one.
    pub fn tokens_of(&self, id: TimelineId) -> BTreeSet<&str> {
        let own = self.timelines().filter(|it| it.id == id && !it.is_drill);
        own.map(|it| it.token.as_str()).collect()
    }

    /// The timelines that a token selects, ascending; all of them without one. None is a drill.
    pub(super) fn selected(&self, token: Option<&str>) -> BTreeSet<TimelineId> {
        let is_selected = |it: &&Timeline| !it.is_drill && token.is_none_or(|own| it.token == own);
        self.timelines().filter(is_selected).map(|it| it.id).collect()
    }

    fn claims(&self, token: &str) -> impl Iterator<Item = (TimelineId, &Claim)> {
        let own = self.records.iter().filter(move |it| it.timeline.token == token);
        own.filter_map(|it| Some((it.timeline.id, it.claim.as_ref()?)))
    }

    /// Whether the last claim that names `id` has it among its losers. Of two claims with one
    /// serial number neither wins, so the conflict stays open. A fork that no claim names shares
    /// the fate of its parent.
    fn has_lost(&self, token: &str, id: TimelineId) -> bool {
        let forked_from = |id: &TimelineId| {
            self.timeline(*id)?
                .parent
                .filter(|it| (it.lineage, it.number) == (id.lineage, id.number))
        };
        let verdict = |id: TimelineId| {
            let named = self.claims(token).filter(|(by, it)| *by == id || it.losers.contains(&id));
            named.map(|(by, it)| (it.serial, by == id)).max().map(|(_, has_won)| !has_won)
        };
        // The bound ends a cycle in forged records.
        let mut line = std::iter::successors(Some(id), forked_from).take(self.records.len());
        line.find_map(verdict).unwrap_or(false)
    }

    /// Whether it has lost, or a higher timeline of its lineage holds a claim.
    fn is_overruled(&self, token: &str, id: TimelineId) -> bool {
        self.has_lost(token, id)
            || self.claims(token).any(|(by, _)| supersedes(by, id) && !self.has_lost(token, by))
    }

    /// The revision up to which claims have overruled the backups without a timeline.
    pub(super) fn legacy_revision(&self, token: &str) -> Option<i64> {
        self.claims(token).map(|(_, it)| it.legacy_revision).max()
    }

    /// The timelines of a token that have not lost, ascending.
    pub(super) fn remaining(&self, token: &str) -> Vec<TimelineId> {
        self.selected(Some(token)).into_iter().filter(|id| !self.has_lost(token, *id)).collect()
    }

    /// The timelines of a token that may be production. A restore needs exactly one.
    pub fn contenders(&self, token: &str) -> Vec<TimelineId> {
        let mut contenders = self.contenders_with(token);
        let strays = self.strays(token).into_iter();
        let higher = strays.filter(|stray| contenders.iter().any(|it| supersedes(*stray, *it)));
        contenders.extend(higher.collect::<Vec<_>>());
        contenders
    }

    /// The timelines that came from one of the token's, and run with another. Only a claim says
    /// whether that is production's new token, or that of another cluster with its data.
    fn strays(&self, token: &str) -> BTreeSet<TimelineId> {
        let selected = self.selected(Some(token));
        let is_child = |it: &&Timeline| {
            it.parent.is_some_and(|parent| selected.contains(&parent) && supersedes(it.id, parent))
        };
        let children = || self.timelines().filter(is_child).filter(|it| !selected.contains(&it.id));
        let settled = children().filter(|it| self.is_overruled(token, it.id));
        let settled: BTreeSet<_> = settled.map(|it| it.token.as_str()).collect();
        children().filter(|it| !settled.contains(&it.token.as_str())).map(|it| it.id).collect()
    }

    /// The token that `own` was restored with and no longer runs with, if that makes a restore with
    /// it refuse. A claim by `own` says that the change is meant.
    pub fn lost_token(&self, own: &Timeline) -> Option<&str> {
        let is_lost = |token: &&str| {
            self.contenders(token).contains(&own.id) && self.strays(token).contains(&own.id)
        };
        self.tokens_of(own.parent?).into_iter().find(is_lost).filter(|_| !self.has_claimed(own))
    }

    /// `own`, its parent, and so on, as far as they are recorded. Lineages do not end it.
    pub(super) fn ancestry<'a>(&'a self, own: &'a Timeline) -> impl Iterator<Item = &'a Timeline> {
        let parent = |child: &&'a Timeline| self.timeline(child.parent?);
        // The bound ends a cycle in forged records.
        std::iter::successors(Some(own), parent).take(self.records.len() + 1)
    }

    /// Whether the state at `revision` of the backup `name`, which is of the timeline `id`, belongs
    /// to the past of the cluster on `own`.
    pub fn is_past_of(
        &self,
        own: &Timeline,
        name: &str,
        id: Option<TimelineId>,
        revision: i64,
    ) -> bool {
        // A parent that the cluster has not superseded may have gone on beside it.
        let began_after = |it: &Timeline| came_from(it, name, id) && revision <= it.parent_revision;
        id.is_some_and(|id| id == own.id || supersedes(own.id, id))
            || self.ancestry(own).any(began_after)
    }

    /// The contenders that have run with the token.
    pub(super) fn contenders_with(&self, token: &str) -> Vec<TimelineId> {
        let remaining = self.remaining(token);
        let is_highest = |id: &TimelineId| {
            remaining.contains(id) && !remaining.iter().any(|other| supersedes(*other, *id))
        };
        let disputes = |id: &TimelineId| {
            let own = self.records.iter().filter(|it| it.timeline.id == *id);
            own.filter_map(|it| it.disputes).any(|other| is_highest(&other))
                && !self.is_overruled(token, *id)
        };
        remaining.iter().copied().filter(|id| is_highest(id) || disputes(id)).collect()
    }

    /// The contenders of all tokens, each with one of its tokens. A timeline that only a former
    /// token of its cluster still selects is left out.
    pub(super) fn all_contenders(&self) -> Vec<(TimelineId, &str)> {
        let of_token = |token| self.contenders_with(token).into_iter().map(move |id| (id, token));
        let all: Vec<_> = self.tokens().into_iter().flat_map(of_token).collect();
        let is_former = |(id, token): &(TimelineId, &str)| {
            all.iter().any(|(other, renamed)| {
                supersedes(*other, *id) && renamed != token && self.tokens_of(*id).contains(renamed)
            })
        };
        let mut current: Vec<_> = all.iter().copied().filter(|it| !is_former(it)).collect();
        current.shared_sort();
        current.dedup_by_key(|(id, _)| *id);
        current
    }

    /// Whether a timeline may be production for another token than a former one of its cluster.
    pub fn may_be_production(&self, id: TimelineId) -> bool {
        self.all_contenders().iter().any(|(it, _)| *it == id)
    }

    /// The standing of a running cluster that is recorded here, among those with its token.
    pub fn standing(&self, own: &Timeline) -> Standing {
        let mut rivals = self.contenders(&own.token);
        rivals.retain(|id| *id != own.id);
        if self.is_overruled(&own.token, own.id) {
            Standing::Overruled
        } else if rivals.is_empty() {
            Standing::Production
        } else {
            Standing::Disputed(rivals)
        }
    }

    /// The records by which a serving cluster shows that it has outlived its restore.
    pub fn disputes(&self, own: &Timeline) -> Vec<Record> {
        let Standing::Disputed(rivals) = self.standing(own) else { return Vec::new() };
        let higher = rivals.into_iter().filter(|other| supersedes(*other, own.id));
        higher.map(|other| Record { disputes: Some(other), ..Record::of(own.clone()) }).collect()
    }

    /// The record that makes `own` production. `legacy_revision` is the highest revision of its
    /// backups without a timeline.
    pub fn claim(&self, own: &Timeline, legacy_revision: i64) -> Record {
        let mut losers = self.remaining(&own.token);
        losers.extend(self.strays(&own.token));
        losers.retain(|id| *id != own.id && !supersedes(own.id, *id));
        let last = self.records.iter().filter_map(|it| it.claim.as_ref()).map(|it| it.serial).max();
        let claim = Claim { serial: last.unwrap_or(0).saturating_add(1), losers, legacy_revision };
        Record { claim: Some(claim), ..Record::of(own.clone()) }
    }

    pub(super) fn has_claimed(&self, own: &Timeline) -> bool {
        self.claims(&own.token).any(|(by, _)| by == own.id)
    }

    /// The timeline that a restore begins from a backup of `parent`, for members with `token`.
    ///
    /// If the token does not select the parent, the data goes to the cluster that it does select,
    /// or to a new one.
    pub fn restored(&self, parent: Option<&Timeline>, token: Option<&str>) -> Timeline {
        let mut known = self.clone();
        known.extend(parent.cloned().map(Record::of));
        let mut timeline = Timeline::after(parent);
        if let Some(token) = token {
            if parent.is_none_or(|it| !known.tokens_of(it.id).contains(token)) {
                let lineages: BTreeSet<_> =
                    known.contenders_with(token).iter().map(|it| it.lineage).collect();
                let only = lineages.iter().next().filter(|_| lineages.len() == 1);
                timeline.id.lineage = only.copied().unwrap_or(0);
            }
            token.clone_into(&mut timeline.token);
        }
        let ids = known.timelines().map(|it| it.id).filter(|it| it.lineage == timeline.id.lineage);
        timeline.id.number = ids.map(|it| it.number).max().unwrap_or(0).saturating_add(1);
        timeline
    }
}

pub(super) fn supersedes(later: TimelineId, earlier: TimelineId) -> bool {
    later.lineage == earlier.lineage && later.number > earlier.number
}

/// Whether `child` began from the timeline `id`, or from the backup `name` if that has none.
pub(super) fn came_from(child: &Timeline, name: &str, id: Option<TimelineId>) -> bool {
    if id.is_some() { child.parent == id } else { child.source == name }
}
