//! Clusters and groups that begin with existing data.

use std::collections::HashMap;

use quorate::{FatalKind, ReplicaState};
use serde::{Deserialize, Serialize};

use super::{cluster::*, *};

/// The numbers below `count`.
fn imported(count: u64) -> Numbers {
    Numbers((0..count).collect())
}

/// A member that takes no snapshot by itself, so that its log begins at index 1.
fn config(cluster: &Cluster, id: u64) -> Config {
    cluster.config(id).snapshot_count(10_000)
}

/// Numbers in a database that outlives its state machine.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<(Vec<u64>, LogPosition)>>);

impl Machine for Database {
    type Command = u64;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
        let mut stored = self.0.lock().unwrap();
        stored.1 = batch.position();
        Ok(batch.map(|_, number| stored.0.push(number)))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let numbers = self.0.lock().unwrap().0.clone();
        Ok(FrozenState::new(move |to| Ok(serde_json::to_writer(to, &numbers)?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        *self.0.lock().unwrap() = (serde_json::from_reader(from)?, position);
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.0.lock().unwrap().1)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Prices(HashMap<u64, u64>);

impl Machine for Prices {
    type Command = u64;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_, item| _ = self.0.remove(&item)))
    }
}

#[tokio::test]
async fn imported_state_survives_a_restart_and_reaches_a_new_member() {
    let cluster = Cluster::new(28951, 1);
    add(&config(&cluster, 1).launch(imported(3)).unwrap(), 3..5).await;
    let first = started(config(&cluster, 1));
    has(&first, 5).await;
    first.add_voter(2, cluster.address(2)).await.unwrap();
    has(&started(config(&cluster, 2)), 5).await;
}

#[tokio::test]
async fn new_member_with_the_same_initial_state_replays_the_log() {
    let cluster = Cluster::new(28952, 1);
    let first = config(&cluster, 1).launch(imported(3)).unwrap();
    first.add_voter(2, cluster.address(2)).await.unwrap();
    let second = config(&cluster, 2).launch(imported(3)).unwrap();
    has(&second, 3).await;
    assert_eq!(metric(&second, "quorate_snapshots_installed_total"), 0);
}

/// The numbers in each file of a member's `folder`, as a restore gives them.
fn kept(cluster: &Cluster, id: u64, folder: &str) -> Vec<Vec<u64>> {
    let restore = |file: std::io::Result<std::fs::DirEntry>| {
        let dir = tempfile::tempdir().unwrap();
        let start = Start::Restore(file.unwrap().path(), quorate::RestoreOptions::default());
        let database = Database::default();
        let config =
            Config::founder(dir.path(), 1, [(1, "127.0.0.1:0")]).wal_segment_bytes(1 << 20);
        block_on(config.open(start, database.clone())).unwrap();
        database.0.lock().unwrap().0.clone()
    };
    std::fs::read_dir(cluster.dir(id).join(folder)).unwrap().map(restore).collect()
}

fn database(count: u64) -> Database {
    Database(Arc::new(Mutex::new((imported(count).0, LogPosition::default()))))
}

#[tokio::test]
async fn member_that_joins_with_the_only_database_keeps_a_copy() {
    let cluster = Cluster::new(28972, 1);
    let first = config(&cluster, 1).open(Start::Found, database(0)).await.unwrap();
    first.propose(&9).await.unwrap();
    first.add_learner(2, cluster.address(2)).await.unwrap();
    let second = config(&cluster, 2).open(Start::Resume, database(3)).await.unwrap();
    assert_eq!(second.read(|it| it.0.lock().unwrap().0.clone()).await, Ok(vec![9]));
    assert_eq!(kept(&cluster, 2, "initial-states"), [[0, 1, 2]]);
}

#[tokio::test]
async fn founders_resume_with_their_data_before_the_first_election() {
    let cluster = Cluster::new(28973, 2);
    for (id, count) in [(1, 2), (1, 3), (2, 3)] {
        config(&cluster, id).open(Start::Found, database(count)).await.unwrap();
    }
    assert_eq!(kept(&cluster, 1, "initial-states"), [[0, 1]]);
    let resume = |id| config(&cluster, id).open(Start::Resume, database(0));
    let members = [resume(1).await.unwrap(), resume(2).await.unwrap()];
    assert_eq!(members[0].read(|it| it.0.lock().unwrap().0.len()).await, Ok(3));
}

