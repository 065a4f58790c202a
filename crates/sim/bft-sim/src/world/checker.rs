//! The invariants of the honest members' commits, votes and timeouts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_bft::{
    self as bft,
    protocol::{BlockSubject, Message, last_round, liars_tolerated},
};

use crate::stand_in::CLUSTER;

/// The votes and timeouts that a member has sent in an epoch, across restarts.
#[derive(Debug, Default)]
struct Promised {
    votes: BTreeMap<u64, bft::Hash>,
    /// The highest parent round among its votes.
    lock: u64,
    /// The round that it reported for each view.
    timeouts: BTreeMap<u64, u64>,
}

#[derive(Debug, Default)]
pub(super) struct Checker {
    pub(super) liars: BTreeSet<bft::MemberId>,
    /// The first commit seen of each height, from 1.
    log: Vec<bft::Commit>,
    /// Honest members' requests that have not been committed, by origin and serial number.
    submitted: BTreeSet<(bft::MemberId, u64)>,
    last_committed: BTreeMap<bft::MemberId, u64>,
    promised: BTreeMap<(bft::MemberId, u64), Promised>,
    /// For each epoch, the honest votes that make a quorum together with the liars'.
    needed: Vec<usize>,
    votes: BTreeMap<BlockSubject, usize>,
    /// The blocks that have the `needed` votes, by epoch and round.
    certifiable: BTreeMap<(u64, u64), BlockSubject>,
    serial: u64,
    pub(super) requests: u64,
}

impl Checker {
    pub(super) fn height(&self) -> u64 {
        self.log.len() as u64
    }

    /// Records the members of the next epoch.
    pub(super) fn add_epoch(&mut self, members: &[bft::Member]) {
        let lying = members.iter().filter(|member| self.liars.contains(&member.id)).count();
        self.needed.push(members.len() - liars_tolerated(members.len()) - lying);
    }

    /// Creates a unique request.
    pub(super) fn request(&mut self, origin: bft::MemberId) -> Bytes {
        Bytes::copy_from_slice(&self.next_serial(origin).to_be_bytes())
    }

    /// The number of a new request. The server's requests have it after their first byte.
    pub(super) fn next_serial(&mut self, origin: bft::MemberId) -> u64 {
        self.serial += 1;
        self.submitted.insert((origin, self.serial));
        self.serial
    }

    /// Checks a commit. `latest_ms` is the highest time that an honest clock has shown.
    pub(super) fn commit(&mut self, mut commit: bft::Commit, latest_ms: u64) -> Result<(), String> {
        for batch in &mut commit.batches {
            batch.own = false;
        }
        let height = commit.height;
        if let Some(first) = usize::try_from(height - 1).ok().and_then(|at| self.log.get(at)) {
            return ensure(*first == commit, || {
                format!("agreement: two blocks at height {height}")
            });
        }
        let before_ms = self.log.last().map_or(0, |last| last.time_ms);
        ensure((before_ms..=latest_ms).contains(&commit.time_ms), || {
            format!(
                "time: {} at height {height} fell, or passed every honest clock",
                commit.time_ms
            )
        })?;
        for batch in commit.batches.iter().filter(|batch| !self.liars.contains(&batch.origin)) {
            for request in &batch.requests {
                let serial = request.get(1..9).unwrap_or(request);
                let serial = serial.try_into().map_or(0, u64::from_be_bytes);
                let last = self.last_committed.insert(batch.origin, serial).unwrap_or(0);
                ensure(self.submitted.remove(&(batch.origin, serial)) && last < serial, || {
                    format!("once: request {serial} is forged, repeated or out of order")
                })?;
                self.requests += 1;
            }
        }
        self.log.push(commit);
        Ok(())
    }

    /// Checks a message as it leaves an honest member.
    pub(super) fn sent(&mut self, id: bft::MemberId, bytes: &[u8]) -> Result<(), String> {
        // Only votes and timeouts are worth decoding.
        let message = matches!(bytes.get(9), Some(2 | 5)).then(|| Message::decode(CLUSTER, bytes));
        if let Some(Ok(Message::Vote { subject, .. })) = message {
            let promised = self.promised.entry((id, subject.epoch)).or_default();
            let round = subject.round;
            if let Some(earlier) = promised.votes.insert(round, subject.hash) {
                return ensure(earlier == subject.hash, || format!("promise: {id} voted twice"));
            }
            promised.lock = promised.lock.max(subject.parent_round);
            let given_up = promised.timeouts.last_key_value().map(|(view, _)| last_round(*view));
            ensure(given_up < Some(round), || format!("promise: {id} voted after its timeout"))?;
            self.count_vote(subject)
        } else if let Some(Ok(Message::Timeout { view, timeout, qc })) = message {
            let promised = self.promised.entry((id, qc.subject.epoch)).or_default();
            let is_repeat = promised.timeouts.insert(view, timeout.high_round).is_some();
            ensure(is_repeat || timeout.high_round >= promised.lock, || {
                format!("promise: {id} timed out below its lock")
            })
        } else {
            Ok(())
        }
    }

    /// Checks the lemma of the safety proof, which fails long before a fork shows: a round has at
    /// most one block that could be certified, and none builds below a block that could be
    /// committed.
    fn count_vote(&mut self, subject: BlockSubject) -> Result<(), String> {
        let votes = self.votes.entry(subject).or_default();
        *votes += 1;
        let epoch = subject.epoch;
        let round = subject.round;
        if usize::try_from(epoch).ok().and_then(|epoch| self.needed.get(epoch)) != Some(votes) {
            return Ok(());
        }
        let mut earlier = self.certifiable.range((epoch, 0)..(epoch, round)).map(|(_, it)| it);
        let committing = earlier.rfind(|block| block.round == block.parent_round + 1);
        ensure(committing.is_none_or(|block| subject.parent_round >= block.parent_round), || {
            format!("lock: round {round:#x} builds below a commit")
        })?;
        let rival = self.certifiable.insert((epoch, round), subject);
        ensure(rival.is_none(), || format!("lock: two quorums in round {round:#x}"))
    }
}

pub(super) fn ensure(holds: bool, problem: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(problem()) }
}
