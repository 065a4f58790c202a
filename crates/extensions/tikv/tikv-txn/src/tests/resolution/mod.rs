//! A backup among clients that leave any locks, against the history that they end with.

use std::collections::BTreeMap;

use fastrand::Rng;
use quorate_test_support::cases;
use quorate_tikv_proto::LOGICAL_BITS;

use super::*;

mod rounds;

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// One look finds the locks, one sees that the committed ones are gone, and one reads.
const OVERDUE_LOOKS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Two phases without a `min_commit_ts`, as the Rust client has them.
    Plain,
    Pushable,
    Pessimistic,
    Async,
    /// An async commit whose last prewrite falls back to two phases.
    FallsBack,
    /// Any primaries and flags, and an old or borrowed start timestamp. It never commits.
    Malformed,
}

#[derive(Debug)]
struct Writer {
    kind: Kind,
    start_ts: u64,
    ttl_ms: u64,
    /// The first is the primary.
    keys: Vec<&'static str>,
    unwritten: Vec<&'static str>,
    is_locked: bool,
    min_commit_ts: u64,
    commit_ts: Option<u64>,
    is_over: bool,
}

struct World {
    region: Region,
    dice: Rng,
    now: u64,
    /// Whether the feature level lets the store push any lock.
    pushes: bool,
    writers: Vec<Writer>,
}

impl World {
    fn new(seed: u64) -> Self {
        let dice = Rng::with_seed(seed);
        let now = 1000 << LOGICAL_BITS;
        Self { region: Region::new(), dice, now, pushes: !seed.is_multiple_of(4), writers: vec![] }
    }