#[tokio::test]
async fn restore_copies_the_database_that_it_overwrites() {
    let cluster = Cluster::new(28974, 1);
    let backup = cluster.root.path().join("backup");
    let used = database(0);
    let member = config(&cluster, 1).open(Start::Found, used.clone()).await.unwrap();
    member.backup(&backup).await.unwrap();
    member.propose(&0).await.unwrap();
    drop(member);
    for (old, folder) in [(used, "set-aside"), (database(1), "initial-states")] {
        std::fs::remove_dir_all(cluster.dir(1)).unwrap();
        let start = Start::Restore(backup.clone(), quorate::RestoreOptions::default());
        let member = config(&cluster, 1).open(start, old).await.unwrap();
        assert_eq!(member.read(|it| it.0.lock().unwrap().0.len()).await, Ok(0));
        assert_eq!(kept(&cluster, 1, folder), [[0]]);
    }
}

#[tokio::test]
async fn imported_database_reaches_a_new_member_after_a_restart() {
    let cluster = Cluster::new(28953, 1);
    let database = Database::default();
    database.0.lock().unwrap().0 = vec![0, 1];
    config(&cluster, 1).launch(database.clone()).unwrap().propose(&2).await.unwrap();
    let first = config(&cluster, 1).launch(database).unwrap();
    first.add_voter(2, cluster.address(2)).await.unwrap();
    let second = config(&cluster, 2).launch(Database::default()).unwrap();
    assert_eq!(second.read(|it| it.0.lock().unwrap().0.clone()).await, Ok(vec![0, 1, 2]));
}

#[tokio::test]
async fn founders_agree_on_a_map_in_any_order() {
    let cluster = Cluster::new(28954, 2);
    let prices = || Prices((0..100).map(|item| (item, 2 * item)).collect());
    let members = [1, 2].map(|id| config(&cluster, id).launch(prices()).unwrap());
    members[0].propose(&7).await.unwrap();
    assert_eq!(members[1].read(|it| it.0.len()).await, Ok(99));
}

#[tokio::test]
async fn founder_with_other_data_than_the_majority_ends() {
    for (port, leader) in [(28955, 1), (28956, 2)] {
        let cluster = Cluster::new(port, 3);
        let start = |id| {
            let timeout = Duration::from_millis(if id == leader { 300 } else { 1_500 });
            let machine = if id == 1 { Numbers(vec![2, 1, 0]) } else { imported(3) };
            config(&cluster, id).election_timeout(timeout).launch(machine).unwrap()
        };
        let members = [1, 2, 3].map(start);
        assert!(end_of(&members[0]).await.contains("begins with other data"));
        assert_eq!(members[0].stop().unwrap_err().kind(), FatalKind::Mismatch);
        has(&members[1], 3).await;
        has(&members[2], 3).await;
    }
}

#[tokio::test]
async fn further_groups_get_the_data_of_their_first_members() {
    let cluster = Cluster::new(28957, 3);
    // Group 7 has data on member 1 alone, and group 8 on the two others.
    let start = |id: u64| {
        let open = move |group| Ok(imported(if (id == 1) == (group == 7) { 3 } else { 0 }));
        started(config(&cluster, id).groups(open))
    };
    let members = [1, 2, 3].map(start);
    members[0].create_group(7, &[1]).await.unwrap();
    members[0].set_group_members(7, &[1, 2]).await.unwrap();
    has(&members[1].replica(7).await.unwrap(), 3).await;

    members[0].create_group(8, &[1, 2, 3]).await.unwrap();
    let is = |state| members[0].group_status(8).is_some_and(|it| it.replica == state);
    until(async || is(ReplicaState::Failed)).await;
    has(&members[1].replica(8).await.unwrap(), 3).await;
    members[0].rebuild_group(8).await.unwrap();
    until(async || is(ReplicaState::Open)).await;
    has(&members[0].replica(8).await.unwrap(), 3).await;
}

