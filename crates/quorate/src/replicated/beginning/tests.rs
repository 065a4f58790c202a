//! Groups that begin with data, under random faults. Whatever succeeds must keep that data.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_node::PeerInfo;
use quorate_raft::{EntryId, GroupId, Index, NodeId, Term};
use quorate_random::SplitMix64;

use crate::{
    Batch, BoxError, Config, FrozenState, LogPosition, Machine, MessagePack, Recovery, Replica,
    command::DEPLOYS_VERSION,
    snapshot::{Head, set_aside},
    test_cluster::{SEGMENT_BYTES, TestCluster},
};

/// Room for the log, and not for a file with the imported data.
const TIGHT_BYTES: u64 = 600 << 10;

type Content = Arc<Mutex<(Vec<u8>, LogPosition)>>;

fn imported() -> Vec<u8> {
    vec![b'i'; 700 << 10]
}

/// What the program's factory finds.
#[derive(Default)]
struct World {
    is_on_disk: bool,
    databases: BTreeMap<u64, Content>,
    /// Whether the old service's data can still be loaded into memory.
    has_source: bool,
    factory_fails: bool,
    apply_fails: bool,
    snapshot_fails: bool,
}

struct Text(Content, Arc<Mutex<World>>);

impl Machine for Text {
    type Command = u8;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u8>) -> Result<Vec<()>, BoxError> {
        if self.1.lock().apply_fails {
            return Err("the database is locked".into());
        }
        let mut content = self.0.lock();
        content.1 = batch.position();
        Ok(batch.map(|_, letter| content.0.push(letter)))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        if self.1.lock().snapshot_fails {
            return Err("the database is locked".into());
        }
        let text = self.0.lock().0.clone();
        Ok(FrozenState::new(move |to| Ok(to.write_all(&text)?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        let mut content = self.0.lock();
        *content = (Vec::new(), position);
        Ok(from.read_to_end(&mut content.0).map(drop)?)
    }

    fn position(&self) -> Option<LogPosition> {
        self.1.lock().is_on_disk.then(|| self.0.lock().1)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

/// A cluster at whose first member group 7 would begin with data.
fn start(is_on_disk: bool, founders: u64) -> (TestCluster, Arc<Mutex<World>>) {
    let databases = [(7, Arc::new(Mutex::new((imported(), LogPosition::default()))))].into();
    let world = World { is_on_disk, databases, has_source: true, ..World::default() };
    let world = Arc::new(Mutex::new(world));
    let shared = Arc::clone(&world);
    let cluster = TestCluster::with(founders, move |id, config| {
        let [for_factory, for_deletion] = [(); 2].map(|()| Arc::clone(&shared));
        let factory = move |group| {
            let mut world = for_factory.lock();
            if world.factory_fails {
                return Err("the database is locked".into());
            }
            let content = if world.is_on_disk {
                Arc::clone(world.databases.entry(group).or_default())
            } else {
                let has_data = (id, group) == (1, 7) && world.has_source;
                let text = if has_data { imported() } else { Vec::new() };
                Arc::new(Mutex::new((text, LogPosition::default())))
            };
            Ok(Text(content, Arc::clone(&for_factory)))
        };
        let delete = move |group| drop(for_deletion.lock().databases.remove(&group));
        config.keep_set_aside(Duration::from_hours(1)).groups(factory).on_group_deleted(delete)
    });
    (cluster, world)
}

fn replica(cluster: &mut TestCluster, id: u64, group: u64) -> Option<Replica<Text>> {
    let member = cluster.member(id);
    cluster.run(member.replica::<Text>(group)).ok()
}

fn text(cluster: &mut TestCluster, id: u64, group: u64) -> Option<Vec<u8>> {
    let replica = replica(cluster, id, group)?;
    cluster.run(replica.read(|it| it.0.lock().0.clone())).ok()
}

/// Whether a file of group 7 in `set-aside` gives a new group a text that `is_whole`.
fn has_copy(cluster: &mut TestCluster, is_whole: impl Fn(&[u8]) -> bool) -> bool {
    let member = cluster.member(1);
    let host = &member.process().host;
    let mut files = set_aside::files(host, GroupId(7)).unwrap_or_default();
    let initial = std::path::Path::new("data/initial-states");
    files.extend(host.vfs.list(initial).into_iter().flatten().map(|name| initial.join(name)));
    files.into_iter().zip(20..).any(|(file, group)| {
        cluster.run(member.recover(group, Recovery::Create, file)).is_ok()
            && is_whole(&text(cluster, 1, group).unwrap())
    })
}

/// Returns whether the group was removed or rolled back in the end, and not refused.
fn live(seed: u64, is_forced: bool) -> bool {
    let mut random = SplitMix64::mixed(seed);
    let is_on_disk = random.one_in(2);
    let (mut cluster, world) = start(is_on_disk, 1);
    if is_forced {
        cluster.start_with(1, Config::forcing);
    }
    let member = cluster.member(1);
    let disturb = |cluster: &mut TestCluster, random: &mut SplitMix64| {
        let fault = random.below(6);
        let mut world = world.lock();
        world.factory_fails = fault == 0;
        world.apply_fails = fault == 1;
        world.snapshot_fails = fault == 2;
        drop(world);
        cluster.leave(1, matches!(fault, 3 | 4).then_some(TIGHT_BYTES));
    };
    disturb(&mut cluster, &mut random);
    cluster.run(member.create_group(7, &[1])).unwrap();
    // The source may go once a state machine has had the data, and the library could compare it.
    let mut has_seen_data = false;
    let mut has_backup = false;
    let mut acknowledged = BTreeSet::new();
    let is_whole = |text: &[u8], acknowledged: &BTreeSet<u8>| {
        let rest = text.strip_prefix(&*imported());
        rest.is_some_and(|rest| acknowledged.is_subset(&rest.iter().copied().collect()))
    };
    cluster.pass(Duration::from_secs(2));
    let is_comparable = !world.lock().snapshot_fails && !world.lock().factory_fails;
    for letter in 0..u8::try_from(random.below(5)).unwrap() {
        if let Some(found) = text(&mut cluster, 1, 7) {
            assert!(is_whole(&found, &acknowledged), "seed {seed}: {} bytes", found.len());
            has_seen_data = is_comparable;
        }
        match random.below(5) {
            2 => {
                let shard = replica(&mut cluster, 1, 7);
                has_backup |= shard.is_some_and(|it| cluster.run(it.backup("data/own")).is_ok());
            }
            0 => disturb(&mut cluster, &mut random),
            1 => {
                world.lock().has_source = !has_seen_data || random.one_in(2);
                cluster.crash(1);
                cluster.leave(1, random.one_in(2).then_some(TIGHT_BYTES));
                cluster.start(1);
                cluster.pass(Duration::from_secs(3));
            }
            _ => {
                let shard = replica(&mut cluster, 1, 7);
                if shard.is_some_and(|it| cluster.run(it.propose(&letter)).is_ok()) {
                    acknowledged.insert(letter);
                }
            }
        }
    }
    let was_opened = is_on_disk || has_seen_data || !acknowledged.is_empty();
    let was_read = !world.lock().factory_fails;
    let member = cluster.member(1);
    let has_ended = if has_backup && !random.one_in(4) {
        cluster.run(member.recover(7, Recovery::RollBack, "data/own")).is_ok()
    } else {
        cluster.run(member.remove_group(7)).is_ok()
    };
    cluster.pass(Duration::from_secs(2));
    let mut healed = world.lock();
    (healed.factory_fails, healed.apply_fails, healed.snapshot_fails) = (false, false, false);
    healed.has_source = true;
    drop(healed);
    cluster.leave(1, None);
    cluster.start(1);
    cluster.pass(Duration::from_secs(20));
    let is_whole = |text: &[u8]| is_whole(text, &acknowledged);
    let is_served = !has_ended && text(&mut cluster, 1, 7).is_some_and(|it| is_whole(&it));
    // A database that could not be opened stays for as long as a copy would.
    let database = world.lock().databases.get(&7).cloned().filter(|_| is_on_disk && has_ended);
    let is_left = !was_read && database.is_some_and(|it| is_whole(&it.lock().0));
    assert!(is_served || is_left || !was_opened || has_copy(&mut cluster, is_whole), "seed {seed}");
    has_ended
}

#[test]
fn imported_data_is_served_or_copied_whatever_fails() {
    let seeds = 0..quorate_test_support::cases(30, 500);
    let outcomes: BTreeSet<_> = seeds.map(|seed| live(seed, false)).collect();
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn imported_data_of_a_group_with_a_base_is_served_or_copied_whatever_fails() {
    let seeds = 0..quorate_test_support::cases(30, 500);
    let outcomes: BTreeSet<_> = seeds.map(|seed| live(seed, true)).collect();
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn group_with_a_base_refuses_the_database_of_the_lost_one() {
    let (mut cluster, world) = start(true, 1);
    cluster.start_with(1, Config::forcing);
    cluster.create(7);
    let shard = replica(&mut cluster, 1, 7).unwrap();
    cluster.run(shard.propose(&2)).unwrap();
    cluster.crash(1);
    // Its index is below the end of the new log.
    world.lock().databases[&7].lock().1.index = 5;
    cluster.start(1);
    assert!(text(&mut cluster, 1, 7).is_none());
    // Nor does that log stand in for a copy.
    let member = cluster.member(1);
    cluster.run(member.remove_group(7)).unwrap_err();
}

#[test]
fn state_has_names_even_beside_an_older_peer() {
    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Typed {
        field: u8,
    }
    impl Machine for Typed {
        type Command = u8;
        type Answer = ();
        type Codec = MessagePack;
        type Snapshot = Self;

        fn apply(&mut self, batch: Batch<u8>) -> Result<Vec<()>, BoxError> {
            Ok(batch.map(|_, field| self.field = field))
        }
    }
    // Member 3 has never started.
    let cluster = TestCluster::with(2, |id, _| {
        let members = (1..=3).map(|id| (id, format!("member:{id}")));
        Config::founder("data", id, members).wal_segment_bytes(SEGMENT_BYTES)
    });
    let process = Arc::clone(cluster.member(1).process());
    let second = cluster.member(2).process().host.peer_info();
    for command_version in [DEPLOYS_VERSION, DEPLOYS_VERSION - 1] {
        process.host.admits(NodeId(2), PeerInfo { command_version, ..second });
        let head = Head { applied: EntryId { term: Term(1), index: Index(1) }, ..Head::default() };
        let state = Typed::default().snapshot().unwrap();
        process.first.store.back_up("data/file".as_ref(), head, Some(state)).unwrap();
        let file = set_aside::open(&process.host, "data/file".as_ref()).unwrap();
        let mut bytes = Vec::new();
        file.read_state(|from| Ok(from.read_to_end(&mut bytes).map(drop)?)).unwrap();
        assert!(bytes.windows(5).any(|it| it == b"field"));
    }
}

#[test]
fn initial_state_without_room_is_reported_and_saved_later() {
    let (mut cluster, world) = start(false, 1);
    let without_room = |cluster: &TestCluster| cluster.metric(1, "quorate_groups_without_room");
    cluster.leave(1, Some(TIGHT_BYTES));
    cluster.create(7);
    cluster.until(|it| without_room(it) == 1);
    world.lock().has_source = false;
    cluster.start(1);
    let member = cluster.member(1);
    let failure = || member.group_status(7)?.failure.map(|it| it.to_string());
    cluster.until(|_| failure().is_some_and(|it| it.contains("began with other data")));
    world.lock().has_source = true;
    cluster.crash(1);
    cluster.leave(1, Some(TIGHT_BYTES));
    cluster.start(1);
    cluster.until(|it| without_room(it) == 1);
    cluster.leave(1, Some(10 * TIGHT_BYTES));
    cluster.until(|it| without_room(it) == 0);
    world.lock().has_source = false;
    cluster.start(1);
    assert_eq!(text(&mut cluster, 1, 7), Some(imported()));
}

#[test]
fn database_that_has_applied_nothing_is_set_aside_before_it_is_overwritten() {
    for is_recovery in [true, false] {
        let (mut cluster, world) = start(true, 1);
        let member = cluster.member(1);
        if is_recovery {
            cluster.create(6);
            let other = replica(&mut cluster, 1, 6).unwrap();
            cluster.run(other.backup("data/other")).unwrap();
            cluster.run(member.recover(7, Recovery::Create, "data/other")).unwrap();
        } else {
            let late = world.lock().databases.remove(&7).unwrap();
            cluster.create(7);
            text(&mut cluster, 1, 7).unwrap();
            world.lock().databases.insert(7, late);
            cluster.start(1);
        }
        assert_eq!(text(&mut cluster, 1, 7).map(|it| it.len()), Some(0));
        assert!(has_copy(&mut cluster, |text| text == imported()));
    }
}

#[test]
fn database_that_appears_after_a_replica_has_ended_is_kept() {
    let (mut cluster, world) = start(true, 2);
    let member = cluster.member(1);
    let late = world.lock().databases.remove(&7).unwrap();
    cluster.create(7);
    cluster.run(member.set_group_members(7, &[2])).unwrap();
    cluster.run(member.group_moved(7)).unwrap();
    cluster.run(member.discard_group(7)).unwrap();
    world.lock().databases.insert(7, late);
    cluster.run(member.set_group_members(7, &[1, 2])).unwrap();
    cluster.run(member.group_moved(7)).unwrap();
    assert!(has_copy(&mut cluster, |text| text == imported()));
}

#[test]
fn forced_group_whose_initial_state_is_unsaved_demands_it() {
    let (mut cluster, world) = start(false, 1);
    cluster.leave(1, Some(TIGHT_BYTES));
    cluster.create(7);
    let shard = replica(&mut cluster, 1, 7).unwrap();
    cluster.run(shard.propose(&1)).unwrap();
    world.lock().has_source = false;
    cluster.start_with(1, Config::forcing);
    let member = cluster.member(1);
    let failure = || member.group_status(7)?.failure.map(|it| it.to_string());
    cluster.until(|_| failure().is_some_and(|it| it.contains("began with other data")));
    world.lock().has_source = true;
    cluster.start(1);
    assert_eq!(text(&mut cluster, 1, 7), Some([imported(), vec![1]].concat()));
}

#[test]
fn power_cut_in_a_forced_start_loses_no_command() {
    for is_on_disk in [false, true] {
        for cut in quorate_test_support::sweep(0.., 9) {
            let (mut cluster, world) = start(is_on_disk, 1);
            world.lock().has_source = false;
            world.lock().databases.clear();
            cluster.create(7);
            let shard = replica(&mut cluster, 1, 7).unwrap();
            cluster.run(shard.propose(&1)).unwrap();
            if is_on_disk {
                cluster.run(shard.take_snapshot()).unwrap();
            }
            cluster.run(shard.propose(&2)).unwrap();
            cluster.propose(1, b"+a").unwrap();
            let old_id = cluster.member(1).process().host.identity.cluster_id;
            let has_started = cluster.force_until_power_cut(1, cut);
            cluster.start(1);
            assert_eq!((cluster.read(1), text(&mut cluster, 1, 7)), (Ok(1), Some(vec![1, 2])));
            let is_forced = cluster.member(1).process().host.identity.cluster_id != old_id;
            let indexes =
                [cluster.member(1).applied(), replica(&mut cluster, 1, 7).unwrap().applied()];
            assert_eq!(indexes.map(|it| it > 1 << 50), [is_forced; 2], "cut at call {cut}");
            if has_started {
                break;
            }
        }
    }
}

#[test]
fn new_replica_gets_the_last_good_snapshot_while_later_ones_fail() {
    let (mut cluster, _) = start(false, 2);
    let member = cluster.member(1);
    cluster.run(member.create_group(7, &[1])).unwrap();
    let shard = replica(&mut cluster, 1, 7).unwrap();
    cluster.run(shard.propose(&1)).unwrap();
    cluster.run(shard.take_snapshot()).unwrap();
    cluster.start(1);
    cluster.leave(1, Some(TIGHT_BYTES));
    let shard = replica(&mut cluster, 1, 7).unwrap();
    cluster.run(shard.propose(&2)).unwrap();
    cluster.run(shard.take_snapshot()).unwrap_err();
    let member = cluster.member(1);
    cluster.run(member.set_group_members(7, &[1, 2])).unwrap();
    cluster.run(member.group_moved(7)).unwrap();
    assert_eq!(text(&mut cluster, 2, 7), Some([imported(), vec![1, 2]].concat()));
}

#[test]
fn database_that_cannot_be_copied_is_not_overwritten() {
    let (mut cluster, world) = start(true, 1);
    let late = world.lock().databases.remove(&7).unwrap();
    cluster.create(7);
    text(&mut cluster, 1, 7).unwrap();
    world.lock().databases.insert(7, Arc::clone(&late));
    world.lock().snapshot_fails = true;
    cluster.start(1);
    let member = cluster.member(1);
    cluster.until(|_| member.group_status(7).is_some_and(|it| it.failure.is_some()));
    assert_eq!(late.lock().0, imported());
}
