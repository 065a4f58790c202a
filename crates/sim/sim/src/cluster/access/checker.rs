//! Checks the callers' replies against the access rules at each log index.
//!
//! Every reply has a window of indices. It ends with what was committed when the reply arrived, and
//! begins:
//!
//! | Call | The window begins with |
//! |---|---|
//! | writes, linearizable reads, backups, changes of users and members | what was committed when the message was complete |
//! | serializable reads, status, hashes, the member list, the creation of a watch | what its member had applied then, and at least what was committed when that member started |
//! | an event of a watch | the same, or the entry before its revision if that is later |
//!
//! A call may succeed only if the rules at some index of its window allow it, and may be refused
//! only if some refuse it. It must show no state from before its window. A call without a reply
//! needs no check, since its effects show in the rules.
//!
//! Members apply several entries at once, so the rules are known at some indices only. A window is
//! widened to known ones, and where more than one change may lie between two of them, any reply is
//! accepted.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{
    requests::{Reply, Request},
    rules::Rules,
};
use crate::core::world::{Judge, Violation, hold};

/// The relevant part of the state at one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) revision: i64,
    /// Counts every change of the rules but the one that turns authentication on.
    pub(super) auth_revision: u64,
    pub(super) rules: Rules,
}

/// The log's position at some moment of a call.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    pub(super) committed: u64,
    /// The applied index of the member that is called.
    pub(super) applied: u64,
}

/// A reply, with everything needed to check it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) member: usize,
    pub(super) user: Option<&'static str>,
    pub(super) request: Request,
    pub(super) reply: Reply,
    /// The commit index when the member started.
    pub(super) start: u64,
    /// The positions when the headers and when the message were sent.
    pub(super) opened: Position,
    pub(super) sent: Position,
    /// The commit index when the reply arrived.
    pub(super) end: u64,
}

/// The states that members have shown, by applied index.
#[derive(Debug, Default)]
pub(super) struct Timeline(BTreeMap<u64, State>);

impl Timeline {
    /// Records the state of a member.
    ///
    /// # Errors
    /// Another member had other rules at this index.
    pub(super) fn note(&mut self, index: u64, state: State) -> Result<(), Violation> {
        match self.0.entry(index) {
            Entry::Vacant(place) => {
                place.insert(state);
                Ok(())
            }
            Entry::Occupied(known) => {
                hold(*known.get() == state, Judge::StateMachineSafety, || {
                    format!(
                        "after {index} members have different rules: {:?}, {state:?}",
                        known.get()
                    )
                })
            }
        }
    }

    /// The newest rules.
    pub(super) fn newest(&self) -> Option<&Rules> {
        self.0.values().next_back().map(|state| &state.rules)
    }

    /// Checks a reply. Call it once all committed entries are applied.
    ///
    /// # Errors
    /// No state in its window explains it.
    pub(super) fn check(&self, record: &Record) -> Result<(), Violation> {
        let Record { member, user, request, reply, start, opened, sent, end } = *record;
        let local = sent.applied.max(start);
        let first = match reply {
            // The headers alone may be refused.
            Reply::Refused => opened.applied,
            Reply::Event { revision } => local.max(self.index_before(revision)),
            Reply::Done | Reply::Shown { .. } | Reply::Backup { .. } => {
                if request.is_linearizable() { sent.committed } else { local }
            }
        };
        let fail = |what: &str| {
            let user = user.unwrap_or("anonymous");
            let call = format!("[{user}: {request:?}, {reply:?}, entries {first} to {end}]");
            Err(Violation::new(Judge::History, format!("member {member} {what} {call}")))
        };
        let allows = |rules: &Rules| rules.allows(user, request.need());
        if reply == Reply::Refused {
            let is_right = self.may_hold(first, end, |rules| !allows(rules));
            return if is_right { Ok(()) } else { fail("refuses a call that is allowed") };
        }
        if !self.may_hold(first, end, allows) {
            return fail("serves a call that is not allowed");
        }
        // Watches see a state slightly later than reads do.
        let oldest = if matches!(request, Request::Watch(_)) { start } else { first };
        match (request, reply) {
            (_, Reply::Backup { index }) if index < first => fail("gives a backup that is too old"),
            (_, Reply::Shown { revision }) if revision < self.revision_at(oldest) => {
                fail("shows a state that is too old")
            }
            (Request::Change(change), _)
                if !self.may_hold(first, end, |rules| rules.shows(change)) =>
            {
                fail("acknowledges a change that has no effect")
            }
            _ => Ok(()),
        }
    }

