//! A member's answers to the [polls](crate::replicated::Poll) in group 0.
//!
//! Each tick compares what the member would answer with what the records have, and proposes the
//! difference. So a lost, late or repeated entry needs no handling of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_host::nanoseconds;
use quorate_node::Scope;
use quorate_raft::{GroupId, Mono};

use super::{
    Group, Process, Progress,
    retirement::{End, Purpose},
};
use crate::{
    command::Command,
    replicated::{Answer, Change, CopyOutcome, Poll, PollChange, Records, SeenReplica},
};

/// The most bytes of a failure's text in an answer.
const REASON_BYTES_MAX: usize = 1024;

/// The steps that this member has proposed of late, by group and by whether they are a leader's.
pub(super) type Proposed = BTreeMap<(u64, bool), (PollChange, Mono)>;

/// The text of a failure, for an answer.
pub(super) fn reason(mut text: String) -> String {
    let mut ends = (0..=REASON_BYTES_MAX).rev();
    text.truncate(ends.find(|end| text.is_char_boundary(*end)).unwrap_or(0));
    text
}

impl Process {
    /// One tick's work on polls. The fence has seen `records`.
    pub(super) fn tend_polls(self: &Arc<Self>, records: &Records, further: &[Arc<Group>]) {
        let me = self.host.identity.me;
        let retry_ns = nanoseconds(self.config.election_timeout);
        self.proposed.lock().retain(|_, (_, at)| self.host.clock.now().since(*at) < retry_ns);
        for (&id, poll) in &records.polls.open {
            let Some(call) = records.holds.get(&id).map(|hold| hold.call) else { continue };
            let answer = self.answer(records, GroupId(id), call, poll);
            let is_news =
                |it: &Answer| poll.answers.get(&me) != Some(it) || poll.down.contains(&me);
            if let Some(answer) = answer.filter(is_news) {
                self.propose_step(
                    id,
                    PollChange::Answer { call, node: me, answer },
                    Scope::Anywhere,
                );
            }
            if let Some(term) = self.first.replica.status.leads() {
                let nodes = records.members.iter().map(|it| it.node);
                let nodes: BTreeSet<_> =
                    nodes.filter(|node| !poll.down.contains(node) && self.is_down(*node)).collect();
                if !nodes.is_empty() {
                    self.propose_step(id, PollChange::Down { call, nodes }, Scope::LeaderOf(term));
                }
            }
        }
        for group in further {
            if let Some(answer) = self.owed_answer(records, group) {
                let late = PollChange::Answer { call: 0, node: me, answer };
                self.propose_step(group.replica.group.0, late, Scope::Anywhere);
            }
        }
    }

    /// The answer to a poll, unless this member cannot give one yet. It begins the copy.
    fn answer(
        self: &Arc<Self>,
        records: &Records,
        id: GroupId,
        call: u64,
        poll: &Poll,
    ) -> Option<Answer> {
        let group = self.group(id);
        // A replay passes through old polls, which need no copy.
        if group.is_some() && !self.has_read_records() {
            return None;
        }
        let purpose = if poll.removes { Purpose::Removal(call) } else { Purpose::Recovery(call) };
        let is_busy = self.progress(records, id, purpose) == Progress::Busy;
        let recorded = poll.answers.get(&self.host.identity.me);
        let answer = match (recorded.filter(|it| is_busy && it.copy != CopyOutcome::Pending), group)
        {
            // A trial or a restart does not undo the copy.
            (Some(recorded), _) => recorded.clone(),
            (None, None) if is_busy => Answer::default(),
            (None, None) => Answer { copy: CopyOutcome::Waived, ..Answer::default() },
            (None, Some(group)) => {
                let purpose = self.end_of(records, &group).map_or(purpose, Purpose::End);
                let answer = group.answer_for(purpose).unwrap_or_default();
                let counted = |seen: SeenReplica| {
                    let standing = self.standing_in(records, &group, seen.standing)?;
                    Some(SeenReplica { standing, ..seen })
                };
                if poll.removes {
                    answer
                } else {
                    Answer { replica: answer.replica.and_then(counted), ..answer }
                }
            }
        };
        Some(Answer { hears: self.heard(), ..answer })
    }

    /// The answer about a removed replica that the records still lack.
    pub(super) fn owed_answer(&self, records: &Records, group: &Group) -> Option<Answer> {
        let answer = group.answer_for(Purpose::End(End::Removed))?;
        let recorded = records.removal(group.replica.group.0)?.answer_of(self.host.identity.me);
        let gist = |it: &Answer| (it.standing().map(|it| it.last), it.copy.clone());
        let is_owed = answer.replica.is_some()
            && answer.copy != CopyOutcome::Pending
            && recorded.map(gist) != Some(gist(&answer));
        is_owed.then_some(answer)
    }

    /// Proposes `step`, unless it was proposed within the last election timeout.
    fn propose_step(&self, id: u64, step: PollChange, scope: Scope) {
        let key = (id, matches!(step, PollChange::Down { .. }));
        let mut proposed = self.proposed.lock();
        if proposed.get(&key).is_some_and(|(last, _)| *last == step) {
            return;
        }
        proposed.insert(key, (step.clone(), self.host.clock.now()));
        drop(proposed);
        self.first.propose(
            &Command::Change(self.seed().into(), Change::Poll(id, step)),
            scope,
            None,
        );
    }
}

impl Group {
    /// What its last copy has found, if that was made for `purpose`.
    fn answer_for(&self, purpose: Purpose) -> Option<Answer> {
        self.answer.lock().as_ref().filter(|(made, _)| *made == purpose).map(|it| it.1.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_raft::NodeId;

    use super::*;
    use crate::{process::replicas::ReplicaPhase, test_cluster::TestCluster};

    #[test]
    fn removed_replica_stays_until_its_answer_is_recorded() {
        let mut cluster = TestCluster::new(3);
        cluster.create(7);
        let shard = cluster.replica(3, 7);
        cluster.run(shard.submit(b"+")).unwrap();
        cluster.crash(3);
        cluster.pass(Duration::from_secs(10));
        let first = cluster.member(1);
        cluster.run(first.remove_group(7)).unwrap();
        cluster.start(3);
        let third = cluster.member(3);
        let process = third.process();
        cluster.until(|_| process.records().is_some_and(|it| it.removed_groups.contains(&7)));
        (1..=2).for_each(|id| cluster.crash(id));
        cluster.pass(Duration::from_secs(10));
        let group = process.group(GroupId(7)).unwrap();
        assert!(!process.host.has_removed(GroupId(7)));
        assert!(process.owed_answer(&process.records().unwrap(), &group).is_some());
        assert!(matches!(group.phase(), ReplicaPhase::Closed), "{:?}", group.phase());
        (1..=2).for_each(|id| cluster.start(id));
        cluster.until(|_| process.group(GroupId(7)).is_none());
        let records = process.records().unwrap();
        assert!(records.removal(7).unwrap().answer_of(NodeId(3)).unwrap().replica.is_some());
    }

    #[test]
    fn reason_is_cut_between_characters() {
        assert_eq!(reason("short".into()), "short");
        assert_eq!(reason("€".repeat(REASON_BYTES_MAX)).len(), REASON_BYTES_MAX / 3 * 3);
    }
}
