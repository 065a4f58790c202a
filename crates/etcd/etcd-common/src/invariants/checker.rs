//! Checks a cluster's invariants against its members' reports.
//!
//! Each member is asked twice. All first reports precede all second ones, and no two are
//! simultaneous. So a rule may flag only what no order of events between the reports explains, such
//! as lagging members, elections in progress, log compaction or restarts.
//!
//! Reported values are durable, except `commit` and `applied`, which a restart may lower.
//!
//! Source: Raft paper, figure 3, which names the first five invariants.

use std::collections::{BTreeMap, BTreeSet};

use super::report::RaftReport;

/// The reports collected from a cluster.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The members that answered.
    pub members: Vec<Surveyed>,
    /// The members that did not answer, with reasons.
    pub missing: Vec<String>,
    /// The members that answered only the first time, with reasons.
    pub lost: Vec<String>,
    /// The hashes of their states.
    pub hashes: Vec<StateHash>,
    /// The members without a comparable hash, with reasons.
    pub hashes_missing: Vec<String>,
}

/// A member and its reports.
#[derive(Clone, Debug, Default)]
pub struct Surveyed {
    /// Its member id.
    pub id: u64,
    /// Its name in a ruling.
    pub endpoint: String,
    /// Its first report.
    pub first: RaftReport,
    /// Its second report; `None` if it did not answer again.
    pub second: Option<RaftReport>,
}

/// The hash of a member's state.
#[derive(Clone, Debug, Default)]
pub struct StateHash {
    /// The member's name in a ruling.
    pub endpoint: String,
    /// The hash.
    pub value: u32,
    /// The newest revision in it.
    pub revision: i64,
    /// The revision up to which its history is compacted.
    pub compact_revision: i64,
}

/// The result for one invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// No violation was found.
    Ok,
    /// The violation.
    Broken(String),
    /// Why it cannot be checked.
    Unknown(String),
}

impl Ruling {
    /// The result as one word, and its reason.
    pub fn words(&self) -> (&'static str, Option<&str>) {
        match self {
            Self::Ok => ("ok", None),
            Self::Broken(why) => ("broken", Some(why)),
            Self::Unknown(why) => ("unknown", Some(why)),
        }
    }
}

/// What an invariant applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Each member by itself.
    Each,
    /// All voters together.
    All,
}

/// An invariant's name, scope and check.
type Rule = (&'static str, Scope, fn(&Survey) -> Ruling);

const RULES: [Rule; 12] = [
    ("election safety", Scope::All, election_safety),
    ("leader append-only", Scope::Each, leader_append_only),
    ("log matching", Scope::All, log_matching),
    ("leader completeness", Scope::All, leader_completeness),
    ("state machine safety", Scope::All, state_machine_safety),
    ("term never goes back", Scope::Each, term_never_goes_back),
    ("vote never changes in its term", Scope::Each, vote_never_changes),
    ("commit never goes back", Scope::Each, commit_never_goes_back),
    ("applied never goes back", Scope::Each, applied_never_goes_back),
    ("committed is durable on a quorum", Scope::All, committed_is_durable),
    ("equal applied, equal state", Scope::All, equal_state),
    ("the core's own checks", Scope::Each, core_checks),
];

/// Checks all invariants, in order.
pub fn judge(cluster: &Survey) -> Vec<(&'static str, Ruling)> {
    let of_rule = |(name, scope, rule): Rule| match (rule(cluster), cluster.gap(scope)) {
        (Ruling::Ok, Some(gap)) => (name, Ruling::Unknown(gap)),
        (verdict, _) => (name, verdict),
    };
    RULES.into_iter().map(of_rule).collect()
}

/// The result for the first violation, if there is one.
fn broken_by(mut found: impl Iterator<Item = String>) -> Ruling {
    found.next().map_or(Ruling::Ok, Ruling::Broken)
}

/// A report, its member, and whether it is the second.
#[derive(Clone, Copy)]
struct Taken<'a> {
    seen: &'a Surveyed,
    report: &'a RaftReport,
    is_second: bool,
}

