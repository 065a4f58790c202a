//! Answers requests for a group's Raft state, for `quorate ctl endpoint invariants`.
//!
//! The state is captured between two rounds, and returned when all records staged by then are
//! durable. So a reported term, vote or committed entry survives a crash. The core's invariants are
//! checked at the capture.
//!
//! The payload of entries is left out: members compare it through the hashes of their states.

use std::time::Duration;

use quorate_node::{Node, ProposeError};
use quorate_raft::{Broken, GroupId, Index, Mono};

use crate::{Error, env::nanoseconds, host::Inspection, oneshot::WakeBatch, requests::Waiter};

/// How many of the log's newest terms are reported: about 20 KiB.
const RUNS_MAX: usize = 1_000;

/// The pending requests.
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    new: Vec<(Mono, GroupId, Waiter<Inspection>)>,
    /// In the order of the requests.
    captured: Vec<Captured>,
}

/// An answer that is held until `staged` records of its group are durable.
#[derive(Debug)]
struct Captured {
    asked_at: Mono,
    group: GroupId,
    staged: u64,
    waiter: Waiter<Inspection>,
    answer: Option<Inspection>,
}

impl Inspections {
    pub(crate) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.captured.is_empty()
    }

    /// Queues a request.
    pub(crate) fn push(&mut self, now: Mono, group: GroupId, waiter: Waiter<Inspection>) {
        self.new.push((now, group, waiter));
    }

    /// Captures the state for new requests. `of_group` returns a group's number of staged records
    /// and its applied index. Returns a violated invariant, if any; the node must then stop.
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

    /// Answers requests whose records are durable, and fails those older than `timeout`. `written`
    /// returns a group's number of durable records, or `None` if the group is not here. No group
    /// waits for another's records.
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

    /// Fails all requests, because the loop has ended.
    pub(crate) fn end(&mut self, batch: &mut WakeBatch) {
        let new = self.new.drain(..).map(|(_, _, waiter)| waiter);
        for waiter in new.chain(self.captured.drain(..).map(|captured| captured.waiter)) {
            waiter.give(Err(Error::Stopped), batch);
        }
    }

    /// When the oldest request times out.
    pub(crate) fn next_deadline(&self, timeout: Duration) -> Option<Mono> {
        self.captured.first().map(|captured| captured.asked_at.after(nanoseconds(timeout)))
    }
}

/// The node's current view of a group; `None` if it has no such group.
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

    /// A group whose records wait for an install must not delay the answers about other groups.
    #[test]
    fn inspection_waits_only_for_its_own_group() {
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
            let group = GroupId(group);
            let waiter = Waiter::Call(Box::new(note));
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
    fn inspection_reports_only_the_newest_terms() {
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