/// A state that differs between members from the start, though not by its data.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stamped {
    member: u64,
    prices: HashMap<u64, u64>,
    #[serde(skip)]
    cache: u64,
    #[serde(skip_deserializing)]
    lost: u64,
}

impl Machine for Stamped {
    type Command = u64;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_, lost| self.lost = lost))
    }
}

fn stamped(member: u64) -> Stamped {
    Stamped { member, prices: (0..100).map(|item| (item, item)).collect(), cache: 77, lost: 0 }
}

#[tokio::test]
async fn founders_may_differ_by_a_value_outside_of_their_collections() {
    let cluster = Cluster::new(28958, 2);
    let members = [1, 2].map(|id| config(&cluster, id).launch(stamped(id)).unwrap());
    members[0].propose(&7).await.unwrap();
    assert_eq!(members[1].read(|it| it.lost).await, Ok(7));
}

#[tokio::test]
async fn founders_of_two_releases_may_write_the_same_data_differently() {
    /// The next release of [`Stamped`], which keeps its prices in cents.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct InCents(Stamped);

    impl Machine for InCents {
        type Command = u64;
        type Answer = ();
        type Codec = MessagePack;
        type Snapshot = Self;

        fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
            self.0.apply(batch)
        }
    }
    let cluster = Cluster::new(28999, 2);
    let prices = (0..100).map(|item| (item, 100 * item)).collect();
    let old = config(&cluster, 1).launch(stamped(0)).unwrap();
    let new = config(&cluster, 2).launch(InCents(Stamped { prices, ..stamped(0) })).unwrap();
    old.propose(&7).await.unwrap();
    assert_eq!(new.read(|it| it.0.lost).await, Ok(7));
}

#[tokio::test]
async fn order_of_an_initial_map_forces_no_snapshot_on_a_restart_or_a_new_member() {
    let cluster = Cluster::new(28959, 1);
    // No snapshot can hold the state after this command.
    config(&cluster, 1).launch(stamped(0)).unwrap().propose(&7).await.unwrap();
    let first = config(&cluster, 1).launch(stamped(0)).unwrap();
    first.add_voter(2, cluster.address(2)).await.unwrap();
    // Both run until the end, since the second may have its vote by now.
    for member in &[config(&cluster, 2).launch(stamped(0)).unwrap(), first] {
        assert_eq!(member.read(|it| (it.lost, it.cache)).await, Ok((7, 77)));
    }
}

#[tokio::test]
async fn backup_fails_if_no_file_can_hold_the_initial_state() {
    let cluster = Cluster::new(28960, 1);
    let first = config(&cluster, 1).launch(Stamped { lost: 1, ..stamped(0) }).unwrap();
    first.propose(&7).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    assert!(first.backup(dir.path().join("backup")).await.is_err());
}

#[tokio::test]
async fn founders_that_all_differ_do_not_wait_in_silence() {
    let cluster = Cluster::new(28961, 3);
    let members =
        [1, 2, 3].map(|id| started(config(&cluster, id).groups(move |_| Ok(imported(id)))));
    members[0].create_group(7, &[1, 2, 3]).await.unwrap();
    let has_failed = |it: &&Replica<Numbers>| {
        it.group_status(7).is_some_and(|it| it.replica == ReplicaState::Failed)
    };
    until(async || members.iter().filter(has_failed).count() >= 2).await;
}

#[tokio::test]
async fn copy_of_a_removed_group_has_the_data_that_it_began_with() {
    let cluster = Cluster::new(28962, 1);
    let open = |group| Ok(imported(if group == 7 { 3 } else { 0 }));
    let member = started(config(&cluster, 1).groups(open));
    member.create_group(7, &[1]).await.unwrap();
    add(&member.replica(7).await.unwrap(), 3..4).await;
    member.remove_group(7).await.unwrap();
    let copy = cluster.dir(1).join("set-aside/group-7");
    until(async || copy.exists()).await;
    member.recover(8, quorate::Recovery::Create, &copy).await.unwrap();
    has(&member.replica(8).await.unwrap(), 4).await;
}
