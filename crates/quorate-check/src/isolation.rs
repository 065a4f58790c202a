//! Snapshot isolation of list-append transactions whose timestamps are known, as TiKV's are.
//!
//! Three things must hold:
//! - a transaction starts above every start, and at or above every commit, that was answered before
//!   it was invoked;
//! - all appends of a transaction become visible at one timestamp: that of its commit, or none if
//!   it failed;
//! - the dependencies have no cycle but write skew (see [`cycles`]).
//!
//! Reads count whether or not their transaction commits. A lost append shows only if its list is
//! read later, so a history should end with a read of all lists.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    cycles::{self, Step},
    history::{self, Error, Outcome},
    verdict::{Finding, Rule, Verdict},
};

/// The steps and start timestamp of one transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTxn {
    /// `None` if it never got a timestamp.
    pub start_ts: Option<u64>,
    /// Its appends, and its reads at `start_ts` with their elements. A list is read before it is
    /// appended to, or not at all.
    pub steps: Vec<Step>,
}

/// One transaction. The reply is its commit timestamp, or 0 if it wrote nothing.
pub type Operation = history::Operation<SnapshotTxn, u64>;

/// Whether the transactions have snapshot isolation, with timestamps that follow real time.
///
/// # Errors
/// [`Error::Time`] or [`Error::ReplyKind`] if the history is malformed.
pub fn check(history: &[Operation]) -> Result<Verdict, Error> {
    let of_lists: Vec<_> = history.iter().map(without_timestamps).collect();
    let mut findings = cycles::check(&of_lists)?.findings().to_vec();
    // `stale_starts` covers cycles through real time, of which those with write skew are allowed.
    findings.retain(|finding| !matches!(finding.rule, Rule::G2 | Rule::GRealTime));
    findings.extend(stale_starts(history));
    findings.extend(misplaced_appends(history));
    Ok(Verdict::of(findings))
}

fn without_timestamps(one: &Operation) -> cycles::Operation {
    let steps = || one.request.steps.clone();
    let outcome = match one.outcome {
        Outcome::Ok(_) => Outcome::Ok(steps()),
        Outcome::Failed => Outcome::Failed,
        Outcome::Unknown => Outcome::Unknown,
    };
    let Operation { client, invoke, returned, .. } = *one;
    cycles::Operation { client, invoke, returned, request: steps(), outcome }
}

fn stale_starts(history: &[Operation]) -> Vec<Finding> {
    // For each return: its time, the least start that may follow, and the transaction that set it.
    let mut floors: Vec<_> = (history.iter().enumerate())
        .filter_map(|(id, one)| {
            let commit_ts = one.outcome.reply().copied().unwrap_or(0);
            Some((one.returned?, (commit_ts.max(one.request.start_ts?.saturating_add(1)), id)))
        })
        .collect();
    floors.sort_unstable();
    let mut highest = (0, 0);
    for (_, floor) in &mut floors {
        highest = highest.max(*floor);
        *floor = highest;
    }
    let stale = history.iter().enumerate().filter_map(|(id, one)| {
        let earlier = floors.partition_point(|(returned, _)| *returned < one.invoke);
        let (_, (floor, setter)) = *floors.get(earlier.checked_sub(1)?)?;
        let start_ts = one.request.start_ts.filter(|start_ts| *start_ts < floor)?;
        let what = format!("started at {start_ts}, after an answer that implies {floor} or more");
        Some(shown(Rule::RealTime, what, history, [setter, id].into()))
    });
    stale.collect()
}

fn misplaced_appends(history: &[Operation]) -> Vec<Finding> {
    let mut reads: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (id, Operation { request, .. }) in history.iter().enumerate() {
        for step in &request.steps {
            if let (Step::Read { key, elements: Some(list) }, Some(ts)) = (step, request.start_ts) {
                reads.entry(key).or_default().push((ts, id, list));
            }
        }
    }
    let misplaced = history.iter().enumerate().filter_map(|(id, one)| {
        // The latest read that lacks one of its elements, and the earliest that has one.
        let mut missed = None;
        let mut seen = None::<(u64, usize)>;
        for step in &one.request.steps {
            let Step::Append { key, element } = step else { continue };
            for &(ts, reader, list) in reads.get(key.as_str()).into_iter().flatten() {
                if !list.contains(element) {
                    missed = missed.max(Some((ts, reader)));
                } else if seen.is_none_or(|(first, _)| ts < first) {
                    seen = Some((ts, reader));
                }
            }
        }
        let missed_ts = missed.map(|it| it.0);
        let seen_ts = seen.map(|it| it.0);
        let holds = match one.outcome {
            Outcome::Ok(ts) => missed_ts < Some(ts) && seen_ts.is_none_or(|seen| ts <= seen),
            Outcome::Failed => seen.is_none(),
            Outcome::Unknown => seen.is_none() || missed_ts < seen_ts,
        };
        (!holds).then(|| {
            let outcome = &one.outcome;
            let what = format!("{outcome:?}, but missed at {missed_ts:?} and seen at {seen_ts:?}");
            let readers = missed.into_iter().chain(seen).map(|(_, reader)| reader);
            shown(Rule::ReadContent, what, history, [id].into_iter().chain(readers).collect())
        })
    });
    misplaced.collect()
}

fn shown(rule: Rule, what: String, history: &[Operation], ids: Vec<usize>) -> Finding {
    let operations = || ids.iter().filter_map(|id| history.get(*id));
    let from = operations().map(|one| one.invoke).min().unwrap_or(0);
    let to = operations().filter_map(|one| one.returned).max().unwrap_or(from);
    Finding::new(rule, what).of(ids).within(from, to)
}