impl<'a> Taken<'a> {
    fn at(self) -> &'a str {
        &self.seen.endpoint
    }
}

impl Surveyed {
    fn both(&self) -> Option<(&RaftReport, &RaftReport)> {
        Some((&self.first, self.second.as_ref()?))
    }

    fn taken(&self) -> impl Iterator<Item = Taken<'_>> {
        let first = Taken { seen: self, report: &self.first, is_second: false };
        let second = self.second.as_ref();
        let second = second.map(|report| Taken { seen: self, report, is_second: true });
        std::iter::once(first).chain(second)
    }
}

impl Survey {
    fn reports(&self) -> impl Iterator<Item = Taken<'_>> {
        self.members.iter().flat_map(Surveyed::taken)
    }

    /// All ordered pairs of reports.
    fn pairs(&self) -> impl Iterator<Item = (Taken<'_>, Taken<'_>)> {
        self.reports().flat_map(|one| self.reports().map(move |other| (one, other)))
    }

    /// Each member's two reports.
    fn spans(&self) -> impl Iterator<Item = (&str, &RaftReport, &RaftReport)> {
        self.members.iter().filter_map(|seen| {
            let (first, second) = seen.both()?;
            Some((seen.endpoint.as_str(), first, second))
        })
    }

    /// The voters that the members know of.
    fn voters(&self) -> BTreeSet<u64> {
        self.reports().flat_map(|taken| &taken.report.voters).copied().collect()
    }

    /// The voters without a report.
    pub fn silent(&self) -> BTreeSet<u64> {
        let answered: BTreeSet<u64> = self.members.iter().map(|seen| seen.id).collect();
        self.voters().difference(&answered).copied().collect()
    }

    /// Why the reports do not cover an invariant's scope. An invariant of single members is checked
    /// for those that answered.
    fn gap(&self, scope: Scope) -> Option<String> {
        let none = (self.missing.iter().chain(&self.lost)).map(String::as_str).collect::<Vec<_>>();
        match scope {
            Scope::Each => (!self.lost.is_empty()).then(|| self.lost.join("; ")),
            Scope::All if !none.is_empty() => Some(format!(
                "{} of {} members answered: {}",
                self.members.len() - self.lost.len(),
                self.voters().len(),
                none.join("; ")
            )),
            Scope::All => {
                let left: Vec<String> =
                    self.silent().into_iter().map(|id| format!("{id:x}")).collect();
                let why = || format!("not asked: {} (--cluster asks all members)", left.join(", "));
                (!left.is_empty()).then(why)
            }
        }
    }
}

/// In one term there is one leader, and a quorum voted for it.
fn election_safety(cluster: &Survey) -> Ruling {
    let mut leaders = BTreeMap::new();
    for taken in cluster.reports() {
        let Some(leader) = taken.report.leader else { continue };
        let (known, by) = *leaders.entry(taken.report.term).or_insert((leader, taken.at()));
        if known != leader {
            let term = taken.report.term;
            let at = taken.at();
            return Ruling::Broken(format!(
                "term {term} has two leaders: {by} says {known:x}, {at} says {leader:x}"
            ));
        }
    }
    broken_by(cluster.members.iter().filter_map(|seen| lacks_votes(cluster, seen)))
}

/// Describes a leader that a member named in its first report, if the second reports show too few
/// votes for it.
fn lacks_votes(cluster: &Survey, seen: &Surveyed) -> Option<String> {
    let RaftReport { term, leader, voters, voters_since, log, .. } = &seen.first;
    let leader = (*leader)?;
    let began = log.runs.iter().find(|run| run.term == *term);
    if *voters_since > 0 && began.is_none_or(|run| run.index <= *voters_since) {
        // The voters may have changed since the election.
        return None;
    }
    let did_not_vote_for_it = |other: &&Surveyed| {
        let later = other.second.as_ref();
        let now_without =
            later.is_some_and(|later| later.term == *term && later.vote != Some(leader));
        let elsewhere = other.first.vote.is_some_and(|vote| vote != leader);
        voters.contains(&other.id) && (now_without || other.first.term == *term && elsewhere)
    };
    let without: Vec<&str> = (cluster.members.iter().filter(did_not_vote_for_it))
        .map(|other| other.endpoint.as_str())
        .collect();
    let votes_max = voters.len() - without.len();
    (votes_max < quorum(voters)).then(|| {
        format!(
            "{leader:x} leads term {term} with {votes_max} of {} votes at most: {} did not vote for it",
            voters.len(),
            without.join(", ")
        )
    })
}