    /// Whether `wanted` may be true of the rules at some index of a window.
    fn may_hold(&self, first: u64, last: u64, wanted: impl Fn(&Rules) -> bool) -> bool {
        let from = self.0.range(..=first).next_back().map_or(0, |(index, _)| *index);
        let mut previous: Option<&State> = None;
        for (index, state) in self.0.range(from..) {
            if wanted(&state.rules) || previous.is_some_and(|it| !is_one_step(it, state)) {
                return true;
            }
            if *index >= last.max(first) {
                break;
            }
            previous = Some(state);
        }
        false
    }

    /// The revision at `index`, or an earlier one.
    fn revision_at(&self, index: u64) -> i64 {
        self.0.range(..=index).next_back().map_or(0, |(_, state)| state.revision)
    }

    /// The last index that is known to lie before `revision`.
    fn index_before(&self, revision: i64) -> u64 {
        let before = self.0.iter().take_while(|(_, state)| state.revision < revision);
        before.last().map_or(0, |(index, _)| *index)
    }
}

/// Whether no third set of rules can have held between two states.
fn is_one_step(before: &State, after: &State) -> bool {
    match after.auth_revision.saturating_sub(before.auth_revision) {
        0 => true,
        // Equal rules may have been turned off and on again.
        1 => before.rules.is_enabled && before.rules != after.rules,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Alice may read `k` from entry 10 until before entry 20. Two changes lie between 30 and 40.
    fn timeline() -> Timeline {
        let with = Rules::with_alice(&["one"]);
        let without = Rules::with_alice(&[]);
        let states = [(0, 1), (9, 1), (10, 2), (19, 2), (20, 3), (30, 3), (40, 5)];
        let state = |(index, auth_revision): (u64, u64)| {
            let rules = if auth_revision == 2 { with.clone() } else { without.clone() };
            (index, State { revision: index.cast_signed(), auth_revision, rules })
        };
        Timeline(states.map(state).into())
    }

    fn passes(request: Request, reply: Reply, [start, applied, committed, end]: [u64; 4]) -> bool {
        let sent = Position { committed, applied };
        let user = Some("alice");
        let record = Record { member: 0, user, request, reply, start, opened: sent, sent, end };
        timeline().check(&record).is_ok()
    }

    const LINEARIZABLE: Request = Request::Read { prefix: b'k', serializable: false };
    const SERIALIZABLE: Request = Request::Read { prefix: b'k', serializable: true };

    #[test]
    fn linearizable_call_needs_the_right_while_it_lasts() {
        assert!(passes(LINEARIZABLE, Reply::Done, [0, 0, 19, 30]));
        assert!(!passes(LINEARIZABLE, Reply::Done, [0, 10, 20, 30]));
        assert!(!passes(LINEARIZABLE, Reply::Done, [0, 0, 0, 9]));
        assert!(!passes(Request::Write(b'k'), Reply::Done, [0, 10, 10, 19]));
    }

    #[test]
    fn serializable_read_may_lag_but_not_behind_the_start() {
        assert!(passes(SERIALIZABLE, Reply::Done, [0, 10, 30, 30]));
        assert!(!passes(SERIALIZABLE, Reply::Done, [20, 10, 30, 30]));
        assert!(!passes(SERIALIZABLE, Reply::Shown { revision: 10 }, [19, 10, 30, 30]));
    }

    #[test]
    fn watch_ends_with_its_permission() {
        assert!(passes(Request::Watch(b'k'), Reply::Event { revision: 19 }, [0, 10, 10, 30]));
        assert!(!passes(Request::Watch(b'k'), Reply::Event { revision: 25 }, [0, 10, 10, 30]));
    }

    #[test]
    fn refusal_needs_a_state_that_refuses() {
        assert!(passes(LINEARIZABLE, Reply::Refused, [0, 9, 10, 19]));
        assert!(!passes(LINEARIZABLE, Reply::Refused, [0, 10, 10, 19]));
    }

    #[test]
    fn rules_that_no_member_showed_explain_any_reply() {
        assert!(passes(LINEARIZABLE, Reply::Done, [0, 30, 30, 35]));
    }
}
