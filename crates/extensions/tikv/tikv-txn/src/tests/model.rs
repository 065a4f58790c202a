//! Random histories of all kinds of transactions, compared with naive snapshot isolation.
//!
//! Proposals are applied in any order, any earlier request may come again, other clients abort live
//! transactions, leaders change and garbage is collected. Timestamps are dense, so computed commit
//! timestamps meet start timestamps.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::catch_unwind,
};

use fastrand::Rng;
use quorate_test_support::cases;

use super::*;
use crate::tables::{DEFAULT, WRITE};

const KEYS: [&str; 4] = ["a", "a-key-of-two-groups", "b", "c"];

struct Txn {
    /// The first is the primary.
    mutations: Vec<Mutation>,
    is_async: bool,
    is_one_phase: bool,
    is_pessimistic: bool,
    /// Of a pipelined transaction: the mutations that its first generation flushes.
    drafts: Option<Vec<Mutation>>,
    max_commit_ts: u64,
    /// For each pessimistic lock, its timestamp and the value that came with it.
    locked: BTreeMap<Bytes, (u64, Option<Bytes>)>,
    /// For each prewritten key, the response's `min_commit_ts`.
    prewritten: BTreeMap<Bytes, u64>,
    /// The commit timestamp, or 0 for a rollback, as soon as any client has learned it.
    outcome: Option<u64>,
}

struct World {
    rng: Rng,
    region: Region,
    clock: u64,
    /// Of this many transactions one is pipelined, two are plain and the others share a lock.
    kinds: u32,
    txns: BTreeMap<u64, Txn>,
    sent: Vec<KvRequest>,
    proposed: Vec<Proposed>,
    reads: Vec<(u64, Bytes, Option<Bytes>)>,
}

fn is_change(mutation: &Mutation) -> bool {
    matches!(mutation.op(), Op::Put | Op::Del)
}

