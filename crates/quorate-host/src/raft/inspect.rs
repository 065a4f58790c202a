//! What the Raft side tells of itself, for `quorate ctl endpoint invariants`.
//!
//! Looked at between two rounds, and told when everything that was decided by then is durable, so that a term, a vote or a
//! committed entry that was told of once is there for good. The core's own invariants are checked on the way.
//!
//! Left out: the content of entries. Members compare it by the hashes of their states.

use std::time::Duration;

use quorate_node::{Node, ProposeError};
use quorate_raft::{Broken, GroupId, Index, Mono};

use crate::{Error, env::nanoseconds, host::Inspection, oneshot::WakeBatch, requests::Waiter};

/// How many terms of the log are told, the newest ones: some 20 KiB.
const RUNS_MAX: usize = 1_000;

/// Those who asked.
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    new: Vec<(Mono, GroupId, Waiter<Inspection>)>,
    /// In the order in which they asked.
    captured: Vec<Captured>,
}

/// What somebody is told once as many records are durable.
#[derive(Debug)]
struct Captured {
    asked_at: Mono,
    group: GroupId,
    staged: u64,
    waiter: Waiter<Inspection>,
    answer: Option<Inspection>,
}

impl Inspections {
    /// Somebody asks.
    pub(crate) fn push(&mut self, now: Mono, group: GroupId, waiter: Waiter<Inspection>) {
        self.new.push((now, group, waiter));
    }

    /// Looks for those who asked since; `of_group` tells how many records of a group stand for all that was decided, and how far
    /// its state has come. With it the invariant that does not hold; the node must stop then.
    pub(crate) fn capture(
        &mut self,
        node: &mut Node,
        of_group: impl Fn(GroupId) -> (u64, Index),
    ) -> Option<Broken> {
        let mut found = None;
        for (asked_at, group, waiter) in std::mem::take(&mut self.new) {
            let (staged, applied) = of_group(group);
            let answer = inspect(node, group, applied);
            found = found.or(answer.as_ref().and_then(|answer| answer.broken));
            self.captured.push(Captured { asked_at, group, staged, waiter, answer });
        }
        found
    }

    /// Tells what is durable, by how many records of a group are `written` (`None`: it is not here, or no more), and ends what took
    /// longer than `timeout`. No group waits for another's records.
    pub(crate) fn answer(
        &mut self,
        written: impl Fn(GroupId) -> Option<u64>,
        now: Mono,
        timeout: Duration,
    ) {
        let mut batch = WakeBatch::default();
        let is_late = |captured: &Captured| now.since(captured.asked_at) >= nanoseconds(timeout);
        let is_due = |captured: &mut Captured| {
            written(captured.group).is_none_or(|count| captured.staged <= count)
                || is_late(captured)
        };
        for Captured { group, staged, waiter, answer, .. } in self.captured.extract_if(.., is_due) {
            let answer = match written(group) {
                Some(count) if staged > count => Err(ProposeError::Timeout.into()),
                Some(_) => answer.ok_or(ProposeError::NoGroup.into()),
                None => Err(ProposeError::NoGroup.into()),
            };
            waiter.give(answer, &mut batch);
        }
    }

    /// There is no other round: whoever asked hears so.
    pub(crate) fn end(&mut self, batch: &mut WakeBatch) {
        let new = self.new.drain(..).map(|(_, _, waiter)| waiter);
        for waiter in new.chain(self.captured.drain(..).map(|captured| captured.waiter)) {
            waiter.give(Err(Error::Stopped), batch);
        }
    }

    /// When the oldest has waited for `timeout`.
    pub(crate) fn next_deadline(&self, timeout: Duration) -> Option<Mono> {
        self.captured.first().map(|captured| captured.asked_at.after(nanoseconds(timeout)))
    }
}

/// A group as the node sees it now; `None` if it has none. `applied` is how far the state has come.
fn inspect(node: &mut Node, group: GroupId, applied: Index) -> Option<Inspection> {
    let broken = node.check(group).err();
    let view = node.view(group)?;
    let mut runs: Vec<_> = node.log_terms(group).rev().take(RUNS_MAX).collect();
    runs.reverse();
    Some(Inspection {
        incarnation: node.incarnation(),
        role: view.role,
        term: view.term,
        vote: view.vote,
        leader: view.leader,
        commit: view.commit,
        durable: view.durable,
        applied,
        base: view.compacted,
        last: view.last,
        runs,
        voters: view.membership.voters.iter().copied().collect(),
        voters_since: view.membership_index.unwrap_or_default(),
        peers: view.peers().collect(),
        broken,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use quorate_node::{GroupConfig, GroupLog, GroupStart, NodeConfig};
    use quorate_raft::{Config, EntryId, EntryKind, EntryMeta, HardState, Role, Term};

    use super::*;
    use crate::testing::{ME, identity};

    /// Who asked for a group whose records wait for an install once kept all others waiting.
    #[test]
    fn nobody_waits_for_another_groups_records() {
        let heard = Arc::new(Mutex::new(Vec::new()));
        let captured = |group: u64| {
            let heard = Arc::clone(&heard);
            let note = move |told: Result<Inspection, Error>| {
                heard.lock().push((group, told.map(|told| told.applied)));
            };
            let answer = Inspection {
                incarnation: 1,
                role: Role::Follower,
                term: Term(1),
                vote: None,
                leader: None,
                commit: Index(0),
                durable: Index(0),
                applied: Index(group),
                base: EntryId::default(),
                last: EntryId::default(),
                runs: Vec::new(),
                voters: Vec::new(),
                voters_since: Index(0),
                peers: Vec::new(),
                broken: None,
            };
            let (group, waiter) = (GroupId(group), Waiter::Call(Box::new(note)));
            Captured { asked_at: Mono(0), group, staged: 5, waiter, answer: Some(answer) }
        };
        let mut inspections =
            Inspections { new: Vec::new(), captured: (1..=3).map(captured).collect() };
        // Group 1 installs a snapshot, group 2 was removed meanwhile.
        let written = |group| match group {
            GroupId(1) => Some(4),
            GroupId(2) => None,
            _ => Some(5),
        };
        let timeout = Duration::from_secs(7);
        inspections.answer(written, Mono(1), timeout);
        assert_eq!(*heard.lock(), [(2, Err(ProposeError::NoGroup.into())), (3, Ok(Index(3)))]);
        inspections.answer(written, Mono(nanoseconds(timeout)), timeout);
        assert_eq!(heard.lock().last(), Some(&(1, Err(ProposeError::Timeout.into()))));
    }

    #[test]
    fn only_the_newest_terms_of_a_log_are_told() {
        let entry = |term| EntryMeta { term: Term(term), kind: EntryKind::Noop, bytes: 0 };
        let hard_state = HardState { term: Term(1_200), ..HardState::default() };
        let start = GroupStart {
            group: GroupId(0),
            log: GroupLog { hard_state, base: None, entries: (1..=1_200).map(entry).collect() },
            memberships: Vec::new(),
            applied: EntryId::default(),
            installed: None,
            first_membership: identity().membership(),
            config: GroupConfig::default(),
        };
        let config = NodeConfig::new(Config { id: ME, ..Config::default() }, 1);
        let mut node = Node::recover(config, [start], Mono(0), 1).unwrap();
        let runs = inspect(&mut node, GroupId(0), Index(0)).unwrap().runs;
        assert!(runs.iter().map(|first| first.term.0).eq(201..=1_200));
    }
}
