//! A seeded model of a restore from volume snapshots, after which the members boot in any order.
//!
//! Some members are put back once, each to a snapshot of its own time, and some are replaced
//! afterwards. The oracle does not know how they tell the two histories apart. It only knows the
//! keys that each state holds, in their order.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use quorate_etcd_api::backend::{Backend, MembersChange};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_random::SplitMix64;
use quorate_test_support::cases;
use quorate_vfs::MemoryVfs;

use crate::{
    needs_replacement,
    testing::{Cluster, Internals},
};

/// The time after which every peer has stored a member's last step.
const NOTICED_MS: u64 = 4_600;
/// The longest wait for a leader or a return.
const SERVES_MS: u64 = 9_000;

type Verdict = Result<(), String>;
/// Each copied disk, with the keys that it holds.
type Snapshots = BTreeMap<usize, (MemoryVfs, Vec<Bytes>)>;

struct Run {
    cluster: Cluster,
    size: usize,
    random: SplitMix64,
    story: Vec<String>,
    /// For each key, the keys up to it in the first state that held it.
    histories: BTreeMap<Bytes, Vec<Bytes>>,
    /// The most keys that each member's present directory has held.
    held: Vec<Vec<Bytes>>,
    /// The keys that must be served in the end.
    promised: BTreeSet<Bytes>,
    /// The members that have given way or were removed.
    ended: BTreeSet<usize>,
    writes: usize,
}

impl Run {
    fn up(&self) -> Vec<usize> {
        (0..self.size).filter(|it| !self.cluster.cut.contains(it)).collect()
    }

    fn step(&mut self) {
        for member in self.up() {
            if self.cluster.handle(member).0.old_copy.is_old()
                && let Err(error) = self.cluster.members[member].raft.round()
            {
                assert!(needs_replacement(&error), "{error:#}");
                self.story.push(format!("{member} gives way"));
                self.ended.insert(member);
                self.cluster.cut.insert(member);
                self.cluster.crash(member);
            }
        }
        self.cluster.step();
    }

    fn pass_until(&mut self, ms: u64, is_so: impl Fn(&Self) -> bool) -> bool {
        (0..ms).any(|_| {
            self.step();
            is_so(self)
        })
    }

    fn pass(&mut self, ms: u64) {
        self.pass_until(ms, |_| false);
    }

    fn leader(&self) -> Option<usize> {
        self.up().into_iter().find(|it| Internals(&self.cluster.handle(*it)).leads())
    }

    /// A random majority, or all members.
    fn draw_members(&mut self) -> BTreeSet<usize> {
        let mut members: BTreeSet<_> = (0..self.size).collect();
        for _ in 0..self.size / 2 {
            if !self.random.one_in(4) {
                members.remove(&self.random.index(self.size));
            }
        }
        members
    }

    /// Stops all members but `members`, and starts those of them that were stopped. With
    /// `restarts`, the others of them start again too.
    fn run_only(&mut self, members: &BTreeSet<usize>, restarts: bool) {
        self.story.push(format!("{members:?} run; restarts: {restarts}"));
        let members = members - &self.ended;
        let was_down = std::mem::take(&mut self.cluster.cut);
        self.cluster.cut = (0..self.size).filter(|it| !members.contains(it)).collect();
        for member in (0..self.size).filter(|it| !self.ended.contains(it)) {
            if restarts || was_down.contains(&member) || !members.contains(&member) {
                self.cluster.crash(member);
            }
        }
        self.cluster.shake_hands();
        for (one, other) in members.iter().flat_map(|one| members.iter().map(move |it| (one, it))) {
            if one != other {
                let peer = self.cluster.handle(*other).membership().me;
                self.cluster.handle(*one).peer_connected(peer);
            }
        }
    }

    /// Returns the keys that were acknowledged.
    fn write(&mut self, count: usize, within_ms: u64) -> Vec<Bytes> {
        let serves = |run: &Self| run.leader().is_some_and(|it| run.cluster.handle(it).serves());
        let leader = self.pass_until(within_ms, serves).then(|| self.leader()).flatten();
        let mut keys = Vec::new();
        for leader in leader.into_iter().cycle().take(count) {
            self.writes += 1;
            let key = Bytes::from(self.writes.to_string());
            let put = Command::Put(PutRequest { key: key.clone(), ..PutRequest::default() });
            let (answer, answers) = std::sync::mpsc::channel();
            let handle = self.cluster.handle(leader);
            Internals(&handle).propose(&put, move |is_ok| _ = answer.send(is_ok));
            self.pass(10);
            keys.extend((answers.try_recv() == Ok(true)).then_some(key));
        }
        self.story.push(format!("{leader:?} acknowledges {keys:?}"));
        keys
    }