    fn timestamp(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    fn begin(&mut self) {
        use Kind::*;
        let kinds = [Plain, Pushable, Pessimistic, Async, FallsBack, Malformed, Malformed];
        let kind = self.dice.choice(kinds).unwrap();
        let mut keys = KEYS.to_vec();
        self.dice.shuffle(&mut keys);
        let mut start_ts = self.timestamp();
        if kind == Malformed {
            // It may borrow a timestamp, but as another tenant has none of that writer's keys.
            start_ts = self.dice.choice(&self.writers).map_or(start_ts, |it| it.start_ts);
            let lenders = self.writers.iter().filter(|it| it.start_ts == start_ts);
            let taken: Vec<_> = lenders.flat_map(|it| it.keys.clone()).collect();
            keys.retain(|key| !taken.contains(key));
        }
        keys.truncate(self.dice.usize(1..4));
        let mut unwritten = keys.clone();
        self.dice.shuffle(&mut unwritten);
        self.writers.push(Writer {
            kind,
            start_ts,
            ttl_ms: self.dice.choice([0, 1000, 86_400_000, u64::MAX]).unwrap(),
            is_over: keys.is_empty(),
            keys,
            unwritten,
            is_locked: kind != Pessimistic,
            min_commit_ts: 0,
            commit_ts: None,
        });
    }

    /// Lets the clients take up to `steps_max` steps.
    fn run(&mut self, steps_max: usize) {
        for _ in 0..self.dice.usize(..=steps_max) {
            if self.writers.is_empty() || self.dice.u8(..5) == 0 {
                self.begin();
            }
            let index = self.dice.usize(self.writers.len().saturating_sub(6)..self.writers.len());
            let mut writer = self.writers.remove(index);
            if !writer.is_over {
                self.step(&mut writer);
            }
            self.writers.insert(index, writer);
        }
    }

    fn step(&mut self, writer: &mut Writer) {
        let start_ts = writer.start_ts;
        let primary = writer.keys[0];
        if !writer.is_locked {
            let request = lock(primary, start_ts, start_ts);
            let request = PessimisticLockRequest { lock_ttl: writer.ttl_ms, ..request };
            writer.is_over = !self.region.call(request).errors.is_empty();
            writer.is_locked = true;
        } else if self.dice.u8(..8) == 0 {
            self.region.call(TxnHeartBeatRequest {
                primary_lock: b(primary),
                start_version: start_ts,
                advise_lock_ttl: u64::MAX,
                ..Default::default()
            });
        } else if let Some(key) = writer.unwritten.pop() {
            let request = self.prewrite_of(writer, key);
            let response = self.region.call(request);
            writer.min_commit_ts = writer.min_commit_ts.max(response.min_commit_ts);
            if !response.errors.is_empty() {
                writer.is_over = true;
                // It leaves its locks behind, or cleans up.
                for key in writer.keys.iter().filter(|_| start_ts.is_multiple_of(2)) {
                    self.region.call(rollback(key, start_ts));
                }
            }
        } else if writer.kind == Kind::Malformed {
            writer.is_over = true;
        } else if let Some(commit_ts) = writer.commit_ts.take() {
            let error = self.region.call(commit(primary, start_ts, commit_ts)).error;
            writer.is_over = error.as_ref().is_none_or(|it| it.commit_ts_expired.is_none());
            for key in writer.keys.iter().filter(|_| error.is_none() && self.dice.bool()) {
                assert_eq!(self.region.call(commit(key, start_ts, commit_ts)).error, None);
            }
        } else {
            let is_async = writer.kind == Kind::Async;
            writer.commit_ts = Some(if is_async { writer.min_commit_ts } else { self.timestamp() });
        }
    }

    fn prewrite_of(&mut self, writer: &Writer, key: &str) -> PrewriteRequest {
        let start_ts = writer.start_ts;
        let request = PrewriteRequest {
            primary_lock: b(writer.keys[0]),
            secondaries: writer.keys[1..].iter().copied().map(b).collect(),
            lock_ttl: writer.ttl_ms,
            ..prewrite(start_ts, vec![put(key, &start_ts.to_string())])
        };
        match writer.kind {
            Kind::Plain => request,
            Kind::Pushable => PrewriteRequest { min_commit_ts: start_ts + 1, ..request },
            Kind::Pessimistic => pessimistic(start_ts, request),
            Kind::Async => asynchronous(request),
            Kind::FallsBack => {
                let max_commit_ts = writer.unwritten.is_empty().into();
                asynchronous(PrewriteRequest { max_commit_ts, ..request })
            }
            Kind::Malformed => PrewriteRequest {
                primary_lock: b(self.dice.choice(&writer.keys).unwrap()),
                secondaries: writer
                    .keys
                    .iter()
                    .filter(|_| self.dice.bool())
                    .map(|it| b(it))
                    .collect(),
                use_async_commit: self.dice.bool(),
                min_commit_ts: self.dice.choice([0, start_ts + 1, self.now]).unwrap(),
                ..request
            },
        }
    }

    fn fate(&mut self, reader: SnapshotReader, lock: &LockInfo, steps_max: usize) -> Fate {
        self.inquire(reader, lock, steps_max).0
    }

    /// Also returns [`Inquiry::yields_at`].
    fn inquire(
        &mut self,
        reader: SnapshotReader,
        lock: &LockInfo,
        steps_max: usize,
    ) -> (Fate, Option<u64>) {
        let mut inquiry = Inquiry::new(reader, lock, self.timestamp());
        let mut step = InquiryStep::AskPrimary;
        // The primary is asked three times at most, and each of three secondaries once.
        for _ in 0..=6 {
            self.run(steps_max);
            step = match step {
                InquiryStep::AskPrimary => {
                    let request = inquiry.primary_request(Some(Context::default()));
                    let mut proposed = self.region.start(request).unwrap();
                    if self.pushes {
                        proposed.0.honour_push_tag();
                    }
                    inquiry.on_primary(CheckTxnStatusRequest::unwrap(
                        self.region.finish(proposed).response,
                    ))
                }
                InquiryStep::AskSecondaries => {
                    let key = text(&inquiry.secondaries()[0]);
                    let found = self.region.call(secondaries(&[&key], lock.lock_version));
                    inquiry.on_secondaries(1, found)
                }
                InquiryStep::Found(fate) => return (fate, inquiry.yields_at()),
                InquiryStep::Refused(error) => panic!("{error:?}"),
            };
        }
        panic!("the inquiry does not end: {inquiry:?}");
    }

    /// Reads all keys, while the clients take up to `steps_max` steps between any two requests.
    fn read(&mut self, reader: SnapshotReader, steps_max: usize) -> String {
        let mut blockers = Blockers::default();
        let mut overdue_looks = 0;
        loop {
            let level = if blockers.are_gone() { IsolationLevel::Rc } else { IsolationLevel::Si };
            let context = Some(Context { isolation_level: level.into(), ..Context::default() });
            let request = ScanRequest { context, ..scan("", "", reader.timestamp, 100) };
            let pairs = self.region.call(request).pairs;
            let locks: Vec<_> = pairs.iter().filter_map(|it| it.error.clone()?.locked).collect();
            let is_stop = reader.patience == Patience::Stopping;
            let wait_ms = if is_stop { BACKUP_WAIT_MS_MAX } else { LOCK_HOLD_MS_MAX };
            let is_overdue = (self.now - reader.timestamp) >> LOGICAL_BITS >= wait_ms;
            overdue_looks += usize::from(is_overdue);
            assert!(overdue_looks <= OVERDUE_LOOKS_MAX, "it still meets {locks:?}");
            if locks.is_empty() {
                return show(&pairs);
            }
            for locks in blockers.meet(locks) {
                let fate = self.fate(reader, &locks[0], steps_max);
                assert!(!is_overdue || fate != Fate::Pending, "it waits for {locks:?}");
                self.resolve(locks, fate, &mut blockers);
            }
            self.now += (wait_ms / 2) << LOGICAL_BITS;
            self.run(steps_max);
        }
    }

    fn resolve(&mut self, locks: Vec<LockInfo>, fate: Fate, blockers: &mut Blockers) {
        for lock in locks {
            if let Some(commit_ts) = fate.resolution(&lock) {
                let request = resolve(lock.lock_version, commit_ts);
                let keys = vec![lock.key.clone()];
                self.region.call(ResolveLockRequest { keys, ..request });
            }
            blockers.note(&lock, fate);
        }
    }

    /// Compares what was read at `timestamp` with the final history. Returns the number of values.
    fn check_snapshot(&mut self, seed: u64, timestamp: u64, read: &str) -> usize {
        let history = self.final_snapshot(timestamp);
        let check = |key: &&str| {
            let found = read.split(' ').find_map(|pair| pair.strip_prefix(key)?[1..].parse().ok());
            let wanted = history.get(key.as_bytes()).copied();
            // A lock that is added to a committed transaction writes below any earlier reader.
            let is_forged = wanted.is_some_and(|start_ts| self.is_malformed(key, start_ts));
            assert!(
                found == wanted || is_forged,
                "seed {seed}: {key} is {found:?}, not {wanted:?}"
            );
            found.is_some()
        };
        KEYS.into_iter().filter(check).count()
    }

    /// The snapshot at `timestamp` once no client goes on, as each key's start timestamp. A lock is
    /// decided by its primary's record, or else by all locks of an async commit.
    fn final_snapshot(&mut self, timestamp: u64) -> BTreeMap<Bytes, u64> {
        let locks =
            self.region.call(ScanLockRequest { max_version: self.now, ..Default::default() });
        let mut values = BTreeMap::new();
        for key in KEYS {
            let info = self.info(key.as_bytes());
            let put =
                info.writes.iter().find(|it| it.r#type() == Op::Put && it.commit_ts <= timestamp);
            values.extend(put.map(|put| (b(key), put.start_ts)));
        }
        for lock in locks.locks.iter().filter(|lock| lock.lock_type() == Op::Put) {
            let commit_ts = self.final_commit(lock, &locks.locks);
            if commit_ts.is_some_and(|ts| lock.min_commit_ts <= ts && ts <= timestamp) {
                values.insert(lock.key.clone(), lock.lock_version);
            }
        }
        values
    }

    fn is_malformed(&self, key: &str, start_ts: u64) -> bool {
        let mut malformed = self.writers.iter().filter(|it| it.kind == Kind::Malformed);
        malformed.any(|it| it.start_ts == start_ts && it.keys.contains(&key))
    }

    fn final_commit(&mut self, lock: &LockInfo, all: &[LockInfo]) -> Option<u64> {
        let start_ts = lock.lock_version;
        let lock_of =
            |key: &Bytes| all.iter().find(|it| it.key == key && it.lock_version == start_ts);
        let mut committed = |key: &Bytes| {
            let mut writes = self.info(key).writes.into_iter();
            writes
                .find(|it| it.start_ts == start_ts && it.r#type() == Op::Put)
                .map(|it| it.commit_ts)
        };
        let Some(primary) = lock_of(&lock.primary_lock) else {
            return committed(&lock.primary_lock);
        };
        let is_async_primary = primary.use_async_commit && primary.primary_lock == primary.key;
        let mut commit_ts = is_async_primary.then_some(primary.min_commit_ts)?;
        for key in &primary.secondaries {
            let Some(secondary) = lock_of(key) else { return committed(key) };
            commit_ts =
                commit_ts.max(secondary.use_async_commit.then_some(secondary.min_commit_ts)?);
        }
        Some(commit_ts)
    }

    fn info(&mut self, key: &[u8]) -> MvccInfo {
        let key = Bytes::copy_from_slice(key);
        self.region.call(MvccGetByKeyRequest { context: None, key }).info.unwrap()
    }
}

#[test]
fn backup_ends_in_time_with_the_final_history_whatever_locks_it_meets() {
    let mut values = 0;
    for seed in 0..cases(200, 1000) {
        let mut world = World::new(seed);
        let mut backups = Vec::new();
        for patience in [Patience::Attended, Patience::Background, Patience::Stopping] {
            world.run(40);
            let reader = SnapshotReader { timestamp: world.timestamp(), patience };
            let steps_max = world.dice.usize(..4);
            world.run(steps_max);
            backups.push((reader.timestamp, world.read(reader, steps_max)));
        }
        world.run(40);
        for (timestamp, read) in backups {
            values += world.check_snapshot(seed, timestamp, &read);
        }
    }
    assert!(values > 100, "only {values} values were read");
}

/// A world in which a backup, or another reader, is overdue at the locks of `prewrites`.
fn overdue(prewrites: Vec<PrewriteRequest>, patience: Patience) -> (World, SnapshotReader) {
    let mut world = World::new(1);
    for request in prewrites {
        world.region.prewritten(PrewriteRequest { lock_ttl: u64::MAX, ..request });
    }
    let reader = SnapshotReader { timestamp: world.timestamp(), patience };
    world.now += BACKUP_WAIT_MS_MAX << LOGICAL_BITS;
    (world, reader)
}

#[test]
fn two_locks_that_name_each_other_as_primary_do_not_stop_a_backup() {
    let naming = |key, primary| PrewriteRequest {
        primary_lock: b(primary),
        ..prewrite(5, vec![put(key, "1")])
    };
    let (mut world, reader) = overdue(vec![naming("a", "b"), naming("b", "a")], Patience::Attended);
    assert_eq!(world.read(reader, 0), "");
    assert_eq!(["a", "b"].map(|key| world.region.get(key, reader.timestamp)), ["-", "-"]);
}

#[test]
fn long_transaction_commits_above_the_backup_that_it_has_outlasted() {
    let (mut world, reader) =
        overdue(vec![prewrite(5, vec![put("a", "1"), put("b", "1")])], Patience::Attended);
    assert_eq!(world.read(reader, 0), "");
    let early = world.region.call(commit("a", 5, reader.timestamp)).error.unwrap();
    assert!(early.commit_ts_expired.is_some(), "{early:?}");
    assert_eq!(world.region.call(commit("a", 5, world.now + 1)).error, None);
}

#[test]
fn only_an_overdue_backup_disturbs_a_live_transaction() {
    let plain = || prewrite(5, vec![put("a", "1")]);
    for request in [plain(), asynchronous(plain())] {
        for patience in [Patience::Client, Patience::Stopping] {
            let (mut world, reader) = overdue(vec![request.clone()], patience);
            world.now -= u64::from(patience == Patience::Stopping) << LOGICAL_BITS;
            let lock = world.region.call(get("a", reader.timestamp)).error.unwrap().locked.unwrap();
            assert_eq!(world.fate(reader, &lock, 0), Fate::Pending);
            assert_eq!(world.region.call(commit("a", 5, 6)).error, None);
        }
    }
}

#[test]
fn overdue_async_commit_is_in_the_backup_only_with_all_its_prewrites() {
    for (written, read) in [(&["a", "b", "c"][..], "a=1 b=1 c=1"), (&["a", "b"], ""), (&["b"], "")]
    {
        let mutations = written.iter().map(|key| put(key, "1")).collect();
        let request = PrewriteRequest {
            primary_lock: b("a"),
            secondaries: vec![b("c"), b("b")],
            ..prewrite(5, mutations)
        };
        let (mut world, reader) = overdue(vec![asynchronous(request)], Patience::Stopping);
        assert_eq!(world.read(reader, 0), read, "{written:?}");
    }
}

#[test]
fn primary_that_is_missing_or_no_primary_is_given_the_locks_time_to_live() {
    let at = |ms: u64| ms << LOGICAL_BITS;
    let reader = SnapshotReader { timestamp: at(11), patience: Patience::Client };
    for use_async_commit in [false, true] {
        let lock =
            LockInfo { lock_version: at(10), lock_ttl: 5, use_async_commit, ..Default::default() };
        for (now_ms, has_expired) in [(14, false), (15, false), (16, true)] {
            let mut inquiry = Inquiry::new(reader, &lock, at(now_ms));
            let request = inquiry.primary_request(None);
            assert!(request.verify_is_primary);
            assert_eq!(request.rollback_if_not_exist, has_expired, "{now_ms} ms");
            let error = KeyError { primary_mismatch: Some(<_>::default()), ..Default::default() };
            let status = CheckTxnStatusResponse { error: Some(error.into()), ..Default::default() };
            let fate = if has_expired { Fate::Decided(0) } else { Fate::Pending };
            assert_eq!(inquiry.on_primary(status), InquiryStep::Found(fate), "{now_ms} ms");
        }
    }
}

#[test]
fn primary_that_is_already_above_the_reader_is_passed() {
    let lock = LockInfo { lock_version: 5, ..Default::default() };
    let primary = LockInfo { min_commit_ts: 9, ..lock.clone() };
    let status = CheckTxnStatusResponse { lock_info: Some(primary), ..Default::default() };
    for (timestamp, fate) in [(8, Fate::CommitsLater), (9, Fate::Pending)] {
        let mut inquiry =
            Inquiry::new(SnapshotReader { timestamp, patience: Patience::Client }, &lock, 9);
        assert_eq!(inquiry.on_primary(status.clone()), InquiryStep::Found(fate));
    }
}

#[test]
fn only_a_committed_or_pending_lock_blocks_the_next_look() {
    let fates = [Fate::Decided(9), Fate::Pending, Fate::Decided(0), Fate::CommitsLater];
    let is_passed = |fate| {
        let mut blockers = Blockers::default();
        blockers.meet(vec![LockInfo::default()]);
        blockers.note(&LockInfo::default(), fate);
        blockers.are_gone()
    };
    assert_eq!(fates.map(is_passed), [false, false, true, true]);
}

#[test]
fn backup_rolls_back_no_transaction_that_is_only_past_its_time_to_live() {
    for patience in [Patience::Attended, Patience::Background, Patience::Stopping] {
        let mut world = World::new(1);
        let start_ts = world.timestamp();
        let request = prewrite(start_ts, vec![put("a", "1")]);
        world.region.prewritten(PrewriteRequest { lock_ttl: 1, ..request });
        let reader = SnapshotReader { timestamp: world.timestamp(), patience };
        let lock = world.region.call(get("a", reader.timestamp)).error.unwrap().locked.unwrap();
        world.now += (LOCK_HOLD_MS_MAX - 1) << LOGICAL_BITS;
        let fate = world.fate(reader, &lock, 0);
        let waits = patience == Patience::Background;
        assert_eq!(fate, if waits { Fate::Pending } else { Fate::CommitsLater });
        assert_eq!(world.region.call(commit("a", start_ts, world.now + 1)).error, None);
    }
}

#[test]
fn waiting_backup_pushes_nothing_and_leaves_a_young_async_commit_to_its_client() {
    let plain = |key| PrewriteRequest { primary_lock: b("a"), ..prewrite(5, vec![put(key, "1")]) };
    let torn = |key| asynchronous(PrewriteRequest { secondaries: vec![b("b")], ..plain(key) });
    let pushable = |key| PrewriteRequest { min_commit_ts: 6, ..plain(key) };
    for (first, second, patience) in [
        (pushable("a"), pushable("b"), Patience::Background),
        (torn("a"), torn("b"), Patience::Attended),
        (torn("b"), torn("a"), Patience::Attended),
    ] {
        let key = text(&first.mutations[0].key);
        let (mut world, reader) = overdue(vec![first], patience);
        let lock = world.region.call(get(&key, reader.timestamp)).error.unwrap().locked.unwrap();
        assert_eq!(world.fate(reader, &lock, 0), Fate::Pending);
        world.region.prewritten(second);
    }
}

#[test]
fn lock_is_not_committed_below_its_own_bound() {
    let lock = LockInfo { min_commit_ts: 9, ..Default::default() };
    assert_eq!([0, 8, 9].map(|ts| Fate::Decided(ts).resolution(&lock)), [Some(0), None, Some(9)]);
}
