//! Bank and list-append transactions under crashes, partitions, clock jumps, splits, merges, moves
//! and garbage collection.
//!
//! `QUORATE_TXN_SEEDS=100..200 cargo test -p quorate-tikv-api seeds_show -- --nocapture` runs
//! other seeds. With `QUORATE_TXN_COUNT=1000000` it runs crowded seeds on all cores until that many
//! transactions have committed.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    thread,
};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use quorate_check::cycles::Step;
use quorate_test_support::cases;
use quorate_tikv_store::RegionOrder;
use quorate_tikv_txn::{Injection, memcomparable};
use quorate_vfs::CrashStyle;

use super::{
    client::{Client, first_key_from, key},
    cluster::{Cluster, Faults, STORES, Settings, run},
    history::{Record, check},
    transaction::{Ending, Protocol, Transaction},
};

const ACCOUNTS: [&str; 6] = ["a0", "a1", "a2", "a3", "a4", "a5"];
const LISTS: [&str; 10] = ["l0", "l1", "l2", "l3", "l4", "l5", "l6", "l7", "l8", "l9"];
const CLIENTS: usize = 6;
/// A crowded seed has this many groups of clients. They share the stores' rounds, which cost more
/// than the transactions of one group.
const CROWD_GROUPS: usize = 16;
const FAULTS_END_MS: u64 = 6_000;

/// A group of clients with keys of its own, which lie between those of the other groups.
struct Simulation {
    cluster: Rc<Cluster>,
    /// The suffix of its keys. It is empty for the first group.
    suffix: String,
    history: RefCell<Vec<Record>>,
    /// Crashes, splits, merges and moves that were carried out.
    changes: [Cell<usize>; 4],
}

fn numbers(value: &[u8]) -> Vec<u64> {
    value.as_chunks().0.iter().map(|chunk| u64::from_be_bytes(*chunk)).collect()
}

/// Balances wrap around, and begin at 0.
fn total(values: &[Bytes]) -> u64 {
    values.iter().flat_map(|value| numbers(value)).fold(0, u64::wrapping_add)
}

impl Simulation {
    fn key(&self, name: &str) -> Bytes {
        [name, &self.suffix].concat().into()
    }

    fn is_running(&self) -> bool {
        self.cluster.now_ms() < FAULTS_END_MS
    }

    fn count(&self, change: usize, has_happened: bool) {
        self.changes[change].update(|count| count + usize::from(has_happened));
    }

    fn edit(&self, index: usize, edit: impl FnOnce(&mut Record)) {
        edit(&mut self.history.borrow_mut()[index]);
    }