fn quorum(voters: &BTreeSet<u64>) -> usize {
    voters.len() / 2 + usize::from(!voters.is_empty())
}

/// A leader adds to its log, and takes nothing from it.
fn leader_append_only(cluster: &Survey) -> Ruling {
    let lead = |(_, first, second): &(&str, &RaftReport, &RaftReport)| {
        first.leads && second.leads && first.term == second.term
    };
    broken_by(cluster.spans().filter(lead).filter_map(|(at, first, second)| {
        let before = first.log.last.index;
        let after = second.log.last.index;
        let term = first.term;
        if after < before {
            return Some(format!(
                "{at} leads term {term}, and its log went from {before} back to {after}"
            ));
        }
        let replaced = first.log.difference(&second.log, before)?;
        Some(format!("{at} leads term {term}, and replaced entry {replaced} of its log"))
    }))
}

/// Logs with the same entry are the same before it.
fn log_matching(cluster: &Survey) -> Ruling {
    let falls = cluster.reports().filter(|taken| !taken.report.log.rises());
    let falls = falls.map(|taken| format!("the terms in the log of {} fall", taken.at()));
    let meet = cluster.pairs().filter_map(|(one, other)| {
        let (different, again) = one.report.log.meets_again(&other.report.log)?;
        let terms = terms_at(one, other, different);
        Some(format!("entry {again} is the same, but not entry {different} before it: {terms}"))
    });
    broken_by(falls.chain(meet))
}

/// Describes both logs' terms at `index`.
fn terms_at(one: Taken<'_>, other: Taken<'_>, index: u64) -> String {
    let term = |taken: Taken<'_>| taken.report.log.term_at(index).unwrap_or_default();
    let here = term(one);
    let there = term(other);
    format!("of term {here} at {}, of term {there} at {}", one.at(), other.at())
}

/// A leader has every entry committed before its term, and every entry of its own term committed
/// before its report.
fn leader_completeness(cluster: &Survey) -> Ruling {
    let lead = |(leader, _): &(Taken<'_>, Taken<'_>)| leader.report.leads;
    broken_by(cluster.pairs().filter(lead).filter_map(|(leader, other)| {
        let term = leader.report.term;
        let of_other = other.report.term;
        let is_later = leader.is_second && !other.is_second;
        if term < of_other || term == of_other && !is_later {
            return None;
        }
        let at = leader.at();
        let by = other.at();
        let commit = other.report.commit;
        let end = leader.report.log.last.index;
        if end < commit {
            return Some(format!(
                "{by} committed up to {commit} in term {of_other}; {at} leads term {term}, and its log ends at {end}"
            ));
        }
        let index = leader.report.log.difference(&other.report.log, commit)?;
        let terms = terms_at(leader, other, index);
        Some(format!(
            "{by} committed up to {commit} in term {of_other}; {at} leads term {term} with another entry {index}: {terms}"
        ))
    }))
}

/// Committed entries are the same on all members, and only those are applied.
fn state_machine_safety(cluster: &Survey) -> Ruling {
    let early = cluster.reports().filter_map(|taken| {
        let RaftReport { applied, commit, log, .. } = taken.report;
        let at = taken.at();
        let end = log.last.index;
        let early = applied > commit || *commit > end;
        early.then(|| format!("{at} applied up to {applied}, committed up to {commit}, of {end}"))
    });
    let apart = cluster.pairs().filter_map(|(one, other)| {
        let upto = one.report.commit.min(other.report.commit);
        let index = one.report.log.difference(&other.report.log, upto)?;
        Some(format!("entry {index} is committed twice: {}", terms_at(one, other, index)))
    });
    broken_by(early.chain(apart))
}