impl World {
    fn timestamp(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn step(&mut self) {
        let recent = self.txns.range(self.region.safe_point..).rev().take(3).map(|(ts, _)| *ts);
        let txn = self.rng.choice(recent.collect::<Vec<_>>());
        match (self.rng.u32(..100), txn) {
            (0..6, _) | (_, None) => self.begin(),
            (6..40, Some(start_ts)) => self.advance(start_ts),
            (40..72, _) if !self.proposed.is_empty() => {
                let index = self.rng.usize(..self.proposed.len());
                self.apply(index);
            }
            (72..78, _) if !self.sent.is_empty() => {
                let index = self.rng.usize(self.sent.len().saturating_sub(30)..self.sent.len());
                self.propose(self.sent[index].clone());
            }
            (78..81, _) => {
                let start_ts = *self.rng.choice(self.txns.keys()).unwrap();
                self.resolve_expired(start_ts);
            }
            (81, _) if self.rng.bool() => {
                let safe_point = self.rng.u64(self.region.safe_point..=self.clock);
                self.collect(safe_point);
            }
            (81, _) => {
                self.proposed.clear();
                self.region.manager = ConcurrencyManager::with(self.region.bugs);
                let fresh_ts = self.timestamp();
                self.region.manager.sync(fresh_ts);
            }
            (82.., _) => self.read(),
            _ => {}
        }
    }

    fn begin(&mut self) {
        let start_ts = self.timestamp();
        let mut keys = KEYS;
        let rng = &mut self.rng;
        rng.shuffle(&mut keys);
        let mutations = keys[..rng.usize(1..=3)].iter().map(|key| match rng.u32(..6) {
            0 => mutation(Op::Del, key),
            1 => mutation(Op::Lock, key),
            2 => put(key, &format!("{start_ts:300}")),
            _ => put(key, &start_ts.to_string()),
        });
        let mut txn = Txn {
            drafts: None,
            mutations: mutations.collect(),
            is_async: rng.bool(),
            is_one_phase: rng.u32(..3) == 0,
            is_pessimistic: rng.bool(),
            max_commit_ts: if rng.u32(..4) == 0 { start_ts + 3 } else { 0 },
            locked: BTreeMap::new(),
            prewritten: BTreeMap::new(),
            outcome: None,
        };
        match rng.u32(..self.kinds) {
            0 => {
                let changes = txn.mutations.iter().filter(|it| is_change(it));
                let drafts =
                    changes.map(|it| put(&text(&it.key), &"draft".repeat(rng.usize(1..99))));
                (txn.drafts, txn.is_pessimistic) = (Some(drafts.collect()), false);
            }
            3.. => {
                // All share one key, so that holders meet.
                txn.mutations = vec![
                    put(KEYS[1 + self.txns.len() % 3], &start_ts.to_string()),
                    mutation(Op::SharedLock, KEYS[0]),
                ];
                (txn.is_pessimistic, txn.is_async, txn.is_one_phase) = (true, false, false);
            }
            _ => {}
        }
        self.txns.insert(start_ts, txn);
    }

    /// Sends the owner's next request.
    fn advance(&mut self, start_ts: u64) {
        let now = self.timestamp();
        let txn = &self.txns[&start_ts];
        let primary_lock = txn.mutations[0].key.clone();
        let any_key = text(&self.rng.choice(&txn.mutations).unwrap().key);
        let unlocked = txn.mutations.iter().find(|it| !txn.locked.contains_key(&it.key));
        let pending = txn.mutations.iter().filter(|it| !txn.prewritten.contains_key(&it.key));
        let pending = self.rng.choice(pending.collect::<Vec<_>>());
        // The owner may not know that another client rolled it back.
        let outcome = txn.outcome.filter(|commit_ts| *commit_ts != 0 || self.rng.u32(..4) == 0);
        let request = match (outcome, unlocked.filter(|_| txn.is_pessimistic), pending) {
            (Some(0), ..) => rollback(&any_key, start_ts).into(),
            (Some(commit_ts), ..) => commit(&any_key, start_ts, commit_ts).into(),
            (None, Some(next), _) => {
                let take = if next.op() == Op::SharedLock { share } else { lock };
                // A late request meets the commits since its timestamp.
                let now =
                    if next.op() == Op::SharedLock && self.rng.bool() { start_ts } else { now };
                let request = take(&text(&next.key), start_ts, now);
                PessimisticLockRequest { primary_lock, return_values: true, ..request }.into()
            }
            (None, None, Some(next)) if txn.drafts.is_some() => {
                let request = match txn.drafts.clone().filter(|drafts| !drafts.is_empty()) {
                    Some(drafts) => flush(start_ts, 1, drafts),
                    None => flush(start_ts, 2, vec![next.clone()]),
                };
                FlushRequest { primary_key: primary_lock, ..request }.into()
            }
            (None, None, Some(next)) => {
                let mutations =
                    if txn.is_one_phase { txn.mutations.clone() } else { vec![next.clone()] };
                let request = PrewriteRequest {
                    primary_lock,
                    secondaries: txn.mutations[1..].iter().map(|it| it.key.clone()).collect(),
                    use_async_commit: txn.is_async,
                    try_one_pc: txn.is_one_phase,
                    min_commit_ts: start_ts + 1,
                    max_commit_ts: txn.max_commit_ts,
                    ..prewrite(start_ts, mutations)
                };
                match txn.locked.values().map(|(ts, _)| *ts).max() {
                    Some(for_update_ts) => pessimistic(for_update_ts, request).into(),
                    None => request.into(),
                }
            }
            (None, None, None) => commit(&text(&primary_lock), start_ts, now).into(),
        };
        self.sent.push(KvRequest::clone(&request));
        self.propose(request);
    }

    fn propose(&mut self, request: KvRequest) {
        self.proposed.extend(self.region.start(request).ok());
    }

    /// Applies a proposal, and notifies its owner.
    fn apply(&mut self, index: usize) {
        let proposed = self.proposed.swap_remove(index);
        let request = proposed.0.request().clone();
        let reply = self.region.finish(proposed);
        if self.rng.u32(..8) == 0 {
            return;
        }
        match (request, reply.response) {
            (KvRequest::PessimisticLock(request), KvResponse::PessimisticLock(response))
                if response.errors.is_empty() =>
            {
                let value = (!response.not_founds[0]).then(|| response.values[0].clone());
                let records = self.region.records(&text(&request.mutations[0].key));
                let is_unseen = |(op, ts): &(Op, u64)| {
                    matches!(op, Op::Put | Op::Del) && *ts > request.for_update_ts
                };
                assert!(!records.iter().any(is_unseen), "a lock over a newer change");
                let locked = &mut self.txns.get_mut(&request.start_version).unwrap().locked;
                locked
                    .entry(request.mutations[0].key.clone())
                    .or_insert((request.for_update_ts, value));
            }
            (KvRequest::Prewrite(request), KvResponse::Prewrite(response))
                if response.errors.is_empty() =>
            {
                let txn = self.txns.get_mut(&request.start_version).unwrap();
                for mutation in request.mutations {
                    txn.prewritten.entry(mutation.key).or_insert(response.min_commit_ts);
                }
                let all = txn.prewritten.values().copied();
                if response.one_pc_commit_ts != 0 {
                    // A repeated request also reports the commit that followed a fallback.
                    self.decide(request.start_version, response.one_pc_commit_ts);
                } else if all.len() == txn.mutations.len() && all.clone().all(|ts| ts != 0) {
                    let commit_ts = all.max().unwrap();
                    self.decide(request.start_version, commit_ts);
                }
            }
            (KvRequest::Flush(request), KvResponse::Flush(response))
                if response.errors.is_empty() =>
            {
                let txn = self.txns.get_mut(&request.start_ts).unwrap();
                txn.drafts = Some(Vec::new());
                if request.generation == 2 {
                    txn.prewritten.insert(request.mutations[0].key.clone(), 0);
                }
            }
            (KvRequest::Commit(request), KvResponse::Commit(response)) => {
                let start_ts = request.start_version;
                let txn = &self.txns[&request.start_version];
                if start_ts >= self.region.safe_point && txn.outcome == Some(request.commit_version)
                {
                    assert_eq!(response.error, None);
                } else if start_ts >= self.region.safe_point && response.error.is_none() {
                    // Of several attempts with different timestamps, the first one counts.
                    let status = self.region.call(push(&text(&txn.mutations[0].key), start_ts, 0));
                    assert_ne!(status.commit_version, 0);
                    self.decide(start_ts, status.commit_version);
                }
            }
            _ => {}
        }
    }

    #[track_caller]
    fn decide(&mut self, start_ts: u64, commit_ts: u64) {
        let outcome = self.txns.get_mut(&start_ts).unwrap().outcome.get_or_insert(commit_ts);
        assert_eq!(*outcome, commit_ts, "two outcomes of {start_ts}");
    }

    /// Ends a transaction as another client does that met its expired lock.
    fn resolve_expired(&mut self, start_ts: u64) {
        if start_ts < self.region.safe_point {
            return;
        }
        let request = expire(&text(&self.txns[&start_ts].mutations[0].key), start_ts);
        let status = self.region.call(request.clone());
        assert_eq!(status.error, None);
        let mut commit_ts = status.commit_version;
        if let Some(primary) = status.lock_info {
            let keys = primary.secondaries.clone();
            let found =
                self.region.call(CheckSecondaryLocksRequest { keys, ..secondaries(&[], start_ts) });
            commit_ts = if found.locks.len() < primary.secondaries.len() {
                found.commit_ts
            } else if found.locks.iter().all(|lock| lock.use_async_commit) {
                found
                    .locks
                    .iter()
                    .map(|lock| lock.min_commit_ts)
                    .fold(primary.min_commit_ts, u64::max)
            } else {
                self.region
                    .call(CheckTxnStatusRequest { force_sync_commit: true, ..request })
                    .commit_version
            };
        }
        self.decide(start_ts, commit_ts);
        self.sent.push(resolve(start_ts, commit_ts).into());
        self.propose(resolve(start_ts, commit_ts).into());
    }

    fn collect(&mut self, safe_point: u64) {
        while !self.proposed.is_empty() {
            self.apply(0);
        }
        let old = self.txns.range(self.region.safe_point..safe_point).map(|(ts, _)| *ts);
        for start_ts in old.collect::<Vec<_>>() {
            self.resolve_expired(start_ts);
            self.apply(0);
        }
        let oldest = oldest_lock(&self.region.range, &*self.region.engine.view().unwrap()).unwrap();
        assert!(oldest.is_none_or(|ts| ts >= safe_point));
        self.region.collect(safe_point);
    }

    fn read(&mut self) {
        let now = self.timestamp();
        let ts = if self.rng.bool() { now } else { self.rng.u64(self.region.safe_point..=now) };
        let key = *self.rng.choice(&KEYS).unwrap();
        if self.rng.bool() {
            let mut response = self.region.call(get(key, ts));
            if let Some(lock) = response.error.as_ref().and_then(|error| error.locked.clone()) {
                let status =
                    self.region.call(push(&text(&lock.primary_lock), lock.lock_version, ts));
                let mut context = Context::default();
                if status.action() == Action::MinCommitTsPushed || status.commit_version > ts {
                    context.resolved_locks.push(lock.lock_version);
                } else if status.commit_version != 0 {
                    context.committed_locks.push(lock.lock_version);
                }
                response = self.region.call(GetRequest { context: Some(context), ..get(key, ts) });
            }
            if response.error.is_none() {
                self.reads.push((ts, b(key), (!response.not_found).then_some(response.value)));
            }
            return;
        }
        let reverse = self.rng.bool();
        let limit = self.rng.u32(1..=5);
        let response = self.region.call(ScanRequest { reverse, ..scan("", "", ts, limit) });
        let mut keys = KEYS;
        if reverse {
            keys.reverse();
        }
        let is_full = response.pairs.len() == limit as usize;
        let mut pairs = response.pairs.into_iter().peekable();
        for key in keys.into_iter().filter(|_| response.error.is_none()) {
            if is_full && pairs.peek().is_none() {
                break;
            }
            match pairs.next_if(|pair| pair.key == key) {
                Some(pair) if pair.error.is_some() => {}
                pair => self.reads.push((ts, b(key), pair.map(|pair| pair.value))),
            }
        }
        assert!(response.error.is_some() || pairs.next().is_none());
    }

    /// Returns the number of commits.
    fn verify(&self) -> usize {
        let committed = || {
            self.txns
                .iter()
                .filter_map(|(ts, txn)| Some((*ts, txn.outcome.filter(|ts| *ts != 0)?, txn)))
        };
        let mut history = BTreeMap::new();
        for (_, commit_ts, txn) in committed() {
            for mutation in &txn.mutations {
                assert!(history.insert((mutation.key.clone(), commit_ts), mutation).is_none());
            }
        }
        let value_at = |key: &Bytes, ts| {
            let mut versions =
                history.range((key.clone(), 0)..=(key.clone(), ts)).map(|(_, it)| it);
            let newest = versions.rfind(|it| is_change(it))?;
            (newest.op() == Op::Put).then(|| newest.value.clone())
        };
        for (ts, key, value) in &self.reads {
            assert_eq!(*value, value_at(key, *ts), "read of {key:?} at {ts}");
        }
        for (start_ts, commit_ts, txn) in committed() {
            for own @ Mutation { key, .. } in &txn.mutations {
                let read_ts = txn.locked.get(key).map_or(start_ts, |(ts, _)| *ts);
                let mut between =
                    history.range((key.clone(), read_ts + 1)..(key.clone(), commit_ts));
                let is_compatible =
                    |other: &Mutation| own.op() == Op::SharedLock && !is_change(other);
                assert!(
                    between.all(|(_, other)| is_compatible(other)),
                    "{start_ts} lost an update of {key:?}"
                );
                assert!(
                    txn.locked.get(key).is_none_or(|(_, value)| *value == value_at(key, read_ts))
                );
            }
        }
        let live: BTreeSet<_> =
            KEYS.iter().filter_map(|key| Some((key, value_at(&b(key), u64::MAX)?))).collect();
        let long = live.iter().filter(|(_, value)| value.len() > 255).count();
        assert_eq!(
            (self.region.rows(WRITE).len(), self.region.rows(DEFAULT).len()),
            (live.len(), long)
        );
        assert_eq!(self.region.dump().len(), live.len() + long);
        committed().count()
    }
}

/// Returns the number of commits and of checked reads.
fn run(seed: u64, bugs: Injection) -> (usize, usize) {
    let bugs = match seed % 3 {
        0 => bugs,
        1 => bugs.with_part_rows(2),
        _ => bugs.with_part_rows(5),
    };
    let mut world = World {
        rng: Rng::with_seed(seed),
        region: Region::with(bugs),
        clock: 1,
        kinds: [3, 4, 4, 12][usize::try_from(seed % 4).unwrap()],
        txns: BTreeMap::new(),
        sent: Vec::new(),
        proposed: Vec::new(),
        reads: Vec::new(),
    };
    for _ in 0..500 {
        world.step();
    }
    world.collect(world.clock + 2);
    world.clock += 2;
    for _ in 0..10 {
        world.read();
    }
    (world.verify(), world.reads.len())
}

const SEEDS: u64 = 240;

#[test]
fn histories_satisfy_snapshot_isolation() {
    let mut commits = 0;
    let mut reads = 0;
    let (seeds, least) = cases((20, [0, 0]), (SEEDS, [300, 5000]));
    for seed in 0..seeds {
        let result = catch_unwind(|| run(seed, Injection::default()));
        let counts = result.unwrap_or_else(|_| panic!("seed {seed}"));
        (commits, reads) = (commits + counts.0, reads + counts.1);
    }
    assert!(commits > least[0] && reads > least[1], "{commits} commits, {reads} reads");
}

#[test]
fn histories_detect_injected_bugs() {
    let bugs = [
        TxnBug::RollbackLeavesNoRecord,
        TxnBug::WriteConflictIgnored,
        TxnBug::GcResurrectsValue,
        TxnBug::MinCommitTsIgnored,
        TxnBug::NoMemoryLock,
        TxnBug::ReadLeavesMaxTs,
        TxnBug::AsyncPrimaryRolledBack,
        TxnBug::StaleLastChange,
        TxnBug::StaleFlushApplied,
        TxnBug::SharedLockReleasedForAll,
        TxnBug::SharedLockIgnoresChange,
    ];
    let is_detected =
        |bug| (0..SEEDS).any(|seed| catch_unwind(|| run(seed, Injection::of(bug))).is_err());
    let missed: Vec<_> =
        bugs.into_iter().take(cases(2, usize::MAX)).filter(|bug| !is_detected(*bug)).collect();
    assert_eq!(missed, []);
}