    async fn begin<'a>(&self, client: &'a Client) -> (usize, Transaction<'a>) {
        let index = self.history.borrow().len();
        self.history.borrow_mut().push(Record {
            invoked: self.cluster.serial(),
            returned: None,
            start_ts: None,
            steps: Vec::new(),
            total: None,
            shared: None,
            is_pipelined: false,
            ending: Ending::Unknown,
        });
        let protocols =
            [Protocol::TwoPhase, Protocol::Async, Protocol::OnePhase, Protocol::Pipelined];
        let transaction = client.begin(self.cluster.pick(&protocols)).await;
        self.edit(index, |record| record.start_ts = Some(transaction.start_ts));
        (index, transaction)
    }

    fn end(&self, index: usize, ending: Ending) {
        self.edit(index, |it| (it.ending, it.returned) = (ending, Some(self.cluster.serial())));
    }

    /// Lets other transactions, elections and the safe point overtake this one now and then.
    async fn think(&self) {
        if self.cluster.one_in(4) {
            let longest = if self.cluster.one_in(25) { 1_000 } else { 60 };
            self.cluster.wait(self.cluster.below(longest)).await;
        }
    }

    async fn read_list(&self, client: &Client, index: usize, name: &str) -> Option<Bytes> {
        let start_ts = self.history.borrow()[index].start_ts?;
        let value = client.get(&self.key(name), start_ts).await?;
        let step = Step::Read { key: name.into(), elements: Some(numbers(&value)) };
        self.edit(index, |record| record.steps.push(step));
        Some(value)
    }

    async fn audit(&self, client: &Client, index: usize, start_ts: u64) -> Option<()> {
        // A scan meets the locks of all groups, so only the first one scans.
        let values = if self.suffix.is_empty() {
            client.scan("a", "b", start_ts).await?
        } else {
            let get = async |name| client.get(&self.key(name), start_ts).await;
            join_all(ACCOUNTS.map(get)).await.into_iter().collect::<Option<_>>()?
        };
        self.edit(index, |record| record.total = Some(total(&values)));
        Some(())
    }

    /// Reads and buffers. Returns whether there is something to commit.
    async fn prepare(
        &self,
        client: &Client,
        index: usize,
        it: &mut Transaction<'_>,
    ) -> Option<bool> {
        let cluster = &self.cluster;
        let some_of = |names: &[&'static str], count| {
            let mut seen = BTreeSet::new();
            (0..count)
                .map(|_| cluster.pick(names))
                .filter(|it| seen.insert(*it))
                .collect::<Vec<_>>()
        };
        let is_pessimistic = cluster.one_in(3);
        let key = |name: &str| self.key(name);
        match cluster.below(10) {
            0 => {
                self.think().await;
                self.audit(client, index, it.start_ts).await?;
                return Some(false);
            }
            1..=3 => {
                for name in some_of(&LISTS, 4) {
                    self.read_list(client, index, name).await?;
                }
                return Some(false);
            }
            4 | 5 => {
                let from = cluster.pick(&ACCOUNTS);
                let others: Vec<_> = ACCOUNTS.into_iter().filter(|it| *it != from).collect();
                for (name, amount) in [(from, u64::MAX), (cluster.pick(&others), 1)] {
                    let old = if is_pessimistic {
                        it.lock(&key(name)).await?
                    } else {
                        client.get(&key(name), it.start_ts).await?
                    };
                    let new = Some(total(&[old]).wrapping_add(amount)).filter(|new| *new != 0);
                    it.put(&key(name), new.into_iter().flat_map(u64::to_be_bytes).collect());
                }
                if is_pessimistic && !cluster.one_in(3) {
                    let seen = numbers(&it.share(&key(LISTS[0])).await?);
                    self.edit(index, |record| record.shared = Some((LISTS[0], seen)));
                }
            }
            _ => {
                for name in some_of(&LISTS, 1 + cluster.below(3)) {
                    let old = if is_pessimistic {
                        it.lock(&key(name)).await?
                    } else {
                        self.read_list(client, index, name).await?
                    };
                    let element = cluster.serial();
                    it.put(&key(name), [&old[..], &element.to_be_bytes()].concat().into());
                    self.edit(index, |it| {
                        it.steps.push(Step::Append { key: name.into(), element });
                    });
                }
            }
        }
        self.edit(index, |record| record.is_pipelined = it.protocol == Protocol::Pipelined);
        self.think().await;
        Some(true)
    }

    async fn transact(&self, client: &Client) {
        let (index, mut transaction) = self.begin(client).await;
        if self.cluster.one_in(8) {
            // So near that many fall back to two phases.
            transaction.max_commit_ts = transaction.start_ts + (10 << 18);
        }
        let (ending, has_locks) = match self.prepare(client, index, &mut transaction).await {
            Some(true) => transaction.decide().await,
            Some(false) => (Ending::Committed(transaction.start_ts), false),
            None => (Ending::Failed, true),
        };
        self.end(index, ending);
        if has_locks && !self.cluster.one_in(30) {
            transaction.finish(ending).await;
        }
    }

    async fn run_client(&self) {
        let client = Client::new(&self.cluster);
        while self.is_running() {
            client.reads_anywhere.set(self.cluster.one_in(2));
            // The client dies at any point of some transactions.
            let life_ms = if self.cluster.one_in(15) { self.cluster.below(40) } else { 10_000 };
            self.cluster.within(life_ms, self.transact(&client)).await;
        }
    }

    async fn change_regions(&self) {
        let cluster = &self.cluster;
        let client = Client::new(&self.cluster);
        let names = [&ACCOUNTS[..], &LISTS].concat();
        let gap_ms = cluster.pick(&[60, 200, 600]);
        while self.is_running() {
            cluster.wait(cluster.below(gap_ms)).await;
            let key = key(cluster.pick(&names));
            let (region, _) = client.look_up(&key).await;
            let voters: Vec<_> = region.voter_stores().into_iter().collect();
            let right = first_key_from(&region.end);
            match cluster.below(8) {
                // As a raw key of API V1 would.
                0 if cluster.one_in(3) => _ = client.split_at(&key, key.clone()).await,
                0 | 1 => self.count(
                    1,
                    region.start != memcomparable::encode(&key) && client.split(&key).await,
                ),
                2..=4 if right.as_ref() < b"m".as_slice() => {
                    let (source, _) = client.look_up(&right).await;
                    client.order(&key, RegionOrder::Place(source.voter_stores())).await;
                    self.count(2, client.order(&key, RegionOrder::Absorb(source.id)).await);
                }
                5 => {
                    let left_out = cluster.pick(&STORES);
                    let stores: BTreeSet<_> =
                        STORES.into_iter().filter(|it| *it != left_out).collect();
                    let is_new = stores != region.voter_stores();
                    self.count(3, is_new && client.order(&key, RegionOrder::Place(stores)).await);
                }
                _ => {
                    _ = client
                        .order(&key, RegionOrder::TransferLeader(cluster.pick(&voters)))
                        .await;
                }
            }
        }
    }

    /// One fault at a time. Each ends before this does.
    async fn inject_faults(&self) {
        let cluster = &self.cluster;
        let odds = cluster.pick(&[0, 300, 50]);
        while self.is_running() {
            cluster.faults.replace(Faults { odds, ..Faults::default() });
            cluster.wait(cluster.below(900)).await;
            let store = cluster.pick(&STORES);
            let mut faults = Faults { odds, ..Faults::default() };
            let others = || STORES.into_iter().filter(move |other| *other != store);
            match cluster.below(8) {
                0 | 1 => {
                    self.count(0, true);
                    cluster.crash(store, Some(cluster.pick(&CrashStyle::ALL)));
                    if cluster.one_in(2) {
                        cluster.announce_gone(store);
                    }
                }
                2 => {
                    others().for_each(|other| {
                        cluster.crash(other, Some(cluster.pick(&CrashStyle::ALL)));
                    });
                    self.count(0, true);
                    others().for_each(|other| cluster.start(other));
                }
                3 | 4 => {
                    let cut = others().filter(|_| !cluster.one_in(4));
                    faults.cuts.extend(cut.flat_map(|other| [(store, other), (other, store)]));
                }
                5 => _ = faults.paused.insert(store),
                6 => _ = faults.stalled.insert(store),
                _ => cluster.set_skew(store, cluster.pick(&[-60_000, -300, 0, 300, 2_000, 60_000])),
            }
            cluster.faults.replace(faults);
            cluster.wait(cluster.below(700)).await;
            cluster.start(store);
        }
        cluster.faults.take();
    }

    /// Reads everything, and waits until garbage collection has passed the start of that read.
    async fn final_read(&self) {
        let client = Client::new(&self.cluster);
        let collects = self.cluster.settings.gc_life_time_ms < FAULTS_END_MS;
        let end_ts = client.timestamp().await;
        // Before the last read, so that it shows the effect of collecting dead clients' locks.
        while collects && self.cluster.tikv(STORES[0]).unwrap().agent.gc_safe_point() < end_ts {
            client.timestamp().await;
            self.cluster.wait(200).await;
        }
        loop {
            let (index, Transaction { start_ts, .. }) = self.begin(&client).await;
            let lists = join_all(LISTS.map(|name| self.read_list(&client, index, name))).await;
            if lists.iter().all(Option::is_some)
                && self.audit(&client, index, start_ts).await.is_some()
            {
                return self.end(index, Ending::Committed(start_ts));
            }
        }
    }
}

