//! The history that a simulation's clients observed, and the checks of snapshot isolation.

use std::collections::BTreeMap;

use quorate_check::{
    Operation, Outcome, Rule,
    cycles::{self, Step},
};

use super::transaction::Ending;

/// One transaction. Its moments are the cluster's serial numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) invoked: u64,
    pub(super) returned: Option<u64>,
    pub(super) start_ts: Option<u64>,
    /// Its reads of lists at `start_ts`, and its appends.
    pub(super) steps: Vec<Step>,
    /// The sum of all accounts, if it read them.
    pub(super) total: Option<u64>,
    /// The list on which it holds a shared lock, with the elements that came with the lock.
    pub(super) shared: Option<(&'static str, Vec<u64>)>,
    pub(super) is_pipelined: bool,
    pub(super) ending: Ending,
}

/// The first anomaly. The history must end with a read of all lists.
pub(super) fn check(history: &[Record]) -> Result<(), String> {
    if let Some(audit) = history.iter().find(|it| it.total.is_some_and(|total| total != 0)) {
        return Err(format!("the accounts' total has changed: {audit:?}"));
    }
    check_real_time(history)?;
    check_visibility(history)?;
    check_shared_locks(history)?;
    check_cycles(history)
}

/// A transaction starts above every start, and at or above every commit, that was answered before.
fn check_real_time(history: &[Record]) -> Result<(), String> {
    for earlier in history {
        let (Some(returned), Some(start_ts)) = (earlier.returned, earlier.start_ts) else {
            continue;
        };
        let floor =
            if let Ending::Committed(ts) = earlier.ending { ts } else { 0 }.max(start_ts + 1);
        let is_behind =
            |it: &&Record| it.invoked > returned && it.start_ts.is_some_and(|ts| ts < floor);
        if let Some(later) = history.iter().find(is_behind) {
            return Err(format!("{later:?} started below {earlier:?}"));
        }
    }
    Ok(())
}

/// All appends of a transaction appear at one timestamp: that of its commit, or none if it failed.
fn check_visibility(history: &[Record]) -> Result<(), String> {
    let mut reads: BTreeMap<&str, Vec<(u64, &[u64])>> = BTreeMap::new();
    for record in history {
        for step in &record.steps {
            if let (Step::Read { key, elements: Some(list) }, Some(ts)) = (step, record.start_ts) {
                reads.entry(key).or_default().push((ts, list));
            }
        }
    }
    for record in history {
        let mut last_without = 0;
        let mut first_with = u64::MAX;
        for step in &record.steps {
            let Step::Append { key, element } = step else { continue };
            for (ts, list) in &reads[key.as_str()] {
                if list.contains(element) {
                    first_with = first_with.min(*ts);
                } else {
                    last_without = last_without.max(*ts);
                }
            }
        }
        let holds = match record.ending {
            Ending::Committed(ts) => last_without < ts && ts <= first_with,
            Ending::Failed => first_with == u64::MAX,
            Ending::Unknown => last_without < first_with,
        };
        if !holds {
            return Err(format!("missed at {last_without} and seen at {first_with}: {record:?}"));
        }
    }
    Ok(())
}

/// A list does not change between a shared lock on it and the holder's commit.
fn check_shared_locks(history: &[Record]) -> Result<(), String> {
    for holder in history {
        let (Some((list, seen)), Ending::Committed(end)) = (&holder.shared, holder.ending) else {
            continue;
        };
        let is_unseen = |step: &Step| matches!(step, Step::Append { key, element } if key == list && !seen.contains(element));
        let mut earlier =
            history.iter().filter(|it| matches!(it.ending, Ending::Committed(ts) if ts <= end));
        if let Some(writer) = earlier.find(|it| it.steps.iter().any(is_unseen)) {
            return Err(format!("{writer:?} wrote under the shared lock of {holder:?}"));
        }
    }
    Ok(())
}

/// Snapshot isolation allows write skew, and no other cycle.
fn check_cycles(history: &[Record]) -> Result<(), String> {
    let operation = |record: &Record| Operation {
        client: 0,
        invoke: record.invoked,
        returned: record.returned,
        request: record.steps.clone(),
        outcome: match record.ending {
            Ending::Committed(_) => Outcome::Ok(record.steps.clone()),
            Ending::Failed => Outcome::Failed,
            Ending::Unknown => Outcome::Unknown,
        },
    };
    let verdict = cycles::check(&history.iter().map(operation).collect::<Vec<_>>()).unwrap();
    // `check_real_time` covers cycles through real time, of which those with write skew are
    // allowed.
    let found = verdict.findings().iter().find(|it| !matches!(it.rule, Rule::G2 | Rule::GRealTime));
    found.map_or(Ok(()), |finding| Err(format!("{finding:?}")))
}