fn term_never_goes_back(cluster: &Survey) -> Ruling {
    let back = cluster.spans().filter(|(_, first, second)| second.term < first.term);
    broken_by(back.map(|(at, first, second)| {
        format!("{at} went from term {} back to {}", first.term, second.term)
    }))
}

fn vote_never_changes(cluster: &Survey) -> Ruling {
    broken_by(cluster.spans().filter_map(|(at, first, second)| {
        let term = first.term;
        let vote = first.vote?;
        let changed = second.term == term && second.vote != Some(vote);
        let now = second.vote.map_or_else(|| "nobody".to_owned(), |vote| format!("{vote:x}"));
        changed.then(|| format!("{at} voted in term {term} for {vote:x}, and now for {now}"))
    }))
}

/// A running member's commit index never falls. After a restart, it keeps what was both committed
/// and durable.
fn commit_never_goes_back(cluster: &Survey) -> Ruling {
    broken_by(cluster.spans().filter_map(|(at, first, second)| {
        if is_same_run(first, second) && second.commit < first.commit {
            let before = first.commit;
            let after = second.commit;
            return Some(format!("{at} went from commit {before} back to {after}"));
        }
        let kept = first.commit.min(first.durable);
        let end = second.log.last.index;
        (end < kept).then(|| {
            format!("{at} had entry {kept} committed and durable, and now its log ends at {end}")
        })
    }))
}

fn applied_never_goes_back(cluster: &Survey) -> Ruling {
    let back = cluster
        .spans()
        .filter(|(_, first, second)| is_same_run(first, second) && second.applied < first.applied);
    broken_by(back.map(|(at, first, second)| {
        format!("{at} went from applied {} back to {}", first.applied, second.applied)
    }))
}

fn is_same_run(first: &RaftReport, second: &RaftReport) -> bool {
    first.incarnation == second.incarnation
}

/// An entry that any member knew as committed stays in the durable logs of a quorum.
fn committed_is_durable(cluster: &Survey) -> Ruling {
    broken_by(cluster.members.iter().filter_map(|seen| {
        let RaftReport { commit, voters, voters_since, log, .. } = &seen.first;
        if commit < voters_since {
            // Other voters committed it.
            return None;
        }
        let term = log.term_at(*commit);
        let later = cluster.members.iter().filter(|other| voters.contains(&other.id));
        let lacks = |other: &&Surveyed| {
            other.second.as_ref().is_some_and(|report| !report.holds(*commit, term))
        };
        let lacking: Vec<&str> = later.filter(lacks).map(|other| other.endpoint.as_str()).collect();
        (voters.len() - lacking.len() < quorum(voters)).then(|| {
            format!(
                "{} committed up to {commit}, which {} of {} voters do not hold: {}",
                seen.endpoint,
                lacking.len(),
                voters.len(),
                lacking.join(", ")
            )
        })
    }))
}

/// The same history gives the same state.
fn equal_state(cluster: &Survey) -> Ruling {
    let mut known: BTreeMap<(i64, i64), &StateHash> = BTreeMap::new();
    for hash in &cluster.hashes {
        let at = (hash.revision, hash.compact_revision);
        let other = *known.entry(at).or_insert(hash);
        if other.value != hash.value {
            return Ruling::Broken(format!(
                "at revision {} the state of {} hashes to {}, that of {} to {}",
                hash.revision, other.endpoint, other.value, hash.endpoint, hash.value
            ));
        }
    }
    let missing = &cluster.hashes_missing;
    if !missing.is_empty() {
        return Ruling::Unknown(missing.join("; "));
    }
    if known.len() > 1 {
        let at = |hash: &StateHash| {
            format!("{} compacted up to {}", hash.endpoint, hash.compact_revision)
        };
        let each: Vec<String> = known.values().map(|hash| at(hash)).collect();
        return Ruling::Unknown(format!("no hashes to compare: {}", each.join(", ")));
    }
    Ruling::Ok
}

fn core_checks(cluster: &Survey) -> Ruling {
    broken_by(cluster.reports().filter_map(|taken| {
        let broken = taken.report.broken.as_ref()?;
        Some(format!("{}: {broken}", taken.at()))
    }))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