/// The history of each group of a seed, and the counts of changes.
fn simulate(seed: u64, groups: usize, bugs: Injection) -> (Vec<Vec<Record>>, [usize; 4]) {
    let gc_life_time_ms = if seed % 3 == 2 { 600_000 } else { 400 };
    // With a crowd's keys the scheduler would make so many regions that they share no rounds.
    let schedules = seed % if groups > 2 { 32 } else { 4 } == 3;
    let settings = Settings { seed, bugs, gc_life_time_ms, schedules };
    run(settings, async |cluster| {
        let group = |nth| Simulation {
            cluster: Rc::clone(&cluster),
            suffix: if nth == 0 { String::new() } else { format!("-{nth}") },
            history: RefCell::default(),
            changes: Default::default(),
        };
        let all: Vec<_> = (0..groups).map(group).collect();
        let clients = all.iter().flat_map(|it| (0..CLIENTS).map(|_| it.run_client()));
        join(join_all(clients), join(all[0].change_regions(), all[0].inject_faults())).await;
        join_all(all.iter().map(Simulation::final_read)).await;
        (all.iter().map(|it| it.history.take()).collect(), all[0].changes.each_ref().map(Cell::get))
    })
}

const COUNTED: [&str; 9] = [
    "committed",
    "failed",
    "unknown",
    "crashes",
    "splits",
    "merges",
    "moves",
    "pipelined",
    "sharing",
];