    /// Asks the leader for a change, and returns whether it was made.
    fn change(&mut self, change: MembersChange) -> bool {
        let Some(leader) = self.leader() else { return false };
        let handle = self.cluster.handle(leader);
        let mut outcome = pin!(handle.change_members(change));
        for _ in 0..SERVES_MS {
            if let Poll::Ready(it) = outcome.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return it.is_ok();
            }
            self.step();
        }
        false
    }

    /// Has a new member take the place of `member`, and lead.
    fn replace(&mut self, member: usize) {
        let new = self.size;
        let peer_urls = vec![format!("http://m{new}:2380")];
        if !self.change(MembersChange::Add { peer_urls, is_learner: true, is_witness: false }) {
            return;
        }
        let Some(leader) = self.leader() else { return };
        self.story.push(format!("{new} joins, to replace {member}"));
        self.cluster.join(leader);
        self.size += 1;
        self.held.push(Vec::new());
        let [old_id, new_id] = [member, new].map(|it| self.cluster.handle(it).membership().me);
        self.pass_until(SERVES_MS, |it| it.cluster.handle(new).serves());
        let is_promoted = self.change(MembersChange::Promote(new_id.0));
        if is_promoted && let Some(leader) = self.leader() {
            self.cluster.handle(leader).0.replica.transfer_leader(new_id);
            self.pass_until(1_000, |it| it.leader() == Some(new));
        }
        if is_promoted && self.change(MembersChange::Remove(old_id.0)) {
            self.story.push(format!("{member} is removed"));
            self.ended.insert(member);
            self.cluster.cut.insert(member);
        }
        let keys = self.write(12, SERVES_MS);
        self.promised.extend(keys);
        self.pass(NOTICED_MS);
    }

    /// The keys that a member has applied, in the order of their revisions.
    fn keys(&self, member: usize) -> Vec<Bytes> {
        let all = Bytes::from_static(&[0]);
        let request = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
        let state = Internals(&self.cluster.handle(member)).applied();
        let mut pairs = state.range(&request).unwrap().kvs;
        pairs.sort_by_key(|it| it.mod_revision);
        pairs.into_iter().map(|it| it.key).collect()
    }

    /// No state mixes two histories, and none is replaced by one of the other history.
    fn check(&mut self) -> Verdict {
        for member in self.up() {
            let keys = self.keys(member);
            for (at, key) in keys.iter().enumerate() {
                if *self.histories.entry(key.clone()).or_insert(keys[..=at].to_vec()) != keys[..=at]
                {
                    return Err(format!("{member} mixes two histories: {keys:?}"));
                }
            }
            if keys.starts_with(&self.held[member]) {
                self.held[member] = keys;
            } else if !self.held[member].starts_with(&keys) {
                return Err(format!("at {member}, {keys:?} replace {:?}", self.held[member]));
            }
        }
        Ok(())
    }

    /// Lets the cluster live through some restarts, and returns a snapshot of some members. Most of
    /// `early` miss the last writes: they are copied, or one of them is down.
    fn live(&mut self, early: &BTreeSet<usize>) -> Result<Snapshots, String> {
        let mut snapshots = Snapshots::new();
        let absent = early.first().copied().filter(|_| self.random.one_in(3));
        self.write(1, SERVES_MS);
        self.pass(NOTICED_MS);
        self.check()?;
        for round in 0..=self.random.index(3) {
            for member in 0..self.size {
                let is_drawn = self.random.one_in(4) != early.contains(&member);
                if is_drawn && !snapshots.contains_key(&member) && absent != Some(member) {
                    self.story.push(format!("{member} is copied before round {round}"));
                    let copy = self.cluster.copy_disk(member);
                    snapshots.insert(member, (copy, self.held[member].clone()));
                }
            }
            let members = match absent {
                Some(absent) => (0..self.size).filter(|it| *it != absent).collect(),
                None => self.draw_members(),
            };
            let restarts = self.random.one_in(2);
            self.run_only(&members, restarts);
            let count = self.random.one_of([1, 3, 12]);
            self.write(count, SERVES_MS);
            self.pass(NOTICED_MS);
            self.check()?;
        }
        Ok(snapshots)
    }

    fn tell(&mut self) -> Verdict {
        let first = self.random.index(self.size);
        let early: BTreeSet<_> = (0..=self.size / 2).map(|it| (first + it) % self.size).collect();
        let snapshots = self.live(&early)?;
        let restored: BTreeSet<_> = snapshots.keys().copied().collect();
        for (member, (copy, keys)) in snapshots {
            self.cluster.put_back(member, copy);
            self.held[member] = keys;
        }
        self.story.push(format!("{restored:?} are put back"));
        self.cluster.cut = (0..self.size).collect();
        let newest = self.held.iter().max_by_key(|it| it.len()).cloned().unwrap_or_default();
        let mut has_had_leader = false;
        for meeting in 0..self.random.one_of([0, 1, 1, 2, 3]) {
            let is_early = meeting == 0 && !self.random.one_in(5);
            let members = if is_early { early.clone() } else { self.draw_members() };
            let restarts = self.random.one_in(2);
            self.run_only(&members, restarts);
            if members.is_subset(&restored) && self.random.one_in(3) {
                // They stop while the leader's first entry is on its way.
                has_had_leader |= self.pass_until(3_000, |it| it.leader().is_some());
                let ms = self.random.below(3);
                self.pass(ms);
            } else {
                let count = self.random.one_of([1, 3, 20]);
                let keys = self.write(count, 4_000);
                self.promised.extend(keys);
                has_had_leader |= self.leader().is_some();
                let ms = self.random.one_of([0, 450, 2_500]);
                self.pass(ms);
                has_had_leader |= self.leader().is_some();
                if meeting == 0 && self.random.one_in(2) {
                    for member in &restored & &(&members - &self.ended) {
                        self.replace(member);
                    }
                }
            }
            self.check()?;
        }
        if !has_had_leader {
            self.promised.extend(newest);
        }
        let restarts = self.random.one_in(2);
        self.run_only(&(0..self.size).collect(), restarts);
        self.write(1, SERVES_MS);
        self.pass(1_500);
        let last = self.write(1, SERVES_MS).pop().ok_or("all run, and nobody serves")?;
        self.pass(300);
        self.check()?;
        for keys in self.up().into_iter().map(|it| self.keys(it)).filter(|it| it.contains(&last)) {
            if let Some(lost) = self.promised.iter().find(|it| !keys.contains(it)) {
                return Err(format!("{lost:?} is lost"));
            }
        }
        Ok(())
    }
}