fn describe(counts: [usize; 9]) -> String {
    COUNTED
        .iter()
        .zip(counts)
        .map(|(name, count)| format!("{name} {count}"))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Runs and checks a seed. Returns the counts named in [`COUNTED`].
fn check_seed(seed: u64, groups: usize) -> [usize; 9] {
    let (histories, [crashes, splits, merges, moves]) =
        simulate(seed, groups, Injection::default());
    let records = || histories.iter().flatten();
    let count = |ending| records().filter(|record| record.ending == ending).count();
    let failed = count(Ending::Failed);
    let unknown = count(Ending::Unknown);
    let committed = || records().filter(|record| matches!(record.ending, Ending::Committed(_)));
    let pipelined = committed().filter(|record| record.is_pipelined).count();
    let sharing = committed().filter(|record| record.shared.is_some()).count();
    let counts = [
        records().count() - failed - unknown,
        failed,
        unknown,
        crashes,
        splits,
        merges,
        moves,
        pipelined,
        sharing,
    ];
    println!("seed {seed}: {}", describe(counts));
    for history in &histories {
        assert_eq!(check(history), Ok(()), "seed {seed}");
    }
    counts
}

#[test]
fn seeds_show_no_anomaly() {
    let goal: Option<usize> = std::env::var("QUORATE_TXN_COUNT").ok().map(|it| it.parse().unwrap());
    let usual = if goal.is_some() { "0..1000000000" } else { cases("0..1", "0..6") };
    let range = std::env::var("QUORATE_TXN_SEEDS").unwrap_or_else(|_| usual.into());
    let (first, end) = range.split_once("..").expect("QUORATE_TXN_SEEDS is FIRST..END");
    let seeds = Mutex::new(first.parse().unwrap()..end.parse().unwrap());
    let sums = Mutex::new([0; 9]);
    let next_seed = || seeds.lock().next();
    let work = || {
        while goal.is_none_or(|goal| sums.lock()[0] < goal)
            && let Some(seed) = next_seed()
        {
            let counts = check_seed(seed, goal.map_or(1, |_| CROWD_GROUPS));
            sums.lock().iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        }
    };
    let threads = goal.map_or(1, |_| thread::available_parallelism().unwrap().get());
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let sums = sums.into_inner();
    println!("no anomaly in seeds {first}..{}: {}", seeds.into_inner().start, describe(sums));
    println!(
        "{}",
        quorate_sim_marks::report(&["extensions/tikv/tikv-api", "extensions/tikv/tikv-txn"])
    );
    assert!(sums[0] >= goal.unwrap_or(0), "the seeds have run out");
    assert!(range != "0..6" || !sums.contains(&0), "something never happened: {sums:?}");
}

#[test]
fn seed_decides_the_whole_history() {
    let groups = cases(1, 2);
    let history = || simulate(3, groups, Injection::default());
    assert_eq!(history(), history());
}

#[cfg(feature = "mutants")]
mod detects {
    use quorate_tikv_txn::TxnBug;

    use super::{Injection, cases, check, simulate};

    fn detect(bug: TxnBug) {
        let seed =
            (0..40).find(|seed| check(&simulate(*seed, 1, Injection::of(bug)).0[0]).is_err());
        println!("{bug:?}: seed {seed:?}");
        assert!(seed.is_some(), "{bug:?} is not detected");
    }

    #[test]
    fn injected_bugs() {
        // Each search takes many seeds, so each is a campaign of its own.
        let bugs = [
            Some(TxnBug::WriteConflictIgnored),
            cases(None, Some(TxnBug::ReadLeavesMaxTs)),
            cases(None, Some(TxnBug::FollowerReadsEarly)),
            cases(None, Some(TxnBug::FollowerReadLeavesMaxTs)),
            cases(None, Some(TxnBug::AsyncPrimaryRolledBack)),
            cases(None, Some(TxnBug::StaleFlushApplied)),
            cases(None, Some(TxnBug::SharedLockNotKept)),
            cases(None, Some(TxnBug::NoMemoryLock)),
        ];
        bugs.into_iter().flatten().for_each(detect);
    }
}