fn run(config: &ServerConfig, seed: u64) -> Verdict {
    let mut random = SplitMix64::new(seed);
    let size = random.one_of([3, 3, 3, 5]);
    let mut config = config.clone();
    if random.one_in(2) {
        config.snapshot_count = 4;
        config.snapshot_catchup_entries = 2;
    }
    let mut run = Run {
        cluster: Cluster::new(size, &config),
        size,
        random,
        story: Vec::new(),
        histories: BTreeMap::new(),
        held: vec![Vec::new(); size],
        promised: BTreeSet::new(),
        ended: BTreeSet::new(),
        writes: 0,
    };
    run.tell().map_err(|fault| format!("seed {seed}: {fault}: {:#?}", run.story))
}

#[test]
fn restored_members_mix_no_histories_and_serve_once_all_run() {
    for seed in 0..cases(12, 400) {
        if let Err(fault) = run(&ServerConfig::default(), seed) {
            panic!("{fault}");
        }
    }
}

#[cfg(feature = "mutants")]
#[test]
fn model_finds_a_member_that_overlooks_another_history() {
    use quorate_host::Bug::{EarlierStartsIgnored, ThirdMembersIgnored, UnmetMembersIgnored};
    for bug in [EarlierStartsIgnored, ThirdMembersIgnored, UnmetMembersIgnored] {
        let mut config = ServerConfig::default();
        config.breaks.bug = Some(quorate_etcd_member::Bug::Host(bug));
        assert!((9..100).any(|seed| run(&config, seed).is_err()), "{bug:?}");
    }
}
